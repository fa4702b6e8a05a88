//! The moments at which faults are aimed. A stage may never come, since an election may wait for a node.

use crate::harness::TestCluster;
use crate::harness::wait::eventually_every;
use anyhow::Result;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use shared::api::{GroupStatus, HealthLevel, PhaseKind};
use shared::ids::Epoch;
use shared::state::NodeState;
use std::time::Duration;
use tokio::time::timeout;

/// An election can be over in a tenth of a second.
const POLL: Duration = Duration::from_millis(50);
/// A monitor that is frozen or cut off does not answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// When a step follows the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultMoment {
    After(Duration),
    At(RecoveryStage),
}

/// How far the group has recovered from the loss of a primary. Each stage includes the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecoveryStage {
    /// The nodes are being sealed.
    Election,
    /// A node is elected.
    Promotion,
    /// It acknowledges its first commits. The keepers of its standbys may still receive the WAL.
    Commits,
    /// Each node reports, and is to follow the new primary. The old one may be in its rewind.
    Rejoin,
}

impl RecoveryStage {
    /// A fault after the first commits has most to lose.
    pub(super) const DRAWN: [Self; 6] = [
        Self::Election,
        Self::Promotion,
        Self::Commits,
        Self::Commits,
        Self::Commits,
        Self::Rejoin,
    ];

    /// Fails with the summary of the status if it does not come. `lost` is the epoch of the lost primary.
    pub(super) async fn comes(
        self,
        cluster: &TestCluster,
        lost: Epoch,
        limit: Duration,
    ) -> Result<()> {
        eventually_every(POLL, &format!("{self:?}"), limit, async || {
            Ok(match any_status(cluster).await {
                Some(status) if self.is_reached(&status, lost) => Ok(()),
                Some(status) => Err(status.summary.map_or_default(|summary| summary.text)),
                None => Err("no status".to_owned()),
            })
        })
        .await
    }

    fn is_reached(self, status: &GroupStatus, lost: Epoch) -> bool {
        let is_elected = status.epoch > lost;
        match self {
            Self::Election => is_elected || status.phase != PhaseKind::Serving,
            Self::Promotion => is_elected,
            Self::Commits => is_elected && status.writable,
            Self::Rejoin => {
                is_elected
                    && status.nodes.iter().all(|node| {
                        node.health == HealthLevel::Ok && node.goal_state != NodeState::Demoted
                    })
            }
        }
    }
}

/// The status from the first monitor that has a leader.
pub(super) async fn any_status(cluster: &TestCluster) -> Option<GroupStatus> {
    let usable = cluster.monitors().filter(|monitor| monitor.is_usable());
    let mut answers: FuturesUnordered<_> =
        usable.map(|monitor| timeout(ANSWER_LIMIT, monitor.status())).collect();
    while let Some(answer) = answers.next().await {
        if let Ok(Ok(status)) = answer
            && status.monitors.as_ref().is_none_or(|list| list.leader.is_some())
        {
            return Some(status);
        }
    }
    None
}
