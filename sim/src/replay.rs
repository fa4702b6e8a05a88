//! Replay takes time, and a start of PostgreSQL begins it again at the last restart point.

use crate::machine::SimMachine;
use crate::world::SimWorld;
use fsm::node::{LocalData, LocalView, LogEnd, PostmasterState, ReplayStall};
use shared::ids::NodeId;
use shared::report::ReplayBacklog;

/// What a keeper estimates for the work of one turn.
const TURN_MS: u64 = 30;

/// The work of a replay, in turns of PostgreSQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SimReplay {
    /// Up to the end of the log.
    pub left: u64,
    /// From the last restart point.
    pub total: u64,
}

impl SimWorld {
    /// A batch job has written WAL that takes this node so many turns to replay. A primary has to after a crash.
    pub fn add_backlog(&mut self, id: NodeId, turns: u64) {
        let Some(machine) = self.machines.get_mut(id).filter(|machine| machine.is_ready()) else {
            return;
        };
        if machine.server.receiver.is_some() {
            machine.replay.left += turns;
            machine.replay.total += turns;
        } else if machine.is_writable() {
            machine.replay.total += turns;
        }
    }
}

impl SimMachine {
    /// What the keeper observes of a standby that admits no session.
    pub(crate) fn view_without_sessions(&self) -> Option<LocalView> {
        if self.no_sessions_on? != self.log.timeline() || !self.view.server.as_ref()?.in_recovery {
            return None;
        }
        let end_on_disk = Some(self.log.end());
        Some(LocalView {
            server: None,
            process: PostmasterState::Starting,
            end_on_disk,
            ..self.view.clone()
        })
    }

    /// One turn of the startup process. Returns whether it has reached the end of the log.
    pub(crate) fn replay_some(&mut self) -> bool {
        if self.replay_stuck || self.view.process == PostmasterState::Stopped {
            return false;
        }
        self.replay.left = self.replay.left.saturating_sub(1);
        self.view.stall = ReplayStall::default();
        if let Some(keeper) = &mut self.keeper {
            keeper.stalled_since = None;
        }
        self.replay.left == 0
    }

    /// PostgreSQL has ended. Only the shutdown checkpoint of a primary keeps the work.
    pub(crate) fn lose_replay(&mut self) {
        if !matches!(self.view.data, LocalData::Present { clean_end: None, .. }) {
            self.replay.total = 0;
        }
        self.replay.left = self.replay.total;
        self.replay_stuck = false;
    }

    /// What its keeper reports. A server that has not started has at least its last checkpoint to replay.
    pub(crate) fn backlog(&self) -> Option<ReplayBacklog> {
        let is_unclean = matches!(self.view.data, LocalData::Present { clean_end: None, .. });
        let recovers = is_unclean && self.view.process != PostmasterState::Running;
        let turns = self.replay.left + u64::from(recovers);
        (turns > 0).then_some(ReplayBacklog { bytes: turns, ms: turns * TURN_MS })
    }

    /// For a mutation: the end of a log is known only after its replay, and the time of that replay counts as a stall.
    pub(crate) fn judge_replay_by_time(&mut self, now: u64) {
        let view = &mut self.view;
        let Some(keeper) = &mut self.keeper else { return };
        let replays = view.server.is_some() && view.file.upstream.is_none() && self.replay.left > 0;
        keeper.replays_since = if replays { keeper.replays_since.or(Some(now)) } else { None };
        if let Some(since) = keeper.replays_since {
            view.stall = ReplayStall { ms: now.saturating_sub(since), released: true };
        }
        if self.replay.left > 0 {
            view.end = LogEnd::Open;
        }
    }

    /// For how long the replay of a standby without an upstream has stood still.
    pub(crate) fn look_at_stall(&mut self, now: u64) {
        let view = &mut self.view;
        let Some(keeper) = &mut self.keeper else { return };
        let is_awaited = view.file.upstream.is_none()
            && view.server.as_ref().is_some_and(|server| server.in_recovery)
            && !matches!(view.end, LogEnd::Replayed(_));
        if is_awaited {
            view.stall.ms = now.saturating_sub(*keeper.stalled_since.get_or_insert(now));
        } else {
            (keeper.stalled_since, view.stall) = (None, ReplayStall::default());
        }
    }
}
