//! A monitor that rebuilds its record needs tokens if the lost one did. The keepers say so when they join.
//!
//! The need is stored as a revoked token without a secret, which stands for the lost tokens.

use super::AccessControl;
use crate::clock;
use crate::error::store_failed;
use crate::store::{RecordStore, StoreEntry, StoredToken};
use shared::api::{ApiError, ErrorReason, NeededTokens, TokenRole};
use shared::ids::FormationId;

impl AccessControl {
    /// For the keepers of a formation.
    pub fn needed_tokens(&self, formation: &FormationId) -> NeededTokens {
        let nodes = self.policy.needs_tokens
            || self
                .has_join_token(formation, |token| token.revoked_at.is_none() || token.is_lost());
        NeededTokens { operators: !self.is_open(), nodes }
    }

    /// Rejects a node without an identity while the join tokens are lost. The members can still return.
    pub fn admit_new_node(&self, formation: &FormationId) -> Result<(), ApiError> {
        if !self.has_join_token(formation, StoredToken::is_lost)
            || self.has_join_token(formation, |token| token.revoked_at.is_none())
        {
            return Ok(());
        }
        let message = format!(
            "this formation requires a join token, and the earlier ones were lost with its monitor: create one with 'pgtandem token create --formation {formation}'"
        );
        Err(ApiError::new(ErrorReason::BadToken, message))
    }

    /// Requires from now on what the lost monitor of this formation has required.
    pub async fn inherit(
        &self,
        store: &RecordStore,
        formation: &FormationId,
        needed: NeededTokens,
    ) -> Result<(), ApiError> {
        if needed.operators && self.is_open() {
            self.add_lost(store, TokenRole::Admin, None).await?;
            tracing::warn!(
                "the lost monitor required tokens, so this one does too: create new ones on this host, with 'pgtandem token create --role admin'"
            );
        }
        if needed.nodes && !self.has_join_token(formation, StoredToken::is_lost) {
            self.add_lost(store, TokenRole::Join, Some(formation.clone())).await?;
        }
        Ok(())
    }

    async fn add_lost(
        &self,
        store: &RecordStore,
        role: TokenRole,
        formation: Option<FormationId>,
    ) -> Result<(), ApiError> {
        let now = clock::wall();
        let lost = StoredToken {
            id: format!("lost-{:x}", rand::random::<u64>()),
            formation,
            role,
            hash: Vec::new(),
            created_at: now,
            created_by: None,
            expires_at: None,
            last_used_at: None,
            revoked_at: Some(now),
        };
        let entry = StoreEntry::TokenCreated(lost.clone());
        store.apply(&entry).await.map_err(|error| store_failed(&error))?;
        self.add(lost);
        Ok(())
    }

    fn has_join_token(&self, formation: &FormationId, is_meant: fn(&StoredToken) -> bool) -> bool {
        self.lock()
            .iter()
            .any(|token| token.formation.as_ref() == Some(formation) && is_meant(token))
    }
}

impl StoredToken {
    fn is_lost(&self) -> bool {
        self.hash.is_empty()
    }
}
