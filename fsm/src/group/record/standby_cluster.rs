//! A standby cluster replays the archive of another cluster. Its group has no primary,
//! no election and no lease (docs/internals/safety.md, rule 21).

use serde::{Deserialize, Serialize};
use shared::goal::NodeGoal;
use shared::ids::NodeId;
use shared::state::NodeState;

/// The role of a group that follows another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StandbyCluster {
    /// The name of the other cluster.
    pub of: String,
    /// That is a primary which pgtandem does not manage, and each node streams from it (rule 31).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_outside: bool,
    /// The node from which the others stream. While there is none, or it fails, each node reads the archive.
    pub leader: Option<NodeId>,
    /// The leader replays the archive. Before that its log may differ, and no node streams from it.
    #[serde(default)]
    pub is_replaying: bool,
    /// The site is taking over from the other one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takeover: Option<SiteTakeover>,
}

/// A standby cluster that is to become active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct SiteTakeover {
    /// The turn has been declared in the archive, and the claim is valid.
    pub is_declared: bool,
    /// The operator accepted that commits of the other site may be missing.
    pub loss: bool,
    /// The operator stated that no client can reach the other site.
    pub fenced: bool,
    /// The archive is lost, so nothing can be read there, and the turn is declared later.
    #[serde(default)]
    pub new_archive: bool,
    /// The lease that the operator gave the turn; 0: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// The id of the operation. A keeper reads the archive for it before anything is decided.
    pub operation: u64,
}

impl StandbyCluster {
    /// A standby cluster of this cluster, without a leader.
    pub(crate) fn of(of: String) -> Self {
        Self { of, is_outside: false, leader: None, is_replaying: false, takeover: None }
    }

    /// The same for the outside primary at these hosts.
    pub(crate) fn outside(of: String) -> Self {
        Self { is_outside: true, ..Self::of(of) }
    }

    /// The goal of a node in service.
    pub(crate) fn goal_of(&self, id: NodeId) -> (NodeGoal, NodeState) {
        let is_leader = self.leader == Some(id);
        let state = if is_leader { NodeState::StandbyLeader } else { NodeState::Secondary };
        let leader =
            if is_leader || self.is_replaying && !self.is_outside { self.leader } else { None };
        (NodeGoal::FollowArchive { leader }, state)
    }
}
