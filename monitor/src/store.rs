//! The monitor's durable state in PostgreSQL, schema `pgtandem`.
//!
//! All data changes by `RecordStore::apply`. Records are validated when they are written and when they are read. Calls
//! have a time limit, except those of the replicated log (`replica`).
//!
//! The store never retries, since only the caller can decide what to do meanwhile,
//! and it makes no decisions.

mod access;
mod decisions;
mod direct;
mod entry;
mod events;
mod export;
mod formations;
mod hooks;
mod hosts;
mod positions;
pub(crate) mod replica;
mod sharing;

pub use access::StoredToken;
pub use decisions::{CommitError, RequestReceipt};
pub(crate) use entry::{StoreEntry, StoreWriter};
pub(crate) use export::TransferError;
pub use formations::StoredGroup;
pub use hosts::parse_hosts;
pub use positions::{GroupPositions, ReachedPositions};
pub(crate) use replica::MonitorAddress;
pub(crate) use sharing::{LeaderRow, SharedMember};

use fsm::group::GroupRecord;
use program::tasks::spawn_to_end;
use shared::ids::GroupId;
use shared::version::SCHEMA;
use sqlx::error::DatabaseError;
use sqlx::migrate::MigrateError;
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{PgConnection, PgPool, PgTransaction};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::RwLock;

/// The schema's migrations, forward only.
pub static MIGRATOR: sqlx::migrate::Migrator = sqlx::migrate!("../migrations");

/// The first formation of a new monitor.
pub const FIRST_FORMATION: &str = "default";

/// Connections for commits and for readers; PostgreSQL allows 100 by default.
const CONNECTIONS: u32 = 8;
/// The time limit of a call. Statements take about a millisecond. A database that needs longer than this counts as
/// unavailable, and the group continues without it.
const CALL_LIMIT: Duration = Duration::from_secs(5);
/// The time limit for getting a connection.
const ACQUIRE_LIMIT: Duration = Duration::from_secs(2);

/// An error of the database.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The database could not be reached, or did not answer in time: retry later.
    #[error("the monitor's database is unavailable")]
    Unavailable(#[source] Option<sqlx::Error>),
    /// Only the leader writes. If this monitor has led until now, the outcome is unknown.
    #[error("this monitor is not the leader")]
    NotLeader,
    /// The user, the password, the database or TLS is wrong.
    #[error(
        "cannot log in to the monitor's database: {0}; check --database-url, and pg_hba.conf of that server"
    )]
    Login(String),
    /// The database returned an error.
    #[error("the monitor's database refused a statement")]
    Refused(#[source] sqlx::Error),
    /// A stored row that this program cannot have written, or a value that cannot be stored.
    #[error("{what} is damaged or from another version: {why}")]
    Damaged {
        /// The row or value.
        what: String,
        /// The error in it.
        why: String,
    },
    /// A newer monitor has migrated the schema, which cannot be reverted.
    #[error(
        "the database was used by a newer monitor: it has schema {}, and this monitor supports {SCHEMA}; start the newer one, or restore a copy of the database from before the upgrade",
        .0
    )]
    Newer(i64),
    /// The schema could not be migrated.
    #[error("a migration of the schema failed")]
    Migration(#[source] MigrateError),
}

impl StoreError {
    /// Whether a retry may succeed.
    pub fn is_unavailable(&self) -> bool {
        match self {
            Self::Unavailable(_) | Self::NotLeader => true,
            Self::Login(_)
            | Self::Refused(_)
            | Self::Damaged { .. }
            | Self::Newer(_)
            | Self::Migration(_) => false,
        }
    }
}

impl From<sqlx::Error> for StoreError {
    fn from(error: sqlx::Error) -> Self {
        // SQLSTATE classes: 08 connection, 53 resources, 57 intervention (shutdown, cancel, starting).
        let sqlstate = error.as_database_error().and_then(DatabaseError::code);
        let is_unavailable = sqlstate
            .is_some_and(|code| ["08", "53", "57"].iter().any(|class| code.starts_with(class)))
            || matches!(
                error,
                sqlx::Error::Io(_)
                    | sqlx::Error::PoolTimedOut
                    | sqlx::Error::PoolClosed
                    | sqlx::Error::WorkerCrashed
                    | sqlx::Error::Protocol(_)
            );
        if is_unavailable { Self::Unavailable(Some(error)) } else { Self::Refused(error) }
    }
}

/// The monitor's database.
#[derive(Clone)]
pub struct RecordStore {
    pool: PgPool,
    hosts: Arc<[PgConnectOptions]>,
    /// `None`: this monitor is the only one, and writes directly.
    writer: Arc<RwLock<Option<Arc<dyn StoreWriter>>>>,
    direct: Arc<direct::DirectWrites>,
}

impl std::fmt::Debug for RecordStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RecordStore")
    }
}

impl RecordStore {
    /// A store on the database with these hosts; it connects on first use.
    pub fn new(hosts: Vec<PgConnectOptions>) -> Self {
        Self::named(hosts, sharing::ALONE)
    }

    /// The same for a database that several monitors use.
    pub fn shared(hosts: Vec<PgConnectOptions>) -> Self {
        Self::named(hosts, sharing::SHARING)
    }

