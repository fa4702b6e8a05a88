//! The call that a keeper repeats: its report, and the monitor's answer.

mod answer;
mod backlog;
mod cache;
mod call;
mod damage;
mod gauges;
mod kept;
mod outside;
mod rank;
mod readiness;
mod service;

pub use answer::ReportAnswer;
pub use backlog::ReplayBacklog;
pub use cache::CacheWarmth;
pub use call::{FailedReport, ReportCall, ReportOutcome, ShortAnswer, TaggedAssignment};
pub use damage::DataDamage;
pub use gauges::ReportGauge;
pub use kept::KeptData;
pub use outside::{OutsideReport, OutsideState};
pub use rank::MonitorRank;
pub use readiness::{
    BalancerSeries, CheckSeries, FailedCondition, FailedLogin, ForeignSlot, HeldPasswords,
    NodeReadiness, NodeRepair, OwnArchiver, ReadyCondition, RuleDigest, ServerFeatures, SlotKind,
};
pub use service::{BalancerKind, NodePort, PortCheck, RoundTrip, ServiceReport};

use crate::Timestamp;
use crate::backup::BackupReport;
use crate::goal::{Assignment, AssignmentVersion, PendingCommands};
use crate::history::{EarlyFork, HistorySegment, ServerHistory};
use crate::ids::{Epoch, Gen, NodeId, Revision, SystemIdentifier, Ticket, TimelineId};
use crate::lsn::{LogPosition, Lsn};
use crate::pgsettings::{SettingCatalogue, SettingsReport};
use crate::site::SiteReport;
use crate::state::NodeState;
use crate::upgrade::UpgradeReport;
use serde::{Deserialize, Serialize};

