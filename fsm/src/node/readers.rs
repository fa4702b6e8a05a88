//! Where readers may go if no standby is close, and how long their open sessions may stay.

use super::view::{LocalData, LocalView, PersistedState};
use crate::Millis;
use shared::goal::NodeGoal;
use shared::state::NodeState;

/// The time for running queries after a standby has lost its stream or was promoted. Then pools move to a better server.
const GRACE_MS: u64 = 600_000;

/// What a node offers to readers, whatever its lag.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadService {
    /// New sessions may come if no primary and no streaming standby is left.
    pub takes_stale_reads: bool,
    /// When it last followed its upstream.
    pub followed_at: Option<Millis>,
}

impl ReadService {
    /// To be called after each plan, with its state.
    pub fn observe(
        &mut self,
        view: &LocalView,
        own: &PersistedState,
        state: NodeState,
        now: Millis,
    ) {
        let assignment = &own.assignment;
        if assignment.replay_delay_ms > Some(0) || assignment.goal == NodeGoal::Maintenance {
            *self = Self::default();
            return;
        }
        // A later epoch may have given up a part of its log.
        self.takes_stale_reads = own.is_readable(view)
            && own.log.admitted().is_some_and(|admitted| admitted.epoch == assignment.epoch)
            && assignment.versions.in_outage().is_none()
            && matches!(assignment.goal, NodeGoal::Follow { .. } | NodeGoal::Seal { .. });
        if state == NodeState::Secondary {
            self.followed_at = Some(now);
        }
    }

    /// Whether open sessions may stay, although new ones go elsewhere.
    pub fn keeps_sessions(self, now: Millis) -> bool {
        self.followed_at.is_some_and(|at| now.since(at) < GRACE_MS)
    }
}

impl PersistedState {
    /// Whether this is a standby whose WAL has all come from the group's primaries. Its data may be of any age.
    pub(super) fn is_readable(&self, view: &LocalView) -> bool {
        let admitted = self.log.admitted().map(|admitted| admitted.epoch);
        matches!(view.data, LocalData::Present { standby_signal: true, .. })
            && admitted > self.promoted.as_ref().map(|promoted| promoted.epoch)
            && self.is_proven(view)
            && !self.log.awaits_copy()
            && self.why_kept(view).is_none()
    }
}
