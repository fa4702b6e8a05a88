//! The event log: the table `event`.

use super::{RecordStore, StoreError, bigint, damaged, limited, unsigned};
use fsm::group::timings::FailoverTimings;
use shared::Timestamp;
use shared::event::GroupEvent;
use shared::ids::{Epoch, FormationId, GroupId, NodeId, TimelineId};
use sqlx::{FromRow, PgConnection};

/// How many events are searched for changes of the primary: far more than there are between two of them, and few
/// enough to read at any time.
const EVENTS_READ: i64 = 5000;

/// How many events of a formation are kept: those of some thousand failovers.
const EVENTS_KEPT: u64 = 100_000;
/// After so many new events, up to twice as many old ones are deleted. So no decision waits for a large backlog.
const DELETION_STEP: u64 = 1000;

/// A row of `event`.
#[derive(FromRow)]
struct EventRow {
    formation: String,
    id: i64,
    at: Timestamp,
    group_id: i32,
    node: Option<String>,
    node_id: Option<i64>,
    epoch: i64,
    kind: String,
    rule: String,
    from_state: Option<String>,
    to_state: Option<String>,
    timeline: Option<i64>,
    lsn: Option<String>,
    reason: String,
    evidence: serde_json::Value,
}

pub(super) async fn insert(
    sql: &mut PgConnection,
    events: &[&GroupEvent],
) -> Result<(), StoreError> {
    let query = sqlx::query(
        r#"INSERT INTO event (formation, id, at, group_id, node, node_id, epoch, kind, rule,
               from_state, to_state, timeline, lsn, reason, evidence)
           SELECT formation, id, at, "group", node, node_id, epoch, kind, rule,
               "from", "to", timeline, lsn, reason, coalesce(evidence, 'null')
           FROM jsonb_to_recordset($1) AS e (formation text, id bigint, at timestamptz, "group" integer, node text,
               node_id bigint, epoch bigint, kind text, rule text, "from" text, "to" text, timeline bigint, lsn text,
               reason text, evidence jsonb)"#,
    );
    query.bind(sqlx::types::Json(events)).execute(&mut *sql).await?;
    for event in events.iter().filter(|it| it.id > EVENTS_KEPT && it.id % DELETION_STEP == 0) {
        sqlx::query(
            "DELETE FROM event WHERE formation = $1
             AND id <= least($2, (SELECT min(id) + $3 FROM event WHERE formation = $1))",
        )
        .bind(event.formation.as_str())
        .bind(bigint(event.id - EVENTS_KEPT)?)
        .bind(bigint(DELETION_STEP * 2 - 1)?)
        .execute(&mut *sql)
        .await?;
    }
    Ok(())
}

impl RecordStore {
    /// At most `count` events with ids above `after`, in order.
    pub async fn events_after(
        &self,
        formation: &FormationId,
        after: u64,
        count: u32,
    ) -> Result<Vec<GroupEvent>, StoreError> {
        let after = bigint(after)?;
        let rows: Vec<EventRow> = limited(async {
            Ok(sqlx::query_as(
                "SELECT * FROM event WHERE formation = $1 AND id > $2 ORDER BY id LIMIT $3",
            )
            .bind(formation.as_str())
            .bind(after)
            .bind(i64::from(count))
            .fetch_all(self.pool())
            .await?)
        })
        .await?;
        rows.into_iter().map(event).collect()
    }

    /// The newest `count` events, in order.
    pub async fn newest_events(
        &self,
        formation: &FormationId,
        count: u32,
    ) -> Result<Vec<GroupEvent>, StoreError> {
        let rows: Vec<EventRow> = limited(async {
            Ok(sqlx::query_as(
                "SELECT * FROM (
                     SELECT * FROM event WHERE formation = $1 ORDER BY id DESC LIMIT $2
                 ) AS newest ORDER BY id",
            )
            .bind(formation.as_str())
            .bind(i64::from(count))
            .fetch_all(self.pool())
            .await?)
        })
        .await?;
        rows.into_iter().map(event).collect()
    }

    /// The newest `count` changes of the group's phase, in order.
    pub async fn newest_phases(
        &self,
        formation: &FormationId,
        count: u32,
    ) -> Result<Vec<GroupEvent>, StoreError> {
        let rows: Vec<EventRow> = limited(async {
            Ok(sqlx::query_as(
                "SELECT * FROM (
                     SELECT * FROM event WHERE formation = $1 AND kind = 'phase'
                     ORDER BY id DESC LIMIT $2
                 ) AS newest ORDER BY id",
            )
            .bind(formation.as_str())
            .bind(i64::from(count))
            .fetch_all(self.pool())
            .await?)
        })
        .await?;
        rows.into_iter().map(event).collect()
    }

    /// The durations of the stages of the newest `count` changes of the primary, newest first.
    pub async fn newest_stages(
        &self,
        formation: &FormationId,
        count: u32,
    ) -> Result<Vec<FailoverTimings>, StoreError> {
        Ok(self
            .newest_changes(formation, count)
            .await?
            .iter()
            .filter_map(FailoverTimings::of)
            .collect())
    }

    /// The events that ended these changes. Only the newest part of the event log is searched.
    pub async fn newest_changes(
        &self,
        formation: &FormationId,
        count: u32,
    ) -> Result<Vec<GroupEvent>, StoreError> {
        let rows: Vec<EventRow> = limited(async {
            Ok(sqlx::query_as(
                "SELECT * FROM (
                     SELECT * FROM event WHERE formation = $1 ORDER BY id DESC LIMIT $2
                 ) AS newest
                 WHERE rule = 'sync-confirmed' AND evidence -> 'stages_ms' IS NOT NULL
                 ORDER BY id DESC LIMIT $3",
            )
            .bind(formation.as_str())
            .bind(EVENTS_READ)
            .bind(i64::from(count))
            .fetch_all(self.pool())
            .await?)
        })
        .await?;
        rows.into_iter().map(event).collect()
    }
}

fn event(row: EventRow) -> Result<GroupEvent, StoreError> {
    let what = format!("event {} of cluster {}", row.id, row.formation);
    let timeline = row.timeline.map(u32::try_from).transpose();
    Ok(GroupEvent {
        id: unsigned(row.id)?,
        at: row.at,
        formation: row.formation.parse().map_err(|error| damaged(&what, &error))?,
        group: GroupId(u32::try_from(row.group_id).map_err(|error| damaged(&what, &error))?),
        node: row.node.map(|n| n.parse()).transpose().map_err(|error| damaged(&what, &error))?,
        node_id: row.node_id.map(unsigned).transpose()?.map(NodeId),
        epoch: Epoch(unsigned(row.epoch)?),
        kind: row.kind,
        rule: row.rule,
        from: row.from_state,
        to: row.to_state,
        timeline: timeline.map_err(|error| damaged(&what, &error))?.map(TimelineId),
        lsn: row.lsn.map(|l| l.parse()).transpose().map_err(|error| damaged(&what, &error))?,
        reason: row.reason,
        evidence: row.evidence,
    })
}
