//! The state of the node in the keeper: configuration, stored state, the running PostgreSQL, and what was observed
//! since that server started.
//!
//! Only the agent's task owns it; the guard and the link get copies of what they need. Disk access here blocks the
//! agent's task, never theirs.

pub(crate) mod address;
pub(crate) mod adoption;
mod consistency;
pub(crate) mod continuity;
pub(crate) mod crashes;
pub(crate) mod damage;
pub(crate) mod encryption;
mod exiting;
mod fetching;
mod history;
pub(crate) mod in_force;
pub(crate) mod inherited;
mod log_end;
pub(crate) mod look;
pub(crate) mod managed;
pub(crate) mod passwords;
pub(crate) mod pgsettings;
mod replay;
pub(crate) mod silence;
pub(crate) mod superuser;
pub(crate) mod upstream;

use crate::backoff::Backoff;
use crate::clock;
use crate::node::continuity::FollowedServer;
use crate::node::crashes::CrashHistory;
use crate::node::pgsettings::SettingsApplier;
use crate::node::upstream::UpstreamQuestion;
use crate::options::config::KeeperConfig;
use crate::state::{KeeperState, StateDirectory, StateError};
use crate::steps;
use crate::watchdog::HostWatchdog;
use encryption::ServerEncryption;
use fsm::Millis;
use fsm::node::view::PersistedState;
use fsm::node::{PlanStep, SyncProgress};
use postgres::control::ControlData;
use postgres::instance::ServerInstance;
use postgres::postmaster::{Postmaster, ServerSignal};
use postgres::session::overview::ServerOverview;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use shared::goal::CopyOrigin;
use shared::ids::{Gen, NodeId};
use shared::lsn::Lsn;
use shared::report::{DataDamage, StepView};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A query to the local PostgreSQL that takes longer counts as not answered.
pub const SQL_LIMIT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct LocalNode {
    pub id: NodeId,
    /// The options at the start of the keeper.
    pub config: KeeperConfig,
    pub instance: ServerInstance,
    /// The state on disk, which survives a crash.
    pub state: KeeperState,
    store: StateDirectory,
    /// The running postmaster; the guard reads it too.
    pub postmaster: watch::Sender<Option<Postmaster>>,
    exiting: Option<exiting::ExitingServer>,
    /// The last position that the server has shown as a primary. It outlasts a crash.
    pub written: Option<Lsn>,
    /// When a stop, or the work before it, last advanced.
    pub stop_advanced: watch::Sender<Option<Millis>>,
    /// The open connection to the local server.
    pub session: Option<PostgresSession>,
    /// Valid only for the running server.
    pub seen: SeenSigns,
    /// A copy or rewind that is running.
    pub job: Option<BackgroundJob>,
    pub crashes: CrashHistory,
    /// Delays after failed steps.
    pub backoff: Backoff,
    /// Since when the control file cannot be read, and why.
    pub unreadable: Option<(Millis, String)>,
    /// The HBA rules that were last written.
    pub hba: Option<Vec<String>>,
    /// The state of the operator's settings.
    pub settings: SettingsApplier,
    /// The step that is running, for the status.
    pub step: watch::Sender<Option<StepView>>,
    /// Warnings for the operator, by subject.
    pub warnings: BTreeMap<&'static str, String>,
    /// Disarmed when the node is dropped from memory.
    pub watchdog: Option<HostWatchdog>,
    /// The end of the log at the time when the archive had no more WAL for it.
    pub asked: Option<Lsn>,
    pub damage: DataDamage,
    /// The server that this keeper process has started or observed.
    pub followed: FollowedServer,
    /// When PostgreSQL was last queried for checksum failures.
    pub checksums_at: Option<Millis>,
    pub encryption: ServerEncryption,
    /// What has to stay in force, and the conditions of a failover.
    pub in_force: in_force::InForceWatch,
    pub passwords: passwords::PasswordWatch,
    speed: replay::ReplaySpeed,
}

