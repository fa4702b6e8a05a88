//! Formations: their groups and the passwords of their roles.

use super::{
    RecordStore, StoreEntry, StoreError, bigint, checked, damaged, group_number, limited, unsigned,
};
use fsm::group::GroupRecord;
use shared::api::RolePasswords;
use shared::ids::{FormationId, GroupId, Revision};
use sqlx::PgConnection;
use sqlx::types::Json;

/// A group as it is stored.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct StoredGroup {
    /// Its record.
    pub record: GroupRecord,
    /// The passwords of its formation's roles.
    pub passwords: RolePasswords,
}

impl RecordStore {
    /// Loads all groups. A record that cannot be read stops the monitor; it is not skipped.
    pub async fn load(&self) -> Result<Vec<StoredGroup>, StoreError> {
        type GroupRow = (String, i64, serde_json::Value, String, String, String);
        let rows: Vec<GroupRow> = limited(async {
            Ok(sqlx::query_as(
                "SELECT r.formation, r.revision, r.record, s.replicator, s.monitor, s.keeper
                 FROM group_record AS r JOIN formation_secret AS s USING (formation)
                 ORDER BY r.formation, r.group_id",
            )
            .fetch_all(self.pool())
            .await?)
        })
        .await?;
        rows.into_iter()
            .map(|(formation, revision, record, replicator, monitor, keeper)| {
                let record = parse(&formation, revision, record)?;
                Ok(StoredGroup { record, passwords: RolePasswords { replicator, monitor, keeper } })
            })
            .collect()
    }

    /// Whether there is a formation, or the history of one.
    pub async fn has_data(&self) -> Result<bool, StoreError> {
        let query =
            sqlx::query_scalar("SELECT EXISTS (TABLE group_record) OR EXISTS (TABLE event)");
        limited(async { Ok(query.fetch_one(self.pool()).await?) }).await
    }

    /// The record of a group; `None` if the formation has been dropped.
    pub async fn load_record(
        &self,
        formation: &FormationId,
        group: GroupId,
    ) -> Result<Option<GroupRecord>, StoreError> {
        let group = group_number(group)?;
        let row: Option<(i64, serde_json::Value)> = limited(async {
            Ok(sqlx::query_as(
                "SELECT revision, record FROM group_record WHERE formation = $1 AND group_id = $2",
            )
            .bind(formation.as_str())
            .bind(group)
            .fetch_optional(self.pool())
            .await?)
        })
        .await?;
        row.map(|(revision, record)| parse(formation.as_str(), revision, record)).transpose()
    }

    /// Adds a formation with its first group; `false` if the name exists already. The event log of an earlier
    /// formation of the same name continues: the record gets its next event id.
    pub async fn create_formation(
        &self,
        record: &mut GroupRecord,
        passwords: &RolePasswords,
    ) -> Result<bool, StoreError> {
        let newest: Option<i64> = limited(async {
            let query = sqlx::query_scalar("SELECT max(id) FROM event WHERE formation = $1");
            Ok(query.bind(record.formation.as_str()).fetch_one(self.pool()).await?)
        })
        .await?;
        record.next_event = unsigned(newest.unwrap_or(0))?.saturating_add(1);
        let group = StoredGroup { record: checked(record.clone())?, passwords: passwords.clone() };
        self.apply(&StoreEntry::FormationCreated(Box::new(group))).await
    }

    /// Replaces the record and the passwords of a formation without nodes; `false` if it has nodes.
    pub async fn replace_formation(
        &self,
        record: &GroupRecord,
        passwords: &RolePasswords,
    ) -> Result<bool, StoreError> {
        let group = StoredGroup { record: checked(record.clone())?, passwords: passwords.clone() };
        self.apply(&StoreEntry::FormationReplaced(Box::new(group))).await
    }
}

/// A formation of this name may have come and gone since the next event id was chosen.
pub(super) async fn create(
    sql: &mut PgConnection,
    group: &StoredGroup,
) -> Result<bool, StoreError> {
    let record = &group.record;
    let added = sqlx::query(
        "INSERT INTO group_record (formation, group_id, revision, record)
         SELECT $1, $2, $3, $4 WHERE NOT EXISTS (SELECT FROM event WHERE formation = $1 AND id >= $5)
         ON CONFLICT DO NOTHING",
    )
    .bind(record.formation.as_str())
    .bind(group_number(record.group)?)
    .bind(bigint(record.revision.0)?)
    .bind(Json(record))
    .bind(bigint(record.next_event)?)
    .execute(&mut *sql)
    .await?;
    if added.rows_affected() == 0 {
        return Ok(false);
    }
    set_passwords(sql, &group.record.formation, &group.passwords).await
}

pub(super) async fn replace(
    sql: &mut PgConnection,
    group: &StoredGroup,
) -> Result<bool, StoreError> {
    let replaced = sqlx::query(
        "UPDATE group_record SET revision = $1, record = $2
         WHERE formation = $3 AND revision < $1 AND record -> 'nodes' = '{}'",
    )
    .bind(bigint(group.record.revision.0)?)
    .bind(Json(&group.record))
    .bind(group.record.formation.as_str())
    .execute(&mut *sql)
    .await?;
    if replaced.rows_affected() == 0 {
        return Ok(false);
    }
    set_passwords(sql, &group.record.formation, &group.passwords).await
}

pub(super) async fn set_passwords(
    sql: &mut PgConnection,
    formation: &FormationId,
    passwords: &RolePasswords,
) -> Result<bool, StoreError> {
    let set = sqlx::query(
        "INSERT INTO formation_secret (formation, replicator, monitor, keeper)
         SELECT $1, $2, $3, $4 WHERE EXISTS (SELECT FROM group_record WHERE formation = $1)
         ON CONFLICT (formation) DO UPDATE SET replicator = $2, monitor = $3, keeper = $4",
    )
    .bind(formation.as_str())
    .bind(&passwords.replicator)
    .bind(&passwords.monitor)
    .bind(&passwords.keeper)
    .execute(sql)
    .await?;
    Ok(set.rows_affected() > 0)
}

pub(super) async fn remove(
    sql: &mut PgConnection,
    formation: &FormationId,
) -> Result<bool, StoreError> {
    let removed =
        sqlx::query("DELETE FROM group_record WHERE formation = $1 AND record -> 'nodes' = '{}'")
            .bind(formation.as_str())
            .execute(&mut *sql)
            .await?;
    if removed.rows_affected() == 0 {
        return Ok(false);
    }
    for table in [
        "DELETE FROM formation_secret WHERE formation = $1",
        "DELETE FROM access_token WHERE formation = $1",
        "DELETE FROM idempotency WHERE formation = $1",
        "DELETE FROM log_position WHERE formation = $1",
    ] {
        sqlx::query(table).bind(formation.as_str()).execute(&mut *sql).await?;
    }
    Ok(true)
}

fn parse(
    formation: &str,
    revision: i64,
    record: serde_json::Value,
) -> Result<GroupRecord, StoreError> {
    let what = format!("the record of formation {formation}");
    let record: GroupRecord =
        serde_json::from_value(record).map_err(|error| damaged(&what, &error))?;
    if record.revision != Revision(unsigned(revision)?) {
        return Err(damaged(&what, &"its revision is not the one of its row"));
    }
    checked(record)
}