    fn named(hosts: Vec<PgConnectOptions>, application: &str) -> Self {
        let named =
            |host: PgConnectOptions| host.application_name(application).extra_float_digits(None);
        let hosts: Arc<[_]> = hosts.into_iter().map(named).collect();
        let has_several = hosts.len() > 1;
        let pool = PgPoolOptions::new()
            .max_connections(CONNECTIONS)
            .acquire_timeout(ACQUIRE_LIMIT)
            .after_connect(move |sql, _| {
                Box::pin(async move {
                    if has_several {
                        hosts::check_primary(sql).await?;
                    }
                    prepare_session(sql).await
                })
            })
            .connect_lazy_with(hosts.first().cloned().unwrap_or_default());
        Self { pool, hosts, writer: Arc::default(), direct: Arc::default() }
    }

    /// Creates or migrates the schema. Returns the versions that were applied.
    pub async fn migrate(&self) -> Result<Vec<i64>, StoreError> {
        limited(async {
            sqlx::query("CREATE SCHEMA IF NOT EXISTS pgtandem").execute(&self.pool).await?;
            Ok(())
        })
        .await?;
        let before = self.schema_version().await.unwrap_or(0);
        MIGRATOR.run(&self.pool).await.map_err(|error| {
            if let MigrateError::VersionMissing(version) = error {
                StoreError::Newer(version)
            } else if let MigrateError::Execute(error) = error {
                StoreError::from(error)
            } else {
                StoreError::Migration(error)
            }
        })?;
        let applied = MIGRATOR.iter().map(|migration| migration.version);
        Ok(applied.filter(|version| *version > before).collect())
    }

    /// The newest migration applied.
    pub async fn schema_version(&self) -> Result<i64, StoreError> {
        limited(async {
            let version: Option<i64> =
                sqlx::query_scalar("SELECT max(version) FROM _sqlx_migrations WHERE success")
                    .fetch_one(&self.pool)
                    .await?;
            Ok(version.unwrap_or(0))
        })
        .await
    }

    fn pool(&self) -> &PgPool {
        &self.pool
    }

    /// Begins a transaction, in a task of its own. If sqlx is cancelled while it waits for `BEGIN`, it returns the
    /// connection to the pool within that transaction, and later statements on it are never committed.
    pub(crate) async fn begin(&self) -> Result<PgTransaction<'static>, StoreError> {
        let pool = self.pool.clone();
        #[expect(clippy::disallowed_methods, reason = "nothing cancels this task")]
        let begun = spawn_to_end(async move { pool.begin().await });
        Ok(begun.await.map_err(|_| StoreError::Unavailable(None))??)
    }

    /// A connection outside of the pool, without time limits. It ends with the server, and is never replaced.
    async fn own_connection(&self) -> Result<PgConnection, StoreError> {
        let mut sql = self.pool.acquire().await?.detach();
        sqlx::raw_sql("SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0")
            .execute(&mut sql)
            .await?;
        Ok(sql)
    }

    /// Whether the database answers.
    pub async fn ping(&self) -> Result<(), StoreError> {
        limited(async {
            sqlx::query("SELECT 1").execute(&self.pool).await?;
            Ok(())
        })
        .await
    }
}

/// By statements, since a pooler rejects or drops the options of a connection.
///
/// - `synchronous_commit`: a decision that was sent to a keeper must not be lost.
/// - `tcp_*`: the sessions of a host that lost power end within half a minute, and release their locks.
async fn prepare_session(sql: &mut PgConnection) -> Result<(), sqlx::Error> {
    let settings = "\
        SET search_path = pgtandem; SET default_transaction_read_only = off; \
        SET statement_timeout = '5s'; SET lock_timeout = '4s'; \
        SET idle_in_transaction_session_timeout = '10s'; SET synchronous_commit = on; \
        SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; \
        SET tcp_keepalives_count = 3; SET tcp_user_timeout = '25s'; \
        SELECT set_config('transaction_timeout', '0', false) WHERE current_setting('transaction_timeout', true) <> '0'";
    sqlx::Executor::execute(sql, settings).await.map(drop)
}

/// The futures of sqlx are large, so the call is boxed before it becomes part of another.
fn limited<T>(
    call: impl Future<Output = Result<T, StoreError>>,
) -> impl Future<Output = Result<T, StoreError>> {
    let call = Box::pin(call);
    async {
        tokio::time::timeout(CALL_LIMIT, call).await.unwrap_or(Err(StoreError::Unavailable(None)))
    }
}

fn bigint(number: u64) -> Result<i64, StoreError> {
    i64::try_from(number).map_err(|error| damaged("a number", &error))
}

fn unsigned(number: i64) -> Result<u64, StoreError> {
    u64::try_from(number).map_err(|error| damaged("a number", &error))
}

fn group_number(group: GroupId) -> Result<i32, StoreError> {
    i32::try_from(group.0).map_err(|error| damaged("a group number", &error))
}

fn damaged(what: &str, why: &dyn std::fmt::Display) -> StoreError {
    StoreError::Damaged { what: what.to_owned(), why: why.to_string() }
}

/// Validates a record that was read from the database.
fn checked(record: GroupRecord) -> Result<GroupRecord, StoreError> {
    match record.validate() {
        Ok(()) => Ok(record),
        Err(error) => {
            let what =
                format!("the record of formation {} group {}", record.formation, record.group);
            Err(damaged(&what, &error))
        }
    }
}
