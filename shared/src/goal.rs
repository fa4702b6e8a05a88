//! What the monitor assigns to a node: the goal with its parameters, and the version that orders assignments.

use crate::application::ApplicationLogin;
use crate::backup::ArchiveAssignment;
use crate::history::Lineage;
use crate::ids::{Epoch, Gen, NodeId, NodeName, SystemIdentifier, Ticket, TimelineId, counter};
use crate::lsn::LogPosition;
use crate::pgsettings::{NodeSettings, PostgresSettings};
use crate::settings::{GroupSettings, GroupTimers, NodePreferences};
use crate::site::SiteAssignment;
use crate::spec::SyncSpec;
use crate::state::NodeState;
use crate::upgrade::GroupVersions;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a node should be. Every goal can be reached from every situation; the keeper finds the steps.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum NodeGoal {
    /// Nothing is decided yet: change nothing, start nothing.
    Wait,
    /// Be the primary of the assignment's epoch, under `spec` (rule 9). Promote if necessary (rule 7).
    Primary {
        /// The timeline number reserved for the epoch; `None` for the first epoch, whose primary
        /// keeps the timeline that it has.
        timeline: Option<TimelineId>,
        /// The newest spec of the record.
        spec: SyncSpec,
    },
    /// Stream from `upstream` through the slot of this node's present admission (rule 10). A node that follows a
    /// standby is neither copied nor rewound: if it cannot stream, it waits for the primary.
    Follow {
        /// The upstream.
        upstream: StandbyUpstream,
    },
    /// Be sealed under the assignment's ticket and report the position (rule 3).
    Seal {
        /// A running primary first sends all WAL to its standbys (fast shutdown), for a switchover.
        drain: bool,
    },
    /// Stay sealed, but fetch WAL from a peer until `target` is reached (rule 5).
    FastForward {
        /// The sealed node that has the WAL.
        source: NodeId,
        /// Where that node's WAL ends.
        target: LogPosition,
    },
    /// Replay the archive of another cluster, whose primary is in its own formation. Sent only to keepers that have
    /// reported that they support it.
    FollowArchive {
        /// The node from which the others also stream.
        leader: Option<NodeId>,
    },
    /// The keeper leaves the node alone, except that it must not be writable.
    Maintenance,
    /// No longer part of the formation: stop PostgreSQL permanently.
    Dropped,
}

impl NodeGoal {
    /// The upstream of a follower.
    pub fn follows(&self) -> Option<&StandbyUpstream> {
        match self {
            Self::Follow { upstream } => Some(upstream),
            Self::Wait
            | Self::Primary { .. }
            | Self::Seal { .. }
            | Self::FastForward { .. }
            | Self::FollowArchive { .. }
            | Self::Maintenance
            | Self::Dropped => None,
        }
    }

    /// The node that a follower streams from.
    pub fn upstream(&self) -> Option<NodeId> {
        self.follows().map(StandbyUpstream::node)
    }

    /// The primary that a follower follows, directly or through standbys.
    pub fn primary(&self) -> Option<NodeId> {
        self.follows().map(StandbyUpstream::primary)
    }

    /// The primary from the point of view of a node with this goal: itself, or the one that it follows.
    pub fn primary_for(&self, own: NodeId) -> Option<NodeId> {
        let is_own = matches!(self, Self::Primary { .. });
        is_own.then_some(own).or(self.primary())
    }

    /// The spec of a primary.
    pub fn spec(&self) -> Option<&SyncSpec> {
        match self {
            Self::Primary { spec, .. } => Some(spec),
            Self::Wait
            | Self::Follow { .. }
            | Self::Seal { .. }
            | Self::FastForward { .. }
            | Self::FollowArchive { .. }
            | Self::Maintenance
            | Self::Dropped => None,
        }
    }

