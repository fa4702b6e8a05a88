//! The tables `raft_log` and `raft_meta`. Each change is one statement.

use super::{AppliedLog, EntryId, LeaderTerm, LogChange, LogRow, StoredReplica};
use crate::store::{StoreError, bigint, damaged, unsigned};
use sqlx::types::Json;
use sqlx::{FromRow, PgConnection};
use std::ops::Range;

#[derive(FromRow)]
struct MetaRow {
    identity: i64,
    vote: Option<Json<LeaderTerm>>,
    purged: Option<Json<EntryId>>,
    went_back: bool,
    applied: Json<AppliedLog>,
    last: Option<i64>,
}

/// `None`: this monitor has no log.
pub(super) async fn stored(sql: &mut PgConnection) -> Result<Option<StoredReplica>, StoreError> {
    let query = "SELECT *, (SELECT max(idx) FROM raft_log) AS last FROM raft_meta, raft_applied";
    let row: Option<MetaRow> = sqlx::query_as(query).fetch_optional(&mut *sql).await?;
    let Some(row) = row else { return Ok(None) };
    let last = unsigned(row.last.unwrap_or(0))?;
    let last = read(sql, last..last + 1).await?.pop().map(|row| row.id);
    let purged = row.purged.map(|purged| purged.0);
    Ok(Some(StoredReplica {
        identity: unsigned(row.identity)?,
        vote: row.vote.map(|vote| vote.0),
        purged,
        last: last.or(purged),
        went_back: row.went_back,
        applied: row.applied.0,
    }))
}

pub(super) async fn read(
    sql: &mut PgConnection,
    indexes: Range<u64>,
) -> Result<Vec<LogRow>, StoreError> {
    let rows: Vec<(i64, i64, i64, String)> = sqlx::query_as(
        "SELECT idx, term, leader, entry FROM raft_log WHERE idx >= $1 AND idx < $2 ORDER BY idx",
    )
    .bind(bigint(indexes.start)?)
    .bind(bigint(indexes.end).unwrap_or(i64::MAX))
    .fetch_all(sql)
    .await?;
    let parse = |(index, term, leader, text): (i64, i64, i64, String)| {
        let by = LeaderTerm { term: unsigned(term)?, leader: unsigned(leader)? };
        let content = serde_json::from_str(&text)
            .map_err(|error| damaged(&format!("entry {index} of the log"), &error))?;
        Ok(LogRow { id: EntryId { by, index: unsigned(index)? }, content })
    };
    rows.into_iter().map(parse).collect()
}

pub(super) async fn write(sql: &mut PgConnection, change: LogChange) -> Result<(), StoreError> {
    let query = match change {
        LogChange::Vote(vote) => sqlx::query("UPDATE raft_meta SET vote = $1").bind(Json(vote)),
        LogChange::Append(rows) => {
            let column = |number: fn(EntryId) -> u64| -> Result<Vec<_>, _> {
                rows.iter().map(|row| bigint(number(row.id))).collect()
            };
            let texts: Result<Vec<_>, _> =
                rows.iter().map(|row| serde_json::to_string(&row.content)).collect();
            sqlx::query(
                "INSERT INTO raft_log SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bigint[], $4::text[])
                 ON CONFLICT (idx) DO UPDATE
                 SET term = excluded.term, leader = excluded.leader, entry = excluded.entry",
            )
            .bind(column(|id| id.index)?)
            .bind(column(|id| id.by.term)?)
            .bind(column(|id| id.by.leader)?)
            .bind(texts.map_err(|error| damaged("an entry of the log", &error))?)
        }
        LogChange::Truncate(index) => {
            sqlx::query("DELETE FROM raft_log WHERE idx >= $1").bind(bigint(index)?)
        }
        LogChange::Purge(id) => sqlx::query(
            "WITH removed AS (DELETE FROM raft_log WHERE idx <= $1) UPDATE raft_meta SET purged = $2",
        )
        .bind(bigint(id.index)?)
        .bind(Json(id)),
        LogChange::WentBack => sqlx::query("UPDATE raft_meta SET went_back = true"),
        LogChange::Nothing => sqlx::query("UPDATE raft_meta SET identity = identity"),
    };
    query.execute(sql).await?;
    Ok(())
}
