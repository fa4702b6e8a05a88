//! The time without a stream from an outside primary: whether that can have written anything (rule 31), and for how long
//! the copy has stood still.

use crate::Millis;
use shared::lsn::Lsn;

/// In a longer time without a login, it may have been started, written to, and stopped again.
const LONGEST_GAP_MS: u64 = 5000;

/// The time since the end of the stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutsideDowntime {
    /// The last observation, if all since the stream have found the primary down.
    seen_at: Option<Millis>,
}

impl OutsideDowntime {
    /// The node streams.
    pub fn saw_stream(&mut self, now: Millis) {
        self.seen_at = Some(now);
    }

    /// A login that began at this time has found it down, or has not.
    pub fn saw_login(&mut self, is_down: bool, began: Millis) {
        self.seen_at = (is_down && self.is_unbroken(began)).then_some(began);
    }

    /// Whether it has been down all the time.
    pub fn is_unbroken(&self, now: Millis) -> bool {
        self.seen_at.is_some_and(|at| now.since(at) <= LONGEST_GAP_MS)
    }
}

/// The last progress of a copy without a stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct CopyProgress(Option<(Option<Lsn>, Millis)>);

impl CopyProgress {
    /// For how long the replay has stood at this position, and its process has not worked. The start of a large copy
    /// flushes all its files before there is any position.
    pub fn standstill_ms(
        &mut self,
        replayed: Option<Lsn>,
        worked_at: Option<Millis>,
        now: Millis,
    ) -> u64 {
        let moved_at = self.0.filter(|it| it.0 == replayed).map_or(now, |it| it.1);
        let since = moved_at.max(worked_at.unwrap_or(moved_at));
        self.0 = Some((replayed, since));
        now.since(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_starts_for_an_hour_does_not_stand_still() {
        let mut progress = CopyProgress::default();
        for at in (0..3_600_000).step_by(60_000).map(Millis) {
            assert!(progress.standstill_ms(None, Some(at), at.plus(100)) <= 100);
        }
        assert_eq!(progress.standstill_ms(Some(Lsn(7)), None, Millis(3_600_000)), 0);
        assert_eq!(progress.standstill_ms(Some(Lsn(7)), None, Millis(3_620_000)), 20_000);
    }

    /// C63: it was restarted, and has served behind a rule that rejects the standby.
    #[test]
    fn only_a_stream_begins_the_downtime_again() {
        let after = |logins: &[(bool, u64)]| {
            let mut downtime = OutsideDowntime::default();
            downtime.saw_stream(Millis(0));
            for (is_down, at) in logins {
                downtime.saw_login(*is_down, Millis(*at));
            }
            downtime.is_unbroken(Millis(9000))
        };
        assert!(after(&[(true, 4000), (true, 8000)]));
        assert!(!after(&[(false, 4000), (true, 8000)]));
        assert!(!after(&[(true, 8000)]));
        assert!(!OutsideDowntime::default().is_unbroken(Millis(0)));
    }
}