/// What a keeper observes on its node. Facts only; the monitor decides.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct NodeReport {
    /// [`crate::PROTOCOL`] of the sender.
    pub protocol: u32,
    /// Random per keeper process: a restarted keeper counts `seq` from 1 again.
    pub keeper: String,
    /// Counts the reports of this process; the monitor ignores one with a lower number than the last.
    pub seq: u64,
    /// Repeated in the answer; a keeper without state accepts no other answer (rule 2).
    pub nonce: u64,
    /// The assignment that the keeper has stored; `None`: it has no state.
    pub accepted: Option<AcceptedAssignment>,
    /// The revision of the newest answer that this keeper process has accepted; 0: none.
    pub revision: Revision,
    /// The node's state.
    pub state: NodeState,
    /// The ticket and the position of the seal, if this node is sealed.
    pub sealed: Option<SealedLog>,
    /// The spec whose barrier has been passed since this PostgreSQL was started (rule 9, iv).
    pub in_force: Option<InForce>,
    /// The newest promotion that this node has verified.
    pub promoted: Option<VerifiedPromotion>,
    /// What the data directory holds.
    pub data: DataState,
    /// The state of PostgreSQL.
    pub postgres: PostgresView,
    /// On a primary, its connected standbys.
    pub replicas: Vec<ReplicaRow>,
    /// On a standby, whether it streams from the assigned upstream, through its admission slot.
    pub streaming: bool,
    /// Why PostgreSQL cannot run here, once the restart budget is used up.
    pub failed: Option<String>,
    /// For how long PostgreSQL or its storage has not answered; 0: it answers.
    #[serde(default)]
    pub silent_ms: u64,
    /// The keeper is shutting down: hand over, or leave the sync set.
    pub leaving: bool,
    /// The free space in each file system that PostgreSQL writes to.
    #[serde(default)]
    pub room: Vec<DiskSpace>,
    /// The step under way.
    pub step: Option<StepView>,
    /// Problems that need an operator's attention, one sentence each.
    pub warnings: Vec<String>,
    /// The keeper's version.
    pub keeper_version: String,
    /// The state of the settings that the operator has set.
    #[serde(default)]
    pub settings: SettingsReport,
    /// The settings of its PostgreSQL version, if the last answer requested them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catalogue: Option<Box<SettingCatalogue>>,
    /// The newest one-shot commands that it has completed.
    #[serde(default)]
    pub done: PendingCommands,
    /// The keeper's saved state, if the last answer said that the monitor is in quarantine.
    #[serde(rename = "offer", default, skip_serializing_if = "Option::is_none")]
    pub saved: Option<Box<SavedState>>,
    /// The WAL after the fork, if it continues on a timeline that belongs to no epoch.
    #[serde(rename = "stray", default, skip_serializing_if = "Option::is_none")]
    pub diverged: Option<DivergedLog>,
    /// Why its `pre_promote` hook forbids a promotion at present. The node is still a witness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vetoes: Option<String>,
    /// Its copy is older than what it may have acknowledged before, so it is no witness until it has caught up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub behind: bool,
    /// A clone is to replace its data, which are still whole. An election can use them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub old_data: bool,
    /// The state of its archive, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveView>,
    /// It is assigned to follow a standby, but needs the primary: for WAL that the standby lacks, a copy or a rewind.
    #[serde(default)]
    pub needs_primary: bool,
    /// Where its WAL ends, if that has been determined (rule 4). It is also set for a log that proves nothing, and
    /// for a node that is not sealed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<LogPosition>,
    /// Missing or damaged data.
    #[serde(default, skip_serializing_if = "DataDamage::is_none")]
    pub damage: DataDamage,
    /// The monitor's URLs, as this keeper process last received them. `None` until the report is sent.
    #[serde(default)]
    pub monitors: Option<Vec<String>>,
    /// The node's certificate, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<ServedCertificate>,
    /// What it has read and done for its site, if the group takes turns with one at another site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Box<SiteReport>>,
    /// From where the replication slots of this node retain WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained_from: Option<Lsn>,
    /// Without news, the next report follows only after the stretched interval.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stretched: bool,
    /// What it has to replay, if anything: as a standby, or in crash recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog: Option<ReplayBacklog>,
    /// How warm a standby is, if the primary has listed its cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheWarmth>,
    /// While a primary drains: how long ago its checkpoint or its shutdown last advanced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_stalled_ms: Option<u64>,
    /// While a change of the primary waits for this node: for how long it has made no progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standstill_ms: Option<u64>,
    /// The history of a sealed log that ends in an epoch whose start the lineage lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interrupted: Option<Box<ServerHistory>>,
    /// The primary has run with another `synchronous_standby_names` than pgtandem's, and no barrier has been passed
    /// since (rule 9).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sync_overridden: bool,
    /// The conditions of a failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Box<NodeReadiness>>,
    /// The highest rank of monitors that have answered this keeper.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitor_rank: Option<MonitorRank>,
    /// Its programs, and its part in an upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Box<UpgradeReport>>,
    /// The way of a commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceReport>,
    /// Why only an operator may discard its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<KeptData>,
    /// It has joined with data that are not compared with the primary's yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unchecked: bool,
    /// Its goal is a seal, and the end of its log is not established yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_end: bool,
    /// The `recovery_min_apply_delay` in the operator's files of this node, unless it is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_delay_ms: Option<u64>,
    /// Its promotion has left out WAL. The keeper has not verified it, so it has acknowledged no commit (rule 7).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub early_fork: Option<EarlyFork>,
    /// It repeats an observation from more than two report intervals ago, or lacks the position of a running primary.
    #[serde(default)]
    pub is_stale: bool,
}

/// The certificate with which the servers of a node answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ServedCertificate {
    /// The fingerprints of the authorities that the node trusts. The first has signed the certificate.
    pub authorities: Vec<String>,
    /// The node's address in it.
    pub host: String,
    /// When it ends.
    pub ends_at: Timestamp,
    /// Whether PostgreSQL answers with it; `None` while that is unknown.
    pub postgres: Option<bool>,
    /// The load balancer's name in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balancer: Option<String>,
    /// The formation's `certificate-names` in it.
    #[serde(default)]
    pub names: Vec<String>,
}

/// What the archive contains. PostgreSQL archives history files first, then segments in the order of the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ArchivedLog {
    /// The last segment.
    pub segment: Option<ArchivedUpTo>,
    /// The newest timeline whose history file is stored.
    pub history: Option<TimelineId>,
    /// Each timeline number up to this one has a history file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub all_histories: Option<TimelineId>,
}

/// The end of the archived WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ArchivedUpTo {
    /// Its timeline.
    pub timeline: TimelineId,
    /// The end of the last segment.
    pub end: Lsn,
}

/// How far the archive of a node is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ArchiveView {
    /// What is archived, as far as this node has confirmed it.
    pub archived: ArchivedLog,
    /// How many files in `pg_wal` are not archived yet.
    pub waiting: u64,
    /// For how long the oldest of them has been waiting.
    pub oldest_ms: Option<u64>,
    /// The newest epoch for which this node has taken the backup after the promotion; 0: none.
    pub backed_up: Epoch,
    /// The work that fails.
    pub failing: Vec<ArchiveFailure>,
    /// What it can do with backups, and its tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<Box<BackupReport>>,
}

