//! The end of the local log (docs/internals/safety.md, rules 3 and 4), from files and processes. Neither replay nor SQL is
//! needed: a server may have an hour of WAL to replay, and a lock on a catalog reaches all nodes with that WAL.
//!
//! What must hold: an end counts as final only if it was read after the log had ceased to grow. That is so if no
//! process of the server is left that could write, if the keeper has started a standby without upstream since, or after the mark of
//! [`postgres::replay_mark`].
//!
//! A walreceiver that is idle at the end of a timeline may outlast the mark. The keeper terminates it, since it would
//! later continue on its old connection. A postmaster that only frees its memory after the shutdown checkpoint counts
//! as stopped.

use super::LocalServer;
use crate::clock;
use crate::disk::disk;
use fsm::Millis;
use fsm::node::{LogEnd, PostmasterState};
use postgres::children::ServerChild;
use postgres::control::ControlData;
use postgres::control_file::ControlFile;
use postgres::replay_mark::ReplayMark;
use postgres::wal::{LogExtent, WalFiles};
use postgres::{process, timelines};
use shared::history::ServerHistory;
use shared::lsn::Lsn;
use std::time::Duration;

/// How often a log is read that still grows, or could not be read.
const READ_AGAIN_MS: u64 = 500;
/// How long the children of a dead postmaster may take to end by themselves.
const ORPHANS_TIMEOUT: Duration = Duration::from_millis(500);

/// What is known of the log of the present server.
#[derive(Clone, Debug, Default)]
pub struct LogWatch {
    /// The result of the last reading.
    pub extent: Option<LogExtent>,
    /// The log cannot grow beyond `extent`.
    is_final: bool,
    is_replayed: bool,
    /// The last reading that gave no final end, and whether one was expected.
    read_at: Option<(Millis, bool)>,
    /// The mark was removed after the configuration had lost its upstream.
    awaits_mark: bool,
    /// The hash of the control file of a stopped server. An operator may replace its files.
    control: Option<String>,
    /// The position at which replay stood still, and the record there was checked.
    checked_at: Option<Lsn>,
}

impl LogWatch {
    pub fn end(&self) -> LogEnd {
        match self.extent {
            Some(extent) if self.is_final && self.is_replayed => LogEnd::Replayed(extent.end),
            Some(extent) if self.is_final => LogEnd::Final(extent.end),
            Some(_) | None => LogEnd::Open,
        }
    }

    /// The log may grow from now on.
    pub fn open(&mut self) {
        *self = Self { extent: self.extent, read_at: self.read_at, ..Self::default() };
    }

    fn is_due(&self, now: Millis, is_final: bool) -> bool {
        self.read_at.is_none_or(|(at, was)| was != is_final || now.since(at) >= READ_AGAIN_MS)
    }
}

/// A running standby without an upstream.
#[derive(Clone, Copy, Debug)]
pub(super) struct SealedStandby<'a> {
    pub(super) history: &'a ServerHistory,
    pub(super) process: PostmasterState,
    /// Its replay position, if it answers queries.
    pub(super) replayed: Option<Lsn>,
}

impl LocalServer {
    /// Reads the log of a server that does not run.
    pub(super) async fn observe_stopped_log(&mut self, history: &ServerHistory) {
        let hash = disk(|| ControlFile::read(&self.instance.data_dir)).ok().map(|file| file.hash);
        if self.run.log.control != hash {
            if self.run.log.control.is_some() {
                self.run.control = self.instance.control_data().await.ok();
            }
            self.run.log = LogWatch { control: hash, ..LogWatch::default() };
        }
        if self.run.log.is_final || !self.run.log.is_due(clock::now(), true) {
            return;
        }
        let dir = self.instance.data_dir.canonical();
        let has_just_crashed =
            self.run.log.read_at.is_none() && self.crashes.down_since().is_some();
        if has_just_crashed && !disk(|| process::postgres_in(&dir)).is_empty() {
            // The report of a crash needs the amount of WAL, and must not wait for the remaining processes.
            return self.observe_open_log(history, None);
        }
        self.run.log.read_at = Some((clock::now(), true));
        // Reading the title of a postmaster waits until that has freed its memory.
        if self.has_just_shut_down() || self.end_orphans().await {
            self.read_log(history, None);
            self.run.log.is_final = self.reaches_consistency(self.run.control.as_ref());
        }
    }

    /// Ends what a dead postmaster has left; returns whether no process of a server remains.
    pub async fn end_orphans(&self) -> bool {
        let dir = self.instance.data_dir.canonical();
        process::end_postgres_in(&dir, ORPHANS_TIMEOUT).await;
        disk(|| process::postgres_in(&dir)).is_empty()
    }

