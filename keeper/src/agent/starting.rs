//! Starts and promotions that are planned, but that the monitor's next answer may make unnecessary. A delay is always
//! safe.

use super::KeeperAgent;
use crate::clock;
use crate::node::look::LocalLook;
use fsm::node::PlanStep;
use shared::state::NodeState;

/// The monitor has a quarter of the lease for its first answer. Without one, the standbys have to confirm a primary
/// (rule 13).
const PATIENCE: u64 = 4;

impl KeeperAgent {
    pub(super) fn postpones(&self, step: &PlanStep, look: &LocalLook) -> bool {
        if *step == PlanStep::StartPrimary {
            // The lease may have ended, or an assignment arrived, since the look began.
            return self.awaits_first_answer() || self.has_new_assignment() || !self.lease.lasts();
        }
        if matches!(step, PlanStep::Promote { .. }) {
            return self.awaits_fresh_answer() || self.has_new_assignment();
        }
        // The start of a former primary would take processor and disk from the election.
        let is_demoted =
            self.node.persisted().is_some_and(|it| it.assignment.goal_state == NodeState::Demoted);
        *step == PlanStep::StartStandby
            && is_demoted
            && look.view.established().is_some()
            && !self.has_waited()
    }

    pub(super) fn awaits_first_answer(&self) -> bool {
        let heard = self.heard.borrow();
        let lease = self.node.persisted().map_or(0, |it| it.assignment.timers.lease_ms);
        heard.answer.is_none()
            && heard.unreachable.is_none()
            && clock::now().since(self.started_at) <= lease / PATIENCE
    }

    /// A keeper that was silent for `node-timeout` may have been replaced as the candidate.
    fn awaits_fresh_answer(&self) -> bool {
        let Some(persisted) = self.node.persisted() else { return false };
        let (timers, now) = (persisted.assignment.timers, clock::now());
        self.heard.borrow().at.is_some_and(|at| now.since(at) > timers.node_timeout_ms)
            && now.since(self.since.1) <= timers.lease_ms
    }

    fn has_new_assignment(&self) -> bool {
        let heard = self.heard.borrow();
        let both = heard.answer.as_ref().zip(self.node.persisted());
        heard.has_changed()
            && both.is_some_and(|(answer, known)| *answer.assignment != known.assignment)
    }
}