/// Archive work that fails and is retried.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ArchiveFailure {
    /// The kind of work.
    pub work: ArchiveWork,
    /// The time since the first failure.
    pub ms: u64,
    /// The last error.
    pub error: String,
}

/// The kinds of work with an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ArchiveWork {
    /// Archiving a file.
    Push,
    /// Fetching a file.
    Get,
    /// Taking the backup after a promotion.
    Backup,
}

/// What a keeper has stored about its group. A monitor that has lost its record rebuilds it from the saved states of
/// all keepers (docs/internals/safety.md, rule 14).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SavedState {
    /// The newest assignment that it has accepted.
    pub assignment: Assignment,
    /// The ticket of its seal, whether or not the signs of the seal have been checked.
    pub sealed: Option<Ticket>,
    /// The newest verified promotion of this node, even if PostgreSQL does not run.
    pub promoted: Option<VerifiedPromotion>,
}

impl NodeReport {
    /// The time that its replay needs; 0 for the usual lag of a standby.
    pub fn replay_ms(&self) -> u64 {
        self.backlog.filter(ReplayBacklog::is_notable).map_or(0, |backlog| backlog.ms)
    }

    /// How long a flush takes on its node; 0 if that is not notable.
    pub fn flush_ms(&self) -> u64 {
        self.service.as_ref().and_then(|service| service.flush_ms).unwrap_or(0)
    }

    /// The report of a new keeper process that has no assignment, and whose data directory is empty.
    pub fn of_new_node(keeper: &str) -> Self {
        Self {
            protocol: crate::PROTOCOL,
            keeper: keeper.to_owned(),
            seq: 0,
            nonce: 0,
            accepted: None,
            revision: Revision(0),
            state: NodeState::Init,
            sealed: None,
            in_force: None,
            promoted: None,
            data: DataState::Empty,
            postgres: PostgresView::default(),
            replicas: Vec::new(),
            streaming: false,
            failed: None,
            silent_ms: 0,
            leaving: false,
            room: Vec::new(),
            step: None,
            warnings: Vec::new(),
            keeper_version: String::new(),
            settings: SettingsReport::default(),
            catalogue: None,
            saved: None,
            done: PendingCommands::default(),
            diverged: None,
            vetoes: None,
            behind: false,
            old_data: false,
            archive: None,
            needs_primary: false,
            end: None,
            damage: DataDamage::default(),
            monitors: None,
            certificate: None,
            site: None,
            retained_from: None,
            stretched: false,
            backlog: None,
            cache: None,
            drain_stalled_ms: None,
            standstill_ms: None,
            interrupted: None,
            sync_overridden: false,
            readiness: None,
            monitor_rank: None,
            upgrade: None,
            service: None,
            kept: None,
            is_unchecked: false,
            awaits_end: false,
            own_delay_ms: None,
            early_fork: None,
            is_stale: false,
        }
    }
}

/// WAL that left the group's history on a timeline of its own, after a manual promotion of this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DivergedLog {
    /// The timelines of its history.
    pub history: ServerHistory,
    /// Where it ends; `None` until that is determined (rule 4).
    pub end: Option<Lsn>,
}

/// The assignment that a keeper has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AcceptedAssignment {
    /// Its version.
    pub order: AssignmentVersion,
    /// Its epoch.
    pub epoch: Epoch,
}

/// A durable seal (rule 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SealedLog {
    /// The ticket of its election.
    pub ticket: Ticket,
    /// Where the log ends; `None` until that is determined (rule 4), and the node is no witness until then.
    pub position: Option<LogPosition>,
}

/// A spec in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InForce {
    /// Its epoch.
    pub epoch: Epoch,
    /// Its generation.
    pub generation: Gen,
}

/// A verified promotion: PostgreSQL is out of recovery and on the reserved timeline.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct VerifiedPromotion {
    /// The epoch.
    pub epoch: Epoch,
    /// The timeline that PostgreSQL is on.
    pub timeline: TimelineId,
    /// The epoch of the last record before it; `None` for a new cluster.
    pub parent: Option<Epoch>,
    /// Where the timeline begins.
    pub start: Lsn,
    /// The timelines before it. One of them may come from a promotion that was interrupted before it was reported;
    /// the lineage gets its start only from here.
    #[serde(default)]
    pub ancestors: Vec<HistorySegment>,
}