    /// Waits for the mark, reads the log, and follows the replay.
    pub(super) async fn observe_sealed_log(&mut self, standby: SealedStandby<'_>) {
        let SealedStandby { history, process, replayed } = standby;
        self.await_mark();
        let Some(size) = self.run.control.as_ref().map(|it| it.wal_segment_size) else { return };
        let mark = disk(|| ReplayMark::read(&self.instance.data_dir, size));
        let mark = if self.run.log.awaits_mark { mark } else { None };
        let is_running = process == PostmasterState::Running;
        if mark.is_some() && !self.run.log.is_final && self.run.log.is_due(clock::now(), true) {
            self.run.log.read_at = Some((clock::now(), true));
            if let Some(postmaster) = self.running() {
                ServerChild::end_upstream_clients(postmaster.pid()).await;
            }
            self.read_log(history, replayed);
            self.run.log.is_final = if is_running {
                self.run.log.extent.is_some()
            } else {
                self.reaches_consistency(self.instance.control_data().await.ok().as_ref())
            };
        }
        let reached = replayed.or(mark.and_then(|mark| mark.segment));
        if let Some(reached) = reached
            && self.run.replay.stands_still()
        {
            self.check_next_records(history, reached);
        }
        let log = &mut self.run.log;
        if !log.is_final {
            return;
        }
        let Some(extent) = log.extent.as_mut() else { return };
        extent.end = extent.end.max(replayed.unwrap_or_default());
        log.is_replayed = if let Some(replayed) = replayed {
            replayed == extent.end
        } else {
            // Without SQL the last file is enough: a promotion and a new stream both begin after its last record.
            let is_near = mark.is_some_and(|mark| mark.reads_last_file(history, extent.end, size));
            // With an open transaction of over 64 subtransactions, a consistent standby admits no session.
            log.is_replayed || is_near && (is_running || self.run.replay.is_idle())
        };
    }

    /// Removes an earlier mark, once. The configuration has no upstream.
    pub fn await_mark(&mut self) {
        if !self.run.log.awaits_mark {
            let cleared = disk(|| ReplayMark::clear(&self.instance.data_dir));
            self.run.log.awaits_mark = cleared.is_ok();
        }
    }

    /// Reads a log that may still grow, from time to time. It is known to reach `known`.
    pub(super) fn observe_open_log(&mut self, history: &ServerHistory, known: Option<Lsn>) {
        let log = &mut self.run.log;
        if !log.is_final && log.is_due(clock::now(), false) {
            log.read_at = Some((clock::now(), false));
            self.read_log(history, known);
        }
    }

    /// The log may grow from now on.
    pub fn open_log(&mut self) {
        self.run.log.open();
    }

    /// The keeper's receiver begins, or has ended. What was read of the log before is not its end. The mark stays
    /// valid, since PostgreSQL has had no upstream meanwhile.
    pub fn set_receiving(&mut self, is_receiving: bool) {
        self.is_receiving = is_receiving;
        let log = &mut self.run.log;
        *log = LogWatch { extent: log.extent, awaits_mark: log.awaits_mark, ..LogWatch::default() };
        self.expect_replay();
    }

    fn read_log(&mut self, history: &ServerHistory, known: Option<Lsn>) {
        let Some(control) = &self.run.control else { return };
        let files = WalFiles { dir: &self.instance.data_dir, control, history };
        let read = || {
            // A walreceiver may have reached a later timeline since the history was read.
            let own = timelines::own_history(files.dir, control).map_err(std::io::Error::other)?;
            if own.timeline > history.timeline { Ok(None) } else { files.extent(known) }
        };
        self.run.log.extent = disk(read).unwrap_or_else(|error| {
            tracing::debug!("cannot find the end of the log: {error}");
            None
        });
    }

    /// Only the last segment was read. A damaged record before it ends the log for PostgreSQL.
    fn check_next_records(&mut self, history: &ServerHistory, reached: Lsn) {
        let (log, Some(control)) = (&mut self.run.log, &self.run.control) else { return };
        let LogEnd::Final(end) = log.end() else { return };
        if log.checked_at.replace(reached) == Some(reached) {
            return;
        }
        let files = WalFiles { dir: &self.instance.data_dir, control, history };
        if let Ok(Some(near)) = disk(|| files.end_near(reached))
            && near.end < end
        {
            tracing::warn!(
                "the WAL is damaged at {}: what follows, up to {end}, is lost",
                near.end
            );
            log.extent = Some(near);
        }
    }

    /// A copy or a rewound server may need WAL from its source first. Until then its log says nothing about its data.
    fn reaches_consistency(&self, control: Option<&ControlData>) -> bool {
        let has_label = disk(|| self.instance.data_dir.join(postgres::backup_label::FILE).exists());
        control.zip(self.run.log.extent).is_some_and(|(control, extent)| {
            !has_label
                && !control.backup_end_required
                && control.min_recovery_end <= Some(extent.end)
        })
    }
}
