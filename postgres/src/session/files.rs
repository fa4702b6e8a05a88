//! The server's own view of its files: damaged pages, and missing tablespaces.

use super::{PostgresSession, SessionError, column};
use std::collections::BTreeMap;
use std::path::PathBuf;
use tokio_postgres::Row;

/// The state of a tablespace according to the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TablespaceFiles {
    /// Its OID, which is the name of its link in `pg_tblspc`.
    pub oid: String,
    /// Its directory.
    pub location: PathBuf,
    /// PostgreSQL's directory in it can be opened.
    pub is_there: bool,
    /// A database has files in it.
    pub has_files: bool,
}

/// What the running server has counted in one database.
#[derive(Clone, Copy, Debug)]
pub struct ChecksumCount {
    /// The reads of damaged pages.
    pub failures: u64,
    /// `pg_stat_reset()` was called there since the start of the server.
    pub was_reset: bool,
}

impl PostgresSession {
    /// The rows of `pg_stat_database` with checksum failures, and those of the `known` databases. The empty name stands for
    /// shared objects. PostgreSQL loses these counts at a crash.
    pub async fn checksum_failures(
        &self,
        known: &[&str],
    ) -> Result<BTreeMap<String, ChecksumCount>, SessionError> {
        let sql = "SELECT coalesce(datname::text, ''), coalesce(checksum_failures, 0), \
                          coalesce(stats_reset > pg_postmaster_start_time(), false) \
                     FROM pg_stat_database \
                    WHERE checksum_failures > 0 OR coalesce(datname::text, '') = ANY ($1)";
        let rows = self.rows("ask for checksum failures", sql, &[&known]).await?;
        let read = |row: &Row| {
            let count: i64 = column(row, 1, "checksum_failures")?;
            let failures = u64::try_from(count).unwrap_or_default();
            Ok((
                column(row, 0, "datname")?,
                ChecksumCount { failures, was_reset: column(row, 2, "stats_reset")? },
            ))
        };
        rows.iter().map(read).collect()
    }

    /// The server's tablespaces outside the data directory. Only a role with `pg_read_all_stats` can see whether they
    /// exist; for any other role, they count as existing.
    pub async fn tablespace_files(&self) -> Result<Vec<TablespaceFiles>, SessionError> {
        let rows = self.rows("look for the files of the tablespaces", FILES, &[]).await?;
        let read = |row: &Row| {
            let location: String = column(row, 1, "pg_tablespace_location")?;
            Ok(TablespaceFiles {
                oid: column(row, 0, "oid")?,
                location: location.into(),
                is_there: column(row, 2, "pg_tablespace_size")?,
                has_files: column(row, 3, "pg_tablespace_databases")?,
            })
        };
        rows.iter().map(read).collect()
    }

    /// The first table or index of this session's database whose first file is missing. Each query looks at a limited
    /// number, since there may be millions.
    pub async fn lost_relation(&self) -> Result<Option<String>, SessionError> {
        // A file is removed after the commit that has dropped or replaced it. So a later snapshot no longer has its path.
        const STILL: &str = "SELECT oid::regclass::text FROM pg_class WHERE oid = $1 AND relpersistence = 'p' AND pg_relation_filepath(oid) = $2";
        let mut after = Some(0_u32);
        while let Some(last) = after.take() {
            for row in self.rows("look for the files of tables", LOST_RELATIONS, &[&last]).await? {
                let oid: u32 = column(&row, 0, "oid")?;
                let Some(path) = column::<Option<String>>(&row, 1, "path")? else {
                    after = Some(oid);
                    continue;
                };
                if let Some(row) = self.rows("name a table", STILL, &[&oid, &path]).await?.first() {
                    return column(row, 0, "name").map(Some);
                }
            }
        }
        Ok(None)
    }

    /// A database that lacks the files for a login, as after an interrupted `rm -rf`.
    pub async fn lost_database(&self) -> Result<Option<String>, SessionError> {
        let rows = self.rows("look for the files of the databases", LOST_DATABASES, &[]).await?;
        rows.first().map(|row| column(row, 0, "datname")).transpose()
    }
}

/// The relations after an OID that lack their file, and a row without a path that has the last OID of the batch.
/// `pg_relation_filepath` is called only for mapped catalogs, since it keeps each relation in the memory of the session.
const LOST_RELATIONS: &str = "\
    WITH batch AS MATERIALIZED ( \
         SELECT oid, relkind, relpersistence, relfilenode, reltablespace FROM pg_class WHERE oid > $1 ORDER BY oid LIMIT 2000), \
    files AS MATERIALIZED ( \
         SELECT batch.oid, CASE WHEN relfilenode = 0 THEN pg_relation_filepath(batch.oid) \
                ELSE format('%s/%s/%s', CASE space WHEN 1663 THEN 'base' ELSE format('pg_tblspc/%s/PG_%s_%s', space, \
                     current_setting('server_version_num')::int / 10000, catalog_version_no) END, own.oid, relfilenode) END AS path \
           FROM batch, pg_control_system(), pg_database AS own, coalesce(nullif(reltablespace, 0), dattablespace) AS space \
          WHERE datname = current_database() AND relpersistence = 'p' AND relkind IN ('r', 'i', 't', 'm', 'S')) \
    SELECT oid, path FROM files WHERE (pg_stat_file(path, true)).size IS NULL \
    UNION ALL SELECT max(oid), NULL FROM batch HAVING count(*) > 0";

/// `DROP DATABASE` sets that limit before it removes the files.
const LOST_DATABASES: &str = "\
    SELECT datname::text \
      FROM pg_database, pg_control_system(), unnest(ARRAY['PG_VERSION', 'pg_filenode.map']) AS file, \
           format('pg_tblspc/%s/PG_%s_%s', dattablespace, \
                  current_setting('server_version_num')::int / 10000, catalog_version_no) AS space \
     WHERE datconnlimit <> -2 AND (pg_stat_file(format('%s/%s/%s', \
           CASE dattablespace WHEN 1663 THEN 'base' ELSE space END, oid, file), true)).size IS NULL \
     ORDER BY 1 LIMIT 1";

/// The size is NULL if the directory cannot be opened.
const FILES: &str = "\
    SELECT oid::text, pg_tablespace_location(oid), \
           CASE WHEN pg_has_role('pg_read_all_stats', 'USAGE') \
                THEN pg_tablespace_size(oid) IS NOT NULL ELSE true END, \
           EXISTS (SELECT FROM pg_tablespace_databases(oid)) \
      FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'";