/// What a data directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum DataState {
    /// Nothing: the node can be cloned, and is no witness (rule 11).
    Empty,
    /// An unfinished copy or rewind.
    Rebuilding,
    /// A cluster.
    Present {
        /// Its system identifier.
        system_identifier: SystemIdentifier,
    },
    /// Something that cannot be read, or is not a cluster.
    Unusable,
}

/// The state of the local PostgreSQL, for display and for failure detection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PostgresView {
    /// Whether it accepts connections.
    pub running: bool,
    /// Whether it is a standby; `None` while unknown.
    pub in_recovery: Option<bool>,
    /// Its process id.
    pub pid: Option<i32>,
    /// `server_version`, such as 15.18.
    pub version: Option<String>,
    /// The timeline of its last record.
    pub timeline: Option<TimelineId>,
    /// The end of WAL on disk.
    pub lsn: Option<Lsn>,
    /// `pg_last_wal_receive_lsn()`.
    pub received: Option<Lsn>,
    /// `pg_last_wal_replay_lsn()`.
    pub replayed: Option<Lsn>,
    /// The end of the last complete record on disk, on a standby whose replay lags.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub complete: Option<Lsn>,
    /// On a standby that streams, where the upstream's WAL last ended: `latest_end_lsn` of `pg_stat_wal_receiver`.
    pub upstream_end: Option<Lsn>,
    /// The live `synchronous_standby_names`.
    pub synchronous_standby_names: Option<String>,
}

/// The free space in a file system.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DiskSpace {
    /// A directory in the file system.
    pub path: String,
    /// What PostgreSQL may still use, in bytes.
    pub free: u64,
    /// Its size, in bytes.
    pub total: u64,
    /// No further file can be created in it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_inodes: bool,
}

/// Below this, four WAL segments of the default size, a node is not promoted if another one can be.
const SPACE_TO_SERVE: u64 = 64 << 20;
/// File systems reject writes shortly before their last block.
const SPACE_TO_WRITE: u64 = 1 << 20;

impl DiskSpace {
    /// Whether there is enough space to accept writes for a while.
    pub fn suffices(&self) -> bool {
        self.free >= SPACE_TO_SERVE && !self.lacks_inodes
    }

    /// Whether writes fail now.
    pub fn is_exhausted(&self) -> bool {
        self.free < SPACE_TO_WRITE || self.lacks_inodes
    }
}

impl std::fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let inodes = if self.lacks_inodes { ", but no inode" } else { "" };
        write!(f, "{} MB of {} MB free{inodes}", self.free >> 20, self.total >> 20)
    }
}

/// A row of pg_stat_replication for a member of the group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReplicaRow {
    /// The node.
    pub node: NodeId,
    /// `state`, such as streaming.
    pub state: String,
    /// Its active slot.
    pub slot: Option<String>,
    /// `flush_lsn`.
    pub flushed: Option<Lsn>,
    /// `replay_lsn`.
    pub replayed: Option<Lsn>,
    /// `sync_state`, for display only.
    pub sync_state: String,
    /// For how long its flush position has been behind the primary's without moving.
    pub stalled_ms: u64,
    /// `replay_lag`, for display only: how long the standby took to confirm the replay of recent WAL. `None` if
    /// nothing was written lately.
    #[serde(default)]
    pub replay_lag_ms: Option<u64>,
}

/// The keeper's present step.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StepView {
    /// The name of the step, or what it waits for.
    pub name: String,
    /// The progress, if known: done and total, in bytes.
    #[cfg_attr(test, schemars(with = "Option<[u64; 2]>"))]
    pub progress: Option<(u64, u64)>,
    /// For how long it has been running.
    pub elapsed_ms: u64,
    /// The limit of one attempt, after which it is aborted and retried. `None`: no limit, for example for copies, and
    /// for waits for events that may come at any time.
    #[serde(default)]
    pub limit_ms: Option<u64>,
    /// The name says what it waits for.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_wait: bool,
}

/// For how long a primary may continue to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Lease {
    /// For this time, from when the report was sent.
    For {
        /// The time in milliseconds.
        ms: u64,
    },
    /// Until another node is ready to take over: at present there is none.
    Unlimited,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_reports_are_rejected_or_round_trip() {
        ::damage::check_json::<NodeReport>("report.json");
    }
}
