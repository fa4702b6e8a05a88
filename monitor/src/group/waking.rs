//! When a group's task checks its timers.

use super::GroupTask;
use crate::budget::RateBudget;
use crate::clock;
use fsm::Millis;
use fsm::group::{GroupPhase, detector};

/// The shortest interval between two checks of the timers.
const SHORTEST_TICK_MS: u64 = 25;
/// The longest one, in quarters of the report interval. More would hide a pause of the process.
const LONGEST_QUARTERS: u64 = 5;

/// The frequent checks of all groups. After a start or in an overload none is calm, and they would take all the time.
static CHECKS: RateBudget<1, 2000> = RateBudget::new();
/// All groups notice the same pause.
static PAUSE_LINES: RateBudget<100, 5> = RateBudget::new();

impl GroupTask {
    /// After a wait has run out: whether there is more to do than to answer, which brings the next reports.
    pub(super) fn needs_turn(&mut self) -> bool {
        let now = clock::millis();
        self.rounds = 0;
        if self.steady_ms(now).is_none() {
            self.may_hurry = CHECKS.take(now);
            return true;
        }
        !self.started || self.answers.next_deadline().is_none()
    }

    /// How long the task can wait before the next check, in milliseconds.
    pub(super) fn next_wake(&mut self) -> u64 {
        let now = clock::millis();
        let steady = self.steady_ms(now);
        self.may_hurry |= steady.is_some();
        let quarters = if self.may_hurry { 1 } else { LONGEST_QUARTERS };
        let tick =
            steady.unwrap_or(self.timers().report_interval_ms * quarters / 4).max(SHORTEST_TICK_MS);
        let deadline = if self.started { self.answers.next_deadline() } else { None };
        let wait = deadline.map_or(tick, |deadline| deadline.since(now).clamp(1, tick));
        self.waiting = (now, wait);
        wait
    }

    /// After the process was paused or the machine was suspended, observations are out of date.
    pub(super) fn notice_freeze(&mut self) {
        let now = clock::millis();
        let (since, wait) = self.waiting;
        let late = now.since(since).saturating_sub(wait);
        if late > self.timers().node_timeout_ms / 2 {
            self.view.woke(now);
            if !PAUSE_LINES.take(now) {
                return;
            }
            tracing::warn!(
                formation.id = %self.record.formation,
                duration_ms = late,
                "the monitor was paused for {late} ms; failure detection restarts"
            );
        }
    }

    /// In a healthy group the reports wake the task often enough. Returns the time until one of them is missed.
    fn steady_ms(&self, now: Millis) -> Option<u64> {
        let (record, timers) = (&self.record, self.timers());
        let is_settled = record.phase == GroupPhase::Serving
            && record.operation.is_none()
            && self.view.faults.is_empty();
        if self.work.is_unavailable() || !(is_settled || record.nodes.is_empty()) {
            return None;
        }
        let mut left = timers.report_interval_ms * LONGEST_QUARTERS / 4;
        for id in record.nodes.keys() {
            let is_needed = record.primary == Some(*id) || record.is_sync_member(*id);
            if !is_needed && detector::health(&self.view, *id, &timers, now).is_dead() {
                continue;
            }
            let evidence = self.view.nodes.get(id)?;
            if evidence.closed || record.primary != Some(*id) && evidence.absent_since.is_some() {
                return None;
            }
            left =
                left.min(evidence.fresh_ms(&timers).checked_sub(now.since(evidence.reported_at))?);
        }
        Some(left + 1)
    }
}
