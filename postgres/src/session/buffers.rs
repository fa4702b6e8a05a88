//! The list of the blocks in a primary's shared buffers. [`crate::cached_blocks`] has its format.

use super::{PostgresSession, SessionError, column};
use crate::cached_blocks::FILE;
use postgres_types::ToSql;
use std::time::Duration;

/// A list of 50 GB takes some seconds. Nothing waits for it, and another attempt would take as long.
const LIST_LIMIT: Duration = Duration::from_hours(24);
/// Such a list has up to 25 MB. It is read in parts, so that a thin link needs no longer limit.
const PART_BYTES: u32 = 256 << 10;
const PART_LIMIT: Duration = Duration::from_mins(1);

/// The function of `pg_buffercache` exists only in this transaction, which is never committed. Event triggers do not fire.
const LIST: &str = "\
    BEGIN; SET LOCAL session_replication_role = replica; SET LOCAL jit = off; SET LOCAL work_mem = '64MB'; \
    CREATE FUNCTION pg_temp.buffers() RETURNS SETOF record LANGUAGE c \
        AS '$libdir/pg_buffercache', 'pg_buffercache_pages'; \
    DO $do$ BEGIN EXECUTE format($copy$ COPY ( \
        SELECT space, db, rel, fork, segment, string_agg(step::text, ',' ORDER BY block) FROM ( \
            SELECT *, block - lag(block, 1, 0::int8) \
                      OVER (PARTITION BY rel, space, db, fork, segment ORDER BY block) AS step \
              FROM (SELECT space, db, rel, fork, number / %1$s AS segment, mod(number, %1$s) AS block \
                      FROM pg_temp.buffers() AS (id int4, rel oid, space oid, db oid, fork int2, number int8, \
                                                 dirty bool, usage int2, pins int4) \
                     WHERE rel IS NOT NULL) AS blocks) AS steps \
         GROUP BY rel, space, db, fork, segment) TO %2$L $copy$, \
        (SELECT setting FROM pg_settings WHERE name = 'segment_size'), \
        current_setting('data_directory') || '/pg_stat_tmp/pgtandem-cache.new'); END $do$";

const SIZES: &str = "\
    SELECT pg_size_bytes(current_setting('shared_buffers')) / current_setting('block_size')::int8, \
           current_setting('block_size')::int8, \
           (SELECT coalesce(extract(epoch FROM now() - max(backend_start)) * 1000, 0)::int8 \
              FROM pg_stat_replication WHERE application_name ~ '^pgtandem_[0-9]+$')";

/// The size of the shared buffers, and the standbys that read their list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferPool {
    /// Their number.
    pub buffers: u64,
    /// The bytes of each.
    pub block_size: u64,
    /// The time since the newest standby has connected.
    pub streamed_ms: u64,
}

/// When a list was written, by the primary's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListStamp {
    /// In seconds since 1970.
    pub written: u64,
    /// In seconds.
    pub age: u64,
}

impl PostgresSession {
    /// The size of the server's shared buffers.
    pub async fn buffer_pool(&self) -> Result<BufferPool, SessionError> {
        let row = self.one("ask for the shared buffers", SIZES, &[]).await?;
        let number = |index| column(&row, index, "shared_buffers").map(i64::unsigned_abs);
        Ok(BufferPool { buffers: number(0)?, block_size: number(1)?, streamed_ms: number(2)? })
    }

    /// A number that grows as the contents of the buffers change. New blocks are not read, so use counts a little too.
    pub async fn buffer_turnover(&self) -> Result<u64, SessionError> {
        let sql = "SELECT (sum(blks_read) + sum(blks_hit) / 25000)::int8 FROM pg_stat_database";
        let row = self.one("ask for the blocks read", sql, &[]).await?;
        column(&row, 0, "blks_read").map(i64::unsigned_abs)
    }

    /// Writes a list to [`crate::cached_blocks::NEW_FILE`]. The end of this session rolls its transaction back.
    pub async fn write_buffer_list(&self) -> Result<(), SessionError> {
        self.execute_as("list the shared buffers", LIST, LIST_LIMIT).await
    }

    /// `None` if the server has written no list since its start. An older one may be of an earlier term as the primary.
    pub async fn buffer_list_stamp(&self) -> Result<Option<ListStamp>, SessionError> {
        let sql = "SELECT extract(epoch FROM modification)::int8, extract(epoch FROM now() - modification)::int8 \
                     FROM pg_stat_file($1, true) WHERE modification >= date_trunc('second', pg_postmaster_start_time())";
        let rows = self.rows("look for the list of buffers", sql, &[&FILE]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let number = |index| column(row, index, "modification").map(i64::unsigned_abs);
        Ok(Some(ListStamp { written: number(0)?, age: number(1)? }))
    }

    /// The text of the newest list. If it is replaced meanwhile, the result mixes both, which a hint may.
    pub async fn buffer_list(&self) -> Result<Vec<u8>, SessionError> {
        let (sql, mut list) = ("SELECT pg_read_binary_file($1, $2, $3, false)", Vec::new());
        loop {
            let from = i64::try_from(list.len()).map_err(|_| SessionError::Answer("a size"))?;
            let values: [&(dyn ToSql + Sync); 3] = [&FILE, &from, &i64::from(PART_BYTES)];
            let rows =
                self.rows_within(PART_LIMIT, "read the list of buffers", sql, &values).await?;
            let row = rows.first().ok_or(SessionError::Answer("a row"))?;
            let part: &[u8] = column(row, 0, "pg_read_binary_file")?;
            if part.is_empty() {
                return Ok(list);
            }
            list.extend_from_slice(part);
        }
    }
}
