//! Applies committed entries: first to the tables, then to the memory of the monitor. The tables are the snapshot.

use super::RaftMonitor;
use super::types::EngineResult;
use super::types::EngineTypes;
use crate::store::StoreEntry;
use crate::store::replica::{
    AppliedLog, EntryBatch, EntryOutcome, MonitorAddress, MonitorId, ReplicaStorage, TableCopy,
};
use openraft::storage::RaftStateMachine;
use openraft::{
    Entry, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StoredMembership,
};
use shared::version::SCHEMA;
use std::sync::Arc;
use tokio::time::Instant;

pub(super) struct EngineMachine {
    monitor: Arc<RaftMonitor>,
    storage: Arc<dyn ReplicaStorage>,
    applied: AppliedLog,
}

impl EngineMachine {
    pub(super) fn new(
        monitor: &Arc<RaftMonitor>,
        storage: &Arc<dyn ReplicaStorage>,
        applied: AppliedLog,
    ) -> Self {
        Self { monitor: Arc::clone(monitor), storage: Arc::clone(storage), applied }
    }

    /// Does not return for the entries of a newer monitor. This one then still stores the log and votes.
    async fn read(&self, batch: &EntryBatch) -> Vec<StoreEntry> {
        match batch.read() {
            Ok(entries) => return entries,
            Err(_) if batch.schema > SCHEMA => tracing::warn!(
                "the leader writes schema {}, and this monitor supports {SCHEMA}: it votes, but cannot lead until it is upgraded",
                batch.schema
            ),
            Err(error) => tracing::error!("{error}; this monitor votes, but cannot lead"),
        }
        self.monitor.update(|state| state.is_outdated = true);
        std::future::pending().await
    }

    fn begin(&self) {
        self.monitor.update(|state| state.applying_since = Some(Instant::now()));
    }

    fn end(&self) {
        self.monitor.update(|state| {
            state.applying_since = None;
            state.set_applied(&self.applied);
            state.last = state.last.max(state.applied);
        });
    }
}

impl RaftStateMachine<EngineTypes> for EngineMachine {
    type SnapshotBuilder = AppliedLog;

    async fn applied_state(
        &mut self,
    ) -> EngineResult<(Option<LogId<MonitorId>>, StoredMembership<MonitorId, MonitorAddress>)> {
        let meta = meta_of(&self.storage.stored().await?.applied);
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<I>(&mut self, rows: I) -> EngineResult<Vec<Vec<EntryOutcome>>>
    where
        I: IntoIterator<Item = Entry<EngineTypes>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (mut entries, mut counts) = (Vec::new(), Vec::new());
        for row in rows {
            let before = entries.len();
            let id = row.log_id.into();
            self.applied.last = Some(id);
            match &row.payload {
                EntryPayload::Blank => self.applied.history.begin_term(id),
                EntryPayload::Normal(batch) => {
                    entries.extend(self.read(batch).await);
                    self.applied.history.add(id, Some(batch));
                }
                EntryPayload::Membership(members) => {
                    self.applied.history.add(id, None);
                    self.applied.members = members.into();
                    self.applied.members_since = self.applied.last;
                }
            }
            counts.push(entries.len() - before);
        }
        self.begin();
        let outcomes = self.storage.apply(&entries, &self.applied).await?;
        for (entry, outcome) in entries.into_iter().zip(&outcomes) {
            if *outcome == Ok(true) {
                self.monitor.context.local.follow(entry).await?;
            }
        }
        self.end();
        let mut outcomes = outcomes.into_iter();
        Ok(counts.into_iter().map(|count| outcomes.by_ref().take(count).collect()).collect())
    }

    async fn get_snapshot_builder(&mut self) -> AppliedLog {
        self.applied.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> EngineResult<Box<TableCopy>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<MonitorId, MonitorAddress>,
        copy: Box<TableCopy>,
    ) -> EngineResult<()> {
        self.begin();
        self.storage.install(&copy).await?;
        self.monitor.context.local.reload(None).await?;
        self.applied = copy.applied;
        self.end();
        tracing::info!("received a copy of the leader's data");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> EngineResult<Option<Snapshot<EngineTypes>>> {
        if self.applied.last.is_none() {
            return Ok(None);
        }
        Ok(Some(snapshot_of(self.storage.copy().await?)))
    }
}

/// The engine only needs the position, to purge the log. The tables are read when a monitor needs them.
impl RaftSnapshotBuilder<EngineTypes> for AppliedLog {
    async fn build_snapshot(&mut self) -> EngineResult<Snapshot<EngineTypes>> {
        Ok(Snapshot { meta: meta_of(self), snapshot: Box::default() })
    }
}

pub(super) fn snapshot_of(copy: TableCopy) -> Snapshot<EngineTypes> {
    Snapshot { meta: meta_of(&copy.applied), snapshot: Box::new(copy) }
}

fn meta_of(applied: &AppliedLog) -> SnapshotMeta<MonitorId, MonitorAddress> {
    let since = applied.members_since.map(Into::into);
    SnapshotMeta {
        last_log_id: applied.last.map(Into::into),
        last_membership: StoredMembership::new(since, applied.members.clone().into()),
        snapshot_id: applied.last.map(|last| last.index.to_string()).unwrap_or_default(),
    }
}
