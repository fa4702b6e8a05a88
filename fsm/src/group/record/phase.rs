//! The phase of a group's state machine.

pub(super) mod stored;

use super::standby_cluster::StandbyCluster;
use serde::{Deserialize, Serialize};
use shared::api::PhaseKind;
use shared::ids::{NodeId, TimelineId};
use shared::lsn::LogPosition;
use std::collections::BTreeSet;
use stored::StoredElection;

/// The phase of the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "snake_case")]
pub enum GroupPhase {
    /// No primary yet.
    Forming,
    /// The group replays the archive of another cluster.
    #[serde(skip)]
    Following(StandbyCluster),
    /// `GroupRecord::primary` is the primary of `GroupRecord::epoch`.
    Serving,
    /// The nodes are being sealed under `GroupRecord::ticket`.
    Electing(ElectionState),
    /// The chosen candidate fetches WAL that it lacks from another sealed node.
    Forwarding {
        /// The election it belongs to.
        election: ElectionState,
        /// The node that fetches.
        candidate: NodeId,
        /// The node that has more WAL.
        source: NodeId,
        /// The position up to which it fetches.
        target: LogPosition,
    },
    /// `GroupRecord::primary` has been elected and has not confirmed its promotion.
    Promoting,
}

impl GroupPhase {
    /// The phase without its data.
    pub fn kind(&self) -> PhaseKind {
        match self {
            Self::Forming => PhaseKind::Forming,
            Self::Following(_) => PhaseKind::Following,
            Self::Serving => PhaseKind::Serving,
            Self::Electing(_) => PhaseKind::Electing,
            Self::Forwarding { .. } => PhaseKind::Forwarding,
            Self::Promoting => PhaseKind::Promoting,
        }
    }

    /// The name in events and in the store, where a standby cluster is `forming`.
    pub fn stored_name(&self) -> &'static str {
        if let Self::Following(_) = self {
            PhaseKind::Forming.as_str()
        } else {
            self.kind().as_str()
        }
    }

    /// The current election.
    pub fn election(&self) -> Option<&ElectionState> {
        match self {
            Self::Electing(election) | Self::Forwarding { election, .. } => Some(election),
            Self::Forming | Self::Following(_) | Self::Serving | Self::Promoting => None,
        }
    }
}

/// An election that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "StoredElection", into = "StoredElection")]
pub struct ElectionState {
    /// The rule that began it.
    pub cause: String,
    /// The node that wins if it is able to.
    pub preferred: Option<NodeId>,
    /// It was begun to replace a serving primary, which wins only if no other node can.
    pub planned: bool,
    /// The old primary may run, but does not serve. It is neither candidate nor source if the others can elect.
    pub without_primary: bool,
    /// Candidates that have reported that they cannot fetch the WAL that they lack.
    pub cannot_fetch: BTreeSet<NodeId>,
    /// Which commits the winner needs.
    pub kind: ElectionKind,
    /// How far it is.
    pub stage: ElectionStage,
}

/// Which commits the winner of an election needs. An operator can change that at any stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ElectionKind {
    /// All that may have been acknowledged.
    Lossless,
    /// Those that are available.
    WithLoss(LossAccepted),
    /// Those of this timeline, on which the preferred node is.
    OnTimeline(TimelineId, LossAccepted),
}

/// How far an election is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ElectionStage {
    /// The old primary is shutting down, and the standbys still follow it.
    Draining,
    /// The same, but after that the site ends its turn, and no node is elected.
    EndingTurn,
    /// All nodes are being sealed.
    Sealing,
}

impl ElectionState {
    /// An election that no operator requested.
    pub fn because(cause: &str) -> Self {
        Self {
            cause: cause.to_owned(),
            preferred: None,
            planned: false,
            without_primary: false,
            cannot_fetch: BTreeSet::new(),
            kind: ElectionKind::Lossless,
            stage: ElectionStage::Sealing,
        }
    }

    /// Whether the old primary is shutting down.
    pub fn drains(&self) -> bool {
        self.stage != ElectionStage::Sealing
    }

    pub(crate) fn ends_turn(&self) -> bool {
        self.stage == ElectionStage::EndingTurn
    }

    /// Set if the operator accepted that acknowledged commits may be lost.
    pub fn loss(&self) -> Option<LossAccepted> {
        match self.kind {
            ElectionKind::Lossless => None,
            ElectionKind::WithLoss(loss) | ElectionKind::OnTimeline(_, loss) => Some(loss),
        }
    }

    pub(crate) fn timeline(&self) -> Option<TimelineId> {
        if let ElectionKind::OnTimeline(timeline, _) = self.kind { Some(timeline) } else { None }
    }
}

/// What the operator accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LossAccepted {
    /// The operator stated that the old primary is fenced.
    pub fenced: bool,
}
