//! Rule 35: closes the server to applications, and opens it. `fsm::node::access` decides when.
//!
//! The managed file has the access as a note, so that the next keeper continues with it.

use super::ServerConfiguration;
use super::managed::{self, FileSources, read_managed};
use crate::error::StepError;
use crate::member::LocalMember;
use crate::options::config::HbaOptions;
use crate::roles::stand_in;
use crate::server::LocalServer;
use fsm::node::access::ClientAccess;
use fsm::node::{LocalView, PostmasterState, ServerFault};
use postgres::config::ManagedConfig;
use postgres::hba::WHILE_CLOSED;
use postgres::instance::ServerInstance;
use std::time::Duration;

const NOTE: &str = "access";
const WARNING: &str = "closed";

/// A server that another program has started within this time still counts as starting.
pub(super) const JUST_STARTED: Duration = Duration::from_mins(1);

/// What is known of the clients of the present run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum StartAccess {
    #[default]
    Unconfirmed,
    /// Another program has started this primary, so it may have admitted clients before it was closed.
    Admitted,
    /// A barrier has been passed, or those clients are gone.
    Done,
}

impl ServerConfiguration {
    pub fn access(&self) -> ClientAccess {
        self.access
    }

    /// Shows the plan that the files have to change, or that the server has to restart for that.
    pub fn decide_access(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        view: &mut LocalView,
    ) {
        let Some(own) = local.persisted().filter(|_| view.adopted) else { return };
        if view.settled {
            *self.start = StartAccess::Done;
        } else if *self.start == StartAccess::Unconfirmed && own.is_primary() {
            let age = server.running().and_then(|it| it.age_if_started_by_hand());
            if age.is_some_and(|age| age < JUST_STARTED) {
                *self.start = StartAccess::Admitted;
            }
        }
        let next = if *self.start == StartAccess::Admitted && own.is_primary() {
            // The keeper may not have seen it stopped.
            self.access.next(&LocalView { process: PostmasterState::Stopped, ..view.clone() }, own)
        } else {
            self.access.next(view, own)
        };
        view.file.current &= next == self.access;
        self.access = next;
        let is_hidden = next == ClientAccess::Hidden;
        if view.process == PostmasterState::Running
            && server.is_hidden() != is_hidden
            && server.record_fault(local, ServerFault::WrongListening)
        {
            let why = if is_hidden {
                "it has rows that the primary lacks, and must not show them to applications"
            } else {
                "it has to listen on the network again"
            };
            tracing::info!(node.id = local.id().0, "restarting PostgreSQL: {why}");
            view.fault = server.fault();
        }
        if next == ClientAccess::Open || !view.is_writable() {
            local.notices().clear(WARNING);
        }
    }

    /// The barrier is passed. The server opens before that is reported, since poolers and operators then connect.
    pub async fn open_to_clients(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
    ) -> Result<(), StepError> {
        if std::mem::take(&mut self.access) == ClientAccess::Open {
            return Ok(());
        }
        let found = read_managed(server).ok_or(StepError::NotYet("the managed file"))?;
        self.configure(local, server, &managed::read(&found)).await
    }

    /// The barrier is not passed yet.
    pub async fn stay_closed(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
    ) -> Result<(), StepError> {
        if self.access == ClientAccess::Open {
            return Ok(());
        }
        if *self.start == StartAccess::Admitted {
            server.session().await?.end_clients().await?;
            *self.start = StartAccess::Done;
        }
        if local.config().hba != HbaOptions::Skip {
            let text = "PostgreSQL rejects applications until the standbys that commits wait for have confirmed its log; start such a standby, or lower number-sync-standbys";
            local.notices().warn(WARNING, text.to_owned());
        }
        // A publisher demands a reply after a while, whatever `write` has set.
        Ok(server.session().await?.end_subscribers().await?)
    }

    /// Ends the sessions that a standby had before it was closed for its promotion.
    pub async fn end_clients_if_closed(&self, server: &mut LocalServer) -> Result<(), StepError> {
        if let (ClientAccess::Closed, Some(session)) = (self.access, server.open_session()) {
            session.end_clients().await?;
        }
        Ok(())
    }
}

pub(super) fn read(config: &ManagedConfig) -> ClientAccess {
    match config.note(NOTE) {
        None => ClientAccess::Open,
        Some("hidden") => ClientAccess::Hidden,
        Some(_) => ClientAccess::Closed,
    }
}

pub(super) fn write(config: &mut ManagedConfig, access: ClientAccess, is_primary: bool) {
    match access {
        ClientAccess::Open => return,
        ClientAccess::Closed => config.set_note(NOTE, "closed"),
        ClientAccess::Hidden => config.set_note(NOTE, "hidden"),
    };
    if is_primary {
        // A subscription would confirm its last transaction to the publisher as soon as it starts.
        config.set("wal_receiver_status_interval", "0").set("wal_receiver_timeout", "0");
    }
}

/// Whether the rules admit the superuser by a map, since the owner of the data has another name.
pub(super) fn needs_map(
    local: &LocalMember,
    instance: &ServerInstance,
    access: ClientAccess,
) -> bool {
    access != ClientAccess::Open && local.config().superuser != instance.owner.name
}

/// The rules between those for pgtandem's roles and all others. They do not match physical replication.
pub(super) fn rules(FileSources { local, instance, access, .. }: FileSources<'_>) -> Vec<String> {
    if access == ClientAccess::Open {
        return Vec::new();
    }
    let name = &local.config().superuser;
    let superuser = if needs_map(local, instance, access) {
        stand_in::rule(name)
    } else {
        format!("local all \"{name}\" peer")
    };
    [&*superuser, "local all all reject", "host all all all reject"]
        .map(|rule| format!("{rule} {WHILE_CLOSED}"))
        .into()
}
