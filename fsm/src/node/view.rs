//! What a keeper observes of its node at one instant, and the state that it has saved.

mod progress;
mod trust;

pub use progress::{HookAnswer, LogEnd, ReplayStall};
pub use trust::{LogDifference, LogEvent, LogProof, LogTrust, ProvenAdmission};

use serde::{Deserialize, Serialize};
use shared::goal::{Assignment, NodeGoal, PendingCommands};
use shared::history::{EarlyFork, ServerHistory};
use shared::ids::{Epoch, Gen, NodeId, SystemIdentifier, Ticket};
use shared::lsn::{LogPosition, Lsn};
use shared::report::VerifiedPromotion;
use shared::spec::SyncSpec;

/// The state that a keeper still has after a crash: it is written with fsync before the keeper acts on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PersistedState {
    /// The id of this node.
    pub own: Option<NodeId>,
    /// The newest assignment accepted (rule 2).
    pub assignment: Assignment,
    /// The ticket under which the node is sealed, until an assignment with a higher one releases it (rule 3).
    pub sealed: Option<Ticket>,
    /// The newest verified promotion of this node.
    pub promoted: Option<VerifiedPromotion>,
    /// What is known of its log.
    #[serde(flatten)]
    pub log: LogTrust,
    /// The old data, while they are whole beside a clone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aside: Option<Box<OldData>>,
}

/// What was known of data when a clone began beside them (rule 11).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OldData {
    /// The epoch of the clone's source.
    pub(super) epoch: Epoch,
    promoted: Option<VerifiedPromotion>,
    log: LogTrust,
}

/// An assignment that must not be followed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an assignment with a lower ticket or generation than the one accepted before was refused")]
pub struct OutOfOrder;

impl PersistedState {
    /// The only way to change what is known of the log.
    pub fn record(&mut self, event: LogEvent) {
        let aside = self.aside.take();
        if let (LogEvent::TakenBack, Some(old)) = (event, aside) {
            (self.promoted, self.log) = (old.promoted, old.log);
        } else if let LogEvent::SetAside { .. } = event {
            let (epoch, promoted) = (self.assignment.epoch, self.promoted.take());
            self.aside = Some(Box::new(OldData { epoch, promoted, log: self.log }));
        } else if let LogEvent::CopyBegun { .. } = event {
            self.promoted = None;
        }
        self.log.apply(event, &self.assignment);
    }

    /// Whether other nodes may connect to this one and receive WAL. On a standby, another server may have written to a
    /// log that is not proved, and a node that fetches it would take that for the group's (C34).
    pub fn admits_others(&self) -> bool {
        // In a standby cluster, all WAL comes from the archive.
        let is_valid = matches!(
            self.assignment.goal,
            NodeGoal::Primary { .. } | NodeGoal::FollowArchive { .. }
        );
        is_valid || self.log.proof() == LogProof::Proven
    }

    /// The state of a keeper that has received only this assignment.
    pub fn of(assignment: Assignment) -> Self {
        let log = LogTrust::default();
        Self { own: None, assignment, sealed: None, promoted: None, log, aside: None }
    }

    /// Accepts an assignment: `None` if it is the current one, an error if it is older (rule 2). The seal is set
    /// together with the goal that requires it, and released only by a higher ticket (rule 3).
    pub fn accept(
        before: Option<&Self>,
        assignment: &Assignment,
    ) -> Result<Option<Self>, OutOfOrder> {
        if before.is_some_and(|before| before.assignment == *assignment) {
            return Ok(None);
        }
        if before.is_some_and(|before| before.assignment.order > assignment.order) {
            return Err(OutOfOrder);
        }
        let held = before.and_then(|before| before.sealed);
        let ticket = assignment.order.ticket;
        let sealed = match &assignment.goal {
            NodeGoal::Seal { .. } | NodeGoal::FastForward { .. } => Some(ticket),
            NodeGoal::Follow { .. } | NodeGoal::FollowArchive { .. } | NodeGoal::Primary { .. } => {
                held.filter(|held| *held >= ticket)
            }
            NodeGoal::Wait | NodeGoal::Maintenance | NodeGoal::Dropped => held,
        };
        let before = before.cloned().unwrap_or_else(|| Self::of(assignment.clone()));
        let mut next = Self { assignment: assignment.clone(), sealed, ..before };
        if matches!(assignment.goal, NodeGoal::FastForward { .. }) {
            next.record(LogEvent::Fetching);
        }
        Ok(Some(next))
    }

