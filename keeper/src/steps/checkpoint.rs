//! Checkpoints in the background: after a promotion, and before a planned stop. They take as long as they need.

use super::StepError;
use crate::node::{CheckpointState, LocalNode};
use fsm::node::StopCheckpoint;
use fsm::node::view::PendingCommand;
use postgres::session::{PostgresSession, SessionError};
use shared::goal::NodeGoal;
use std::time::Duration;
use tokio::time::Instant;

/// The connection ends with the server, and `drain-timeout` detects a checkpoint that does not advance.
const NO_LIMIT: Duration = Duration::from_hours(24 * 365);
/// Clients make further pages dirty during a checkpoint. After one this short, too few are left for another to help.
const SHORT: Duration = Duration::from_millis(300);
/// A checkpoint would slow down the standbys that the first commit waits for. But they may need it, for a rewind.
const STANDBYS_PATIENCE: Duration = Duration::from_secs(1);
/// No event reports that a standby streams.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

impl LocalNode {
    /// `pg_rewind` on the former primary needs this checkpoint; clients do not.
    pub(super) async fn begin_checkpoint(&mut self) -> Result<(), StepError> {
        let session = self.connect().await?;
        self.seen.checkpoint = CheckpointState::Running(tokio::spawn(async move {
            drop(tokio::time::timeout(STANDBYS_PATIENCE, until_commits_flow(&session)).await);
            let written = session.checkpoint(NO_LIMIT).await;
            if let Err(error) = &written {
                tracing::info!("the checkpoint after the promotion was not written: {error}");
            }
            written.is_ok()
        }));
        Ok(())
    }

    /// If this fails, the shutdown checkpoint writes the pages.
    pub(super) fn prepare_stop(&mut self) {
        let target = self.target();
        self.seen.stop_checkpoint = Some(tokio::spawn(async move {
            let written = async {
                write_dirty_pages(&PostgresSession::connect(&target, crate::node::SQL_LIMIT).await?)
                    .await
            };
            if let Err(error) = written.await {
                tracing::info!("the checkpoint before the stop was not written: {error}");
            }
        }));
    }

    pub(crate) fn is_preparing_stop(&self) -> bool {
        self.seen.stop_checkpoint.as_ref().is_some_and(|task| !task.is_finished())
    }

    /// `is_writable`: the server answers, as a primary.
    pub(crate) fn stop_checkpoint(
        &mut self,
        is_writable: bool,
        due: Option<PendingCommand>,
    ) -> StopCheckpoint {
        let goal = self.persisted().map(|persisted| &persisted.assignment.goal);
        if due != Some(PendingCommand::Restart) && goal != Some(&NodeGoal::Seal { drain: true }) {
            self.seen.stop_checkpoint.take().inspect(tokio::task::JoinHandle::abort);
            return StopCheckpoint::Done;
        }
        match &self.seen.stop_checkpoint {
            Some(task) if !task.is_finished() => StopCheckpoint::Running,
            None if is_writable => StopCheckpoint::Due,
            Some(_) | None => StopCheckpoint::Done,
        }
    }
}

async fn until_commits_flow(session: &PostgresSession) {
    while session.awaited_standbys().await.is_ok_and(|names| !names.is_empty()) {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// Repeats the checkpoint as long as that halves its time.
async fn write_dirty_pages(session: &PostgresSession) -> Result<(), SessionError> {
    let mut before = Duration::MAX;
    loop {
        let began = Instant::now();
        session.checkpoint(NO_LIMIT).await?;
        let took = began.elapsed();
        if took < SHORT || took > before / 2 {
            return Ok(());
        }
        before = took;
    }
}
