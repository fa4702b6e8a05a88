//! Where readers may go if no standby is close, and how long their open sessions may stay.

use super::access::ClientAccess;
use super::step::{NextAction, PlanStep};
use super::view::{LocalData, LocalView, ManagedFile, PersistedState, PostmasterState};
use super::word::StoredAssignment;
use crate::Millis;
use shared::goal::NodeGoal;
use shared::state::NodeState;

/// The time for running queries after a standby has lost its stream or was promoted. Then pools move to a better server.
const GRACE_MS: u64 = 600_000;

pub(super) const LEASE: &str = "a lease from the monitor";

/// What a node offers to readers, whatever its lag.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadService {
    /// New sessions may come if no primary and no streaming standby is left.
    pub takes_stale_reads: bool,
    /// Whether applications can log in at all.
    pub access: ClientAccess,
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
        self.takes_stale_reads |= own.only_reads(view);
        if state == NodeState::Secondary {
            self.followed_at = Some(now);
        }
    }

    /// Whether open sessions may stay, although new ones go elsewhere.
    pub fn keeps_sessions(self, now: Millis) -> bool {
        self.followed_at.is_some_and(|at| now.since(at) < GRACE_MS)
    }
}

/// Runs a primary without a lease as a standby, and ends that again; `None` for any other primary.
pub(super) fn without_lease(view: &LocalView, own: &PersistedState) -> Option<NextAction> {
    if view.process == PostmasterState::Stopped {
        // Each recovery empties the unlogged tables. After an immediate shutdown they are lost anyway.
        let starts = own.only_reads(view) && view.clean_end().is_none();
        // As on any standby, commits must block after a promotion by hand.
        let step = if view.file == ManagedFile::SEALED {
            PlanStep::StartStandby
        } else {
            PlanStep::Configure(ManagedFile::SEALED)
        };
        return starts.then_some(NextAction::Do(step));
    }
    if view.is_primary() || own.address_for_promises().is_none() {
        return None;
    }
    Some(if own.only_reads(view) {
        NextAction::wait(LEASE)
    } else {
        NextAction::Do(PlanStep::StopImmediate)
    })
}

impl PersistedState {
    /// Whether this is a primary without a monitor and a lease that only an operator can have replaced.
    fn only_reads(&self, view: &LocalView) -> bool {
        let lacks_monitor = match view.stored_assignment {
            StoredAssignment::Unconfirmed | StoredAssignment::Confirmed => true,
            StoredAssignment::AwaitsMonitor | StoredAssignment::Outdated => false,
        };
        lacks_monitor
            && !view.may_write
            && !view.is_primary()
            && self.address_for_promises().is_some()
            && !self.is_replaced_after_lease()
            && self.assignment.site.is_none()
            && self.assignment.versions.upgrade.is_none()
    }

    /// Whether this standby is neither elected nor waited for by commits, so that its readers hold up no writes.
    pub fn is_for_readers(&self) -> bool {
        let both = self.assignment.backup.as_ref().zip(self.own);
        let policy = both.and_then(|(backup, own)| backup.nodes.get(&own));
        matches!(self.assignment.goal, NodeGoal::Follow { .. } | NodeGoal::Seal { .. })
            && self.assignment.versions.upgrade.is_none()
            && policy.is_some_and(|it| {
                it.preferences.candidate_priority == 0 && !it.preferences.replication_quorum
            })
    }

    /// Whether a replay that stands still is left to PostgreSQL. An election that lasts may need this node after all.
    pub(super) fn spares_readers(&self, view: &LocalView) -> bool {
        let may_be_needed = matches!(self.assignment.goal, NodeGoal::Seal { .. })
            && view.stall.ms > self.assignment.timers.node_timeout_ms / 2;
        self.is_for_readers() && !may_be_needed
    }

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
