//! A standby without an upstream (rules 3 and 4). The end of its log is known from its files, so it is a witness at
//! once. It has to replay up to there before it can be promoted or follow another node.
//!
//! What must hold: a replay that advances is never interrupted, since a start begins again at the last restart point.
//!
//! A sealed standby replays as fast as it can, since it must reach the end of its log before it is promoted or streams
//! again. Its configuration has no delay of replay, and cancels queries that conflict with it. A startup process that
//! waits for a query does not read that configuration, and its walreceiver continues to acknowledge. So if replay
//! stands still for 0.1 s, the keeper resumes a pause, and terminates the walreceiver and all sessions with an open
//! transaction. These are spared for a second while SQL shows no wait for any of them. Only if the process then neither
//! computes nor waits for the disk for 1.5 s is PostgreSQL restarted. That leaves a process that was stopped, a delay
//! set by `ALTER SYSTEM`, and a pause on a server that accepts no login.
//!
//! No write waits for a node with `candidate-priority` 0 and without `replication-quorum`. Its queries are left to
//! PostgreSQL, unless they hold up its replay for half a `node-timeout` within an election.
//!
//! A consistent standby admits no session while a transaction with over 64 subtransactions from before its start is
//! open. Its replay counts as complete when it reads the last file of its log and has done nothing for half a second.

use super::step::{AwaitedEvent, NextAction, NodePlan, PlanStep};
use super::view::{LocalData, LocalView, LogEnd, ManagedFile, PostmasterState, ReplayStall};
use shared::state::NodeState;

/// For how long pauses and queries may hold up a replay that writes wait for.
pub(super) const NEEDED_STALL_MS: u64 = 100;

/// What remains after the release is a delay that an operator has set, or a process that was stopped.
const SEALED_STALL: StallLimits = StallLimits { release_ms: NEEDED_STALL_MS, restart_ms: 1500 };

/// For how long a replay may stand still before each remedy.
#[derive(Clone, Copy, Debug)]
pub(super) struct StallLimits {
    pub(super) release_ms: u64,
    pub(super) restart_ms: u64,
}

impl ReplayStall {
    pub(super) fn remedy(self, limits: StallLimits) -> Option<PlanStep> {
        if self.is_to_release(limits.release_ms) {
            return Some(PlanStep::ReleaseReplay);
        }
        (self.released && self.ms > limits.restart_ms).then_some(PlanStep::StopImmediate)
    }

    pub(super) fn is_to_release(self, after_ms: u64) -> bool {
        !self.released && self.ms > after_ms
    }
}

/// The steps to a running standby that connects to no upstream and has replayed its log; `None` if that is reached.
pub(super) fn sealed_standby(view: &LocalView, state: NodeState) -> Option<NodePlan> {
    let next = if lacks_roles(view) {
        NextAction::wait(
            "pgtandem's roles, which come from the server that it follows; if that one is gone, stop PostgreSQL on this node",
        )
    } else if !view.file_is(None) {
        NextAction::Do(PlanStep::Configure(ManagedFile::SEALED))
    } else {
        match (view.process, view.end) {
            (PostmasterState::Stopped, _) => NextAction::Do(PlanStep::StartStandby),
            (_, _) if view.is_writable() => NextAction::Do(PlanStep::StopImmediate),
            (_, LogEnd::Replayed(_)) => return None,
            // Nothing holds up a server that accepts no connections yet.
            (PostmasterState::Starting, LogEnd::Open | LogEnd::Final(_)) => {
                NextAction::Wait(AwaitedEvent::Replay)
            }
            (PostmasterState::Running, _) if view.is_primary() => {
                NextAction::wait("PostgreSQL to accept connections")
            }
            (PostmasterState::Running, LogEnd::Open | LogEnd::Final(_)) => view
                .stall
                .remedy(SEALED_STALL)
                .map_or(NextAction::Wait(AwaitedEvent::Replay), NextAction::Do),
        }
    };
    Some(NodePlan::new(state, next))
}

/// Whether this is a standby that was running before its keeper. The keeper cannot log in until the primary's keeper
/// has created the roles.
fn lacks_roles(view: &LocalView) -> bool {
    let is_standby = matches!(&view.data, LocalData::Present { standby_signal: true, .. });
    is_standby && !view.adopted && view.process != PostmasterState::Stopped && view.server.is_none()
}
