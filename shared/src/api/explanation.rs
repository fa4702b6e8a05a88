//! Explanations of the group's state, and predictions of what would happen.

use super::{Blocker, PredictedReplay, ReplayStatus, SyncStatus};
use crate::ids::{FormationId, NodeName};
use serde::{Deserialize, Serialize};

/// `GET /v1/formations/{f}/explain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GroupExplanation {
    /// The present state, one sentence each.
    pub sentences: Vec<String>,
    /// What blocks the current operation or decision.
    pub blocked_by: Vec<Blocker>,
    /// The first failed check of the group and of each node.
    #[serde(default)]
    pub wanting: Vec<FailedCheck>,
    /// What would happen if the primary failed now; only for a whole group.
    #[serde(default)]
    pub succession: Option<Succession>,
    /// What would happen if the nodes of `if_dies` failed now.
    #[serde(default)]
    pub prediction: Option<Prediction>,
}

/// The first check that fails, of a group or a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FailedCheck {
    /// The node; `None`: the group.
    pub node: Option<NodeName>,
    /// A code for programs.
    pub rule: String,
    /// A sentence for the operator.
    pub text: String,
}

/// `GET` and `POST /v1/formations/{f}/checks`: whether a failover would work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GroupReadiness {
    /// The formation.
    pub formation: FormationId,
    /// Nothing has failed, and no node is still checking.
    pub ready: bool,
    /// The checks and conditions that fail.
    pub failed: Vec<FailedCheck>,
    /// What needs attention, but does not stand in the way of a failover.
    pub warnings: Vec<String>,
    /// The number of the requested check; `None`: the results are those of the regular checks.
    pub check: Option<u64>,
    /// The nodes that have not completed it.
    pub waiting_for: Vec<NodeName>,
    /// For each node, the longest silence from which it has recovered in the last day; 0: none.
    #[serde(default)]
    pub longest_silence_ms: std::collections::BTreeMap<String, u64>,
    /// How often a pause has prevented a failover since this monitor started.
    #[serde(default)]
    pub withheld_failovers: u64,
}

/// Which node would replace the primary if it failed now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Succession {
    /// The other nodes, in the order in which an election considers them; last those that it never considers.
    pub ranking: Vec<RankedNode>,
    /// What would happen.
    pub prediction: Prediction,
    /// How long writes would be interrupted; `None`: an operator would have to act.
    pub outage: Option<OutageEstimate>,
}

/// A node's rank in an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RankedNode {
    /// The node.
    pub node: NodeName,
    /// From 1; `None`: never considered.
    pub place: Option<usize>,
    /// The reason, in a sentence.
    pub reason: String,
    /// Lag behind the primary, in bytes, by the newest reports of both.
    pub lag_bytes: Option<u64>,
    /// What it would have to replay before its promotion.
    #[serde(default)]
    pub replay: Option<ReplayStatus>,
}

/// How long writes would be interrupted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutageEstimate {
    /// If the primary's host fails and nothing answers.
    pub host_ms: u64,
    /// If only the processes fail, and the host still refuses connections.
    pub processes_ms: u64,
    /// The part of both that is spent on replaying WAL.
    #[serde(default)]
    pub replay_ms: u64,
    /// How many earlier failovers the estimate is based on; 0: it is a typical value.
    pub changes: usize,
}

/// A prediction: part of `explain` with `if_dies`, and the answer of `POST /v1/formations/{f}/predictions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Prediction {
    /// The decisions, in order.
    pub steps: Vec<PredictedStep>,
    /// The final state.
    pub outcome: PredictedOutcome,
    /// The final state in a sentence.
    pub reason: String,
    /// The primary in the end, if it is alive.
    pub primary: Option<NodeName>,
    /// The predictions for each other possible primary, if only chance would decide between them.
    pub alternatives: Vec<Self>,
    /// The synchronous standbys in the end.
    pub sync: SyncStatus,
    /// Whether commits would be acknowledged in the end.
    pub writable: bool,
    /// The time until then, by the timers alone; the nodes' own work comes on top.
    pub writable_after_ms: Option<u64>,
    /// The long replays that come on top: of the new primary, and of the standbys that its commits wait for.
    #[serde(default)]
    pub replays: Vec<PredictedReplay>,
    /// What would block the group in the end.
    pub blocked_by: Vec<Blocker>,
    /// How much WAL that may have been acknowledged the new primary would lack, at least; if no node would be
    /// promoted, the lowest such figure of the remaining nodes. `None`: no node could be promoted.
    pub bytes_at_risk: Option<u64>,
    /// What would not work as before with the new primary, one sentence each.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// A predicted decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PredictedStep {
    /// The time from now.
    pub after_ms: u64,
    /// The rule that makes the decision.
    pub rule: String,
    /// The node concerned.
    pub node: Option<NodeName>,
    /// The reason, in a sentence.
    pub reason: String,
}

/// The final state of a prediction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub enum PredictedOutcome {
    /// A primary accepts writes.
    #[serde(rename = "would_take_writes")]
    TakesWrites,
    /// There is a primary, but its commits wait for standbys.
    #[serde(rename = "would_wait")]
    Waits,
    /// There is no primary.
    #[serde(rename = "would_stand_still")]
    StandsStill,
    /// The requested operation would fail.
    #[serde(rename = "would_fail")]
    Fails,
    /// The requested operation would not end by itself.
    #[serde(rename = "would_not_end")]
    DoesNotEnd,
    /// Nothing would change.
    #[serde(rename = "would_change_nothing")]
    ChangesNothing,
}
