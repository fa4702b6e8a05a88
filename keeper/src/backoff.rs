//! The delay before a failed step is retried. It starts short and doubles with each failure: temporary faults end
//! soon, and faults that an operator has to repair last for minutes.
//!
//! Each step has its own counter, and a new assignment resets all of them. Not here: steps that only wait for a
//! condition ([`crate::error::StepError::NotYet`]).

use fsm::Millis;
use fsm::node::{PlanStep, StepKind};
use shared::backoff::RetryDelays;
use shared::goal::Assignment;
use shared::ids::Ticket;
use shared::state::NodeState;
use std::collections::BTreeMap;

/// The delay after the first failure.
const FIRST_MS: u64 = 100;
/// The limit for cheap steps, which may wait for another node to become ready.
const LONGEST_MS: u64 = 1000;
/// The limit for a start of PostgreSQL, a copy or a rewind, which also put load on other nodes.
const LONGEST_OF_HEAVY_MS: u64 = 5000;
/// The limit for a copy of an outside primary. Each attempt forces a checkpoint and a new WAL segment in production.
const LONGEST_OF_OUTSIDE_MS: u64 = 120_000;

#[derive(Clone, Debug, Default)]
pub struct Backoff {
    assigned: Option<(Ticket, NodeState)>,
    follows_outside: bool,
    failures: BTreeMap<&'static str, FailureCount>,
}

#[derive(Clone, Copy, Debug)]
struct FailureCount {
    count: u32,
    until: Millis,
}

impl Backoff {
    /// Resets the delays if the assignment is new.
    pub fn assigned(&mut self, assignment: &Assignment) {
        let assigned = Some((assignment.order.ticket, assignment.goal_state));
        if self.assigned != assigned {
            *self = Self { assigned, ..Self::default() };
        }
        self.follows_outside = assignment.follows_outside();
    }

    /// Records a failure. It may come later than the step itself, for example if PostgreSQL ends during its start or
    /// a copy fails.
    pub fn failed(&mut self, step: &PlanStep, now: Millis) {
        let delays = RetryDelays::from_millis(FIRST_MS, self.longest(step));
        let failures =
            self.failures.entry(step.name()).or_insert(FailureCount { count: 0, until: now });
        failures.count = failures.count.saturating_add(1);
        failures.until = now.plus(delays.after_ms(failures.count));
    }

    pub fn succeeded(&mut self, step: &PlanStep) {
        self.failures.remove(step.name());
    }

    /// The remaining delay before the step may run; 0 if there is none.
    pub fn left(&self, step: &PlanStep, now: Millis) -> u64 {
        self.failures.get(step.name()).map_or(0, |failures| failures.until.since(now))
    }

    fn longest(&self, step: &PlanStep) -> u64 {
        if self.follows_outside && step.kind() == StepKind::Copy {
            LONGEST_OF_OUTSIDE_MS
        } else if is_heavy(step) {
            LONGEST_OF_HEAVY_MS
        } else {
            LONGEST_MS
        }
    }
}

/// Whether a step has further effects after it was carried out.
pub fn is_heavy(step: &PlanStep) -> bool {
    matches!(step.kind(), StepKind::Start | StepKind::Copy)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delays after each of this many failures.
    fn pauses(step: &PlanStep, failures: u64) -> Vec<u64> {
        let mut backoff = Backoff::default();
        let now = Millis(1000);
        let pause = |_| {
            backoff.failed(step, now);
            backoff.left(step, now)
        };
        (0..failures).map(pause).collect()
    }

    #[test]
    fn the_delay_doubles_up_to_a_limit() {
        assert_eq!(pauses(&PlanStep::Checkpoint, 6), [100, 200, 400, 800, 1000, 1000]);
        let heavy = pauses(&PlanStep::StartStandby, 80);
        assert_eq!(heavy[..7], [100, 200, 400, 800, 1600, 3200, 5000]);
        assert_eq!(heavy.last(), Some(&5000));
    }

    #[test]
    fn production_is_not_copied_every_few_seconds() {
        let mut backoff = Backoff { follows_outside: true, ..Backoff::default() };
        (0..20).for_each(|_| backoff.failed(&PlanStep::Restore, Millis(0)));
        assert_eq!(backoff.left(&PlanStep::Restore, Millis(0)), 120_000);
    }

    #[test]
    fn each_step_has_its_own_delay_and_success_resets_it() {
        let mut backoff = Backoff::default();
        backoff.failed(&PlanStep::StartStandby, Millis(1000));
        assert_eq!(backoff.left(&PlanStep::StartPrimary, Millis(1000)), 0);
        assert_eq!(backoff.left(&PlanStep::StartStandby, Millis(1040)), 60);
        assert_eq!(backoff.left(&PlanStep::StartStandby, Millis(1100)), 0);
        backoff.failed(&PlanStep::StartStandby, Millis(1100));
        backoff.succeeded(&PlanStep::StartStandby);
        assert_eq!(backoff.left(&PlanStep::StartStandby, Millis(1100)), 0);
    }
}
