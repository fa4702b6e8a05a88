//! The keeper's own WAL receiver (docs/internals/safety.md, rule 29). PostgreSQL's receiver connects only after the replay,
//! logs in anew, and fetches its segment again. Until it can take over, the keeper stores the primary's WAL in `pg_wal`,
//! and acknowledges it.
//!
//! What must hold: it runs only beside a standby without an upstream, for a log that was admitted. While it runs, the log
//! has no end. Each plan that is not about it begins by ending it.
//!
//! PostgreSQL's receiver takes over once the replay is within 16 MB of the end. The standbys do that one after the
//! other, so commits do not wait. If commits need this very standby, they wait for one login and at most one segment.
//!
//! A standby with more than 32 MB to replay gets a new receiver if the last one ends early, or if it has no stream and
//! commits wait for it. That takes the same steps: no upstream, the end of the log, the admission.
//!
//! A restart of PostgreSQL ends the receiver. So a replay that stands still beside it is restarted only after 20 s.
//!
//! A delayed standby, and one that streams from a standby, get no such receiver, since no commit waits for them. The
//! setting `keeper-receiver` turns it off for all nodes.

use super::seal::StallLimits;
use super::step::{AwaitedEvent, NextAction, NodePlan, PlanStep};
use super::view::{LocalView, ManagedFile, PersistedState, PostmasterState, UpstreamMissing};
use serde::{Deserialize, Serialize};
use shared::goal::{NodeGoal, StandbyUpstream};
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::settings::GroupTimers;
use shared::state::NodeState;

/// PostgreSQL looks for more WAL ten times a second. Commits do not wait for this replay, but they do for a restart.
const STALL: StallLimits = StallLimits { release_ms: 1000, restart_ms: 20_000 };
/// Commits that need this node wait for the replay of so much at the handover.
const NEAR_BYTES: u64 = 16 << 20;
/// With more to replay, a receiver begins again. The distance to `NEAR_BYTES` keeps a handover from being undone.
pub const FAR_BYTES: u64 = 2 * NEAR_BYTES;
/// For how long a receiver without a substitute streams at least, so that the waiting commits end before its handover.
const LEAST_MS: u64 = 500;

/// Why a receiver of the keeper has not been ended yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReceiverState {
    /// PostgreSQL is far from the end of the log.
    Replaying,
    /// Commits would wait for a handover now, and later perhaps not.
    Needed,
    /// It has failed, or PostgreSQL's receiver can take over.
    Done,
}

/// How a member of the sync set is connected to the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStream {
    /// It has no admission.
    Absent,
    /// It has one, and does not confirm commits yet.
    Connecting,
    /// By the receiver of its keeper.
    Keeper,
    /// By PostgreSQL's receiver.
    Postgres,
}

/// Whether commits would wait while a node changes its receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HandoverCost {
    /// They would not.
    Nothing,
    /// They would, and waiting does not change that.
    Pause,
    /// They would, unless the node waits.
    #[default]
    Avoidable,
}

impl HandoverCost {
    /// For this sync set. Of two keepers that both receive, the one with the lower id hands over first.
    pub fn of(own: NodeId, required: usize, members: &[(NodeId, MemberStream)]) -> Self {
        let others = || members.iter().filter(|(id, _)| *id != own);
        let stays = |(id, stream): &&(NodeId, MemberStream)| {
            *stream == MemberStream::Postgres || *stream == MemberStream::Keeper && *id > own
        };
        let staying = others().filter(stays).count();
        let present = others().filter(|(_, stream)| *stream != MemberStream::Absent).count();
        if staying >= required || others().count() == members.len() {
            Self::Nothing
        } else if present > staying {
            Self::Avoidable
        } else {
            Self::Pause
        }
    }
}

/// A receiver that has not failed.
#[derive(Clone, Copy, Debug)]
pub struct ReceiverProgress {
    /// The end of the log at its start.
    pub began: Lsn,
    /// The start of the primary's timeline.
    pub fork: Lsn,
    /// The end of the log now.
    pub stored: Lsn,
    /// The position of PostgreSQL's replay.
    pub replayed: Option<Lsn>,
    /// For how long it has streamed.
    pub streamed_ms: u64,
    /// By the last answer of the primary.
    pub cost: HandoverCost,
}

impl ReceiverProgress {
    /// Whether it has to continue.
    pub fn state(&self, timers: &GroupTimers) -> ReceiverState {
        // On the old timeline, PostgreSQL would fetch the last segment of that one too.
        let is_near = |at: Lsn| {
            at >= self.began && at > self.fork && self.stored.bytes_since(at) <= NEAR_BYTES
        };
        let least_ms = match self.cost {
            HandoverCost::Nothing => 0,
            HandoverCost::Pause => LEAST_MS,
            HandoverCost::Avoidable => timers.node_timeout_ms,
        };
        if !self.replayed.is_some_and(is_near) {
            ReceiverState::Replaying
        } else if self.streamed_ms < least_ms {
            ReceiverState::Needed
        } else {
            ReceiverState::Done
        }
    }
}

