//! The monitor's HTTP API under `/v1`, as JSON: the messages of keepers and of the operator's command. This module
//! has the status and the errors; each other subject has a module.

mod access;
mod action;
mod backups;
mod declaration;
mod explanation;
mod formations;
mod join;
mod monitors;
mod needed_tokens;
mod passwords;
mod reason;
mod replay;
mod site;
mod states;
mod timelines;
mod upgrade;

pub use access::{
    AccessToken, AuthorityCertificate, AuthorityChange, CertificateRequest, CreateToken,
    HttpsRequired, IssuedCertificate, TokenRole,
};
pub use action::{ActionScope, OperationOutcome, OperationResult, OperatorAction};
pub use backups::{BackupList, BackupStatus, ListedBackup, RepositoryStatus, TaskStatus};
pub use declaration::{
    ClusterDeclaration, ClusterDifference, DeclarationRequest, DeclaredNode, DeclaredParameters,
    ValueChange, ValueKind,
};
pub use explanation::{
    FailedCheck, GroupExplanation, GroupReadiness, OutageEstimate, PredictedOutcome, PredictedStep,
    Prediction, RankedNode, Succession,
};
pub use formations::{
    CreateFormation, FormationSettings, FormationSummary, ReadyStatus, StorageStatus,
};
pub use join::{JoinAnswer, JoinRequest, KeeperProcess, MemberAddresses, NodeIdentity};
pub use monitors::{MonitorList, MonitorRole, MonitorState, MonitorStatus, TransferLeader};
pub use needed_tokens::NeededTokens;
pub use passwords::{PasswordChange, RolePasswords, RotatePasswords};
pub use reason::ErrorReason;
pub use replay::{PredictedReplay, ReplayStatus};
pub use site::{FollowSite, SiteKey, SiteStatus};
pub use states::{HealthLevel, MaintenanceCause, PhaseKind};
pub use timelines::{GroupTimelines, StrayStatus, TimelineState, TimelineStatus};
pub use upgrade::UpgradeStatus;

use crate::Timestamp;
use crate::ids::{
    Epoch, FormationId, Gen, GroupId, NodeId, NodeName, Revision, SystemIdentifier, Ticket,
    TimelineId,
};
use crate::lsn::Lsn;
use crate::report::{ArchiveWork, KeptData, Lease, StepView};
use crate::state::NodeState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An error, as the body of every answer that is not 2xx, and as `--json` output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[error("{message}")]
pub struct ApiError {
    /// The exit code of the operator's command.
    pub code: u8,
    /// A code for programs, such as `no_candidate`.
    pub reason: String,
    /// The message for the operator: what is wrong and how to fix it.
    pub message: String,
    /// The nodes concerned.
    #[serde(default)]
    pub nodes: Vec<NodeName>,
}

/// A condition that blocks an operation or a decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Blocker {
    /// A code for programs.
    pub code: String,
    /// The nodes concerned.
    pub nodes: Vec<NodeName>,
    /// The message for the operator.
    pub text: String,
}

/// `GET /v1/formations/{f}/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GroupStatus {
    /// The formation.
    pub formation: FormationId,
    /// The group.
    pub group: GroupId,
    /// The record's revision.
    pub revision: Revision,
    /// The newest epoch.
    pub epoch: Epoch,
    /// The newest ticket.
    pub ticket: Ticket,
    /// The phase of the group's machine.
    pub phase: PhaseKind,
    /// Whether automatic failover is paused.
    pub paused: bool,
    /// How many standbys each commit must wait for, by the formation's settings.
    pub number_sync_standbys: u32,
    /// The primary's name.
    pub primary: Option<NodeName>,
    /// Whether commits are known to be acknowledged.
    pub writable: bool,
    /// The monitor has not heard from a primary that may serve, as after its own start or pause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub writable_unknown: bool,
    /// Set if this is a standby cluster, which replays the archive of another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_cluster: Option<StandbyClusterStatus>,
    /// Set if the group takes turns with one at another site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<SiteStatus>,
    /// Set if the group has an archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<Box<BackupStatus>>,
    /// Set from the request of a major upgrade until all nodes have the new version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Box<UpgradeStatus>>,
    /// The synchronous standbys.
    pub sync: SyncStatus,
    /// The operation under way.
    pub operation: Option<OperationStatus>,
    /// The longest time for which the last granted lease can still be valid. The monitor counts from the answer that
    /// granted it and adds a tenth for clock drift, so the primary's own lease ends earlier. 0 ms: it has expired.
    /// `None`: there has never been a primary.
    #[serde(default)]
    pub lease_left: Option<Lease>,
    /// All nodes, by id.
    pub nodes: Vec<NodeStatus>,
    /// Set if there are several monitors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitors: Option<Box<MonitorList>>,
    /// Problems that need an operator's attention.
    pub warnings: Vec<String>,
    /// When this status was taken, by the monitor's clock.
    #[serde(default)]
    pub taken_at: Option<Timestamp>,
    /// What happens, and what comes next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<GroupSummary>,
}

