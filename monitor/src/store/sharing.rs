//! The tables of monitors that share this database (`peers::shared_database`).

use super::{MonitorAddress, RecordStore, StoreEntry, StoreError, limited};
use serde_json::Value;
use shared::ids::FormationId;
use sqlx::postgres::{PgArguments, PgListener};
use sqlx::query::Query;
use sqlx::{FromRow, PgConnection, Postgres};
use std::time::Duration;

/// The `application_name` of a monitor with a database of its own, and of one that shares it.
pub(super) const ALONE: &str = "pgtandem-monitor";
pub(super) const SHARING: &str = "pgtandem-monitor (shared)";
/// Notified of each change: with the formation of a decision, otherwise without a text.
const CHANNEL: &str = "pgtandem_changes";

/// The row of `shared_leader`.
#[derive(Clone, Debug, Default, PartialEq, Eq, FromRow)]
pub(crate) struct LeaderRow {
    pub term: i64,
    beat: i64,
    pub name: Option<String>,
    pub url: Option<String>,
    pub successor: Option<String>,
}

/// A row of `shared_monitor`.
#[derive(Clone, Debug, FromRow)]
pub(crate) struct SharedMember {
    pub name: String,
    pub urls: Vec<String>,
    /// `None`: it has not reported recently.
    pub report: Option<Value>,
}

/// The changes that the leader stores.
pub(crate) struct StoredChanges(PgListener);

impl StoredChanges {
    /// The formation of the next decision; `None`: another change. Fails if notifications may have been lost.
    pub(crate) async fn next(&mut self) -> Result<Option<FormationId>, StoreError> {
        let notification = self.0.try_recv().await?.ok_or(StoreError::Unavailable(None))?;
        Ok(notification.payload().parse().ok())
    }
}

impl RecordStore {
    /// Makes other monitors wait with their start, until the connection is dropped.
    pub(crate) async fn lock_start(&self) -> Result<PgConnection, StoreError> {
        let mut sql = self.own_connection().await?;
        sqlx::raw_sql("SET lock_timeout = 0; SELECT pg_advisory_lock(hashtext('pgtandem start'))")
            .execute(&mut sql)
            .await?;
        Ok(sql)
    }

