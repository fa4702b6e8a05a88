//! A primary that returns after a reboot or a clean stop. If the whole machine was reset to an older state, nothing
//! on it shows that. The monitor has recorded how far the log went, so it must confirm the log position before the
//! primary serves.

use super::KeeperAgent;
use crate::clock;
use fsm::node::continuity::LastServer;
use shared::goal::NodeGoal;

impl KeeperAgent {
    /// Called once, when the keeper starts.
    pub(super) fn note_return(&mut self) {
        let Some(persisted) = self.node.persisted() else { return };
        let is_primary = matches!(persisted.assignment.goal, NodeGoal::Primary { .. });
        let booted = clock::booted_at();
        let was_down = match &self.node.state.last_server {
            LastServer::Running { server } => booted.is_some_and(|at| server.started_at < at),
            LastServer::Stopped { .. } => true,
            LastServer::Unknown | LastServer::Starting { .. } => false,
        };
        self.returning = is_primary && persisted.promoted.is_some() && was_down;
    }

    /// Whether the monitor still has to answer a report that contains the end of the log.
    pub(super) fn is_returning(&mut self) -> bool {
        let expects_answer = self.awaits_first_answer();
        let heard = self.heard.borrow();
        self.returning &= !heard.knows_end && (heard.answer.is_some() || expects_answer);
        self.returning
    }
}
