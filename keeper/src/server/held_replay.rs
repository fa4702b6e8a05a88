//! Ends what holds up the replay of a standby, and shows it where the keeper leaves it alone.

use super::LocalServer;
use crate::clock;
use crate::limits::QUERY_LIMIT;
use fsm::node::view::UpstreamMissing;
use fsm::node::{LogEnd, ManagedFile, ReplayStall, ServerState};
use postgres::children::{ChildRole, ServerChild};

/// How often a replay that stands still is examined. That starts a process.
const EXAMINE_MS: u64 = 2000;
/// For so long sessions are spared while the startup process shows no wait for one.
const EXCUSED_MS: u64 = 1000;

impl LocalServer {
    /// A startup process that waits for a query reads no new configuration, so it would wait as long as the old one
    /// allows. Only SQL shows which query that is, and SQL may not be available: all open transactions are ended.
    pub async fn release_replay(&mut self) {
        let Some(postmaster) = self.running() else { return };
        let children = ServerChild::all(postmaster.pid()).await;
        let mut sessions = 0;
        let mut is_paused = false;
        let mut may_wait = true;
        if let Some(session) = &self.session {
            let resumed = async {
                is_paused = session.recovery().await?.replay_paused;
                may_wait = session.replay_waits_for_session().await?;
                if is_paused { session.resume_replay().await } else { Ok(()) }
            };
            drop(tokio::time::timeout(QUERY_LIMIT, resumed).await);
        }
        let has_readers = children.iter().any(ServerChild::may_block_replay);
        let spares = has_readers && !may_wait && self.run.replay.excuse(EXCUSED_MS);
        for child in &children {
            let blocks = child.may_block_replay() && !spares;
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
        if !spares {
            self.run.replay.release();
        }
    }

    /// Finds out why a standby that follows does not replay. PostgreSQL pauses by itself if the primary has raised a
    /// setting such as `max_connections`. Returns whether it was found paused.
    pub async fn examine_held_replay(&mut self, is_streaming: bool) -> bool {
        let now = clock::now();
        if is_streaming {
            self.notices.clear("delayed");
        }
        if self.run.replay.backlog.is_none() || !self.run.replay.stands_still() {
            self.notices.clear("paused");
            self.notices.clear("delayed");
            return false;
        }
        if self.run.examined_at.is_some_and(|at| now.since(at) < EXAMINE_MS) {
            return false;
        }
        self.run.examined_at = Some(now);
        let Some(session) = &self.session else { return false };
        if !is_streaming
            && let Ok(delay) = session.current_setting("recovery_min_apply_delay").await
            && delay != "0"
        {
            let text = format!(
                "recovery_min_apply_delay is {delay}, and PostgreSQL connects to its upstream only after it has replayed its WAL: wait, or set the replay-delay of this node to 0"
            );
            self.notices.warn("delayed", text);
        }
        if session.recovery().await.is_ok_and(|recovery| recovery.replay_paused) {
            let text = "replay is paused, and WAL piles up: continue it with `select pg_wal_replay_resume()`";
            self.notices.warn("paused", text.to_owned());
            return true;
        }
        false
    }

    /// Only a replay that something waits for counts.
    pub fn stall(
        &self,
        file: &ManagedFile,
        server: Option<&ServerState>,
        upstream_lacks: Option<UpstreamMissing>,
    ) -> ReplayStall {
        let holds_up_commits =
            upstream_lacks == Some(UpstreamMissing::Stream) && self.run.replay.backlog.is_some();
        let is_awaited = (file.upstream.is_none() || holds_up_commits)
            && server.is_none_or(|server| server.in_recovery)
            && self.running().is_some()
            && !matches!(self.run.log.end(), LogEnd::Replayed(_));
        if is_awaited { self.run.replay.stall() } else { ReplayStall::default() }
    }
}
