//! Every change of the database is an entry, applied in one transaction.
//!
//! An entry contains all that it writes: times, ids and keys are chosen before. So the same entries, in the same order,
//! give the same tables in any database.

use super::{
    GroupPositions, RecordStore, RequestReceipt, StoreError, StoredGroup, StoredToken, limited,
};
use super::{access, decisions, formations, hooks, positions};
use crate::https::HttpsUse;
use fsm::group::GroupDecision;
use net::authority::StoredAuthority;
use shared::Timestamp;
use shared::api::RolePasswords;
use shared::ids::FormationId;
use sqlx::PgConnection;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A change of the database. Its JSON is stored in the replicated log.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StoreEntry {
    /// Has an effect only if the record is still at the revision before that of the decision.
    Decision {
        decision: Box<GroupDecision>,
        receipt: Option<RequestReceipt>,
    },
    /// Has no effect if the name exists.
    FormationCreated(Box<StoredGroup>),
    /// Has no effect if the formation has nodes.
    FormationReplaced(Box<StoredGroup>),
    /// Has no effect if the formation has nodes. Its event log is kept.
    FormationDropped(FormationId),
    /// Has no effect if the formation does not exist.
    PasswordsChanged {
        formation: FormationId,
        passwords: RolePasswords,
    },
    /// The highest known positions of logs. Does not wait for the disk: a crash may lose the newest ones anyway.
    Positions(Vec<GroupPositions>),
    /// A hook, by `hooks::Hook::key`, has received all events up to this one.
    HookCursor {
        formation: FormationId,
        hook: String,
        delivered: u64,
    },
    TokenCreated(StoredToken),
    TokenRevoked {
        id: String,
        at: Timestamp,
    },
    TokenUsed {
        id: String,
        at: Timestamp,
    },
    /// It replaces the present authority.
    AuthorityCreated {
        authority: StoredAuthority,
        at: Timestamp,
    },
    /// Only the present authority is kept.
    FormerAuthoritiesRemoved,
    HttpsUse {
        present: HttpsUse,
        at: Timestamp,
    },
}

/// The way of entries into the tables if there are several monitors.
#[async_trait::async_trait]
pub(crate) trait StoreWriter: Send + Sync + std::fmt::Debug {
    /// See [`RecordStore::apply`].
    async fn apply(&self, entry: &StoreEntry) -> Result<bool, StoreError>;
}

impl RecordStore {
    /// Ends direct writes. `begin` runs after the last of them; if it fails, they continue.
    pub(crate) async fn use_writer(
        &self,
        writer: Arc<dyn StoreWriter>,
        begin: impl Future<Output = Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        let mut present = self.writer.write().await;
        begin.await?;
        *present = Some(writer);
        Ok(())
    }

    /// Applies an entry; `false` if its condition does not hold, so that nothing was changed. After [`StoreError::Unavailable`]
    /// the outcome is unknown.
    pub(crate) async fn apply(&self, entry: &StoreEntry) -> Result<bool, StoreError> {
        let writer = Arc::clone(&self.writer).read_owned().await;
        match &*writer {
            Some(writer) => writer.apply(entry).await,
            None => limited(self.write_directly(entry.clone(), writer)).await,
        }
    }
}

impl StoreEntry {
    /// Has the same result as writing one after the other. Decisions that follow each other share their statements.
    pub(super) async fn write_all(
        mut entries: &[Self],
        sql: &mut PgConnection,
    ) -> Result<Vec<bool>, StoreError> {
        let mut effects = Vec::new();
        while let Some(first) = entries.first() {
            let mut formations = BTreeSet::new();
            let run = entries.iter().map_while(Self::as_decision);
            let run: Vec<_> =
                run.take_while(|(it, _)| formations.insert(&it.record.formation)).collect();
            if run.is_empty() {
                effects.push(first.write(sql).await?);
            } else {
                effects.extend(decisions::write(sql, &run).await?);
            }
            entries = entries.get(run.len().max(1)..).unwrap_or_default();
        }
        Ok(effects)
    }

    pub(super) fn as_decision(&self) -> Option<decisions::DecisionParts<'_>> {
        let Self::Decision { decision, receipt } = self else { return None };
        Some((decision, receipt.as_ref()))
    }

    pub(super) async fn write(&self, sql: &mut PgConnection) -> Result<bool, StoreError> {
        match self {
            Self::Decision { decision, receipt } => {
                return Ok(decisions::write(sql, &[(decision, receipt.as_ref())]).await? == [true]);
            }
            Self::FormationCreated(group) => return formations::create(sql, group).await,
            Self::FormationReplaced(group) => return formations::replace(sql, group).await,
            Self::FormationDropped(name) => return formations::remove(sql, name).await,
            Self::PasswordsChanged { formation, passwords } => {
                return formations::set_passwords(sql, formation, passwords).await;
            }
            Self::Positions(groups) => positions::write(sql, groups).await?,
            Self::HookCursor { formation, hook, delivered } => {
                hooks::move_cursor(sql, formation, hook, *delivered).await?;
            }
            Self::TokenCreated(token) => access::add_token(sql, token).await?,
            Self::TokenRevoked { id, at } => access::revoke_token(sql, id, *at).await?,
            Self::TokenUsed { id, at } => access::record_token_use(sql, id, *at).await?,
            Self::AuthorityCreated { authority, at } => {
                access::add_authority(sql, authority, *at).await?;
            }
            Self::FormerAuthoritiesRemoved => access::remove_former_authorities(sql).await?,
            Self::HttpsUse { present, at } => access::set_https_use(sql, *present, *at).await?,
        }
        Ok(true)
    }
}
