//! The replay of WAL, on a standby or in crash recovery: how much is left, how long that takes, and whether it stands
//! still. `fsm::node::seal` decides what follows from that.

use super::LocalServer;
use crate::clock;
use crate::disk::disk;
use fsm::Millis;
use fsm::node::ReplayStall;
use postgres::activity::{ProcessWork, WorkWatch};
use postgres::children::ChildRole;
use postgres::segment;
use postgres::session::overview::StandbyOverview;
use shared::lsn::Lsn;
use shared::report::ReplayBacklog;

/// Bytes per second until a replay was measured: a modest host with the data in memory.
const USUAL_SPEED: u64 = 100 << 20;
/// Less is the effect of a wait.
const LEAST_SPEED: u64 = 1 << 20;
/// The speed is measured over this time, and only with so much to replay that the process never waits for WAL.
const MEASURED_MS: u64 = 1000;
const MEASURED_BACKLOG: u64 = 32 << 20;
/// WAL that is not replayed after this time is a backlog. Before that, it is the usual lag.
const LAG_MS: u64 = 500;
/// How often the startup process is observed.
const PROCESS_POLL_MS: u64 = 100;

/// The speed of replay on this host.
#[derive(Clone, Copy, Debug)]
pub struct ReplaySpeed {
    bytes_per_second: u64,
    since: Option<(Millis, Lsn)>,
}

impl Default for ReplaySpeed {
    fn default() -> Self {
        Self { bytes_per_second: USUAL_SPEED, since: None }
    }
}

impl ReplaySpeed {
    fn measure(&mut self, position: Lsn, left: u64, now: Millis) {
        let known = if left >= MEASURED_BACKLOG { self.since } else { None };
        let Some((at, from)) = known else {
            self.since = (left >= MEASURED_BACKLOG).then_some((now, position));
            return;
        };
        if position <= from {
            self.since = Some((now, position));
        } else if now.since(at) >= MEASURED_MS {
            let speed = position.bytes_since(from).saturating_mul(1000) / now.since(at);
            self.bytes_per_second = self.bytes_per_second.midpoint(speed).max(LEAST_SPEED);
            self.since = Some((now, position));
        }
    }

    pub(super) fn backlog(self, bytes: u64) -> ReplayBacklog {
        ReplayBacklog { bytes, ms: bytes.saturating_mul(1000) / self.bytes_per_second }
    }
}

/// The replay of the present server.
#[derive(Debug)]
pub struct ReplayWatch {
    pub backlog: Option<ReplayBacklog>,
    /// The largest backlog since there was none.
    total: u64,
    position: Option<Lsn>,
    /// When the position last changed, or the watch began. After a release: when the process last worked.
    moved_at: Millis,
    released: bool,
    /// For how long it has stood still without a wait that the keeper could end.
    excused_ms: u64,
    /// What had been received at some time, and whether replay had not reached the mark before it.
    mark: Option<(Millis, Lsn)>,
    lags: bool,
    startup: WorkWatch,
    read_at: Millis,
    /// When the startup process last worked.
    pub worked_at: Option<Millis>,
    /// Since when it exists and does nothing.
    idle_since: Option<Millis>,
}

impl Default for ReplayWatch {
    fn default() -> Self {
        Self {
            backlog: None,
            total: 0,
            position: None,
            moved_at: clock::now(),
            released: false,
            excused_ms: 0,
            mark: None,
            lags: false,
            startup: WorkWatch::startup(),
            read_at: clock::now(),
            worked_at: None,
            idle_since: None,
        }
    }
}

impl ReplayWatch {
    /// Something has happened that lets the replay advance.
    pub fn expect_progress(&mut self) {
        (self.moved_at, self.released) = (clock::now(), false);
        self.excused_ms = 0;
    }

    /// Lets the time of a stall begin again, up to this sum; returns whether it does.
    pub(super) fn excuse(&mut self, most_ms: u64) -> bool {
        let is_excused = self.excused_ms < most_ms;
        if is_excused {
            self.excused_ms += self.stall().ms;
            self.moved_at = clock::now();
        }
        is_excused
    }

    /// The keeper has ended pauses and queries.
    pub fn release(&mut self) {
        (self.moved_at, self.released) = (clock::now(), true);
    }

