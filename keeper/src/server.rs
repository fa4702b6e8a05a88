//! The local PostgreSQL: its postmaster, the keeper's session, its files and its log. All other parts reach it through
//! [`LocalServer`].

mod commands;
pub(crate) mod crashes;
mod exiting;
pub mod facts;
mod files;
mod held_replay;
mod log;
mod log_end;
pub mod observe;
mod process;
mod programs;
mod replay;
mod session;

use crate::clock;
use crate::disk::disk;
use crate::member::LocalMember;
use crate::notices::NodeNotices;
use crate::options::address;
use crate::roles::KnownPasswords;
use crate::scope::ValidityScope;
use crashes::CrashHistory;
use fsm::Millis;
use fsm::node::ServerFault;
use postgres::control::ControlData;
use postgres::durable::FileVersion;
use postgres::instance::ServerInstance;
use postgres::postmaster::{LifeSign, Postmaster};
use postgres::programs::ServerVersion;
use postgres::session::PostgresSession;
use replay::ReplayWatch;
use shared::ids::NodeId;
use shared::lsn::Lsn;
use tokio::sync::watch;

#[derive(Debug)]
pub struct LocalServer {
    id: NodeId,
    instance: ServerInstance,
    /// The same for other tasks. Its port and its programs change.
    published: watch::Sender<ServerInstance>,
    /// The `listen_addresses` of data that were copied since the keeper's start.
    copied_addresses: Option<String>,
    passwords: KnownPasswords,
    notices: NodeNotices,
    /// The running postmaster; the guard reads it too.
    postmaster: watch::Sender<Option<Postmaster>>,
    exiting: Option<exiting::ExitingServer>,
    /// The last position that the server has shown as a primary. It outlasts a crash.
    written: Option<Lsn>,
    session: Option<PostgresSession>,
    crashes: CrashHistory,
    /// Since when the control file cannot be read, and why.
    unreadable: Option<(Millis, String)>,
    /// Why the last search for a running postmaster has failed.
    adoption_error: Option<String>,
    /// The file of the program `postgres`, and its version.
    installed: Option<(FileVersion, Option<ServerVersion>)>,
    speed: replay::ReplaySpeed,
    /// The keeper appends to the log, whether or not the server runs.
    is_receiving: bool,
    run: ServerRun,
    scopes: ServerScopes,
}

/// The spans for which other parts know something of the server.
#[derive(Debug, Default)]
pub struct ServerScopes {
    /// Ends when the server is started, or has ended.
    pub run: ValidityScope,
    /// Also ends with a reload.
    pub configuration: ValidityScope,
    /// Ends when the data directory is replaced.
    pub data: ValidityScope,
}

/// What was observed since the server was last started or stopped.
#[derive(Debug, Default)]
struct ServerRun {
    log: log_end::LogWatch,
    replay: ReplayWatch,
    /// When a replay that stands still was last examined.
    examined_at: Option<Millis>,
    /// Set while the server does not answer.
    login: Option<session::PendingLogin>,
    /// Why the server rejects the keeper.
    rejection: Option<String>,
    /// A promotion was requested, and has not been seen to end.
    promoting: bool,
    /// Where a start would begin its replay. Known only after a delay of a promotion.
    restart_point: Option<Lsn>,
    /// The name of its host has another address than at its start.
    has_moved: bool,
    /// Set while the processes of the server must not outlive their postmaster for even a moment.
    life_sign: Option<LifeSign>,
    /// The server does not listen on the network.
    is_hidden: bool,
    /// Cached until a process may have changed it.
    control: Option<ControlData>,
    /// The `server_version` parameter.
    version: Option<String>,
    fault: Option<ServerFault>,
}

impl LocalServer {
    pub fn new(local: &LocalMember, instance: ServerInstance) -> Self {
        Self {
            id: local.id(),
            published: watch::Sender::new(instance.clone()),
            instance,
            copied_addresses: None,
            passwords: local.watch_passwords(),
            notices: local.notices().clone(),
            postmaster: watch::Sender::new(None),
            exiting: None,
            written: None,
            adoption_error: None,
            session: None,
            crashes: CrashHistory::default(),
            unreadable: None,
            installed: None,
            speed: replay::ReplaySpeed::default(),
            is_receiving: false,
            run: ServerRun::default(),
            scopes: ServerScopes::default(),
        }
    }

