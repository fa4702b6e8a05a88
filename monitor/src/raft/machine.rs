//! Applies committed entries: first to the tables, then to the memory of the monitor. The tables are the snapshot.

use super::RaftMonitor;
use super::types::{EngineLogId, EngineTypes, StoredMembers};
use crate::store::StoreEntry;
use crate::store::replica::{AppliedLog, EntryBatch, ReplicaStorage, TableCopy};
use futures::{Stream, TryStreamExt as _};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use shared::version::SCHEMA;
use std::io;
use std::sync::Arc;
use tokio::time::Instant;

pub(super) type EngineSnapshot = SnapshotOf<EngineTypes, TableCopy>;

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
    type SnapshotData = TableCopy;
    type SnapshotBuilder = AppliedLog;

    async fn applied_state(&mut self) -> io::Result<(Option<EngineLogId>, StoredMembers)> {
        let meta = meta_of(&self.storage.stored().await?.applied)?;
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut rows: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<EngineTypes>>> + Unpin + OptionalSend,
    {
        let (mut entries, mut waiting) = (Vec::new(), Vec::new());
        while let Some((row, responder)) = rows.try_next().await? {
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
            waiting.push((responder, entries.len() - before));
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
        for (responder, count) in waiting {
            let of_row = outcomes.by_ref().take(count).collect();
            if let Some(responder) = responder {
                responder.send(of_row);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> AppliedLog {
        self.applied.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<EngineTypes>,
        copy: TableCopy,
    ) -> io::Result<()> {
        self.begin();
        self.storage.install(&copy).await?;
        self.monitor.context.local.reload(None).await?;
        self.applied = copy.applied;
        self.end();
        tracing::info!("received a copy of the leader's data");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<EngineSnapshot>> {
        if self.applied.last.is_none() {
            return Ok(None);
        }
        snapshot_of(self.storage.copy().await?).map(Some)
    }
}

/// The engine only needs the position, to purge the log. The tables are read when a monitor needs them.
impl RaftSnapshotBuilder<EngineTypes> for AppliedLog {
    type SnapshotData = TableCopy;

    async fn build_snapshot(&mut self) -> io::Result<EngineSnapshot> {
        Ok(Snapshot { meta: meta_of(self)?, snapshot: TableCopy::default() })
    }
}

pub(super) fn snapshot_of(copy: TableCopy) -> io::Result<EngineSnapshot> {
    Ok(Snapshot { meta: meta_of(&copy.applied)?, snapshot: copy })
}

fn meta_of(applied: &AppliedLog) -> io::Result<SnapshotMetaOf<EngineTypes>> {
    let since = applied.members_since.map(Into::into);
    Ok(SnapshotMeta {
        last_log_id: applied.last.map(Into::into),
        last_membership: StoredMembers::new(since, applied.members.clone().try_into()?),
    })
}
