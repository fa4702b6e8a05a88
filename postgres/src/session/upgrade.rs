//! What a major upgrade reads from a running server, and does in it afterwards.

use super::{PostgresSession, SessionError, column};
use std::time::Duration;

/// For statements whose work does not grow with the data.
const LIMIT: Duration = Duration::from_mins(5);

/// What pg_upgrade would reject, or lose without a message. `$1`: the operator accepts that loss.
const OBSTACLES: &str = "\
WITH server AS (SELECT NOT pg_is_in_recovery() AS is_primary, current_setting('server_version_num')::int >= 170000 AS keeps_logical) \
SELECT format('the prepared transaction %L is open: commit it or roll it back', gid) FROM pg_prepared_xacts, server WHERE is_primary \
UNION ALL SELECT format('database %I is invalid: drop it', datname) FROM pg_database, server WHERE is_primary AND datconnlimit = -2 \
UNION ALL SELECT format('run `ALTER DATABASE %I ALLOW_CONNECTIONS %s`, which pg_upgrade needs', datname, (NOT datallowconn)::text) \
    FROM pg_database, server WHERE is_primary AND datallowconn = (datname = 'template0') \
UNION ALL SELECT format('the logical slot %I would be lost, and its consumer would need a new copy: drop it, or accept that with --drop-logical', slot_name) \
    FROM pg_replication_slots, server WHERE is_primary AND slot_type = 'logical' AND NOT temporary AND NOT keeps_logical AND NOT $1 \
UNION ALL SELECT format('the subscription %I would be disabled, and lose its position: drop it, or accept that with --drop-logical', subname) \
    FROM pg_subscription, server WHERE is_primary AND NOT keeps_logical AND NOT $1 \
UNION ALL SELECT format('the logical slot %I has no reader, and pg_upgrade needs it read to the end: start its consumer, or drop it', slot_name) \
    FROM pg_replication_slots, server WHERE is_primary AND slot_type = 'logical' AND keeps_logical AND NOT active \
UNION ALL SELECT 'it replays with a delay: set its replay-delay to 0 for the upgrade' \
    FROM server WHERE NOT is_primary AND current_setting('recovery_min_apply_delay') <> '0'";

/// The objects of a database that its schema does not show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseObjects {
    /// pg_upgrade creates each large object again.
    pub large_objects: i64,
    /// Tables of subscriptions whose first copy is not complete.
    pub unsynchronized: i64,
}

impl PostgresSession {
    /// Why this server cannot be upgraded, each with its remedy.
    pub async fn upgrade_obstacles(
        &self,
        drops_logical: bool,
    ) -> Result<Vec<String>, SessionError> {
        self.texts("look for obstacles to an upgrade", OBSTACLES, &[&drops_logical]).await
    }

    /// The superuser that initdb has created.
    pub async fn bootstrap_superuser(&self) -> Result<String, SessionError> {
        let row = self
            .one("ask for the first superuser", "SELECT pg_get_userbyid(10)::text", &[])
            .await?;
        column(&row, 0, "rolname")
    }

    /// The databases that accept connections, templates too.
    pub async fn all_databases(&self) -> Result<Vec<String>, SessionError> {
        let sql = "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1";
        self.texts("list the databases", sql, &[]).await
    }

    /// Counts them in the database of this session.
    pub async fn database_objects(&self) -> Result<DatabaseObjects, SessionError> {
        let sql = "SELECT (SELECT count(*) FROM pg_catalog.pg_largeobject_metadata), \
                   (SELECT count(*) FROM pg_catalog.pg_subscription_rel WHERE srsubstate NOT IN ('i', 'r'))";
        let rows = self.rows_within(LIMIT, "count the large objects", sql, &[]).await?;
        let row = rows.first().ok_or(SessionError::Answer("a row"))?;
        Ok(DatabaseObjects {
            large_objects: column(row, 0, "count")?,
            unsynchronized: column(row, 1, "count")?,
        })
    }

    /// Creates empty large objects, in a cluster that has only a schema.
    pub async fn create_large_objects(&self, count: i64) -> Result<(), SessionError> {
        let sql = format!(
            "SELECT count(pg_catalog.lo_create(0)) FROM pg_catalog.generate_series(1, {count})"
        );
        self.execute_as("create large objects", &sql, Duration::from_hours(24)).await
    }

    /// A part of a file in the data directory; `None` if the file does not exist.
    pub async fn read_file(
        &self,
        name: &str,
        from: u64,
        bytes: u32,
    ) -> Result<Option<Vec<u8>>, SessionError> {
        let from = i64::try_from(from).map_err(|_| SessionError::Answer("a size"))?;
        let sql = "SELECT pg_read_binary_file($1::text, $2, $3, true)";
        let rows =
            self.rows_within(LIMIT, "read a file", sql, &[&name, &from, &i64::from(bytes)]).await?;
        column(rows.first().ok_or(SessionError::Answer("a row"))?, 0, "pg_read_binary_file")
    }

    /// Updates the extensions of this database to their default versions. Returns the statements that have failed.
    pub async fn update_extensions(&self) -> Result<Vec<(String, SessionError)>, SessionError> {
        let sql = "SELECT format('ALTER EXTENSION %I UPDATE', name) FROM pg_catalog.pg_available_extensions \
                   WHERE installed_version <> default_version";
        let mut failed = Vec::new();
        for statement in self.texts("list the extensions", sql, &[]).await? {
            // Sessions of applications would wait behind a lock that this one waits for.
            let sql = format!("SET lock_timeout = '1s'; {statement}");
            if let Err(error) = self.execute_as("update an extension", &sql, LIMIT).await {
                failed.push((statement, error));
            }
        }
        Ok(failed)
    }

    /// Analyzes the partitioned tables of this database that lack statistics. Neither vacuumdb nor autovacuum does.
    pub async fn analyze_partitioned(&self, limit: Duration) -> Result<(), SessionError> {
        // A partitioned partition is analyzed with its root.
        let sql = "SELECT DISTINCT format('ANALYZE %s', pg_catalog.pg_partition_root(c.oid)) FROM pg_catalog.pg_class c \
                   WHERE relkind = 'p' AND relpersistence <> 't' \
                   AND (NOT EXISTS (SELECT FROM pg_catalog.pg_statistic WHERE starelid = c.oid) \
                   OR EXISTS (SELECT FROM pg_catalog.pg_statistic_ext WHERE stxrelid = c.oid))";
        for statement in self.texts("list the partitioned tables", sql, &[]).await? {
            let sql = format!("SET statement_timeout = 0; SET lock_timeout = 0; {statement}");
            self.execute_as("analyze a partitioned table", &sql, limit).await?;
        }
        Ok(())
    }

    async fn texts(
        &self,
        what: &'static str,
        sql: &'static str,
        values: &[&(dyn postgres_types::ToSql + Sync)],
    ) -> Result<Vec<String>, SessionError> {
        self.rows(what, sql, values).await?.iter().map(|row| column(row, 0, "text")).collect()
    }
}