    pub fn instance(&self) -> &ServerInstance {
        &self.instance
    }

    pub fn watch_instance(&self) -> watch::Receiver<ServerInstance> {
        self.published.subscribe()
    }

    pub fn scopes(&self) -> &ServerScopes {
        &self.scopes
    }

    pub fn watch_postmaster(&self) -> watch::Receiver<Option<Postmaster>> {
        self.postmaster.subscribe()
    }

    pub fn written(&self) -> Option<Lsn> {
        self.written
    }

    pub fn control(&self) -> Option<&ControlData> {
        self.run.control.as_ref()
    }

    pub fn log(&self) -> &log_end::LogWatch {
        &self.run.log
    }

    pub fn replay(&self) -> &ReplayWatch {
        &self.run.replay
    }

    pub fn crashes(&self) -> &CrashHistory {
        &self.crashes
    }

    pub fn is_promoting(&self) -> bool {
        self.run.promoting
    }

    pub fn is_hidden(&self) -> bool {
        self.run.is_hidden
    }

    pub fn fault(&self) -> Option<ServerFault> {
        self.run.fault
    }

    /// Shows a fault to the next plans. Returns whether it is new, and they stop the server because of it.
    pub fn record_fault(&mut self, local: &LocalMember, fault: ServerFault) -> bool {
        let stops = local.goal().is_some_and(|goal| fault.stop(goal).is_some());
        stops && self.running().is_some() && self.run.fault.replace(fault) != Some(fault)
    }

    /// The server is down, and cannot be started. `why` is a cause that its log would not show.
    pub fn record_start_failure(&mut self, why: Option<&str>) {
        if let Some(why) = why {
            self.crashes.checked(Err(why.to_owned()));
        }
        self.crashes.record_start_failure(clock::now());
    }

    /// The data needs WAL that no upstream will send.
    pub fn record_missing_wal(&mut self, local: &LocalMember) {
        self.crashes.lacks_wal = true;
        self.record_fault(local, ServerFault::Inconsistent);
    }

    /// Discards everything observed about the server, after it was started or has ended.
    pub fn forget_server(&mut self) {
        self.session = None;
        self.run = ServerRun::default();
        self.scopes.run.end();
        self.scopes.configuration.end();
        for subject in ["lock", "paused", "raised"] {
            self.notices.clear(subject);
        }
    }

    /// Nothing that was found in the former data directory holds for a copy.
    pub fn forget_data(&mut self) {
        self.scopes.data.end();
        self.notices.clear_failed();
    }

    pub fn running(&self) -> Option<Postmaster> {
        self.postmaster.borrow().clone().filter(Postmaster::is_alive)
    }

    /// Applies an address that an operator has changed at the monitor.
    pub fn apply_address(&mut self, local: &LocalMember) {
        if let Some(own) = address::known(local.state()) {
            address::take(&mut self.instance, local.config(), own);
            if let Some(addresses) = &self.copied_addresses {
                self.instance.listen_addresses.clone_from(addresses);
            }
            self.published.send_replace(self.instance.clone());
        }
    }

    /// A copy listens on all addresses if its configuration does: applications may use one that a script moves.
    pub fn read_addresses_of_copy(&mut self, local: &LocalMember) {
        let config = local.config();
        if config.listens_by_default {
            self.copied_addresses = disk(|| address::everywhere(&config.pgdata, &config.reach));
        }
    }

    /// This postmaster does not listen at the present address of its host's name.
    pub fn record_move(&mut self, pid: i32) {
        if self.running().is_some_and(|server| server.pid() == pid) && !self.run.has_moved {
            self.run.has_moved = true;
            self.notices.repaired(
                "the keeper restarts PostgreSQL: the name of its host has another address",
            );
        }
    }

    /// Whether the running PostgreSQL has to be restarted to listen on the configured address and port.
    pub fn listens_elsewhere(&self, local: &LocalMember) -> bool {
        self.running().is_some_and(|server| {
            let (present, wanted) = (server.instance(), &self.instance);
            let host = address::known(local.state()).map_or(&local.config().host, |own| &own.host);
            let listens = present.listen_addresses == wanted.listen_addresses
                || address::listens_for(&present.listen_addresses, host);
            present.port != wanted.port || !listens || self.run.has_moved
        })
    }
}
