//! Stored positions of logs.

use super::{RecordStore, StoreError, damaged, group_number, limited};
use shared::ids::{FormationId, GroupId, NodeId};
use shared::lsn::LogPosition;
use sqlx::PgConnection;
use sqlx::types::Json;
use std::collections::BTreeMap;

/// The positions of a group's nodes.
pub type ReachedPositions = BTreeMap<NodeId, LogPosition>;
/// A group and its positions.
pub type GroupPositions = ((FormationId, GroupId), ReachedPositions);
/// The positions of all groups.
pub type AllReached = BTreeMap<(FormationId, GroupId), ReachedPositions>;

impl RecordStore {
    /// Loads all positions.
    pub async fn positions(&self) -> Result<AllReached, StoreError> {
        let rows: Vec<(String, i32, Json<ReachedPositions>)> = limited(async {
            let sql = "SELECT formation, group_id, reached FROM log_position";
            Ok(sqlx::query_as(sql).fetch_all(self.pool()).await?)
        })
        .await?;
        let read = |(formation, group, reached): (String, i32, Json<ReachedPositions>)| {
            let formation = formation.parse().map_err(|error| damaged("a formation", &error))?;
            let group = u32::try_from(group).map_err(|error| damaged("a group number", &error))?;
            Ok(((formation, GroupId(group)), reached.0))
        };
        rows.into_iter().map(read).collect()
    }
}

/// One statement for all groups. Those that were dropped meanwhile are skipped.
pub(super) async fn write(
    sql: &mut PgConnection,
    positions: &[GroupPositions],
) -> Result<(), StoreError> {
    let formations: Vec<_> = positions.iter().map(|((name, _), _)| name.to_string()).collect();
    let groups: Result<Vec<_>, _> =
        positions.iter().map(|((_, group), _)| group_number(*group)).collect();
    let reached: Vec<_> = positions.iter().map(|(_, reached)| Json(reached)).collect();
    sqlx::query("SET LOCAL synchronous_commit = off").execute(&mut *sql).await?;
    sqlx::query(
        "INSERT INTO log_position (formation, group_id, reached)
         SELECT formation, group_id, reached
           FROM unnest($1::text[], $2::integer[], $3::jsonb[]) AS new (formation, group_id, reached)
          WHERE EXISTS (SELECT FROM group_record AS r
                         WHERE r.formation = new.formation AND r.group_id = new.group_id)
         ON CONFLICT (formation, group_id) DO UPDATE SET reached = excluded.reached",
    )
    .bind(&formations)
    .bind(&groups?)
    .bind(&reached)
    .execute(sql)
    .await?;
    Ok(())
}