    /// The spec whose barrier has been passed, to which the standbys' replies refer as a proof (rule 12). The goal of
    /// a draining primary contains no spec, so it continues with the one in its file.
    pub fn in_force(&self, file: &ManagedFile, sync: SyncProgress) -> Option<SyncSpec> {
        let spec = match &self.assignment.goal {
            NodeGoal::Primary { spec, .. } => Some(spec),
            NodeGoal::Seal { drain: true } => file.spec.as_ref(),
            NodeGoal::Wait
            | NodeGoal::Follow { .. }
            | NodeGoal::FollowArchive { .. }
            | NodeGoal::Seal { drain: false }
            | NodeGoal::FastForward { .. }
            | NodeGoal::Maintenance
            | NodeGoal::Dropped => None,
        }?;
        (sync == SyncProgress::InForce(spec.generation)).then(|| spec.clone())
    }

    /// The end of the log as the position of a witness (rule 4). `None` also if it is before what the node may have
    /// acknowledged, or if the log is not known to be the group's.
    pub fn position(&self, view: &LocalView) -> Option<LogPosition> {
        let position = self.claimed_position(view)?;
        let owes = self.log.min_position().is_some_and(|owed| position < owed);
        (self.is_proven(view) && !owes).then_some(position)
    }

    /// Whether the log is known to be the group's.
    pub fn is_proven(&self, view: &LocalView) -> bool {
        self.log.proof() == LogProof::Proven
            && !self.may_have_restored_stray(view)
            && self.early_fork(view).is_none()
    }

    /// A promotion in this log that has left out WAL which its election had counted (rule 7).
    pub fn early_fork(&self, view: &LocalView) -> Option<EarlyFork> {
        self.assignment.lineage.early_fork(view.history()?)
    }

    /// The end of the log according to its numbers, without a proof. The log of another version has none (rule 26).
    pub fn claimed_position(&self, view: &LocalView) -> Option<LogPosition> {
        if self.has_other_version(view) {
            return None;
        }
        let (history, end) = view.established()?;
        self.assignment.lineage.position(history, end)
    }

    /// The end of the log for the report. A primary reports it only while it waits for the answer. Otherwise it may
    /// write at any time, and its standbys have more by the time the report arrives.
    pub fn reported_end(&self, view: &LocalView) -> Option<LogPosition> {
        let writes = matches!(self.assignment.goal, NodeGoal::Primary { .. }) && self.is_promoted();
        if writes && !view.returning {
            return None;
        }
        self.claimed_position(view)
    }

    /// Whether the promotion to the assigned epoch has been verified.
    pub fn is_promoted(&self) -> bool {
        let epoch = self.assignment.epoch;
        self.promoted.as_ref().is_some_and(|promoted| promoted.epoch == epoch)
    }

    /// Whether this node is the primary of the assigned epoch: promoted to it, and not sealed.
    pub fn is_primary(&self) -> bool {
        let is_assigned = matches!(self.assignment.goal, NodeGoal::Primary { .. });
        is_assigned && self.is_promoted() && self.sealed.is_none()
    }

    /// Whether the log disqualifies this node as a witness, even if its end is not established: it is known to be too
    /// short, or not known to be the group's.
    pub fn is_behind(&self, view: &LocalView) -> bool {
        if self.has_other_version(view) {
            return !self.can_switch(view);
        }
        let reached = || {
            let server = view.server.as_ref()?;
            self.assignment.lineage.position(&server.history, server.end?)
        };
        !self.is_proven(view)
            || self.log.min_position().is_some_and(|owed| reached().is_some_and(|at| at < owed))
    }
}