/// What was observed since PostgreSQL was last started, stopped or reconfigured.
#[derive(Debug)]
pub struct SeenSigns {
    consistency: consistency::ConsistencyCheck,
    /// How far the steps of rule 9 are.
    pub sync: SyncProgress,
    /// A spec has been in force since the start.
    pub settled: bool,
    /// The server has had a sync set from outside pgtandem, and no barrier has been passed since.
    pub is_overridden: bool,
    /// The barrier of a generation (rule 9).
    pub barrier: Option<(Gen, Lsn)>,
    /// When connections were last freed for the admission of a standby.
    pub freed_at: Option<Millis>,
    /// The waiting probe commit of rule 9.
    pub probe: Option<ProbeTask>,
    pub log: log_end::LogWatch,
    pub replay: replay::ReplayWatch,
    /// When a replay that stands still was last examined.
    pub examined_at: Option<Millis>,
    /// Set while the server does not answer.
    login: Option<silence::PendingLogin>,
    /// A promotion was requested, and has not been seen to end.
    pub promoting: bool,
    /// The checkpoint before a planned stop.
    pub stop_checkpoint: Option<JoinHandle<()>>,
    /// The end of the log that is being compared with the primary's, and from where on they are the same.
    pub compared: Option<(Lsn, Lsn)>,
    /// Whether a checkpoint was written since the promotion.
    pub checkpoint: CheckpointState,
    /// Cached until a process may have changed it.
    pub control: Option<ControlData>,
    /// The `server_version` parameter.
    pub version: Option<String>,
    /// Each standby's flush position, and when it last advanced or was up to date.
    pub moved: BTreeMap<NodeId, (Lsn, Millis)>,
    /// When the replication slots were last maintained.
    pub slots_at: Option<Millis>,
    /// The oldest position that a slot had then.
    pub retained_from: Option<Lsn>,
    /// Since when each unused slot of pgtandem has kept `VACUUM` from removing rows.
    pub holds_rows: BTreeMap<String, Millis>,
    /// A running query to an upstream that sends no WAL.
    pub question: Option<UpstreamQuestion>,
    /// Set while WAL is restored from the archive.
    pub fetching: Option<fetching::ArchiveFetch>,
    /// The last observed change of an idle server.
    pub stands: Option<IdleServer>,
}

/// The replication processes and the overview of an idle server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdleServer {
    pub streams: Vec<i32>,
    pub overview: ServerOverview,
    /// When this state was first observed.
    pub since: Millis,
}

impl Default for SeenSigns {
    fn default() -> Self {
        Self {
            consistency: consistency::ConsistencyCheck::default(),
            sync: SyncProgress::Unknown,
            settled: false,
            is_overridden: false,
            barrier: None,
            freed_at: None,
            probe: None,
            log: log_end::LogWatch::default(),
            replay: replay::ReplayWatch::default(),
            examined_at: None,
            login: None,
            promoting: false,
            stop_checkpoint: None,
            compared: None,
            checkpoint: CheckpointState::Unknown,
            control: None,
            version: None,
            moved: BTreeMap::new(),
            slots_at: None,
            retained_from: None,
            holds_rows: BTreeMap::new(),
            question: None,
            fetching: None,
            stands: None,
        }
    }
}

/// Whether the control file names the present timeline, which pg_rewind reads from it.
#[derive(Debug)]
pub enum CheckpointState {
    Unknown,
    /// The server has just been promoted.
    Due,
    /// The checkpoint is running.
    Running(JoinHandle<bool>),
    Done,
}

/// A probe commit that waits in its own backend.
#[derive(Debug)]
pub struct ProbeTask {
    /// The process ID of the backend.
    pub pid: i32,
    /// Returns whether the commit was released without a warning.
    pub task: JoinHandle<bool>,
}

impl Drop for ProbeTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A copy or rewind that runs in the background.
#[derive(Debug)]
pub struct BackgroundJob {
    /// The step that started it.
    pub step: PlanStep,
    /// The source and the epoch that it was started for. The job is cancelled if one of them changes.
    pub purpose: (CopyOrigin, shared::ids::Epoch),
    pub began: Millis,
    /// Bytes done and bytes in total.
    pub progress: watch::Receiver<Option<(u64, u64)>>,
    pub task: JoinHandle<Result<JobResult, String>>,
    pub outcome: Option<Result<JobResult, String>>,
}

/// The result of a copy or rewind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobResult {
    /// The copy was taken from the primary, so its log is a prefix of the primary's.
    OfThePrimary,
    /// A promoted copy of another cluster.
    OfNewGroup,
    /// Older data, for example from a backup.
    Restored {
        /// The operator's name for the method.
        way: String,
    },
}

impl BackgroundJob {
    /// Waits for the end of the job. Safe to cancel and to call again.
    pub async fn ended(&mut self) {
        if self.outcome.is_none() {
            let ended = (&mut self.task).await;
            self.outcome = Some(ended.unwrap_or_else(|error| Err(error.to_string())));
        }
    }
}

impl Drop for BackgroundJob {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Runs work that blocks on the disk, for the agent. Spawned tasks use `disk_in_task`.
pub fn disk<T>(work: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(work)
}

/// Runs work that blocks on the disk, for a spawned task. The task does not continue once the keeper ends. After
/// `disk` it would, without the timers and connections of the runtime.
pub async fn disk_in_task<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_ending) => std::future::pending().await,
        },
    }
}

