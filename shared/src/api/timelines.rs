//! The group's history: each epoch with its timeline, and the timelines that belong to no epoch.

use crate::Timestamp;
use crate::ids::{Epoch, FormationId, GroupId, NodeName, TimelineId};
use crate::lsn::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `GET /v1/formations/{f}/timelines`: the group's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GroupTimelines {
    /// The formation.
    pub formation: FormationId,
    /// The group.
    pub group: GroupId,
    /// The newest epoch.
    pub epoch: Epoch,
    /// Each epoch and its timeline, oldest first.
    pub timelines: Vec<TimelineStatus>,
    /// Timelines of nodes that belong to no epoch, because they come from a manual promotion.
    pub strays: Vec<StrayStatus>,
}

/// What became of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TimelineState {
    /// The newest one, which the primary writes to, or wrote to last.
    Present,
    /// An ancestor of the present one.
    Passed,
    /// It was begun, and is not an ancestor of the present one.
    Abandoned,
    /// Reserved for the promotion in progress.
    Promoting,
    /// Reserved for a promotion that was never confirmed.
    NeverBegun,
}

/// An epoch and its timeline, in [`GroupTimelines`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TimelineStatus {
    /// The epoch.
    pub epoch: Epoch,
    /// The timeline number.
    pub timeline: TimelineId,
    /// What became of it.
    pub state: TimelineState,
    /// The primary that was elected for it; for an accepted timeline, the node that was on it.
    pub primary: Option<NodeName>,
    /// When the election was decided.
    pub decided_at: Option<Timestamp>,
    /// Since when its primary has served.
    pub since: Option<Timestamp>,
    /// The timeline that it continues.
    pub parent: Option<TimelineId>,
    /// Where it leaves the parent.
    pub fork_lsn: Option<Lsn>,
    /// Why it was begun: the rule, or the operator's request.
    pub rule: Option<String>,
    /// The reason in a sentence.
    pub reason: Option<String>,
    /// It comes from a manual promotion that an operator accepted.
    pub accepted: bool,
    /// The election was allowed to lose acknowledged commits.
    pub data_loss_accepted: bool,
    /// The nodes whose WAL ends on it, by their newest reports.
    pub nodes: Vec<NodeName>,
}

/// A timeline that belongs to no epoch, in [`GroupTimelines`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StrayStatus {
    /// Its number.
    pub timeline: TimelineId,
    /// The node that is on it.
    pub node: NodeName,
    /// The timeline that it left.
    pub parent: TimelineId,
    /// Where it leaves the parent.
    pub fork_lsn: Lsn,
    /// Where the node's WAL ends, as last reported.
    pub lsn: Option<Lsn>,
    /// The nodes that have more of the group's history than this timeline continues, and how many bytes: `pgtandem
    /// accept timeline` discards them.
    pub would_give_up: BTreeMap<NodeName, u64>,
}
