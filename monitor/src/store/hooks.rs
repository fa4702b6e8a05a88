//! The hooks' cursors: up to which event each hook has received the event log of a formation.

use super::{RecordStore, StoreEntry, StoreError, bigint, limited, unsigned};
use shared::ids::FormationId;
use sqlx::PgConnection;

impl RecordStore {
    /// The newest event that a hook has received (by its key, `hooks::Hook::key`). A new hook starts at `newest`, so
    /// it receives only later events.
    pub async fn hook_cursor(
        &self,
        formation: &FormationId,
        hook: &str,
        newest: u64,
    ) -> Result<u64, StoreError> {
        let delivered: Option<i64> = limited(async {
            Ok(sqlx::query_scalar(
                "SELECT event_id FROM hook_cursor
                 WHERE formation = $1 AND hook_hash = decode($2, 'hex')",
            )
            .bind(formation.as_str())
            .bind(hook)
            .fetch_optional(self.pool())
            .await?)
        })
        .await?;
        if let Some(delivered) = delivered {
            return unsigned(delivered);
        }
        self.move_hook_cursor(formation, hook, newest).await?;
        Ok(newest)
    }

    /// Stores that the hook has received all events up to this one.
    pub async fn move_hook_cursor(
        &self,
        formation: &FormationId,
        hook: &str,
        delivered: u64,
    ) -> Result<(), StoreError> {
        let (formation, hook) = (formation.clone(), hook.to_owned());
        self.apply(&StoreEntry::HookCursor { formation, hook, delivered }).await.map(drop)
    }
}

pub(super) async fn move_cursor(
    sql: &mut PgConnection,
    formation: &FormationId,
    hook: &str,
    delivered: u64,
) -> Result<(), StoreError> {
    sqlx::query(
        "INSERT INTO hook_cursor (formation, hook_hash, event_id) VALUES ($1, decode($2, 'hex'), $3)
         ON CONFLICT (formation, hook_hash) DO UPDATE SET event_id = $3",
    )
    .bind(formation.as_str())
    .bind(hook)
    .bind(bigint(delivered)?)
    .execute(sql)
    .await?;
    Ok(())
}
