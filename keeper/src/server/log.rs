//! Observes the log and its replay, in whichever way the state of the server allows.

use super::LocalServer;
use super::log_end::SealedStandby;
use crate::clock;
use crate::disk::disk;
use crate::member::LocalMember;
use fsm::node::{LocalData, LogEnd, ManagedFile, PostmasterState};
use postgres::children::{ChildRole, ServerChild};
use postgres::session::overview::{ServerRole, StandbyOverview};
use postgres::wal::WalFiles;
use shared::history::ServerHistory;
use shared::lsn::Lsn;

/// An election after a crash is usually over within this time.
const FAILOVER_MS: u64 = 1000;

/// What an observation has found before it turns to the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct FoundServer<'a> {
    pub(super) data: &'a LocalData,
    /// `None` before the cluster is adopted.
    pub(super) file: Option<&'a ManagedFile>,
    pub(super) process: PostmasterState,
    /// `None` if it does not answer.
    pub(super) role: Option<&'a ServerRole>,
}

impl LocalServer {
    /// Returns the end of the last complete record on disk, if the files were read for it.
    pub(super) async fn observe_log(
        &mut self,
        local: &LocalMember,
        found: FoundServer<'_>,
    ) -> Option<Lsn> {
        let LocalData::Present { history, standby_signal, .. } = found.data else {
            return self.ignore_log();
        };
        let postmaster =
            if found.process == PostmasterState::Stopped { None } else { self.running() };
        let Some(postmaster) = postmaster else {
            return self.observe_log_at_rest(local, found, history).await;
        };
        let is_running = found.process == PostmasterState::Running;
        let recovers = *standby_signal || !is_running && self.crashes.was_starting();
        let standby = match found.role {
            Some(ServerRole::Standby(standby)) => Some(standby),
            None if recovers => None,
            None if self.run.promoting => {
                self.observe_startup(postmaster.pid(), false).await;
                return self.ignore_log();
            }
            None if local.may_lose_commits() => return self.observe_silent_primary(history),
            Some(ServerRole::Primary { .. }) | None => return self.ignore_log(),
        };
        let replayed = standby.and_then(|standby| standby.replayed);
        self.observe_startup(postmaster.pid(), standby.is_some()).await;
        let restores = found.file.is_some_and(|file| file.restore);
        if !*standby_signal || restores || found.file.is_none_or(|file| file.upstream.is_some()) {
            self.run.log.open();
        } else if !self.is_receiving {
            self.observe_sealed_log(SealedStandby { history, process: found.process, replayed })
                .await;
        }
        // WAL from an archive is replayed as it arrives.
        let may_lag =
            self.is_receiving || standby.is_none_or(|it| !restores && self.run.replay.may_lag(it));
        if may_lag {
            self.observe_open_log(history, standby.and_then(StandbyOverview::end));
        }
        let is_known = may_lag || self.run.log.end().lsn().is_some();
        let end = if is_known { self.run.log.extent.map(|extent| extent.end) } else { None };
        let is_up =
            is_running || *standby_signal && self.runs_without_sessions(postmaster.pid()).await;
        let position = replayed.or_else(|| self.position_without_sql(is_up, end));
        self.record_replay(position, end);
        // Nothing holds up a server that accepts no connections, or has replayed what the keeper has received.
        if !is_running || self.is_receiving && self.run.replay.backlog.is_none() {
            self.run.replay.expect_progress();
        }
        end
    }

    /// Whether a standby that admits no session has replayed its log. It has not failed then, nor if it streams.
    async fn runs_without_sessions(&mut self, postmaster: i32) -> bool {
        let is_replayed = matches!(self.run.log.end(), LogEnd::Replayed(_));
        if self.crashes.down_since().is_some() && self.run.replay.is_idle() {
            let children = ServerChild::all(postmaster).await;
            if is_replayed || children.iter().any(|child| child.role == ChildRole::Walreceiver) {
                self.crashes.record_recovery();
            }
        }
        is_replayed
    }

    /// Whether a primary has just crashed with more WAL than it may recover in place. Its report and its seal are urgent
    /// then, and the end of its log is not: the election has the standbys.
    pub fn awaits_failover(&self, local: &LocalMember) -> bool {
        let (Some(persisted), Some(written), Some(redo)) =
            (local.persisted(), self.written, self.redo())
        else {
            return false;
        };
        let assignment = &persisted.assignment;
        self.crashes.down_since().is_some_and(|since| clock::now().since(since) < FAILOVER_MS)
            && self.run.log.end().lsn().is_none()
            && assignment.members.len() > 1
            && self.speed.backlog(written.bytes_since(redo)).ms
                > assignment.timers.restart_budget_ms
    }

    /// Whether this is a primary that was stopped cleanly.
    pub(super) fn is_shut_down(&self, data: &LocalData) -> bool {
        let state = self.run.control.as_ref().map(|control| control.state);
        matches!(data, LocalData::Present { standby_signal: false, .. })
            && state == Some(postgres::control::ClusterState::ShutDown)
    }

    /// A primary that does not answer its keeper may still commit, and `max-data-loss` needs its position (rule 30).
    fn observe_silent_primary(&mut self, history: &ServerHistory) -> Option<Lsn> {
        self.ignore_log();
        let control = self.run.control.as_ref()?;
        let files = WalFiles { dir: &self.instance.data_dir, control, history };
        self.written = Some(disk(|| files.readable_end(self.written)).ok()??);
        self.written
    }

    fn ignore_log(&mut self) -> Option<Lsn> {
        self.run.log.open();
        self.record_replay(None, None);
        None
    }

    async fn observe_log_at_rest(
        &mut self,
        local: &LocalMember,
        found: FoundServer<'_>,
        history: &ServerHistory,
    ) -> Option<Lsn> {
        if found.process != PostmasterState::Stopped {
            // It has ended during this observation.
            return self.run.log.end().lsn();
        }
        if self.is_receiving {
            return self.ignore_log();
        }
        if self.awaits_failover(local) {
            self.record_replay(self.redo(), self.written);
            return None;
        }
        self.observe_stopped_log(history).await;
        let so_far = self.run.log.extent.map(|extent| extent.end);
        let position = if self.is_shut_down(found.data) { None } else { self.redo() };
        self.record_replay(position, so_far);
        self.run.log.end().lsn()
    }

    /// How long a start would replay a log that ends there.
    pub fn restart_ms(&self, end: Lsn) -> u64 {
        self.run.restart_point.map_or(0, |redo| self.speed.backlog(end.bytes_since(redo)).ms)
    }

    /// The known control file may be from the start of the server. Reading it starts a process, for which no promotion
    /// waits unless it is late anyway.
    pub async fn read_restart_point(&mut self) {
        if self.run.restart_point.is_none() {
            self.run.restart_point = self.instance.control_data().await.ok().map(|it| it.redo);
        }
    }

    fn redo(&self) -> Option<Lsn> {
        self.run.control.as_ref().map(|control| control.redo)
    }

    /// A running server that reads its last segment counts as having replayed it.
    fn position_without_sql(&self, is_running: bool, end: Option<Lsn>) -> Option<Lsn> {
        let control = self.run.control.as_ref()?;
        let Some(segment) = self.replayed_segment() else {
            return (!is_running).then_some(control.redo);
        };
        let last = end.filter(|end| end.bytes_since(segment) <= control.wal_segment_size);
        if is_running && last.is_some() { last } else { Some(segment.max(control.redo)) }
    }
}