/// What a keeper observes of its node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct LocalView {
    /// The state of the data directory.
    pub data: LocalData,
    /// The postmaster.
    pub process: PostmasterState,
    /// The answers of PostgreSQL; `None` while it accepts no connection.
    pub server: Option<ServerState>,
    /// The contents of the managed configuration file.
    pub file: ManagedFile,
    /// The step of rule 9 that is known to be complete since PostgreSQL was started.
    pub sync: SyncProgress,
    /// A spec has been in force since PostgreSQL was started.
    pub settled: bool,
    /// Whether the log can still grow, and where it ends if not.
    pub end: LogEnd,
    /// How far the files of the log go at least, if the server does not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_on_disk: Option<Lsn>,
    /// The keeper receives WAL itself, so the log may grow whatever PostgreSQL does (rule 29).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receiver: Option<super::receiver::ReceiverState>,
    /// The server has more to replay than [`super::receiver::FAR_BYTES`].
    #[serde(default)]
    pub is_far_behind: bool,
    /// Whether a replay stands still that an election or commits wait for.
    pub stall: ReplayStall,
    /// The keeper has requested a promotion of the running server.
    pub promoting: bool,
    /// The checkpoint of a primary that drains, or is to be restarted.
    pub stop_checkpoint: StopCheckpoint,
    /// A checkpoint has been completed since the promotion.
    pub checkpointed: bool,
    /// This keeper process has received an answer from the monitor.
    pub heard: bool,
    /// What stands in for that answer.
    #[serde(default)]
    pub stored_assignment: super::word::StoredAssignment,
    /// This node is elected, and the former primary may still commit by its promise (rule 33).
    #[serde(default)]
    pub is_bound_by_promise: bool,
    /// The primary can start or continue without the monitor: it has a lease, or the conditions of rule 13 hold.
    pub may_write: bool,
    /// It may not, because it could not read the archive within the lease of its site.
    #[serde(default)]
    pub awaits_archive: bool,
    /// This primary was down when its keeper started, and the end of its log is not confirmed yet
    /// ([`super::returning`]).
    #[serde(default)]
    pub returning: bool,
    /// The keeper is stopping, and may stop PostgreSQL.
    pub stopping: bool,
    /// Roles, include line and HBA block exist.
    pub adopted: bool,
    /// PostgreSQL has crashed more often than its restart budget allows.
    pub broken: bool,
    /// A fault of the running server that only a stop ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<ServerFault>,
    /// Why it cannot stream from its upstream in the current state.
    pub upstream_lacks: Option<UpstreamMissing>,
    /// The operator's one-shot command that has not been carried out yet.
    #[serde(default)]
    pub due: Option<PendingCommand>,
    /// The answer of the hook to the change of role that the assignment requires.
    #[serde(default)]
    pub hook: HookAnswer,
    /// Whether an archive may have the next WAL for this node.
    #[serde(default)]
    pub archive: ArchiveState,
    /// How far the data of a node in a standby cluster are at least, by its control file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub least_replayed: Option<shared::site::LogEnd>,
    /// Its part in the assigned upgrade.
    #[serde(default)]
    pub upgrade: super::UpgradeView,
}

/// Why a running server has to be stopped. The plans after that start it again, or replace its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ServerFault {
    /// A standby runs with lower settings than its WAL requires.
    LowSettings,
    /// A standby waits for a timeline that was never written.
    SkippedTimeline,
    /// A standby does not stream, and its WAL receiver has to load a library of another minor release.
    ReplacedPrograms,
    /// Each new session ends with an error.
    BrokenSessions,
    /// Commits that wait for a standby hold all connections, and its keeper needs one.
    AllCommitsWait,
    /// The server listens on the network although it has to be hidden, or the reverse (rule 35).
    WrongListening,
    /// The server has subscriptions, and was started by hand, without the library that holds commits (rule 34).
    WithoutLibrary,
    /// A standby would replay into an empty directory in the place of a tablespace.
    ReplacedTablespace,
    /// The WAL of a standby without an upstream ends before it is consistent.
    Inconsistent,
}

/// The checkpoint before a planned stop. It writes the dirty pages while clients still work, so that the shutdown
/// checkpoint is short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StopCheckpoint {
    /// It has not begun.
    Due,
    /// It has not ended.
    Running,
    /// It has ended, is not possible, or is not needed.
    #[default]
    Done,
}

/// The state of the archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ArchiveState {
    /// No archive is configured.
    #[default]
    None,
    /// The next WAL has not been requested from it.
    Unasked,
    /// The server has replayed all that it has, and the archive does not have the next WAL.
    Exhausted,
}

/// A pending command ([`shared::goal::PendingCommands`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PendingCommand {
    /// A restart of PostgreSQL.
    Restart,
    /// A new copy of the data.
    Copy,
    /// The copy of a restore replaces the data.
    Restore,
}

impl PendingCommand {
    /// The pending command, given the requested and the completed ones. A copy ends with a start, so it replaces a
    /// restart.
    pub fn of(orders: PendingCommands, done: PendingCommands) -> Option<Self> {
        if orders.restore > done.restore {
            Some(Self::Restore)
        } else if orders.copy > done.copy {
            Some(Self::Copy)
        } else {
            (orders.restart > done.restart).then_some(Self::Restart)
        }
    }
}

/// What an upstream has reported as missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum UpstreamMissing {
    /// The next WAL for this node.
    Wal,
    /// This node's admission slot. It was dropped outside pgtandem.
    Slot,
    /// This node's stream: commits wait for it, since too few other standbys of the sync set stream.
    Stream,
}

/// The state of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LocalData {
    /// Nothing.
    Empty,
    /// A copy or rewind that was not completed.
    Rebuilding,
    /// A cluster.
    Present {
        /// Its system identifier.
        system_identifier: SystemIdentifier,
        /// It is configured as a standby.
        standby_signal: bool,
        /// The history of its log.
        history: ServerHistory,
        /// The end of its log, if it was stopped cleanly as a primary.
        clean_end: Option<Lsn>,
    },
    /// Anything else.
    Unusable,
}

/// The state of the postmaster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PostmasterState {
    /// It is not running.
    Stopped,
    /// It is running, but does not accept connections yet.
    Starting,
    /// It accepts connections.
    Running,
}