    pub fn position(&self) -> Option<Lsn> {
        self.position
    }

    pub fn stall(&self) -> ReplayStall {
        ReplayStall { ms: clock::now().since(self.moved_at), released: self.released }
    }

    pub fn stands_still(&self) -> bool {
        self.stall().ms >= LAG_MS
    }

    /// Whether the startup process of a server that does not answer waits for WAL.
    pub(super) fn is_idle(&self) -> bool {
        self.idle_since.is_some_and(|since| self.read_at.since(since) >= LAG_MS)
    }

    /// Whether the position has not changed since the keeper had to end pauses and queries.
    pub fn has_stood_still(&self) -> bool {
        self.released
    }

    /// Bytes done and bytes in total.
    pub fn progress(&self) -> Option<(u64, u64)> {
        self.backlog.map(|backlog| (self.total.saturating_sub(backlog.bytes), self.total))
    }

    /// Whether a standby may have a backlog, so that the end of its log is worth reading. After a start, PostgreSQL
    /// does not know that end before it has replayed up to it. Nor does it know what the keeper has received.
    pub(super) fn may_lag(&mut self, standby: &StandbyOverview) -> bool {
        let (Some(received), Some(_)) = (standby.received, standby.receiver) else { return true };
        let now = clock::now();
        let replayed = standby.replayed.unwrap_or_default();
        if self.mark.is_none_or(|(at, _)| now.since(at) >= LAG_MS) {
            self.lags = self.mark.replace((now, received)).is_some_and(|(_, it)| replayed < it);
        }
        self.lags && replayed < received
    }
}

impl LocalServer {
    /// Updates the backlog from the replay position and the end of the log.
    pub(super) fn record_replay(&mut self, position: Option<Lsn>, end: Option<Lsn>) {
        let replay = &mut self.run.replay;
        if position.is_some() && std::mem::replace(&mut replay.position, position) != position {
            replay.expect_progress();
        }
        let left = end.zip(position).map_or(0, |(end, position)| end.bytes_since(position));
        self.speed.measure(position.unwrap_or_default(), left, clock::now());
        replay.backlog = (left > 0).then(|| self.speed.backlog(left));
        replay.total = if left > 0 { replay.total.max(left) } else { 0 };
    }

    /// Observes whether the startup process works, if nothing else shows that.
    pub(super) async fn observe_startup(&mut self, postmaster: i32, is_answering: bool) {
        let (replay, now) = (&mut self.run.replay, clock::now());
        if is_answering && !replay.released || now.since(replay.read_at) < PROCESS_POLL_MS {
            return;
        }
        replay.read_at = now;
        let works = replay.startup.observe(postmaster).await != ProcessWork::Nothing;
        let is_idle = !works && replay.startup.pid().is_some();
        replay.idle_since = is_idle.then(|| replay.idle_since.unwrap_or(now));
        if works {
            replay.worked_at = Some(now);
            if replay.released {
                replay.moved_at = now;
            }
        }
    }

    /// The start of the segment that the startup process reads, by its title.
    pub(super) fn replayed_segment(&self) -> Option<Lsn> {
        let size = self.run.control.as_ref()?.wal_segment_size;
        let pid = self.run.replay.startup.pid()?;
        let ChildRole::Startup { segment: Some(name) } = disk(|| ChildRole::of(pid)) else {
            return None;
        };
        segment::start(&name, size)
    }

    /// Something has happened that lets the replay advance.
    pub fn expect_replay(&mut self) {
        self.run.replay.expect_progress();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn the_speed_is_measured_while_replay_advances_through_a_backlog() {
        let mut speed = ReplaySpeed::default();
        for second in 0..10 {
            speed.measure(Lsn(second * MB), MB, Millis(second * 1000));
        }
        assert_eq!(speed.backlog(1000 * MB).ms, 10_000, "a standby that keeps up waits for WAL");
        for second in 10..20 {
            speed.measure(Lsn(10 * MB), 1000 * MB, Millis(second * 1000));
        }
        assert_eq!(speed.backlog(1000 * MB).ms, 10_000, "a query holds it up");
        for second in 20..40 {
            speed.measure(Lsn(second * 10 * MB), 1000 * MB, Millis(second * 1000));
        }
        assert_eq!(speed.backlog(1000 * MB).ms / 1000, 99);
    }
}