    /// Where a node with this goal takes a new copy of the data from.
    pub fn copies_from(&self) -> Option<CopyOrigin> {
        match self {
            Self::FollowArchive { .. } | Self::Primary { timeline: None, .. } => {
                Some(CopyOrigin::Archive)
            }
            Self::Follow { upstream } => Some(CopyOrigin::Node(upstream.node())),
            Self::Wait
            | Self::Primary { .. }
            | Self::Seal { .. }
            | Self::FastForward { .. }
            | Self::Maintenance
            | Self::Dropped => None,
        }
    }
}

/// Where a new copy of the data comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyOrigin {
    /// A node of the group.
    Node(NodeId),
    /// The newest backup in the archive.
    Archive,
}

/// Where a standby streams from.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum StandbyUpstream {
    /// The primary of the group.
    Primary {
        /// Its node.
        node: NodeId,
    },
    /// A standby (cascading). Sent only to keepers that have reported that they support it.
    Standby {
        /// Its node.
        node: NodeId,
        /// The primary of the group.
        primary: NodeId,
    },
}

impl StandbyUpstream {
    /// The node to stream from.
    pub fn node(&self) -> NodeId {
        match self {
            Self::Primary { node } | Self::Standby { node, .. } => *node,
        }
    }

    /// The primary of the group.
    pub fn primary(&self) -> NodeId {
        match self {
            Self::Primary { node } | Self::Standby { primary: node, .. } => *node,
        }
    }

    /// Whether the upstream is a standby.
    pub fn is_standby(&self) -> bool {
        match self {
            Self::Primary { .. } => false,
            Self::Standby { .. } => true,
        }
    }
}

/// Where a node streams from while it is not the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CascadeState {
    /// The standby that the operator wants it to stream from; `None`: the primary.
    #[serde(rename = "wish")]
    pub replicate_from: Option<NodeId>,
    /// The standby that it is assigned to stream from at present; `None`: the primary.
    pub upstream: Option<NodeId>,
    /// How often it had to return to the primary although that standby was healthy, since `replicate_from` or the
    /// primary last changed. Each time it waits longer before the next attempt.
    #[serde(rename = "detours")]
    pub failed_attempts: u8,
}

/// A node of the group, as its peers see it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GroupMember {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: NodeName,
    /// The address of its PostgreSQL.
    pub host: String,
    /// The port of its PostgreSQL.
    pub port: u16,
    /// `host:port` of its keeper's REST interface.
    pub rest: String,
    /// The ticket in the name of its admission slot.
    pub admission: Ticket,
    /// Which of its servers can be verified.
    #[serde(default, skip_serializing_if = "CertifiedServers::is_none")]
    pub certified: CertifiedServers,
}

/// The servers of a node that answer with its certificate, so that a client can verify them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CertifiedServers {
    /// The keeper's REST interface.
    pub keeper: bool,
    /// PostgreSQL.
    pub postgres: bool,
}

impl CertifiedServers {
    /// Whether no server of the node can be verified.
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it with a reference")]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// The version of an assignment: compared by ticket, then by generation (rule 2).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AssignmentVersion {
    /// Incremented at each start of the monitor, at each election and at each decision.
    pub ticket: Ticket,
    /// The newest generation of the record's specs.
    pub generation: Gen,
}

/// Commands that a keeper executes once, each with the number of the operation that requested it. A command is due if
/// its number is higher than the one that the keeper has completed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PendingCommands {
    /// Restart PostgreSQL.
    #[serde(deserialize_with = "counter")]
    pub restart: u64,
    /// Make a new copy of the primary's data, as a standby.
    #[serde(deserialize_with = "counter")]
    pub copy: u64,
    /// Remove the data directory, once the node has left.
    #[serde(deserialize_with = "counter")]
    pub destroy: u64,
    /// Replace the data by the copy of a restore, while sealed.
    #[serde(deserialize_with = "counter", skip_serializing_if = "is_zero")]
    pub restore: u64,
}

