//! The engine's log and vote, in the storage.

use super::RaftMonitor;
use super::types::EngineResult;
use super::types::EngineTypes;
use crate::store::replica::{LeaderTerm, LogChange, LogRow, MonitorId, ReplicaStorage, RowContent};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{Entry, EntryPayload, LogId, LogState, OptionalSend, RaftLogReader, Vote};
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::Instant;

#[derive(Clone)]
pub(super) struct EngineLog {
    monitor: Arc<RaftMonitor>,
    storage: Arc<dyn ReplicaStorage>,
    pub installing: Arc<Mutex<()>>,
}

impl EngineLog {
    pub(super) fn new(monitor: &Arc<RaftMonitor>, storage: &Arc<dyn ReplicaStorage>) -> Self {
        Self {
            monitor: Arc::clone(monitor),
            storage: Arc::clone(storage),
            installing: Arc::default(),
        }
    }

    async fn write(&self, change: LogChange) -> EngineResult<()> {
        self.monitor.update(|state| state.writing_since = Some(Instant::now()));
        self.storage.write(change).await?;
        self.monitor.update(|state| state.writing_since = None);
        Ok(())
    }
}

impl RaftLogReader<EngineTypes> for EngineLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> EngineResult<Vec<Entry<EngineTypes>>> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        Ok(self.storage.read(start..end).await?.into_iter().map(entry_of).collect())
    }
}

impl RaftLogStorage<EngineTypes> for EngineLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> EngineResult<LogState<EngineTypes>> {
        let stored = self.storage.stored().await?;
        Ok(LogState {
            last_purged_log_id: stored.purged.map(Into::into),
            last_log_id: stored.last.map(Into::into),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// That a candidate has won is not stored. So a leader that restarts, perhaps from an old copy, needs a new election.
    async fn save_vote(&mut self, vote: &Vote<MonitorId>) -> EngineResult<()> {
        let term = LeaderTerm::from(vote.leader_id);
        if self.monitor.with_state(|state| state.vote) != term {
            self.write(LogChange::Vote(term)).await?;
        }
        // Before the engine sends the vote, this monitor stops acknowledging the previous leader (rule 15).
        self.monitor.update(|state| state.set_vote(term, vote.committed));
        Ok(())
    }

    async fn read_vote(&mut self) -> EngineResult<Option<Vote<MonitorId>>> {
        Ok(self.storage.stored().await?.vote.map(|vote| Vote::new(vote.term, vote.leader)))
    }

    async fn append<I>(&mut self, entries: I, done: LogFlushed<EngineTypes>) -> EngineResult<()>
    where
        I: IntoIterator<Item = Entry<EngineTypes>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let rows: Vec<_> = entries.into_iter().map(row_of).collect();
        let last = rows.last().map(|row| row.id);
        self.write(LogChange::Append(rows)).await?;
        self.monitor.update(|state| state.last = last.or(state.last));
        done.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, since: LogId<MonitorId>) -> EngineResult<()> {
        self.write(LogChange::Truncate(since.index)).await?;
        let last = self.storage.stored().await?.last;
        self.monitor.update(|state| state.last = last);
        Ok(())
    }

    /// The engine does not wait until a copy of the tables is installed. A crash in between would leave neither the
    /// entries nor their result, so the transaction of the copy purges the log.
    async fn purge(&mut self, until: LogId<MonitorId>) -> EngineResult<()> {
        if self.installing.try_lock().is_err() {
            return Ok(());
        }
        self.write(LogChange::Purge(until.into())).await
    }
}

fn row_of(entry: Entry<EngineTypes>) -> LogRow {
    let content = match entry.payload {
        EntryPayload::Blank => RowContent::Elected,
        EntryPayload::Normal(batch) => RowContent::Entries(batch),
        EntryPayload::Membership(members) => RowContent::Members((&members).into()),
    };
    LogRow { id: entry.log_id.into(), content }
}

fn entry_of(row: LogRow) -> Entry<EngineTypes> {
    let payload = match row.content {
        RowContent::Elected => EntryPayload::Blank,
        RowContent::Entries(batch) => EntryPayload::Normal(batch),
        RowContent::Members(members) => EntryPayload::Membership(members.into()),
    };
    Entry { log_id: row.id.into(), payload }
}
