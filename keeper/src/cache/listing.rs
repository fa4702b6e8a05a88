//! The primary lists its shared buffers after their contents have changed.

use crate::clock;
use crate::disk::disk_in_task;
use crate::error::StepError;
use crate::limits::SQL_LIMIT;
use crate::server::LocalServer;
use crate::task::{self, OwnedTask};
use fsm::Millis;
use fsm::node::cache::ListAge;
use postgres::cached_blocks::{FILE, NEW_FILE};
use postgres::datadir::DataDir;
use postgres::session::buffers::BufferPool;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use std::time::Duration;
use tokio::time::sleep;

/// How often the statistics are read.
pub(super) const POLL_MS: u64 = 5000;
/// A new primary reads fewer blocks than this in about a second.
const NOTABLE_BLOCKS: u64 = 4096;
/// The usual cause of a failure is a missing package, and each attempt leaves an error in PostgreSQL's log.
const AFTER_FAILURE: Duration = Duration::from_mins(30);
/// The temporary files of a list need about a hundredth of the buffers, and must not fill the disk.
const BUFFERS_PER_FREE_BYTE: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct BufferListing {
    polled_at: Option<Millis>,
    /// When the last list began, and the turnover then.
    listed_at: Option<Millis>,
    turnover: u64,
    /// A list, and the pause after a failure.
    task: Option<OwnedTask<()>>,
}

impl BufferListing {
    pub(super) async fn poll(&mut self, server: &mut LocalServer) -> Result<(), SessionError> {
        let now = clock::now();
        let is_busy = self.task.as_ref().is_some_and(|task| !task.is_finished());
        if is_busy || self.polled_at.is_some_and(|at| now.since(at) < POLL_MS) {
            return Ok(());
        }
        self.polled_at = Some(now);
        let session = server.session().await?;
        let turnover = session.buffer_turnover().await?;
        if turnover.abs_diff(self.turnover) < NOTABLE_BLOCKS {
            return Ok(());
        }
        if let Some(age_ms) = self.listed_at.map(|at| now.since(at)) {
            let BufferPool { buffers, streamed_ms, .. } = session.buffer_pool().await?;
            if (ListAge { buffers, age_ms, streamed_ms }).overdue_ms().is_none() {
                return Ok(());
            }
        }
        (self.listed_at, self.turnover) = (Some(now), turnover);
        let (target, dir) = (server.target(), server.instance().data_dir.clone());
        self.task = Some(task::spawn(async move {
            if let Err(error) = list(&target, dir).await {
                tracing::warn!("the standbys cannot warm their caches: {error}");
                sleep(AFTER_FAILURE).await;
            }
        }));
        Ok(())
    }
}

async fn list(target: &SessionTarget, dir: DataDir) -> Result<(), StepError> {
    // The list counts as made already, and the next one may be half an hour away.
    let session = loop {
        match PostgresSession::connect(target, SQL_LIMIT).await {
            Err(error) if !error.is_rejection() => sleep(Duration::from_millis(POLL_MS)).await,
            session => break session?,
        }
    };
    let pool = session.buffer_pool().await?;
    let disk = dir.clone();
    let free = disk_in_task(move || disk.free_bytes()).await.unwrap_or_default();
    if free < pool.buffers * pool.block_size / BUFFERS_PER_FREE_BYTE {
        return Err(StepError::NotSo("the disk of the data is almost full".to_owned()));
    }
    session.write_buffer_list().await?;
    // The standbys look for a list when they get WAL, so it has to be there before the rollback.
    disk_in_task(move || std::fs::rename(dir.join(NEW_FILE), dir.join(FILE)))
        .await
        .map_err(|error| StepError::NotSo(format!("cannot rename {NEW_FILE}: {error}")))
}
