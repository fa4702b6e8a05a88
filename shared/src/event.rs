//! The event log of a formation: one event for each decision or observation.

use crate::Timestamp;
use crate::ids::{Epoch, FormationId, GroupId, NodeId, NodeName, TimelineId};
use crate::lsn::Lsn;
use crate::named::named;
use serde::{Deserialize, Serialize};

named! {
    /// What kind of thing happened.
    EventKind {
        /// A backup, a restore or a drill began or ended.
        Backup => "backup",
        /// Something about the monitor itself, or what it knows.
        Monitor => "monitor",
        /// A node joined, was dropped, died or returned.
        Node => "node",
        /// A node changed its state.
        NodeState => "node_state",
        /// An operation was requested or ended.
        Operation => "operation",
        /// Automation was paused or resumed, or withholds something.
        Paused => "paused",
        /// The group changed its phase: an election, a new primary.
        Phase => "phase",
        /// A setting of PostgreSQL was changed.
        PostgresSetting => "postgres_setting",
        /// A setting of a node or of the formation was changed.
        Setting => "setting",
        /// A site began or ended its turn.
        Site => "site",
        /// The sync set changed.
        Sync => "sync",
        /// An upgrade of PostgreSQL reached a stage, or ended.
        Upgrade => "upgrade",
        /// A standby is to replicate from another node.
        Upstream => "upstream",
    }
}

/// One entry of the event log. Durable; the ids have no gaps within a formation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GroupEvent {
    /// From 1, per formation.
    pub id: u64,
    /// When it was recorded.
    pub at: Timestamp,
    /// The formation.
    pub formation: FormationId,
    /// The group.
    pub group: GroupId,
    /// The name of the node concerned, if any.
    pub node: Option<NodeName>,
    /// The same node's id.
    pub node_id: Option<NodeId>,
    /// The epoch after it.
    pub epoch: Epoch,
    /// The kind of event: an [`EventKind`], or one of a newer release.
    pub kind: String,
    /// The rule that made the decision.
    pub rule: String,
    /// The value before.
    pub from: Option<String>,
    /// The value after.
    pub to: Option<String>,
    /// The timeline, if one is concerned.
    pub timeline: Option<TimelineId>,
    /// The WAL location, if one is concerned.
    pub lsn: Option<Lsn>,
    /// The reason, in a sentence for a DBA.
    pub reason: String,
    /// The facts that the decision was based on.
    #[cfg_attr(test, schemars(extend("type" = ["object", "null"])))]
    pub evidence: serde_json::Value,
}