impl LocalNode {
    pub fn new(
        id: NodeId,
        config: KeeperConfig,
        instance: ServerInstance,
        store: StateDirectory,
        state: KeeperState,
    ) -> Self {
        Self {
            id,
            config,
            instance,
            passwords: passwords::PasswordWatch::new(&state),
            state,
            store,
            postmaster: watch::Sender::new(None),
            exiting: None,
            written: None,
            stop_advanced: watch::Sender::new(None),
            session: None,
            seen: SeenSigns::default(),
            job: None,
            crashes: CrashHistory::default(),
            backoff: Backoff::default(),
            unreadable: None,
            hba: None,
            settings: SettingsApplier::default(),
            step: watch::Sender::new(None),
            warnings: BTreeMap::new(),
            watchdog: None,
            asked: None,
            damage: DataDamage::default(),
            followed: FollowedServer::default(),
            checksums_at: None,
            encryption: ServerEncryption::default(),
            in_force: in_force::InForceWatch::default(),
            speed: replay::ReplaySpeed::default(),
        }
    }

    /// The password file for PostgreSQL's client programs.
    pub fn passfile(&self) -> PathBuf {
        self.store.dir().join("pgpass")
    }

    /// Changes the stored state and syncs it to disk.
    pub fn persist(&mut self, change: impl FnOnce(&mut KeeperState)) -> Result<(), StateError> {
        let mut next = self.state.clone();
        change(&mut next);
        if next != self.state {
            disk(|| self.store.save(&next))?;
            self.state = next;
        }
        Ok(())
    }

    /// The part of the stored state that `fsm::node` uses.
    pub fn persisted(&self) -> Option<&PersistedState> {
        self.state.persisted.as_ref()
    }

    /// Whether this node is the promoted primary of its epoch.
    pub fn is_primary(&self) -> bool {
        self.persisted().is_some_and(PersistedState::is_primary)
    }

    pub fn running(&self) -> Option<Postmaster> {
        self.postmaster.borrow().clone().filter(Postmaster::is_alive)
    }

    /// The local address for the keeper's own sessions.
    pub fn target(&self) -> SessionTarget {
        let running = self.running();
        let instance = running.as_ref().map_or(&self.instance, Postmaster::instance);
        managed::keeper_at(instance, &self.state.known_passwords())
    }

    /// Opens a new connection: only a new one shows the settings that are in force.
    pub async fn connect(&self) -> Result<PostgresSession, SessionError> {
        PostgresSession::connect(&self.target(), SQL_LIMIT).await
    }

    /// The open connection; opened if there is none.
    pub async fn session(&mut self) -> Result<&PostgresSession, SessionError> {
        if self.session.as_ref().is_none_or(PostgresSession::is_closed) {
            self.session = Some(self.connect().await?);
        }
        self.session.as_ref().ok_or(SessionError::Answer("a connection"))
    }

    /// Discards everything observed about the server, after it was started or has ended.
    pub fn forget_server(&mut self) {
        self.session = None;
        self.seen = SeenSigns::default();
        self.settings.forget_server();
        self.in_force.forget_server();
        for subject in ["lock", "paused", "raised"] {
            self.warnings.remove(subject);
        }
    }

    /// Reloads the configuration of PostgreSQL.
    pub fn reload(&mut self) {
        self.seen.replay.expect_progress();
        self.seen.fetching = None;
        self.seen.stands = None;
        if let Some(postmaster) = self.running()
            && let Err(error) = postmaster.signal(ServerSignal::Reload)
        {
            tracing::warn!("cannot reload PostgreSQL: {error}");
        }
    }

    /// Shows what the keeper waits for, or a long step and its progress.
    pub fn show_step(&self, name: &str, progress: Option<(u64, u64)>, since: Millis) {
        let (name, elapsed_ms) = (name.to_owned(), clock::now().since(since));
        self.step.send_replace(Some(StepView { name, progress, elapsed_ms, limit_ms: None }));
    }

    /// Shows the step that the keeper carries out.
    pub fn show_work(&self, step: &PlanStep, since: Millis) {
        let (name, elapsed_ms) = (step.name().to_owned(), clock::now().since(since));
        let limit = steps::limit(step).and_then(|limit| u64::try_from(limit.as_millis()).ok());
        self.step.send_replace(Some(StepView {
            name,
            progress: None,
            elapsed_ms,
            limit_ms: limit,
        }));
    }
}
