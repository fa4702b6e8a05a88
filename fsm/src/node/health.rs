//! Checks whether the local PostgreSQL and its storage still respond. A process that hangs and a disk that never
//! completes a write report no error.
//!
//! The time counts from the first check without an answer, so a short delay has no effect.

use crate::Millis;
use shared::settings::GroupTimers;
use shared::span::format_ms;

/// A shorter flush is usual on a busy disk.
const NOTABLE_FLUSH_MS: u64 = 100;

/// With so many runnable processes for each processor, a server that answers late is overloaded.
pub const OVERLOAD_PER_CORE: usize = 8;

/// The checks of one component.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthCheck {
    /// When the oldest check without a good result began.
    began: Option<Millis>,
    /// The error that was returned instead.
    error: Option<String>,
}

impl HealthCheck {
    /// Records the start of a check.
    pub fn begin(&mut self, now: Millis) {
        self.began.get_or_insert(now);
    }

    /// Records a good result, or that there is nothing to check.
    pub fn succeed(&mut self) {
        *self = Self::default();
    }

    /// Records an error.
    pub fn fail(&mut self, error: String) {
        self.error = Some(error);
    }

    /// For how long the check has had neither a result nor an error.
    fn wait_ms(&self, now: Millis) -> u64 {
        if self.error.is_some() { 0 } else { self.began.map_or(0, |began| now.since(began)) }
    }

    fn silence(&self, now: Millis, timeout_ms: u64) -> Option<u64> {
        let silence = now.since(self.began?);
        (silence >= timeout_ms).then_some(silence)
    }
}

/// The checks of a node on which PostgreSQL runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalHealth {
    /// New connections to PostgreSQL.
    pub postgres: HealthCheck,
    /// Writes to its directories, flushed to disk.
    pub storage: HealthCheck,
    /// The last write has failed like one to a device that is gone.
    pub is_device_gone: bool,
    /// When the slowest recent write has ended, and how long it took.
    slowest_write: (Millis, u64),
    /// When overload has last explained a late answer.
    overloaded_at: Option<Millis>,
}

impl LocalHealth {
    /// The keeper was paused: missing answers from that time do not count.
    pub fn resume(&mut self, now: Millis) {
        for check in [&mut self.postgres, &mut self.storage] {
            check.began = check.began.map(|_| now);
        }
    }

    /// Whether PostgreSQL owes an answer or was overloaded lately, so that its load is worth measuring.
    pub fn may_be_overloaded(&self, now: Millis, timers: &GroupTimers) -> bool {
        self.postgres.silence(now, timers.report_interval_ms / 2).is_some()
            || self.is_overloaded(now, timers)
    }

    /// The postmaster works, and its sessions compete for the processors. The time until now is no silence, since another
    /// node would get the same load.
    pub fn record_overload(&mut self, now: Millis) {
        self.postgres.began = self.postgres.began.map(|_| now);
        self.overloaded_at = Some(now);
    }

    /// The keeper has suspended a crowd of sessions, which will compute again. That is no overload if it has delayed
    /// nothing: the network may have ended the lease.
    pub fn prolong_overload(&mut self, now: Millis, is_keeper_late: bool, timers: &GroupTimers) {
        if is_keeper_late || self.is_overloaded(now, timers) {
            self.record_overload(now);
        }
    }

    /// Some answers of an overloaded server are in time, so this lasts a while.
    pub fn is_overloaded(&self, now: Millis, timers: &GroupTimers) -> bool {
        self.overloaded_at
            .is_some_and(|at| now.since(at) < timers.node_timeout_ms.saturating_mul(2))
    }

    /// A write has reached the disk.
    pub fn record_write(&mut self, now: Millis, timers: &GroupTimers) {
        let took_ms = self.storage.wait_ms(now);
        if took_ms >= self.slowest_write_ms(now, timers) {
            self.slowest_write = (now, took_ms);
        }
        self.is_device_gone = false;
        self.storage.succeed();
    }

    fn slowest_write_ms(&self, now: Millis, timers: &GroupTimers) -> u64 {
        let (ended, took_ms) = self.slowest_write;
        if now.since(ended) < timers.node_timeout_ms { took_ms } else { 0 }
    }