/// A goal with everything that the keeper needs to reach it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Assignment {
    /// Its version among all assignments to this node.
    pub order: AssignmentVersion,
    /// The epoch of the record; for the goal to be its primary, the one to promote into.
    pub epoch: Epoch,
    /// The state name that users see.
    pub goal_state: NodeState,
    /// The goal.
    pub goal: NodeGoal,
    /// All nodes of the group, this one included, in the order of their ids.
    pub members: Vec<GroupMember>,
    /// All epochs so far.
    pub lineage: Lineage,
    /// The system identifier of the cluster; `None` before its creation.
    pub system_identifier: Option<SystemIdentifier>,
    /// The formation's timers.
    pub timers: GroupTimers,
    /// A keeper that is shutting down may stop its PostgreSQL: the group does not depend on it, or no other node
    /// could take over.
    pub may_stop: bool,
    /// The settings of PostgreSQL that the operator has set.
    #[serde(default)]
    pub settings: NodeSettings,
    /// The commands that it executes once.
    #[serde(default)]
    pub orders: PendingCommands,
    /// For the goal to be the primary: where this node's WAL ended when it was elected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elected_at: Option<LogPosition>,
    /// For a group that takes turns with one at another site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Box<SiteAssignment>>,
    /// For a group with an archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<Box<ArchiveAssignment>>,
    /// What the keeper stores for a monitor that loses its record; `None` in what 0.1.0 has stored.
    #[serde(rename = "keepsake", default)]
    pub backup: Option<Box<MonitorBackup>>,
    /// An application that the primary has to create, with the id of its operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<Box<(u64, ApplicationLogin)>>,
    /// The `recovery_min_apply_delay` that this node has in elections too; `None`: that of its own files, outside of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_delay_ms: Option<u64>,
    /// For a group that has changed its major version, or is changing it.
    #[serde(default, skip_serializing_if = "GroupVersions::is_default")]
    pub versions: GroupVersions,
}

/// Operators' settings, of which the keepers use few themselves. They store them for a monitor that loses its record
/// (docs/internals/safety.md, rule 14).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct MonitorBackup {
    /// The formation's settings.
    pub settings: GroupSettings,
    /// The settings of PostgreSQL, for all nodes and for single ones.
    pub postgres: PostgresSettings,
    /// Automatic failover is paused.
    pub paused: bool,
    /// The settings of each node.
    pub nodes: BTreeMap<NodeId, NodePolicy>,
    /// The id of the next new node: ids of dropped nodes are not reused.
    pub next_node: NodeId,
    /// Two standbys have been connected at once, so commits wait for a standby even if none is left.
    #[serde(default = "yes")]
    pub demands_standby: bool,
    /// The group is a standby cluster of this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_of: Option<String>,
    /// That is an outside primary, from which each node streams.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_outside: bool,
    /// The pause is that of `setup undo`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_way_back: bool,
    /// The highest timeline number that is taken, if no epoch has it: another server has archived under it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub foreign_timeline: Option<TimelineId>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn yes() -> bool {
    true
}

/// The settings of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodePolicy {
    /// What an operator has set for it.
    #[serde(flatten)]
    pub preferences: NodePreferences,
    /// In maintenance.
    pub maintenance: bool,
    /// Being dropped.
    pub dropping: bool,
    /// Where it streams from.
    #[serde(default)]
    pub cascade: CascadeState,
}

impl Assignment {
    /// Whether the group follows a primary that pgtandem does not manage.
    pub fn follows_outside(&self) -> bool {
        self.backup.as_ref().is_some_and(|backup| backup.follows_outside)
    }

    /// The member with this id.
    pub fn member(&self, id: NodeId) -> Option<&GroupMember> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Whether goal and parameters are the same, whatever the version.
    pub fn same_terms(&self, other: &Self) -> bool {
        Self { order: other.order, ..self.clone() } == *other
    }
}