impl GroupStatus {
    /// Whether commits are being acknowledged; `None` if that is unknown.
    pub fn takes_writes(&self) -> Option<bool> {
        (!self.writable_unknown).then_some(self.writable)
    }

    /// Whether lag and sync state of the standbys are current. They come from the primary's reports.
    pub fn knows_replication(&self) -> bool {
        let reports = |node: &NodeStatus| {
            self.primary.as_ref() == Some(&node.name) && node.health == HealthLevel::Ok
        };
        self.standby_cluster.is_some() || self.nodes.iter().any(reports)
    }
}

/// The state of a group in one sentence.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GroupSummary {
    /// How urgent it is.
    pub level: SummaryLevel,
    /// The sentence.
    pub text: String,
}

crate::named::named! {
    /// How urgent the state of a group is.
    SummaryLevel {
        /// The group does its work.
        Good => "good",
        /// It does, but needs attention or is changing.
        Warn => "warn",
        /// It takes no writes, or may have stopped doing so.
        Bad => "bad",
    }
}

/// The role of a standby cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StandbyClusterStatus {
    /// The cluster that it follows.
    pub of: String,
    /// The node from which the others stream.
    pub leader: Option<String>,
}

/// The synchronous standbys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SyncStatus {
    /// With `cross-zone-sync`, the primary's zone: commits wait for its standbys only if the others are too few.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outside_zone: Option<String>,
    /// `max-data-loss`: commits are asynchronous, and a failover may lose so many bytes of WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_data_loss: Option<crate::size::ByteSize>,
    /// `synchronous_standby_names` of the newest confirmed spec; `None` before the first.
    pub in_force: Option<String>,
    /// The names of the standbys.
    pub members: Vec<NodeName>,
    /// How many of them a commit waits for.
    pub required: usize,
    /// A change under way.
    pub pending: Option<String>,
    /// The generation of the newest spec.
    pub generation: Option<Gen>,
}

/// An operation under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OperationStatus {
    /// Its id.
    pub id: u64,
    /// switchover, failover, promote, maintenance or drop.
    pub kind: String,
    /// The node concerned.
    pub target: Option<NodeName>,
    /// When it was requested.
    pub requested_at: Timestamp,
    /// The group's phase.
    pub phase: PhaseKind,
    /// What it waits for.
    pub blocked_by: Vec<Blocker>,
}

