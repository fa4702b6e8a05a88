//! Applies the log to the tables, and copies them to another monitor by the names of their columns.

use super::{AppliedLog, EntryOutcome, LogChange, NewestEvents, TableCopy, log};
use crate::store::{StoreEntry, StoreError, damaged};
use shared::version::SCHEMA;
use sqlx::types::Json;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};
use std::collections::BTreeMap;
use std::ops::Range;

/// All tables that entries write, except `event`.
pub(crate) const COPIED_TABLES: [&str; 8] = [
    "access_token",
    "authority",
    "formation_secret",
    "group_record",
    "hook_cursor",
    "https_use",
    "idempotency",
    "log_position",
];

/// An entry that the database rejects is left out; otherwise it would stop all monitors for ever.
pub(super) async fn apply(
    sql: &mut PgConnection,
    entries: &[StoreEntry],
    applied: &AppliedLog,
) -> Result<Vec<EntryOutcome>, StoreError> {
    const BEGIN: &str = "BEGIN; SET LOCAL synchronous_commit = off";
    let mut transaction = sql.begin_with(BEGIN).await?;
    let outcomes = match StoreEntry::write_all(entries, &mut transaction).await {
        Ok(effects) => effects.into_iter().map(Ok).collect(),
        Err(error) => {
            invalid_value(&error).ok_or(error)?;
            transaction.rollback().await?;
            transaction = sql.begin_with(BEGIN).await?;
            write_valid(&mut transaction, entries).await?
        }
    };
    set_applied(&mut transaction, applied).await?;
    transaction.commit().await?;
    Ok(outcomes)
}

async fn write_valid(
    sql: &mut PgConnection,
    entries: &[StoreEntry],
) -> Result<Vec<EntryOutcome>, StoreError> {
    let mut outcomes = Vec::new();
    for entry in entries {
        let mut savepoint = sql.begin().await?;
        match entry.write(&mut savepoint).await {
            Ok(has_effect) => {
                outcomes.push(Ok(has_effect));
                savepoint.commit().await?;
            }
            Err(error) => {
                outcomes.push(Err(invalid_value(&error).ok_or(error)?));
                savepoint.rollback().await?;
            }
        }
    }
    Ok(outcomes)
}

/// The message, if the error depends only on the entry. SQLSTATE classes: 22 data, 54 limits.
fn invalid_value(error: &StoreError) -> Option<String> {
    if let StoreError::Damaged { why, .. } = error {
        return Some(why.clone());
    }
    let StoreError::Refused(sqlx::Error::Database(error)) = error else { return None };
    let code = error.code()?;
    (code.starts_with("22") || code.starts_with("54")).then(|| error.message().to_owned())
}

async fn set_applied(sql: &mut PgConnection, applied: &AppliedLog) -> Result<(), StoreError> {
    sqlx::query("UPDATE raft_applied SET applied = $1").bind(Json(applied)).execute(sql).await?;
    Ok(())
}

/// Only this connection changes the tables, so the copy is consistent.
pub(super) async fn copy(sql: &mut PgConnection) -> Result<TableCopy, StoreError> {
    let applied: Json<AppliedLog> =
        sqlx::query_scalar("SELECT applied FROM raft_applied").fetch_one(&mut *sql).await?;
    let mut tables = BTreeMap::new();
    for table in COPIED_TABLES {
        let query = format!("SELECT coalesce(json_agg(t), '[]')::text FROM {table} AS t");
        let rows = sqlx::query_scalar(AssertSqlSafe(query)).fetch_one(&mut *sql).await?;
        tables.insert(table.to_owned(), rows);
    }
    Ok(TableCopy { schema: SCHEMA, applied: applied.0, tables, events: newest_events(sql).await? })
}

pub(super) async fn install(sql: &mut PgConnection, copy: &TableCopy) -> Result<(), StoreError> {
    let mut transaction = sql.begin().await?;
    for table in COPIED_TABLES {
        sqlx::query(AssertSqlSafe(format!("DELETE FROM {table}")))
            .execute(&mut *transaction)
            .await?;
        let insert = format!(
            "INSERT INTO {table} OVERRIDING SYSTEM VALUE
             SELECT * FROM json_populate_recordset(NULL::{table}, $1::json)"
        );
        let insert = sqlx::query(AssertSqlSafe(insert)).bind(copy.tables.get(table));
        insert.execute(&mut *transaction).await?;
    }
    // The evidence may be JSON's null, which would become that of SQL.
    sqlx::query(
        "WITH moved AS (DELETE FROM raft_event WHERE id <= ($1 ->> formation)::bigint RETURNING event)
         INSERT INTO event
         SELECT e.formation, e.id, e.at, e.group_id, e.node, e.node_id, e.epoch, e.kind, e.rule,
                e.from_state, e.to_state, e.timeline, e.lsn, e.reason, moved.event -> 'evidence'
         FROM moved, jsonb_populate_record(NULL::event, moved.event) AS e
         ON CONFLICT DO NOTHING",
    )
    .bind(Json(&copy.events))
    .execute(&mut *transaction)
    .await?;
    if newest_events(&mut transaction).await? != copy.events {
        return Err(damaged("the copy of the tables", &"its events are incomplete"));
    }
    set_applied(&mut transaction, &copy.applied).await?;
    if let Some(last) = copy.applied.last {
        log::write(&mut transaction, LogChange::Purge(last)).await?;
    }
    Ok(transaction.commit().await?)
}

/// Reads one entry of the index for each formation, also for dropped ones.
async fn newest_events(sql: &mut PgConnection) -> Result<NewestEvents, StoreError> {
    let query = sqlx::query_as(
        "WITH RECURSIVE newest AS (
             (SELECT formation, id FROM event ORDER BY formation DESC, id DESC LIMIT 1)
             UNION ALL
             SELECT next.* FROM newest, LATERAL (
                 SELECT formation, id FROM event WHERE formation < newest.formation
                 ORDER BY formation DESC, id DESC LIMIT 1) AS next)
         TABLE newest",
    );
    Ok(query.fetch_all(sql).await?.into_iter().collect())
}

pub(super) async fn received_events(sql: &mut PgConnection) -> Result<NewestEvents, StoreError> {
    let mut newest = newest_events(sql).await?;
    let query = sqlx::query_as("SELECT formation, max(id) FROM raft_event GROUP BY formation");
    let received: Vec<(String, i64)> = query.fetch_all(sql).await?;
    for (formation, id) in received {
        newest.entry(formation).and_modify(|known| *known = id.max(*known)).or_insert(id);
    }
    Ok(newest)
}

pub(super) async fn read_events(
    sql: &mut PgConnection,
    formation: &str,
    ids: Range<i64>,
) -> Result<String, StoreError> {
    let query = sqlx::query_scalar(
        "SELECT coalesce(json_agg(e), '[]')::text FROM event AS e
         WHERE formation = $1 AND id >= $2 AND id < $3",
    );
    Ok(query.bind(formation).bind(ids.start).bind(ids.end).fetch_one(sql).await?)
}

pub(super) async fn receive_events(sql: &mut PgConnection, page: &str) -> Result<(), StoreError> {
    let query = sqlx::query(
        "INSERT INTO raft_event
         SELECT e ->> 'formation', (e ->> 'id')::bigint, e FROM jsonb_array_elements($1::jsonb) AS e
         ON CONFLICT DO NOTHING",
    );
    query.bind(page).execute(sql).await?;
    Ok(())
}
