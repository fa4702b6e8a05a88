//! Whether an outside primary can have written anything since its stream to this node ended (rule 31).

use crate::Millis;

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

#[cfg(test)]
mod tests {
    use super::*;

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