    /// How long a flush takes at present, if that is notable.
    pub fn flush_ms(&self, now: Millis, timers: &GroupTimers) -> Option<u64> {
        let ms = self.storage.wait_ms(now).max(self.slowest_write_ms(now, timers));
        (ms >= NOTABLE_FLUSH_MS).then_some(ms)
    }

    /// Whether slow storage explains every check that has no good result.
    pub fn is_slow(&self, now: Millis, timers: &GroupTimers) -> bool {
        let has_error = self.storage.error.is_some() || self.postgres.error.is_some();
        !has_error && self.flush_ms(now, timers) >= Some(timers.fresh_report_ms())
    }

    /// Whether PostgreSQL accepts no session, and not because of slow storage.
    pub fn hangs(&self, now: Millis, timers: &GroupTimers) -> bool {
        self.postgres.silence(now, timers.node_timeout_ms).is_some() && !self.is_slow(now, timers)
    }

    /// When the oldest check began that has no good result yet.
    pub fn silent_since(&self) -> Option<Millis> {
        [self.postgres.began, self.storage.began].into_iter().flatten().min()
    }

    /// Whether the disk has been gone for so long that the monitor has had a report of the failure.
    pub fn has_lost_disk(&self, now: Millis, timers: &GroupTimers) -> bool {
        let limit_ms = timers.node_timeout_ms.saturating_add(timers.report_interval_ms);
        self.is_device_gone && self.storage.silence(now, limit_ms).is_some()
    }

    /// Why PostgreSQL cannot serve on this node, if so.
    pub fn failure(&self, now: Millis, timeout_ms: u64) -> Option<String> {
        let because = |check: &HealthCheck| {
            let error = check.error.as_ref();
            error.map_or_default(|error| format!(": {error}"))
        };
        // If the disk hangs, PostgreSQL hangs too, so the disk is reported first.
        if let Some(ms) = self.storage.silence(now, timeout_ms) {
            let why = because(&self.storage);
            return Some(format!(
                "its storage has not finished a write for {}{why}",
                format_ms(ms)
            ));
        }
        let ms = self.postgres.silence(now, timeout_ms)?;
        let why = because(&self.postgres);
        Some(format!("PostgreSQL has not accepted a new connection for {}{why}", format_ms(ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspension_prolongs_an_overload_and_begins_none() {
        let timers = shared::settings::GroupSettings::default().timers();
        let mut health = LocalHealth::default();
        health.prolong_overload(Millis(1000), false, &timers);
        assert!(!health.is_overloaded(Millis(1000), &timers));
        health.prolong_overload(Millis(2000), true, &timers);
        health.prolong_overload(Millis(7000), false, &timers);
        assert!(health.is_overloaded(Millis(12_000), &timers));
        assert!(!health.is_overloaded(Millis(13_000), &timers));
    }

    #[test]
    fn silence_counts_from_the_first_check_without_an_answer() {
        let mut health = LocalHealth::default();
        health.postgres.begin(Millis(1000));
        health.postgres.begin(Millis(3500));
        assert_eq!(health.failure(Millis(3999), 3000), None);
        let failure = health.failure(Millis(4000), 3000).unwrap();
        assert_eq!(failure, "PostgreSQL has not accepted a new connection for 3 s");
        health.postgres.succeed();
        assert_eq!(health.failure(Millis(9000), 3000), None);
        health.postgres.begin(Millis(9000));
        assert_eq!(health.failure(Millis(9500), 3000), None);
    }

    #[test]
    fn a_disk_failure_is_reported_before_that_of_the_server() {
        let mut health = LocalHealth::default();
        health.postgres.begin(Millis(0));
        health.storage.begin(Millis(500));
        health.storage.fail("Read-only file system".to_owned());
        let failure = health.failure(Millis(5000), 3000).unwrap();
        assert_eq!(
            failure,
            "its storage has not finished a write for 4.5 s: Read-only file system"
        );
        assert_eq!(health.silent_since(), Some(Millis(0)));
    }

    #[test]
    fn a_pause_of_the_keeper_is_not_a_failure_of_postgres() {
        let mut health = LocalHealth::default();
        health.postgres.begin(Millis(1000));
        health.resume(Millis(60_000));
        assert_eq!(health.failure(Millis(60_000), 3000), None);
        assert!(health.failure(Millis(63_000), 3000).is_some());
    }
}
