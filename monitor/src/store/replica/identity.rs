//! How a database becomes a replica: as the first one, by joining, or by a rescue.

use super::{
    AppliedLog, EntryId, LeaderTerm, MemberSet, MonitorAddress, MonitorId, ReplicaDatabase as _,
    RowContent, StoredReplica, log,
};
use crate::clock;
use crate::store::{RecordStore, StoreEntry, StoreError, access, bigint, limited};
use net::authority::StoredAuthority;
use net::secrets::MonitorSecrets;
use sqlx::PgConnection;
use sqlx::types::Json;

const CLEAR: &str = "TRUNCATE raft_meta, raft_applied, raft_log, raft_event";

impl StoredReplica {
    /// A new identity without data. JSON numbers of this size are exact in all programs.
    pub(crate) fn joining() -> Self {
        Self { identity: rand::random_range(1..1 << 53), ..Self::default() }
    }

    /// A new identity that is the only voter. Its tables count as the first entry, which is purged, so every other
    /// monitor begins with a copy of them.
    pub(crate) fn first(address: MonitorAddress) -> Self {
        let identity: MonitorId = Self::joining().identity;
        let by = LeaderTerm { term: 0, leader: identity };
        let last = Some(EntryId { by, index: 0 });
        let members =
            MemberSet { voters: vec![[identity].into()], monitors: [(identity, address)].into() };
        let applied = AppliedLog { last, members, members_since: last, ..AppliedLog::default() };
        Self { identity, vote: Some(by), purged: last, last, went_back: false, applied }
    }

    /// Replaces the identity and the log.
    async fn write(&self, sql: &mut PgConnection) -> Result<(), StoreError> {
        sqlx::query(CLEAR).execute(&mut *sql).await?;
        sqlx::query(
            "WITH applied AS (INSERT INTO raft_applied VALUES ($4)) INSERT INTO raft_meta VALUES ($1, $2, $3)",
        )
        .bind(bigint(self.identity)?)
        .bind(self.vote.map(Json))
        .bind(self.purged.map(Json))
        .bind(Json(&self.applied))
        .execute(sql)
        .await?;
        Ok(())
    }
}

impl RecordStore {
    /// `None`: this monitor has no log.
    pub(crate) async fn replica(&self) -> Result<Option<StoredReplica>, StoreError> {
        limited(async { log::stored(&mut *self.pool().acquire().await?).await }).await
    }

    /// Gives this database a new identity.
    pub(crate) async fn begin_replica(&self, replica: &StoredReplica) -> Result<(), StoreError> {
        limited(async {
            let mut transaction = self.begin().await?;
            replica.write(&mut transaction).await?;
            Ok(transaction.commit().await?)
        })
        .await
    }

    /// Stores the authorities, oldest first, with which a joining monitor accepts its copy of the data.
    pub(crate) async fn set_authorities(&self, all: &[StoredAuthority]) -> Result<(), StoreError> {
        limited(async {
            let mut transaction = self.begin().await?;
            sqlx::query("DELETE FROM authority").execute(&mut *transaction).await?;
            for authority in all {
                access::add_authority(&mut transaction, authority, clock::wall()).await?;
            }
            Ok(transaction.commit().await?)
        })
        .await
    }

    /// Makes a database without formations that of a single monitor with these secrets, also if it has begun to join.
    pub(crate) async fn found(&self, secrets: &MonitorSecrets) -> Result<(), StoreError> {
        limited(async {
            let mut transaction = self.begin().await?;
            sqlx::query(CLEAR).execute(&mut *transaction).await?;
            access::begin_with(&mut transaction, secrets).await?;
            Ok(transaction.commit().await?)
        })
        .await
    }

    /// Makes this the only monitor, with all records in quarantine (docs/internals/safety.md, rule 14). Returns how
    /// many they are.
    ///
    /// The whole log is applied first, as a new leader would do: the lost monitors may have acknowledged its entries.
    /// Since these may not be committed, the old identity gives up its vote before.
    pub(crate) async fn rescue(&self) -> Result<usize, StoreError> {
        let replica = self.replica().await?;
        if let Some(StoredReplica { applied, last, .. }) = &replica {
            let storage = self.open_replica().await?;
            storage.write(super::LogChange::WentBack).await?;
            let next = applied.last.map_or(0, |last| last.index + 1);
            let mut entries = Vec::new();
            for row in storage.read(next..u64::MAX).await? {
                if let RowContent::Entries(batch) = row.content {
                    entries.extend(batch.read()?);
                }
            }
            storage.apply(&entries, &AppliedLog { last: *last, ..applied.clone() }).await?;
        }
        let groups = self.load().await?;
        let mut transaction = self.begin().await?;
        for decision in groups.iter().filter_map(|group| group.record.rescued(clock::now())) {
            let entry = StoreEntry::Decision { decision: Box::new(decision), receipt: None };
            entry.write(&mut transaction).await?;
        }
        if let Some(StoredReplica { identity, mut applied, .. }) = replica {
            let unnamed = MonitorAddress { name: "mon1".to_owned(), urls: Vec::new() };
            let address = applied.members.monitors.remove(&identity).unwrap_or(unnamed);
            let mut first = StoredReplica::first(address);
            first.applied.replaced = applied.replaced;
            first.applied.replaced.extend(applied.members.monitors.into_keys().chain([identity]));
            first.write(&mut transaction).await?;
        }
        transaction.commit().await?;
        Ok(groups.iter().filter(|group| !group.record.nodes.is_empty()).count())
    }
}
