//! The engine's log and vote, in the storage.

use super::RaftMonitor;
use super::types::{EngineEntry, EngineLogId, EngineTypes, EngineVote};
use crate::store::replica::{LeaderTerm, LogChange, LogRow, ReplicaStorage, RowContent};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{Entry, EntryPayload, LogState, OptionalSend, RaftLogReader, Vote};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

#[derive(Clone)]
pub(super) struct EngineLog {
    monitor: Arc<RaftMonitor>,
    storage: Arc<dyn ReplicaStorage>,
    /// The last vote of this engine. The storage does not have whether it has won.
    saved: watch::Sender<Option<EngineVote>>,
}

impl EngineLog {
    pub(super) fn new(monitor: &Arc<RaftMonitor>, storage: &Arc<dyn ReplicaStorage>) -> Self {
        Self {
            monitor: Arc::clone(monitor),
            storage: Arc::clone(storage),
            saved: watch::Sender::new(None),
        }
    }

    async fn write(&self, change: LogChange) -> io::Result<()> {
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
    ) -> io::Result<Vec<EngineEntry>> {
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
        self.storage.read(start..end).await?.into_iter().map(entry_of).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<EngineVote>> {
        let stored = self.storage.stored().await?.vote.map(|it| Vote::new(it.term, it.leader));
        Ok(self.saved.borrow().or(stored))
    }
}

impl RaftLogStorage<EngineTypes> for EngineLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<EngineTypes>> {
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
    async fn save_vote(&mut self, vote: &EngineVote) -> io::Result<()> {
        let term = LeaderTerm::from(vote.leader_id);
        if self.monitor.with_state(|state| state.vote) != term {
            self.write(LogChange::Vote(term)).await?;
        }
        // Before the engine sends the vote, this monitor stops acknowledging the previous leader (rule 15).
        self.monitor.update(|state| state.set_vote(term, vote.committed));
        self.saved.send_replace(Some(*vote));
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<EngineTypes>) -> io::Result<()>
    where
        I: IntoIterator<Item = EngineEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let rows: Vec<_> = entries.into_iter().map(row_of).collect();
        let last = rows.last().map(|row| row.id);
        self.write(LogChange::Append(rows)).await?;
        self.monitor.update(|state| state.last = last.or(state.last));
        done.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, kept: Option<EngineLogId>) -> io::Result<()> {
        self.write(LogChange::Truncate(kept.map_or(0, |kept| kept.index + 1))).await?;
        let last = self.storage.stored().await?.last;
        self.monitor.update(|state| state.last = last);
        Ok(())
    }

    async fn purge(&mut self, until: EngineLogId) -> io::Result<()> {
        self.write(LogChange::Purge(until.into())).await
    }
}

fn row_of(entry: EngineEntry) -> LogRow {
    let content = match entry.payload {
        EntryPayload::Blank => RowContent::Elected,
        EntryPayload::Normal(batch) => RowContent::Entries(batch),
        EntryPayload::Membership(members) => RowContent::Members((&members).into()),
    };
    LogRow { id: entry.log_id.into(), content }
}

fn entry_of(row: LogRow) -> io::Result<EngineEntry> {
    let payload = match row.content {
        RowContent::Elected => EntryPayload::Blank,
        RowContent::Entries(batch) => EntryPayload::Normal(batch),
        RowContent::Members(members) => EntryPayload::Membership(members.try_into()?),
    };
    Ok(Entry { log_id: row.id.into(), payload })
}