/// A node in [`GroupStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeStatus {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: NodeName,
    /// The address of its PostgreSQL.
    pub host: String,
    /// The port of its PostgreSQL.
    pub port: u16,
    /// `host:port` of its keeper's REST interface, which load balancers check.
    #[serde(default)]
    pub rest: String,
    /// Its location, for display.
    pub zone: Option<String>,
    /// The state that its keeper last reported.
    pub reported_state: NodeState,
    /// The state that the monitor has assigned.
    pub goal_state: NodeState,
    /// primary, standby or none.
    #[cfg_attr(test, schemars(extend("enum" = ["primary", "standby", "none"])))]
    pub role: String,
    /// The name of the node that it streams from.
    pub upstream: Option<NodeName>,
    /// The standby that it streams from if possible; `None`: the primary.
    #[serde(default)]
    pub replicate_from: Option<NodeName>,
    /// 0 to 100.
    pub candidate_priority: u8,
    /// Whether it may be in the sync set.
    pub replication_quorum: bool,
    /// Its setting `replay-delay`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_delay_ms: Option<u64>,
    /// Its setting `warm-cache`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warm_cache: Option<bool>,
    /// How much of the primary's working set this standby has in memory, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<crate::report::CacheWarmth>,
    /// The round trip from this node to each other one, in microseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub round_trips_us: BTreeMap<String, u64>,
    /// ok, bad or unknown.
    pub health: HealthLevel,
    /// When its health was last checked.
    pub health_checked_at: Option<Timestamp>,
    /// When its keeper last reported.
    pub last_report_at: Option<Timestamp>,
    /// When its reported or goal state changed.
    pub state_changed_at: Option<Timestamp>,
    /// Whether its PostgreSQL accepts connections.
    pub pg_running: bool,
    /// Whether its PostgreSQL is a standby.
    pub in_recovery: Option<bool>,
    /// Its timeline.
    pub timeline: Option<TimelineId>,
    /// The end of its WAL.
    pub lsn: Option<Lsn>,
    /// The end of the WAL that it has received.
    pub received_lsn: Option<Lsn>,
    /// The end of the WAL that it has replayed.
    pub replayed_lsn: Option<Lsn>,
    /// Lag behind the primary, in bytes.
    pub lag_bytes: Option<u64>,
    /// Lag behind the primary, in milliseconds, as the primary last reported: `replay_lag` of pg_stat_replication, or
    /// the time for which the standby's flush position has been behind without moving, if that is longer; 0 if it has
    /// replayed everything. It does not predict how long catching up will take. `None`: not measured, because the
    /// node does not stream or the primary does not report.
    #[serde(default)]
    pub lag_ms: Option<u64>,
    /// The WAL that it has on disk and has not replayed yet; `None` if it is not in recovery.
    #[serde(default)]
    pub replay: Option<ReplayStatus>,
    /// `sync_state` of pg_stat_replication on the primary.
    pub sync_state: Option<String>,
    /// Its name in `synchronous_standby_names`.
    pub application_name: String,
    /// The slot that it streams from.
    pub slot_name: Option<String>,
    /// The replication slots of other programs on it; `None` if they are not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_slots: Option<Vec<String>>,
    /// A further address of its PostgreSQL while it is the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_ip: Option<std::net::IpAddr>,
    /// operator, shutdown or upgrade.
    pub maintenance_cause: Option<MaintenanceCause>,
    /// Why its data wait for an operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<KeptData>,
    /// The cluster's identity.
    pub system_identifier: Option<SystemIdentifier>,
    /// Whether its WAL has diverged from the group's history.
    pub diverged: Option<bool>,
    /// The version of PostgreSQL, such as 15.18.
    pub pg_version: Option<String>,
    /// The version that its PostgreSQL has after a restart, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pg_installed: Option<String>,
    /// Its keeper's version.
    pub keeper_version: Option<String>,
    /// The step under way.
    pub step: Option<StepView>,
    /// How far its archive is; `None`: it has none.
    #[serde(default)]
    pub archive: Option<ArchiveStatus>,
    /// When its certificate ends. It is renewed every few weeks; `None`: it has none.
    #[serde(default)]
    pub certificate_ends_at: Option<Timestamp>,
    /// Problems that need an operator's attention.
    pub warnings: Vec<String>,
    /// Whether its PostgreSQL answers with a certificate of the monitor's authority.
    #[serde(default)]
    pub certified: bool,
    /// The free space on the fullest of its disks.
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
}

/// How far the archive of a node is, as its keeper last reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ArchiveStatus {
    /// The timeline of the last segment that is archived, as far as the keeper has confirmed it.
    pub timeline: Option<TimelineId>,
    /// Where that segment ends.
    pub lsn: Option<Lsn>,
    /// How much of the node's WAL comes after it. Less than a segment is normal: the current segment is not full yet.
    pub behind_bytes: Option<u64>,
    /// Files in `pg_wal` that are not archived yet, or on a standby not known to be.
    pub waiting_files: u64,
    /// Since when the oldest of them has been waiting.
    pub waiting_since: Option<Timestamp>,
    /// The newest epoch for which this node has taken the backup after the promotion.
    pub backed_up_epoch: Option<Epoch>,
    /// Archive work that fails and is retried; empty if all is well.
    pub failing: Vec<ArchiveFailing>,
}

/// Archive work that fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ArchiveFailing {
    /// The kind of work.
    pub work: ArchiveWork,
    /// Since when.
    pub since: Option<Timestamp>,
    /// The last error.
    pub error: String,
}

#[cfg(test)]
mod tests {
    use super::GroupStatus;

    #[test]
    fn damaged_answers_are_rejected_or_round_trip() {
        damage::check_json::<GroupStatus>("status.json");
    }
}
