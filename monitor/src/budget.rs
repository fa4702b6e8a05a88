//! Limits how often all groups together begin some work, so that thousands of them cannot starve the reports.

use fsm::Millis;
use std::sync::atomic::{AtomicU64, Ordering};

/// One piece of work every `EVERY_MS`, and `BURST` at once after a pause.
#[derive(Debug, Default)]
pub(crate) struct RateBudget<const EVERY_MS: u64, const BURST: u64> {
    spent_until: AtomicU64,
}

impl<const EVERY_MS: u64, const BURST: u64> RateBudget<EVERY_MS, BURST> {
    pub(crate) const fn new() -> Self {
        Self { spent_until: AtomicU64::new(0) }
    }

    /// `false`: try again later.
    pub(crate) fn take(&self, now: Millis) -> bool {
        let spend = |until: u64| {
            let until = until.max(now.0) + EVERY_MS;
            (until <= now.0 + EVERY_MS * BURST).then_some(until)
        };
        self.spent_until.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_followed_by_the_rate() {
        let budget = RateBudget::<10, 5>::default();
        let taken = |ms| (0..100).map(|_| usize::from(budget.take(Millis(ms)))).sum::<usize>();
        assert_eq!([1000, 1009, 1020, 9000].map(taken), [5, 0, 2, 5]);
    }
}