/// The answers of a running PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerState {
    /// `pg_is_in_recovery()`.
    pub in_recovery: bool,
    /// The history of its log; on a primary including the timeline that it writes.
    pub history: ServerHistory,
    /// Primary: `pg_current_wal_flush_lsn()`; standby: the end of the WAL on disk, as far as it is known.
    pub end: Option<Lsn>,
    /// Standby: a walreceiver streams through the admission slot.
    pub streaming: bool,
}

/// The managed configuration file, as far as decisions depend on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ManagedFile {
    /// `primary_conninfo` and `primary_slot_name`.
    pub upstream: Option<ConfiguredUpstream>,
    /// `synchronous_standby_names`; `None` for the blocking setting.
    pub spec: Option<SyncSpec>,
    /// The rest of the file is up to date: addresses, HBA rules, timings.
    pub current: bool,
    /// `restore_command`: WAL comes only from the archive.
    #[serde(default)]
    pub restore: bool,
}

impl ManagedFile {
    /// That of a node that connects to no upstream and blocks all commits.
    pub const SEALED: Self = Self { upstream: None, spec: None, current: true, restore: false };
    /// The same, with WAL from the archive.
    pub const RESTORING: Self = Self { upstream: None, spec: None, current: true, restore: true };
}

/// The upstream in a standby's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ConfiguredUpstream {
    /// As a member that can acknowledge commits, through its admission slot.
    Member {
        /// The upstream's node.
        node: NodeId,
        /// The ticket in the slot's name.
        admission: Ticket,
    },
    /// Under a name that is never a synchronous standby, to fetch WAL while sealed.
    Fetch {
        /// The source.
        node: NodeId,
    },
}

/// The progress of rule 9 on a running primary. Each value has been *observed*; a restart of PostgreSQL or of the
/// keeper begins at `Unknown`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SyncProgress {
    /// It is unknown whether the content of the file is in effect.
    #[default]
    Unknown,
    /// The server has another value than the file, from a source outside pgtandem.
    Overridden,
    /// The file has the blocking value, and no process uses another one: no commit is acknowledged.
    Blocked,
    /// The file has this spec, and every process uses it.
    Set(Gen),
    /// The barrier has been passed: the spec is in force.
    InForce(Gen),
}

impl LocalView {
    /// Whether the file has this upstream and is up to date otherwise.
    pub(crate) fn file_is(&self, upstream: Option<&ConfiguredUpstream>) -> bool {
        let quiet = self.file.spec.is_none() && !self.file.restore;
        self.file.current && self.file.upstream.as_ref() == upstream && quiet
    }

    /// The end of the node's log if it is established (rule 4), with the log's history.
    pub fn established(&self) -> Option<(&ServerHistory, Lsn)> {
        if self.is_writable() || self.receiver.is_some() {
            return None;
        }
        let end = self.clean_end().or(self.end.lsn())?;
        Some((self.history()?, end))
    }

    /// The same if nothing is left to replay, so that the data are those of that position.
    pub fn replayed(&self) -> Option<(&ServerHistory, Lsn)> {
        let is_replayed = matches!(self.end, LogEnd::Replayed(_)) || self.clean_end().is_some();
        if is_replayed { self.established() } else { None }
    }

    pub(super) fn clean_end(&self) -> Option<Lsn> {
        match &self.data {
            LocalData::Present { clean_end, .. } if self.process == PostmasterState::Stopped => {
                *clean_end
            }
            LocalData::Present { .. }
            | LocalData::Empty
            | LocalData::Rebuilding
            | LocalData::Unusable => None,
        }
    }

    /// The history of the log on disk, from the server or otherwise from its files.
    pub fn history(&self) -> Option<&ServerHistory> {
        match (&self.server, &self.data) {
            (Some(server), _) => Some(&server.history),
            (None, LocalData::Present { history, .. }) => Some(history),
            (None, LocalData::Empty | LocalData::Rebuilding | LocalData::Unusable) => None,
        }
    }

    /// Whether PostgreSQL is known to accept writes.
    pub fn is_writable(&self) -> bool {
        self.server.as_ref().is_some_and(|server| !server.in_recovery)
    }

    /// Whether PostgreSQL may accept writes, or will after crash recovery. A server that does not answer the keeper,
    /// because it hangs or has no free connection, may still answer clients.
    pub fn is_primary(&self) -> bool {
        match (&self.server, &self.data) {
            (Some(server), _) => !server.in_recovery,
            (None, LocalData::Present { standby_signal, .. }) => {
                self.process != PostmasterState::Stopped && !standby_signal
            }
            // Its files were removed. The server continues with the files that it has open.
            (None, LocalData::Unusable | LocalData::Empty) => {
                self.process != PostmasterState::Stopped
            }
            (None, LocalData::Rebuilding) => false,
        }
    }
}