    /// Whether a running monitor differs from this one in `--shared-database`. Each sends a statement every two seconds.
    pub(crate) async fn is_used_otherwise(&self) -> Result<bool, StoreError> {
        let query = sqlx::query_scalar(
            "SELECT EXISTS (SELECT FROM pg_stat_activity
                 WHERE datname = current_database() AND application_name IN ($1, $2)
                   AND application_name <> current_setting('application_name')
                   AND state_change > now() - interval '3 seconds')",
        );
        limited(async { Ok(query.bind(ALONE).bind(SHARING).fetch_one(self.pool()).await?) }).await
    }

    /// Without a row, no monitor has led yet.
    pub(crate) async fn leader_row(&self) -> Result<LeaderRow, StoreError> {
        let query = sqlx::query_as("SELECT * FROM shared_leader");
        limited(async { Ok(query.fetch_optional(self.pool()).await?.unwrap_or_default()) }).await
    }

    /// Creates the leader's row if it is missing. To be called under [`Self::lock_start`].
    pub(crate) async fn begin_sharing(&self) -> Result<(), StoreError> {
        let sql = "INSERT INTO shared_leader SELECT 0, 0 WHERE NOT EXISTS (TABLE shared_leader)";
        self.change_row(sqlx::query(sql)).await.map(drop)
    }

    /// Begins the next term, if the row is unchanged or names this monitor as the successor.
    pub(crate) async fn take_leader_row(
        &self,
        seen: &LeaderRow,
        monitor: &MonitorAddress,
    ) -> Result<Option<LeaderRow>, StoreError> {
        let query = sqlx::query_as(
            "UPDATE shared_leader SET term = term + 1, name = $3, url = $4, successor = NULL
             WHERE term = $1 AND (beat = $2 OR successor = $3) RETURNING *",
        );
        let query = query.bind(seen.term).bind(seen.beat).bind(&monitor.name).bind(monitor.url());
        limited(async { Ok(query.fetch_optional(self.pool()).await?) }).await
    }

    /// Raises the counter; `false` if the term has ended.
    pub(crate) async fn beat(&self, own: &LeaderRow) -> Result<bool, StoreError> {
        let sql = "UPDATE shared_leader SET beat = beat + 1 WHERE term = $1 AND url = $2";
        self.change_row(sqlx::query(sql).bind(own.term).bind(&own.url)).await
    }

    pub(crate) async fn name_successor(&self, term: i64, name: &str) -> Result<(), StoreError> {
        let query = sqlx::query("UPDATE shared_leader SET successor = $2 WHERE term = $1");
        self.change_row(query.bind(term).bind(name)).await.map(drop)
    }

    /// Applies an entry unless the term has ended; the next one cannot begin meanwhile. The database ends the
    /// transaction if this process is paused for `longest_pause`. The URL is compared too, since a database that has
    /// lost commits may use a term twice.
    pub(crate) async fn apply_in_term(
        &self,
        entry: &StoreEntry,
        own: &LeaderRow,
        longest_pause: Duration,
    ) -> Result<bool, StoreError> {
        limited(async {
            let mut transaction = self.begin().await?;
            let locked = sqlx::query(
                "SELECT set_config('idle_in_transaction_session_timeout', $3, true)
                 FROM shared_leader WHERE term = $1 AND url = $2 FOR KEY SHARE",
            );
            let locked =
                locked.bind(own.term).bind(&own.url).bind(longest_pause.as_millis().to_string());
            locked.fetch_optional(&mut *transaction).await?.ok_or(StoreError::NotLeader)?;
            let has_effect = entry.write(&mut transaction).await?;
            if let Some(text) = notification(entry) {
                let notify = sqlx::query("SELECT pg_notify($1, $2)").bind(CHANNEL).bind(text);
                notify.execute(&mut *transaction).await?;
            }
            transaction.commit().await?;
            Ok(has_effect)
        })
        .await
    }

    pub(crate) async fn listen(&self) -> Result<StoredChanges, StoreError> {
        limited(async {
            let mut listener = PgListener::connect_with(self.pool()).await?;
            listener.listen(CHANNEL).await?;
            Ok(StoredChanges(listener))
        })
        .await
    }

    pub(crate) async fn shared_members(&self) -> Result<Vec<SharedMember>, StoreError> {
        let query = sqlx::query_as(
            "SELECT name, urls, CASE WHEN seen_at > now() - interval '3 seconds' THEN report END AS report
             FROM shared_monitor ORDER BY name",
        );
        limited(async { Ok(query.fetch_all(self.pool()).await?) }).await
    }

    pub(crate) async fn report_member(
        &self,
        monitor: &MonitorAddress,
        report: Value,
    ) -> Result<(), StoreError> {
        let query = sqlx::query(
            "INSERT INTO shared_monitor VALUES ($1, $2, $3, now())
             ON CONFLICT (name) DO UPDATE SET urls = $2, report = $3, seen_at = now()",
        );
        self.change_row(query.bind(&monitor.name).bind(&monitor.urls).bind(report)).await.map(drop)
    }

    pub(crate) async fn remove_member(&self, name: &str) -> Result<(), StoreError> {
        let query = sqlx::query("DELETE FROM shared_monitor WHERE name = $1");
        self.change_row(query.bind(name)).await.map(drop)
    }

    async fn change_row(
        &self,
        query: Query<'_, Postgres, PgArguments>,
    ) -> Result<bool, StoreError> {
        limited(async { Ok(query.execute(self.pool()).await?.rows_affected() > 0) }).await
    }
}

/// `None`: a follower does not need this change before it takes over.
fn notification(entry: &StoreEntry) -> Option<&str> {
    match entry {
        StoreEntry::Decision { decision, .. } => Some(decision.record.formation.as_str()),
        StoreEntry::Positions(_) | StoreEntry::HookCursor { .. } | StoreEntry::TokenUsed { .. } => {
            None
        }
        StoreEntry::FormationCreated(_)
        | StoreEntry::FormationReplaced(_)
        | StoreEntry::FormationDropped(_)
        | StoreEntry::PasswordsChanged { .. }
        | StoreEntry::TokenCreated(_)
        | StoreEntry::TokenRevoked { .. }
        | StoreEntry::AuthorityCreated { .. }
        | StoreEntry::FormerAuthoritiesRemoved
        | StoreEntry::HttpsUse { .. } => Some(""),
    }
}
