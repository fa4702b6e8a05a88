//! Counts how often PostgreSQL has crashed recently, in which role and with which message. The restart limit and the
//! status use these counts; the consequences are decided in `fsm::node::crashes`.

use fsm::Millis;

/// Must be longer than any window in which crashes are counted.
const KEPT_MS: u64 = 600_000;

#[derive(Clone, Debug, Default)]
pub struct CrashHistory {
    recent: Vec<ServerCrash>,
    /// The keeper has stopped a standby that cannot become consistent.
    pub lacks_wal: bool,
    /// Since when the server is down or fails to start, without having accepted connections.
    down_since: Option<Millis>,
    /// It has accepted connections since its last start.
    ready: bool,
    /// The guard has stopped it, and it has not been started since.
    is_fenced: bool,
    /// When the server was last stopped outside pgtandem.
    stopped: Option<Millis>,
    /// Its last message before it ended.
    why: Option<String>,
    /// Why the server cannot start, if the reason is not its data.
    unfit: Option<String>,
}

#[derive(Clone, Copy, Debug)]
struct ServerCrash {
    at: Millis,
    /// It was a standby, and its data may be the cause. A query that was killed for its memory is no such crash.
    standby: bool,
}

impl CrashHistory {
    /// Records a crash; `why` is the server's message, if there is one.
    pub fn ended(&mut self, now: Millis, standby: bool, why: Option<String>) {
        self.recent.push(ServerCrash { at: now, standby });
        self.recent.retain(|crash| now.since(crash.at) < KEPT_MS);
        self.down_since.get_or_insert(now);
        self.why = why;
        self.ready = false;
    }

    /// Records a stop from outside pgtandem. This never counts as a crash. The same tool may start the server again
    /// (`pg_ctl restart`).
    pub fn stopped(&mut self, now: Millis) {
        self.down_since.get_or_insert(now);
        self.stopped = Some(now);
        (self.why, self.ready) = (None, false);
    }

    /// The server fails to start, or a start cannot be attempted.
    pub fn record_start_failure(&mut self, now: Millis) {
        self.down_since.get_or_insert(now);
    }

    /// Records whether the server can start, apart from its data.
    pub fn checked(&mut self, outcome: Result<(), String>) {
        if outcome.is_ok() && self.unfit.is_some() {
            // An external fault was repaired: the earlier crashes were not caused by the data.
            for crash in &mut self.recent {
                crash.standby = false;
            }
        }
        self.unfit = outcome.err();
    }

    /// The guard has stopped the server. Its recovery has the restart budget, but the wait for a lease does not count.
    pub fn record_fence(&mut self) {
        self.is_fenced = true;
    }

    pub fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    pub fn record_start(&mut self, now: Millis) {
        if std::mem::take(&mut self.is_fenced) {
            self.down_since.get_or_insert(now);
        }
        (self.ready, self.lacks_wal) = (false, false);
    }

    /// The server accepts connections.
    pub fn record_ready(&mut self) {
        self.checked(Ok(()));
        (self.down_since, self.ready) = (None, true);
    }

    /// A standby works, although it accepts no connections.
    pub fn record_recovery(&mut self) {
        self.down_since = None;
    }

    /// A new copy starts: earlier crashes say nothing about it.
    pub fn forget(&mut self) {
        *self = Self::default();
    }

    /// Whether the present or last run of the server has never accepted a connection.
    pub fn was_starting(&self) -> bool {
        !self.ready
    }

    pub fn down_since(&self) -> Option<Millis> {
        self.down_since
    }

    /// When the server last ended without a request from the keeper.
    pub fn newest(&self) -> Option<Millis> {
        self.recent.last().map(|crash| crash.at).max(self.stopped)
    }

    /// The times of all crashes.
    pub fn times(&self) -> Vec<Millis> {
        self.recent.iter().map(|crash| crash.at).collect()
    }

    /// The times of crashes as a standby that the data may have caused. Empty if the server cannot start for another
    /// reason.
    pub fn times_as_standby(&self) -> Vec<Millis> {
        let standby = self.recent.iter().filter(|crash| crash.standby && self.unfit.is_none());
        standby.map(|crash| crash.at).collect()
    }

    /// The warning of a server that runs again. Its sessions were ended, and a failover would have said why.
    pub fn warning(&self, now: Millis) -> Option<String> {
        let is_recent = self.recent.last().is_some_and(|crash| now.since(crash.at) < KEPT_MS);
        if !is_recent || self.down_since.is_some() {
            return None;
        }
        let why = self.why.as_deref()?;
        Some(format!("PostgreSQL has crashed within the last {} minutes: {why}", KEPT_MS / 60_000))
    }

    /// The message of the server that explains why it is down.
    pub fn why(&self) -> Option<&str> {
        self.unfit.as_deref().or(self.why.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_outside_the_data_is_not_blamed_on_the_data() {
        let mut crashes = CrashHistory::default();
        crashes.ended(Millis(1), false, Some("killed".to_owned()));
        crashes.ended(Millis(2), true, None);
        assert_eq!((crashes.times().len(), crashes.times_as_standby().len()), (2, 1));
        crashes.checked(Err("a syntax error".to_owned()));
        assert_eq!(crashes.times_as_standby(), []);
        assert_eq!(crashes.why(), Some("a syntax error"));
        crashes.record_ready();
        assert_eq!((crashes.down_since(), crashes.was_starting()), (None, false));
        assert_eq!(crashes.times().len(), 2, "a brief success does not give the budget back");
        assert_eq!(crashes.times_as_standby(), [], "the start shows that it was repaired");
    }

    #[test]
    fn a_crash_is_shown_for_a_while_after_the_restart() {
        let mut crashes = CrashHistory::default();
        crashes.ended(Millis(0), false, Some("killed".to_owned()));
        assert_eq!(crashes.warning(Millis(1)), None, "the report says why it is down");
        crashes.record_ready();
        assert!(crashes.warning(Millis(2)).unwrap().ends_with("10 minutes: killed"));
        assert_eq!(crashes.warning(Millis(KEPT_MS)), None);
    }

    #[test]
    fn crashes_before_a_repair_do_not_count() {
        let mut crashes = CrashHistory::default();
        for at in 1..5 {
            crashes.ended(Millis(at), true, None);
            crashes.checked(Err("a syntax error".to_owned()));
        }
        crashes.ended(Millis(5), true, None);
        crashes.checked(Ok(()));
        assert_eq!(crashes.times_as_standby(), []);
        crashes.ended(Millis(6), true, None);
        crashes.checked(Ok(()));
        assert_eq!(crashes.times_as_standby(), [Millis(6)]);
    }

    #[test]
    fn repeated_stops_are_not_crashes() {
        let mut crashes = CrashHistory::default();
        for at in 1..10 {
            crashes.stopped(Millis(at));
            assert_eq!(crashes.down_since(), Some(Millis(at)));
            crashes.record_ready();
        }
        assert_eq!((crashes.times(), crashes.times_as_standby()), (vec![], vec![]));
        assert_eq!((crashes.newest(), crashes.down_since()), (Some(Millis(9)), None));
    }
}
