//! When a PostgreSQL that has crashed counts as unable to run.

use super::view::PersistedState;
use crate::Millis;
use shared::state::NodeState;

/// How often PostgreSQL may be restarted within a certain time before its keeper reports that it cannot run. A short
/// success does not reset the count.
pub const RESTARTS: usize = 3;

/// A server that does not accept connections.
#[derive(Clone, Copy, Debug)]
pub struct CrashedServer<'a> {
    /// Since when it is down, if it has crashed or fails to start.
    pub down_since: Option<Millis>,
    /// Its recent crashes.
    pub crashes: &'a [Millis],
    /// How long its recovery will take.
    pub replay_ms: u64,
    /// When its recovery last advanced.
    pub replayed_at: Option<Millis>,
}

impl CrashedServer<'_> {
    /// Whether it must be reported as failed. A primary has the restart budget for all of its recovery, since a
    /// failover is faster after that. Any other node may take as long as its recovery advances.
    pub fn is_failed(&self, persisted: &PersistedState, now: Millis) -> bool {
        let Some(since) = self.down_since else { return false };
        let budget_ms = persisted.assignment.timers.restart_budget_ms;
        let ms = if persisted.is_primary() || persisted.assignment.goal_state == NodeState::Demoted
        {
            now.since(since).max(self.replay_ms)
        } else {
            now.since(self.replayed_at.unwrap_or(since).max(since))
        };
        ms > budget_ms || is_broken(self.crashes, now, budget_ms)
    }
}

/// Whether PostgreSQL has crashed too often recently, however long each start took.
pub fn is_broken(crashes: &[Millis], now: Millis, budget_ms: u64) -> bool {
    let window = budget_ms.saturating_mul(100).max(30_000);
    crashes.iter().filter(|at| now.since(**at) <= window).count() > RESTARTS
}