/// Whether an admission would start a receiver.
pub(super) fn is_possible(
    view: &LocalView,
    persisted: &PersistedState,
    upstream: &StandbyUpstream,
) -> bool {
    // A log may end before a timeline whose first segment it has in part.
    let is_on_its_timeline = view.established().is_some_and(|(log, end)| log.start() <= end);
    is_beside_standby(view)
        && is_on_its_timeline
        && may_be_awaited(persisted, upstream)
        && is_allowed(persisted)
}

/// Whether an admitted standby returns to its admission, for a new receiver: the last one has ended early, or commits
/// wait for PostgreSQL's.
pub(super) fn is_needed_again(
    view: &LocalView,
    persisted: &PersistedState,
    upstream: &StandbyUpstream,
) -> bool {
    let streams = view.server.as_ref().is_some_and(|server| server.streaming);
    let is_awaited = view.upstream_lacks == Some(UpstreamMissing::Stream) && !streams;
    let replays = view.process == PostmasterState::Running && view.replayed().is_none();
    view.receiver.is_none()
        && view.is_far_behind
        && replays
        && (is_beside_standby(view) || is_awaited)
        && may_be_awaited(persisted, upstream)
        && is_allowed(persisted)
}

/// Commits wait neither for a delayed standby nor for a cascaded one.
fn may_be_awaited(persisted: &PersistedState, upstream: &StandbyUpstream) -> bool {
    persisted.assignment.replay_delay_ms.unwrap_or(0) == 0 && !upstream.is_standby()
}

/// The setting `keeper-receiver`.
fn is_allowed(persisted: &PersistedState) -> bool {
    let backup = persisted.assignment.backup.as_ref();
    backup.is_none_or(|backup| !backup.settings.is_keeper_receiver_off)
}

/// The next action of an admitted standby; `None` if it has no receiver, or that has to end.
pub(super) fn beside_receiver(view: &LocalView) -> Option<NodePlan> {
    let remedy = match view.receiver? {
        ReceiverState::Done => return None,
        _ if !is_beside_standby(view) => return None,
        _ if !view.file.current => Some(PlanStep::Configure(ManagedFile::SEALED)),
        ReceiverState::Replaying => view.stall.remedy(STALL),
        ReceiverState::Needed => None,
    };
    let next = remedy.map_or(NextAction::Wait(AwaitedEvent::Handover), NextAction::Do);
    Some(NodePlan::new(NodeState::Catchingup, next))
}

/// Ends a receiver, unless the plan is one of [`beside_receiver`].
pub(super) fn ended_before(
    plan: NodePlan,
    view: &LocalView,
    persisted: Option<&PersistedState>,
) -> NodePlan {
    let follows = persisted.is_some_and(|it| matches!(it.assignment.goal, NodeGoal::Follow { .. }));
    let may_continue = follows && persisted.is_some_and(is_allowed);
    if view.receiver.is_none() || may_continue && beside_receiver(view).as_ref() == Some(&plan) {
        return plan;
    }
    NodePlan::step(NodeState::Catchingup, PlanStep::EndReceiver)
}

pub(super) fn is_beside_standby(view: &LocalView) -> bool {
    let gets_no_wal = view.file.upstream.is_none() && !view.file.restore;
    view.process == PostmasterState::Running && !view.is_primary() && gets_no_wal
}

#[cfg(test)]
mod tests {
    use super::HandoverCost::{Avoidable, Nothing, Pause};
    use super::MemberStream::{Absent, Connecting, Keeper, Postgres};
    use super::*;
    use shared::settings::GroupSettings;

    #[test]
    fn standbys_hand_over_one_after_the_other() {
        let cost = |own, required, first, second| {
            HandoverCost::of(NodeId(own), required, &[(NodeId(1), first), (NodeId(2), second)])
        };
        assert_eq!([cost(1, 1, Keeper, Keeper), cost(2, 1, Keeper, Keeper)], [Nothing, Avoidable]);
        assert_eq!(cost(2, 1, Connecting, Keeper), Avoidable);
        assert_eq!(cost(2, 1, Postgres, Keeper), Nothing);
        assert_eq!([cost(2, 1, Absent, Keeper), cost(2, 2, Postgres, Keeper)], [Pause, Pause]);
        assert_eq!(cost(3, 2, Absent, Keeper), Nothing, "no commit waits for it");
    }

    #[test]
    fn the_handover_waits_for_the_replay_without_a_limit() {
        let state = |replayed, streamed_ms, cost| {
            let (began, stored, replayed) = (Lsn(100), Lsn(40 << 20), Some(Lsn(replayed)));
            ReceiverProgress { began, fork: Lsn(30 << 20), stored, replayed, streamed_ms, cost }
                .state(&GroupSettings::default().timers())
        };
        assert_eq!(state(200, u64::MAX, Nothing), ReceiverState::Replaying);
        assert_eq!(state(30 << 20, 0, Nothing), ReceiverState::Replaying, "on the old timeline");
        assert_eq!(state(39 << 20, 0, Nothing), ReceiverState::Done);
        assert_eq!(state(39 << 20, 1000, Avoidable), ReceiverState::Needed);
        assert_eq!(state(39 << 20, 3000, Avoidable), ReceiverState::Done);
    }
}
