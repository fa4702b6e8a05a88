//! Steps that are planned, but wait a moment: for an answer of the monitor that may make them unnecessary, or for a load
//! balancer. A delay is always safe.

use super::step::PlanStep;
use super::view::{LocalView, PersistedState};
use crate::Millis;
use shared::report::{BalancerKind, ReplayBacklog};
use shared::state::NodeState;

/// Longer than the usual waits in a change of the primary.
pub const SHORT_WAIT_MS: u64 = 250;
/// How long a start with much WAL to replay waits for a change of the primary: a quarter of that replay, within these
/// limits. The start syncs the file system, and its replay takes processor and disk.
const RECOVERY_DELAY_MS: u64 = 1500;
const LONGEST_RECOVERY_DELAY_MS: u64 = 5000;

/// The steps before which a load balancer stops sending new connections.
pub const ANNOUNCED_STOPS: [PlanStep; 2] = [PlanStep::StopFast, PlanStep::Restart];
/// The time for its next question, and for the logins that have begun until then.
const ANNOUNCEMENT_MS: u64 = shared::balancer::AGENT_INTERVAL_MS + 130;

/// The state of the calls to the monitor.
#[derive(Clone, Copy, Debug)]
pub struct MonitorContact {
    /// For how long the first call of this process has been open; `None` after its end.
    pub first_call_ms: Option<u64>,
    /// The age of the report that was last answered.
    pub answer_age_ms: Option<u64>,
    /// An assignment has arrived since the observation began.
    pub has_new_assignment: bool,
}

impl MonitorContact {
    /// The monitor has a quarter of the lease for its first answer. Without one, the standbys have to confirm a primary
    /// (rule 13).
    pub fn awaits_first_answer(self, persisted: &PersistedState) -> bool {
        self.first_call_ms.is_some_and(|ms| ms <= persisted.assignment.timers.lease_ms / 4)
    }
}

/// The situation immediately before a step.
#[derive(Clone, Copy, Debug)]
pub struct StepSituation<'a> {
    /// What the plan was made from.
    pub view: &'a LocalView,
    /// The stored assignment.
    pub persisted: &'a PersistedState,
    /// What has happened since.
    pub contact: MonitorContact,
    /// The lease has not ended since.
    pub holds_lease: bool,
    /// For how long the step has been planned.
    pub planned_ms: u64,
    /// The WAL that a start has to replay.
    pub backlog: Option<ReplayBacklog>,
    /// The node has reported that its PostgreSQL cannot run.
    pub is_failed: bool,
    /// The load balancer that is asking the keeper.
    pub balancer: Option<BalancerKind>,
}

/// Decides on delays.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepDelay {
    /// Since when a long recovery waits for a change of the primary.
    yields_since: Option<Millis>,
}

impl StepDelay {
    /// Whether the step has to wait for the next plan.
    pub fn postpones(
        &mut self,
        step: &PlanStep,
        situation: &StepSituation<'_>,
        now: Millis,
    ) -> bool {
        let StepSituation { view, persisted, contact, planned_ms, .. } = *situation;
        let (assignment, timers) = (&persisted.assignment, persisted.assignment.timers);
        let backlog = situation.backlog.filter(ReplayBacklog::is_notable);
        if *step == PlanStep::StartPrimary {
            let is_failover_faster =
                situation.is_failed && backlog.is_some() && assignment.members.len() > 1;
            return contact.awaits_first_answer(persisted)
                || contact.has_new_assignment
                || !situation.holds_lease
                || is_failover_faster && planned_ms <= RECOVERY_DELAY_MS;
        }
        if matches!(step, PlanStep::Promote { .. }) {
            // A keeper that was silent for `node-timeout` may have been replaced as the candidate.
            let was_silent = contact.answer_age_ms > Some(timers.node_timeout_ms);
            return contact.has_new_assignment || was_silent && planned_ms <= timers.lease_ms;
        }
        if ANNOUNCED_STOPS.contains(step) {
            let has_balancer = situation.balancer == Some(BalancerKind::Haproxy);
            let has_clients =
                view.is_primary() || view.stopping || assignment.goal_state == NodeState::Secondary;
            return has_balancer && has_clients && planned_ms < ANNOUNCEMENT_MS;
        }
        // In an upgrade, the other nodes wait for the start of the former primary.
        if *step != PlanStep::StartStandby || assignment.versions.upgrade.is_some() {
            return false;
        }
        // The start of a former primary would take processor and disk from the election.
        let is_sealed = assignment.goal_state == NodeState::Demoted && view.established().is_some();
        is_sealed && planned_ms <= SHORT_WAIT_MS || self.yields(assignment.goal_state, backlog, now)
    }

    /// The first commit of the new primary comes a moment after the goal to follow.
    fn yields(&mut self, goal: NodeState, backlog: Option<ReplayBacklog>, now: Millis) -> bool {
        if matches!(goal, NodeState::Demoted | NodeState::JoinSecondary) {
            self.yields_since.get_or_insert(now);
        } else if goal != NodeState::Secondary {
            self.yields_since = None;
        }
        let limit =
            backlog.map(|it| (it.ms / 4).clamp(RECOVERY_DELAY_MS, LONGEST_RECOVERY_DELAY_MS));
        self.yields_since.take_if(|since| limit.is_none_or(|ms| now.since(*since) > ms));
        self.yields_since.is_some()
    }
}
