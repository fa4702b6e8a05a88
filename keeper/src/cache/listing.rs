//! The primary lists its shared buffers after their contents have changed.

use crate::clock;
use crate::disk::{disk, disk_in_task};
use crate::error::StepError;
use crate::limits::SQL_LIMIT;
use crate::server::LocalServer;
use fsm::Millis;
use fsm::node::cache::ListAge;
use postgres::cached_blocks::{FILE, NEW_FILE};
use postgres::datadir::DataDir;
use postgres::session::buffers::BufferPool;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use program::tasks::{OwnedTask, spawn_owned};
use std::time::Duration;
use tokio::time::sleep;

/// How often the statistics are read.
pub(super) const POLL_MS: u64 = 5000;
/// The buffers of a new primary say little about its working set, and its clients need the processors to fill them.
const FIRST_PAUSE_MS: u64 = 10_000;
/// A new primary reads fewer blocks than this in about a second.
const NOTABLE_BLOCKS: u64 = 4096;
/// The usual cause of a failure is a missing package, and each attempt leaves an error in PostgreSQL's log.
const AFTER_FAILURE: Duration = Duration::from_mins(30);
/// The temporary files of a list need about a hundredth of the buffers, and must not fill the disk.
const BUFFERS_PER_FREE_BYTE: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct BufferListing {
    next_poll: Option<Millis>,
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
        if is_busy || now < *self.next_poll.get_or_insert(now.plus(FIRST_PAUSE_MS)) {
            return Ok(());
        }
        self.next_poll = Some(now.plus(POLL_MS));
        let session = server.session().await?;
        let turnover = session.buffer_turnover().await?;
        if turnover.abs_diff(self.turnover) < NOTABLE_BLOCKS {
            return Ok(());
        }
        if let Some(age_ms) = self.listed_at.map(|at| now.since(at)) {
            let BufferPool { buffers, streamed_ms, .. } = session.buffer_pool().await?;
            let list = server.instance().data_dir.join(FILE);
            let bytes = disk(|| list.metadata().map_or(0, |it| it.len()));
            let buffers = costly_buffers(buffers, bytes);
            if (ListAge { buffers, age_ms, streamed_ms }).overdue_ms().is_none() {
                return Ok(());
            }
        }
        (self.listed_at, self.turnover) = (Some(now), turnover);
        let (target, dir) = (server.target(), server.instance().data_dir.clone());
        self.task = Some(spawn_owned(async move {
            if let Err(error) = list(&target, dir).await {
                tracing::warn!("the standbys cannot warm their caches: {error}");
                sleep(AFTER_FAILURE).await;
            }
        }));
        Ok(())
    }
}

/// The number of used buffers that cost as much as the last list did, so that lists follow soon while the buffers fill.
/// A used buffer takes at least two bytes, and an empty one is much cheaper to list.
fn costly_buffers(buffers: u64, list_bytes: u64) -> u64 {
    (list_bytes / 2).clamp(buffers / 8, buffers)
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
    let data = dir.clone();
    let free = disk_in_task(move || data.free_bytes()).await.unwrap_or_default();
    if free < pool.buffers * pool.block_size / BUFFERS_PER_FREE_BYTE {
        return Err(StepError::NotSo("the disk of the data is almost full".to_owned()));
    }
    session.write_buffer_list().await?;
    // The standbys look for a list when they get WAL, so it has to be there before the rollback.
    disk_in_task(move || std::fs::rename(dir.join(NEW_FILE), dir.join(FILE)))
        .await
        .map_err(|error| StepError::NotSo(format!("cannot rename {NEW_FILE}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_empty_buffers_is_replaced_sooner() {
        let is_due = |list_bytes| {
            let buffers = costly_buffers(262_144, list_bytes);
            ListAge { buffers, age_ms: 15_000, streamed_ms: 0 }.overdue_ms().is_some()
        };
        assert_eq!([is_due(6000), is_due(400_000)], [true, false]);
    }
}
