//! The storage of a replica in PostgreSQL.
//!
//! It has connections of its own, so that a restart of the server is always noticed. Those that write hold advisory
//! locks, so the next process waits for the last statements of this one. There are no time limits: a slow disk is not a
//! failure, and a limit would leave the outcome unknown.

use super::{
    AppliedLog, EntryOutcome, LogChange, LogRow, NewestEvents, ReplicaDatabase, ReplicaStorage,
    StoredReplica, TableCopy, log, tables,
};
use crate::store::{RecordStore, StoreEntry, StoreError, damaged};
use async_trait::async_trait;
use sqlx::PgConnection;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

struct ReplicaConnections {
    log: OwnConnection,
    tables: OwnConnection,
    /// Reading does not wait for a write.
    reader: OwnConnection,
}

struct OwnConnection(Mutex<Option<PgConnection>>);

impl OwnConnection {
    async fn open(store: &RecordStore, lock: Option<&str>) -> Result<Self, StoreError> {
        let mut sql = store.own_connection().await?;
        if let Some(lock) = lock {
            sqlx::query("SELECT pg_advisory_lock(hashtext($1))")
                .bind(lock)
                .execute(&mut sql)
                .await?;
        }
        Ok(Self(Mutex::new(Some(sql))))
    }

    async fn get(&self) -> Result<MappedMutexGuard<'_, PgConnection>, StoreError> {
        MutexGuard::try_map(self.0.lock().await, Option::as_mut)
            .map_err(|_| StoreError::Unavailable(None))
    }
}

#[async_trait]
impl ReplicaDatabase for RecordStore {
    async fn open_replica(&self) -> Result<Arc<dyn ReplicaStorage>, StoreError> {
        Ok(Arc::new(ReplicaConnections {
            log: OwnConnection::open(self, Some("pgtandem log")).await?,
            tables: OwnConnection::open(self, Some("pgtandem tables")).await?,
            reader: OwnConnection::open(self, None).await?,
        }))
    }
}

#[async_trait]
impl ReplicaStorage for ReplicaConnections {
    async fn stored(&self) -> Result<StoredReplica, StoreError> {
        let stored = log::stored(&mut *self.reader.get().await?).await?;
        stored.ok_or_else(|| damaged("the table raft_meta", &"it is empty"))
    }

    async fn write(&self, change: LogChange) -> Result<(), StoreError> {
        log::write(&mut *self.log.get().await?, change).await
    }

    async fn read(&self, indexes: Range<u64>) -> Result<Vec<LogRow>, StoreError> {
        log::read(&mut *self.reader.get().await?, indexes).await
    }

    async fn apply(
        &self,
        entries: &[StoreEntry],
        applied: &AppliedLog,
    ) -> Result<Vec<EntryOutcome>, StoreError> {
        tables::apply(&mut *self.tables.get().await?, entries, applied).await
    }

    async fn copy(&self) -> Result<TableCopy, StoreError> {
        tables::copy(&mut *self.tables.get().await?).await
    }

    async fn install(&self, copy: &TableCopy) -> Result<(), StoreError> {
        tables::install(&mut *self.tables.get().await?, copy).await
    }

    async fn newest_events(&self) -> Result<NewestEvents, StoreError> {
        tables::received_events(&mut *self.tables.get().await?).await
    }

    async fn read_events(&self, formation: &str, ids: Range<i64>) -> Result<String, StoreError> {
        tables::read_events(&mut *self.reader.get().await?, formation, ids).await
    }

    async fn receive_events(&self, page: &str) -> Result<(), StoreError> {
        tables::receive_events(&mut *self.tables.get().await?, page).await
    }

    async fn close(&self) {
        for connection in [&self.log, &self.tables, &self.reader] {
            connection.0.lock().await.take();
        }
    }
}
