//! What the keeper opens for others: the REST interface with its certificate, and the socket of the archive commands.

use crate::agent::KeeperAgent;
use crate::archive::OpenGate;
use crate::certificate::CertificateHolder;
use crate::health::HealthFindings;
use crate::node::encryption::ServerEncryption;
use crate::node::{LocalNode, disk};
use crate::output::failure;
use crate::rest::{self, RestInterface};
use ctl::client::MonitorClient;
use program::thread::OwnThread;
use shared::api::{ApiError, NodeIdentity};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// The listeners of the keeper.
pub(super) struct KeeperDoors {
    pub(super) listener: TcpListener,
    pub(super) archive: Option<OpenGate>,
    pub(super) certificates: CertificateHolder,
    /// For the link and the health checks, which must continue while a disk hangs.
    pub(super) reporting: OwnThread,
    /// For the guard, which must not wait for any other task.
    pub(super) guarding: OwnThread,
}

impl KeeperDoors {
    pub(super) fn open(node: &mut LocalNode, listener: TcpListener) -> Result<Self, ApiError> {
        let archive = OpenGate::new(&node.config, &node.instance)
            .map_err(|error| failure(2, "archive", error.to_string()))?;
        let formation = &node.config.formation;
        let place = (node.config.state_dir.clone(), node.instance.owner.clone());
        let certificates = disk(|| CertificateHolder::open(place, formation));
        node.encryption = ServerEncryption::new(certificates.watch());
        let thread = |name| {
            OwnThread::start(name).map_err(|error| failure(8, "internal", error.to_string()))
        };
        let (reporting, guarding) = (thread("reporting")?, thread("guard")?);
        Ok(Self { listener, archive, certificates, reporting, guarding })
    }
}

/// Answers other hosts, and keeps the certificate for that valid.
pub(super) fn answer_others(
    agent: &KeeperAgent,
    (listener, certificates): (TcpListener, CertificateHolder),
    health: watch::Receiver<HealthFindings>,
    caller: (MonitorClient, NodeIdentity),
) {
    let rest = RestInterface::of(agent, health);
    tokio::spawn(rest::serve(listener, rest, certificates.server()));
    tokio::spawn(certificates.keep_valid(caller, agent.heard.clone()));
}
