//! All tables as text that every major version of PostgreSQL can load.
//!
//! The text is a line `schema N`, then for each table a line `table NAME`, its rows in the text format of `COPY` with a
//! header, and a line `\.`. It is streamed in both directions. What must hold: this process commits nothing after the
//! export has begun.

use super::{MIGRATOR, RecordStore, StoreError, damaged};
use futures::TryStreamExt as _;
use sqlx::{Connection as _, PgConnection};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The migrations of the load fill this table.
const MIGRATIONS: &str = "_sqlx_migrations";
/// No row looks like this, since `COPY` doubles each backslash.
const END_OF_TABLE: &str = "\\.\n";
/// Rows are sent in messages of about this size.
const MESSAGE_BYTES: usize = 1 << 16;
/// An idle session ends in about a millisecond.
const SESSIONS_POLL: Duration = Duration::from_millis(2);

/// Why the tables cannot be exported or loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    File(#[from] io::Error),
}

impl From<sqlx::Error> for TransferError {
    fn from(error: sqlx::Error) -> Self {
        Self::Store(error.into())
    }
}

impl RecordStore {
    /// Closes this store for good, ends all other sessions of its database, and writes the tables. The caller limits
    /// the time.
    pub(crate) async fn close_and_export(
        &self,
        out: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), TransferError> {
        let mut sql = self.own_connection().await?;
        self.pool.close().await;
        end_other_sessions(&mut sql).await?;
        sqlx::raw_sql("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY").execute(&mut sql).await?;
        let tables = table_names(&mut sql).await?;
        let mut schema: i64 = 0;
        if tables.iter().any(|table| table == MIGRATIONS) {
            let newest = "SELECT coalesce(max(version), 0) FROM _sqlx_migrations WHERE success";
            schema = sqlx::query_scalar(newest).fetch_one(&mut sql).await?;
        }
        out.write_all(format!("schema {schema}\n").as_bytes()).await?;
        for table in tables.iter().filter(|table| *table != MIGRATIONS) {
            out.write_all(format!("table {table}\n").as_bytes()).await?;
            let mut rows = sql.copy_out_raw(&format!("COPY {table} TO STDOUT (HEADER)")).await?;
            while let Some(row) = rows.try_next().await? {
                out.write_all(&row).await?;
            }
            out.write_all(END_OF_TABLE.as_bytes()).await?;
        }
        Ok(sql.close().await?)
    }

    /// Gives an empty database the schema of the export, which may be an older one, and its rows.
    pub(crate) async fn load_export(
        &self,
        input: &mut (impl AsyncBufRead + Unpin),
    ) -> Result<(), TransferError> {
        let schema = labelled(input, "schema ").await?.and_then(|text| text.parse::<i64>().ok());
        let schema = schema.ok_or_else(|| damaged("the export", &"it names no schema"))?;
        if MIGRATOR.iter().all(|migration| migration.version < schema) {
            return Err(StoreError::Newer(schema).into());
        }
        let mut sql = self.own_connection().await?;
        sqlx::raw_sql("CREATE SCHEMA pgtandem").execute(&mut sql).await?;
        MIGRATOR.run_to(schema, &mut sql).await.map_err(StoreError::Migration)?;
        let known = table_names(&mut sql).await?;
        while let Some(table) = labelled(input, "table ").await? {
            if known.contains(&table) {
                let statement = format!("COPY {table} FROM STDIN (HEADER MATCH)");
                let mut copy = sql.copy_in_raw(&statement).await?;
                let mut is_complete = false;
                while !is_complete {
                    let mut rows = Vec::new();
                    is_complete = read_rows(input, &mut rows).await?;
                    copy.send(rows).await?;
                }
                copy.finish().await?;
            } else {
                tracing::warn!("skipping table {table} of the export: pgtandem did not create it");
                while !read_rows(input, &mut Vec::new()).await? {}
            }
        }
        Ok(sql.close().await?)
    }
}

/// Connections outside of the pool, and statements whose caller was cancelled, could still commit.
async fn end_other_sessions(sql: &mut PgConnection) -> Result<(), sqlx::Error> {
    const END: &str = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
        WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()";
    while sqlx::query_scalar::<_, i64>(END).fetch_one(&mut *sql).await? > 0 {
        tokio::time::sleep(SESSIONS_POLL).await;
    }
    Ok(())
}

/// The names are quoted for SQL.
async fn table_names(sql: &mut PgConnection) -> Result<Vec<String>, sqlx::Error> {
    let names =
        "SELECT quote_ident(tablename) FROM pg_tables WHERE schemaname = 'pgtandem' ORDER BY 1";
    sqlx::query_scalar(names).fetch_all(sql).await
}

/// The rest of the next line; `None` at the end of the input.
async fn labelled(
    input: &mut (impl AsyncBufRead + Unpin),
    label: &str,
) -> Result<Option<String>, TransferError> {
    let mut line = String::new();
    if input.read_line(&mut line).await? == 0 {
        return Ok(None);
    }
    // The line may have secrets, so the error does not show it.
    let missing = || damaged("the export", &format!("a line does not begin with '{label}'"));
    Ok(Some(line.strip_prefix(label).ok_or_else(missing)?.trim_end().to_owned()))
}

/// Reads the rows for one message. Returns whether the table has ended.
async fn read_rows(
    input: &mut (impl AsyncBufRead + Unpin),
    rows: &mut Vec<u8>,
) -> Result<bool, TransferError> {
    while rows.len() < MESSAGE_BYTES {
        let start = rows.len();
        if input.read_until(b'\n', rows).await? == 0 {
            return Err(damaged("the export", &"it ends within a table").into());
        }
        if rows.get(start..) == Some(END_OF_TABLE.as_bytes()) {
            rows.truncate(start);
            return Ok(true);
        }
    }
    Ok(false)
}
