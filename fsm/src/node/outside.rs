//! The time without a stream from an outside primary: whether that can have written anything (rule 31), and for how long
//! the copy has stood still.
//!
//! A node has seen the outside primary stop if:
//!
//! - its log ends with a shutdown checkpoint, and not before the end that the stream last announced;
//! - this keeper process has seen the stream, and each login since has found no running primary at any of the hosts. A
//!   timeout or a rejection does not count, nor does a gap of more than 5 s between two logins;
//! - the last login began after the request, and found no server that is still stopping or starting.

use crate::Millis;
use shared::ids::Ticket;
use shared::lsn::Lsn;

/// In a longer time without a login, it may have been started, written to, and stopped again.
const LONGEST_GAP_MS: u64 = 5000;

/// What a login at the outside primary has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutsideLogin {
    /// No primary runs. The login began under an assignment with this ticket.
    Down(Ticket),
    /// A server accepts no sessions. Only a translated text says whether it stops or starts.
    Closed,
    /// A primary runs, or may run.
    MayRun,
}

/// The time since the end of the stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutsideDowntime {
    /// The last observation, if none since the stream has found that the primary may run.
    seen_at: Option<Millis>,
    /// The last login since the stream.
    login: Option<OutsideLogin>,
    /// The end of the primary's WAL, as the stream last gave it. A shutdown checkpoint before it is that of a restart.
    upstream_end: Option<Lsn>,
}

impl OutsideDowntime {
    /// The node streams.
    pub fn saw_stream(&mut self, upstream_end: Option<Lsn>, now: Millis) {
        *self = Self { seen_at: Some(now), login: None, upstream_end };
    }

    /// A login that began at this time has its answer.
    pub fn saw_login(&mut self, login: OutsideLogin, began: Millis) {
        self.seen_at = (login != OutsideLogin::MayRun && self.is_unbroken(began)).then_some(began);
        self.login = Some(login);
    }

    /// The ticket of the last login, if the primary has stopped and the local log up to `end` has all its WAL.
    pub fn stopped(
        &self,
        now: Millis,
        end: Option<Lsn>,
        ends_with_shutdown: impl FnOnce() -> bool,
    ) -> Option<Ticket> {
        let Some(OutsideLogin::Down(ticket)) = self.login else { return None };
        (self.is_unbroken(now) && end >= self.upstream_end && ends_with_shutdown())
            .then_some(ticket)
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

    const DOWN: OutsideLogin = OutsideLogin::Down(Ticket(1));

    fn has_stopped(logins: &[(OutsideLogin, u64)]) -> bool {
        let mut downtime = OutsideDowntime::default();
        downtime.saw_stream(None, Millis(0));
        for (login, at) in logins {
            downtime.saw_login(*login, Millis(*at));
        }
        downtime.stopped(Millis(9000), None, || true).is_some()
    }

    /// C63: it was restarted, and has served behind a rule that rejects the standby.
    #[test]
    fn only_a_stream_begins_the_downtime_again() {
        assert!(has_stopped(&[(DOWN, 4000), (DOWN, 8000)]));
        assert!(!has_stopped(&[(OutsideLogin::MayRun, 4000), (DOWN, 8000)]));
        assert!(!has_stopped(&[(DOWN, 8000)]));
        assert!(!OutsideDowntime::default().is_unbroken(Millis(0)));
    }

    #[test]
    fn a_stream_that_lags_may_end_at_an_earlier_shutdown() {
        let mut downtime = OutsideDowntime::default();
        downtime.saw_stream(Some(Lsn(500)), Millis(0));
        downtime.saw_login(DOWN, Millis(100));
        let stopped = |end| downtime.stopped(Millis(200), Some(Lsn(end)), || true);
        assert_eq!([stopped(300), stopped(500)], [None, Some(Ticket(1))]);
    }

    #[test]
    fn a_slow_shutdown_counts_from_its_end() {
        assert!(has_stopped(&[(OutsideLogin::Closed, 4000), (DOWN, 8000)]));
        assert!(!has_stopped(&[(DOWN, 4000), (OutsideLogin::Closed, 8000)]));
    }
}
