//! Decisions: a group's new record, the events that explain it, and the answer to the request that caused it.

use super::{RecordStore, StoreEntry, StoreError, bigint, events, group_number, limited};
use fsm::group::GroupDecision;
use shared::Timestamp;
use shared::api::OperationResult;
use shared::ids::{FormationId, Revision};
use sqlx::PgConnection;
use sqlx::types::Json;

/// Why a decision was not stored.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// The record has a different revision than the decision was based on, or has been removed.
    #[error("the record is no longer at revision {0}")]
    Stale(Revision),
    /// The decision violates an invariant: a bug.
    #[error("the decision is not valid: {0}")]
    Invalid(String),
    /// A database error; after [`StoreError::Unavailable`] it is unknown whether the decision was stored.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The answer to a request, kept in case the request is repeated.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct RequestReceipt {
    /// The request's Idempotency-Key.
    pub key: String,
    /// The request.
    pub request: serde_json::Value,
    /// Its answer.
    pub result: OperationResult,
    /// When it was decided.
    pub at: Timestamp,
}

impl RecordStore {
    /// Stores a decision that was made on revision `expected`.
    pub async fn commit(
        &self,
        expected: Revision,
        decision: &GroupDecision,
        receipt: Option<&RequestReceipt>,
    ) -> Result<(), CommitError> {
        check(expected, decision)?;
        let (decision, receipt) = (Box::new(decision.clone()), receipt.cloned());
        let is_stored = self.apply(&StoreEntry::Decision { decision, receipt }).await?;
        if is_stored { Ok(()) } else { Err(CommitError::Stale(expected)) }
    }

    /// The earlier request with this key, and its result.
    pub async fn receipt(
        &self,
        formation: &FormationId,
        key: &str,
    ) -> Result<Option<(serde_json::Value, OperationResult)>, StoreError> {
        let row: Option<(Json<serde_json::Value>, Json<OperationResult>)> = limited(async {
            Ok(sqlx::query_as(
                "SELECT request, result FROM idempotency WHERE formation = $1 AND key = $2",
            )
            .bind(formation.as_str())
            .bind(key)
            .fetch_optional(&self.pool)
            .await?)
        })
        .await?;
        Ok(row.map(|(request, result)| (request.0, result.0)))
    }
}

/// Validates a decision before it is stored.
fn check(expected: Revision, decision: &GroupDecision) -> Result<(), CommitError> {
    let record = &decision.record;
    record.validate().map_err(|error| CommitError::Invalid(error.to_string()))?;
    if record.revision != expected.next() {
        let found = record.revision;
        return Err(CommitError::Invalid(format!("revision {found} does not follow {expected}")));
    }
    let mut id = record.next_event;
    for event in decision.events.iter().rev() {
        id = id.saturating_sub(1);
        if event.id != id || event.formation != record.formation {
            let found = event.id;
            return Err(CommitError::Invalid(format!("event {found} where {id} was expected")));
        }
    }
    Ok(())
}

pub(super) type DecisionParts<'a> = (&'a GroupDecision, Option<&'a RequestReceipt>);

/// Writes decisions of different formations; returns which had an effect. The revision keeps a late decision from
/// replacing a newer record (docs/internals/safety.md, rule 16).
pub(super) async fn write(
    sql: &mut PgConnection,
    decisions: &[DecisionParts<'_>],
) -> Result<Vec<bool>, StoreError> {
    let (mut formations, mut groups, mut revisions) = (Vec::new(), Vec::new(), Vec::new());
    let mut records = Vec::new();
    for (GroupDecision { record, .. }, _) in decisions {
        formations.push(record.formation.as_str());
        groups.push(group_number(record.group)?);
        revisions.push(bigint(record.revision.0)?);
        records.push(Json(record));
    }
    // PostgreSQL plans the join at each call, which takes longer than the update of one row.
    let query = sqlx::query_scalar(if decisions.len() == 1 {
        "UPDATE group_record SET revision = ($3::bigint[])[1], record = ($4::jsonb[])[1]
         WHERE (formation, group_id, revision) = (($1::text[])[1], ($2::integer[])[1], ($3::bigint[])[1] - 1)
         RETURNING formation"
    } else {
        "UPDATE group_record AS r SET revision = new.revision, record = new.record
         FROM unnest($1::text[], $2::integer[], $3::bigint[], $4::jsonb[]) AS new (formation, group_id, revision, record)
         WHERE r.formation = ANY ($1)
           AND (r.formation, r.group_id, r.revision) = (new.formation, new.group_id, new.revision - 1)
         RETURNING r.formation"
    });
    let query = query.bind(formations).bind(groups).bind(revisions).bind(records);
    let updated: Vec<String> = query.fetch_all(&mut *sql).await?;
    let (mut effects, mut new_events) = (Vec::new(), Vec::new());
    for (GroupDecision { record, events }, receipt) in decisions {
        let has_effect = updated.iter().any(|name| name == record.formation.as_str());
        effects.push(has_effect);
        if has_effect {
            new_events.extend(events);
            if let Some(receipt) = receipt {
                insert_receipt(sql, &record.formation, receipt).await?;
            }
        }
    }
    events::insert(sql, &new_events).await?;
    Ok(effects)
}

/// Receipts are kept for a day; no client repeats a request after that.
async fn insert_receipt(
    sql: &mut PgConnection,
    formation: &FormationId,
    receipt: &RequestReceipt,
) -> Result<(), StoreError> {
    sqlx::query("DELETE FROM idempotency WHERE at < $1 - interval '24 hours'")
        .bind(receipt.at)
        .execute(&mut *sql)
        .await?;
    sqlx::query(
        "INSERT INTO idempotency (formation, key, request, result, at) VALUES ($1, $2, $3, $4, $5)
         ON CONFLICT (formation, key) DO NOTHING",
    )
    .bind(formation.as_str())
    .bind(&receipt.key)
    .bind(&receipt.request)
    .bind(Json(&receipt.result))
    .bind(receipt.at)
    .execute(sql)
    .await?;
    Ok(())
}
