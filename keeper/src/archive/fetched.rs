//! The segments that PostgreSQL has restored from the archive, as seen by the gate.

use fsm::Millis;

/// Counts only segments: history files are requested without knowing whether they exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchedSegments {
    /// The number of restored segments.
    pub delivered: u64,
    /// The same since the last one that was missing.
    pub in_a_row: u64,
    /// A segment is being fetched.
    pub busy: bool,
    /// Since when no segment was found.
    pub no_since: Option<Millis>,
    /// The time of the last answer without a segment.
    pub no_at: Option<Millis>,
    /// The last answer was an error, not a missing segment.
    pub fails: bool,
    /// How often the server has run out of WAL: it got no segment, and then looked for a newer timeline
    /// (`WaitForWALToBecomeAvailable` in xlogrecovery.c). A missing segment alone does not show that, since the server
    /// may have it in `pg_wal`, or find it on an older timeline.
    pub dead_ends: u64,
    /// The last request was for a segment that was not restored.
    has_missed: bool,
}

impl FetchedSegments {
    /// A segment was restored.
    pub(crate) fn has_come(&mut self) {
        *self = Self {
            delivered: self.delivered + 1,
            in_a_row: self.in_a_row + 1,
            dead_ends: self.dead_ends,
            ..Self::default()
        };
    }

    /// No segment was restored: the archive does not have it, or it failed.
    pub(crate) fn has_not(&mut self, fails: bool, now: Millis) {
        (self.busy, self.in_a_row) = (false, 0);
        if self.fails != fails {
            self.no_since = None;
        }
        self.fails = fails;
        self.no_since.get_or_insert(now);
        self.no_at = Some(now);
        self.has_missed = true;
    }

    /// A history file was requested.
    pub(crate) fn asks_for_history(&mut self) {
        self.dead_ends += u64::from(std::mem::take(&mut self.has_missed));
    }
}

/// The next segment of a node, while the archive is known to have later ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwaitedSegment {
    pub name: String,
    /// [`FetchedSegments::dead_ends`] when that became known.
    dead_ends: u64,
}

impl AwaitedSegment {
    /// The wait for `name`. It begins again with another segment, and while the archive fails.
    pub(crate) fn after(before: Option<Self>, name: &str, fetched: &FetchedSegments) -> Self {
        let continued = before.filter(|before| before.name == name && !fetched.fails);
        continued.unwrap_or_else(|| Self { name: name.to_owned(), dead_ends: fetched.dead_ends })
    }

    /// Whether the server has looked for a newer timeline, and has missed the segment again. After one miss, the log
    /// may still continue on a timeline that it does not know.
    pub(crate) fn is_absent(&self, fetched: &FetchedSegments) -> bool {
        fetched.no_at.is_some() && fetched.dead_ends >= self.dead_ends + 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_end_is_a_missing_segment_and_then_a_history() {
        let mut fetched = FetchedSegments::default();
        fetched.asks_for_history();
        fetched.has_not(false, Millis(1));
        fetched.has_come();
        fetched.asks_for_history();
        assert_eq!(fetched.dead_ends, 0, "an older timeline had the segment");
        // The last record continues in the missing segment, so the one before is restored each time.
        for round in 1..=2 {
            fetched.has_come();
            fetched.has_not(false, Millis(2));
            fetched.asks_for_history();
            fetched.asks_for_history();
            assert_eq!(fetched.dead_ends, round);
        }
    }

    #[test]
    fn a_segment_is_absent_only_after_a_search_for_newer_timelines() {
        let (mut fetched, mut awaited) = (FetchedSegments::default(), None);
        let mut is_absent_after_a_miss = |name, fails| {
            let before = AwaitedSegment::after(awaited.take(), name, &fetched);
            fetched.has_not(fails, Millis(1));
            fetched.asks_for_history();
            awaited.insert(AwaitedSegment::after(Some(before), name, &fetched)).is_absent(&fetched)
        };
        assert!(!is_absent_after_a_miss("on timeline 5", false));
        assert!(!is_absent_after_a_miss("on timeline 9", false));
        assert!(is_absent_after_a_miss("on timeline 9", false));
        assert!(!is_absent_after_a_miss("the next", true));
        assert!(!is_absent_after_a_miss("the next", true));
    }

    #[test]
    fn a_segment_that_comes_after_errors_is_not_absent() {
        let mut fetched = FetchedSegments::default();
        let awaited = AwaitedSegment::after(None, "the next", &fetched);
        for _ in 0..2 {
            fetched.has_not(true, Millis(1));
            fetched.asks_for_history();
        }
        fetched.has_come();
        assert!(!AwaitedSegment::after(Some(awaited), "the next", &fetched).is_absent(&fetched));
    }
}
