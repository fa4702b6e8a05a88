//! Ends what holds up the replay of a standby, and shows it where the keeper leaves it alone.

use crate::clock;
use crate::node::LocalNode;
use crate::node::look::LOOK_LIMIT;
use postgres::children::{ChildRole, ServerChild};

/// How often a replay that stands still is examined. That starts a process.
const EXAMINE_MS: u64 = 2000;

impl LocalNode {
    /// A startup process that waits for a query reads no new configuration, so it would wait as long as the old one
    /// allows. Only SQL shows which query that is, and SQL may not be available: all open transactions are ended.
    pub(super) async fn release_replay(&mut self) {
        let Some(postmaster) = self.running() else { return };
        let children = ServerChild::all(postmaster.pid()).await;
        let (mut sessions, mut is_paused) = (0, false);
        if let Some(session) = &self.session {
            let resumed = async {
                is_paused = session.recovery().await?.replay_paused;
                if is_paused { session.resume_replay().await } else { Ok(()) }
            };
            drop(tokio::time::timeout(LOOK_LIMIT, resumed).await);
        }
        for child in &children {
            let blocks = child.may_block_replay();
            if blocks || child.role == ChildRole::Walreceiver {
                child.terminate();
            }
            sessions += usize::from(blocks);
        }
        if is_paused {
            tracing::warn!(node.id = self.id.0, "replay was paused, and is resumed");
        }
        if sessions > 0 {
            tracing::warn!(
                node.id = self.id.0,
                "replay stands still: terminated {sessions} sessions with open transactions"
            );
        }
        self.seen.replay.release();
    }

    /// Finds out why a standby that follows does not replay. PostgreSQL pauses by itself if the primary has raised a
    /// setting such as `max_connections`.
    pub(crate) async fn examine_held_replay(&mut self, is_streaming: bool) {
        let now = clock::now();
        if is_streaming {
            self.warnings.remove("delayed");
        }
        if self.seen.replay.backlog.is_none() || !self.seen.replay.stands_still() {
            self.warnings.remove("paused");
            self.warnings.remove("delayed");
            return;
        }
        if self.seen.examined_at.is_some_and(|at| now.since(at) < EXAMINE_MS) {
            return;
        }
        self.seen.examined_at = Some(now);
        let Some(session) = &self.session else { return };
        if !is_streaming
            && let Ok(delay) = session.current_setting("recovery_min_apply_delay").await
            && delay != "0"
        {
            let text = format!(
                "recovery_min_apply_delay is {delay}, and PostgreSQL connects to its upstream only after it has replayed its WAL: wait, or reset that setting on this node and reload"
            );
            self.warnings.insert("delayed", text);
        }
        if session.recovery().await.is_ok_and(|recovery| recovery.replay_paused) {
            let text = "replay is paused, and WAL piles up: continue it with `select pg_wal_replay_resume()`";
            self.warnings.insert("paused", text.to_owned());
            self.read_demands().await;
        }
    }
}
