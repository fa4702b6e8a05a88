//! Observes the log and its replay, in whichever way the state of the server allows.

use crate::clock;
use crate::node::LocalNode;
use crate::node::log_end::SealedStandby;
use fsm::node::{LocalData, ManagedFile, PostmasterState};
use postgres::session::overview::{ServerRole, StandbyOverview};
use shared::history::ServerHistory;
use shared::lsn::Lsn;

/// An election after a crash is usually over within this time.
const FAILOVER_MS: u64 = 1000;

/// What a look has found before it turns to the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct FoundServer<'a> {
    pub(super) data: &'a LocalData,
    /// `None` before the cluster is adopted.
    pub(super) file: Option<&'a ManagedFile>,
    pub(super) process: PostmasterState,
    /// `None` if it does not answer.
    pub(super) role: Option<&'a ServerRole>,
}

impl LocalNode {
    /// Returns the end of the last complete record on disk, if the files were read for it.
    pub(super) async fn look_at_log(&mut self, found: FoundServer<'_>) -> Option<Lsn> {
        let LocalData::Present { history, standby_signal, .. } = found.data else {
            return self.ignore_log();
        };
        let Some(postmaster) = self.running().filter(|_| found.process != PostmasterState::Stopped)
        else {
            return self.look_at_log_at_rest(found, history).await;
        };
        let is_running = found.process == PostmasterState::Running;
        let recovers = *standby_signal || !is_running && self.crashes.was_starting();
        let standby = match found.role {
            Some(ServerRole::Standby(standby)) => Some(standby),
            None if recovers => None,
            Some(ServerRole::Primary { .. }) | None => return self.ignore_log(),
        };
        let replayed = standby.and_then(|standby| standby.replayed);
        self.look_at_startup(postmaster.pid(), standby.is_some()).await;
        let restores = found.file.is_some_and(|file| file.restore);
        if *standby_signal && !restores && found.file.is_some_and(|file| file.upstream.is_none()) {
            self.look_at_sealed_log(SealedStandby { history, process: found.process, replayed })
                .await;
        } else {
            self.seen.log.open();
        }
        // WAL from an archive is replayed as it arrives.
        let may_lag = standby.is_none_or(|it| !restores && self.seen.replay.may_lag(it));
        if may_lag {
            self.look_at_open_log(history, standby.and_then(StandbyOverview::end));
        }
        let is_known = may_lag || self.seen.log.end().lsn().is_some();
        let end = self.seen.log.extent.map(|extent| extent.end).filter(|_| is_known);
        let position = replayed.or_else(|| self.position_without_sql(is_running, end));
        self.note_replay(position, end);
        if !is_running {
            // Nothing holds up a server that accepts no connections.
            self.seen.replay.expect_progress();
        }
        end
    }

    fn ignore_log(&mut self) -> Option<Lsn> {
        self.seen.log.open();
        self.note_replay(None, None);
        None
    }

    async fn look_at_log_at_rest(
        &mut self,
        found: FoundServer<'_>,
        history: &ServerHistory,
    ) -> Option<Lsn> {
        if found.process != PostmasterState::Stopped {
            // It has ended during this look.
            return self.seen.log.end().lsn();
        }
        if self.awaits_failover() {
            self.note_replay(self.redo(), self.written);
            return None;
        }
        self.look_at_stopped_log(history).await;
        let so_far = self.seen.log.extent.map(|extent| extent.end);
        self.note_replay(self.redo().filter(|_| !self.is_shut_down(found.data)), so_far);
        self.seen.log.end().lsn()
    }

    fn redo(&self) -> Option<Lsn> {
        self.seen.control.as_ref().map(|control| control.redo)
    }

    /// Whether a primary has just crashed with more WAL than it may recover in place. Its report and its seal are urgent
    /// then, and the end of its log is not: the election has the standbys.
    pub(super) fn awaits_failover(&self) -> bool {
        let (Some(persisted), Some(written), Some(redo)) =
            (self.persisted(), self.written, self.redo())
        else {
            return false;
        };
        let assignment = &persisted.assignment;
        self.crashes.down_since().is_some_and(|since| clock::now().since(since) < FAILOVER_MS)
            && self.seen.log.end().lsn().is_none()
            && assignment.members.len() > 1
            && self.speed.backlog(written.bytes_since(redo)).ms
                > assignment.timers.restart_budget_ms
    }

    /// Whether this is a primary that was stopped cleanly.
    pub(super) fn is_shut_down(&self, data: &LocalData) -> bool {
        let state = self.seen.control.as_ref().map(|control| control.state);
        matches!(data, LocalData::Present { standby_signal: false, .. })
            && state == Some(postgres::control::ClusterState::ShutDown)
    }

    /// A running server that reads its last segment counts as having replayed it.
    fn position_without_sql(&self, is_running: bool, end: Option<Lsn>) -> Option<Lsn> {
        let control = self.seen.control.as_ref()?;
        let Some(segment) = self.replayed_segment() else {
            return (!is_running).then_some(control.redo);
        };
        let last = end.filter(|end| end.bytes_since(segment) <= control.wal_segment_size);
        Some(last.filter(|_| is_running).unwrap_or(segment.max(control.redo)))
    }
}
