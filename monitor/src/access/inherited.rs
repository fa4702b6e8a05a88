//! A monitor that rebuilds its record needs tokens if the lost one did. The keepers say so when they join.
//!
//! The need is stored as a revoked token without a secret, which stands for the lost tokens. The keepers also name revoked
//! tokens, since the rebuilt monitor has begun with those of its `--secrets`.

use super::AccessControl;
use crate::clock;
use crate::error::store_failed;
use crate::store::{RecordStore, StoreEntry, StoredToken};
use shared::api::{ApiError, ErrorReason, NeededTokens, TokenRole};
use shared::ids::FormationId;
use std::sync::PoisonError;

/// Each answer to a keeper has them.
const MOST_REVOKED: usize = 16;

impl AccessControl {
    /// For the keepers of a formation.
    pub fn needed_tokens(&self, formation: &FormationId) -> NeededTokens {
        let nodes = self.policy.needs_tokens
            || self
                .has_join_token(formation, |token| token.revoked_at.is_none() || token.is_lost());
        NeededTokens { operators: !self.is_open(), nodes, revoked: self.revoked() }
    }

    /// The oldest ones are those of the first secrets, and the newest ones may be in later secrets.
    fn revoked(&self) -> Vec<String> {
        let tokens = self.lock();
        let may_be_in_secrets = |token: &&StoredToken| {
            [TokenRole::Admin, TokenRole::Join, TokenRole::Monitor].contains(&token.role)
                && token.expires_at.is_none()
                && token.revoked_at.is_some()
                && !token.is_lost()
        };
        let mut revoked: Vec<_> = tokens.iter().filter(may_be_in_secrets).collect();
        revoked.sort_by_key(|token| token.created_at);
        let surplus = revoked.len().saturating_sub(MOST_REVOKED);
        let (oldest, rest) = revoked.split_at(revoked.len().min(MOST_REVOKED / 2));
        oldest.iter().chain(rest.iter().skip(surplus)).map(|token| token.id.clone()).collect()
    }

    /// Rejects a node without an identity while the join tokens are lost. The members can still return.
    pub fn admit_new_node(&self, formation: &FormationId) -> Result<(), ApiError> {
        if !self.has_join_token(formation, StoredToken::is_lost)
            || self.has_join_token(formation, |token| token.revoked_at.is_none())
        {
            return Ok(());
        }
        let message = format!(
            "this cluster requires a join token, and the earlier ones were lost with its monitor: create one with 'pgtandem token create --formation {formation}'"
        );
        Err(ApiError::new(ErrorReason::BadToken, message))
    }

    /// Whether this is a join token that an earlier keeper has named as revoked. The other members still return with it.
    pub fn admits_member(&self, formation: &FormationId, token: Option<&str>) -> bool {
        let inherited = self.inherited.lock().unwrap_or_else(PoisonError::into_inner);
        let hash = token.map(net::token::hash);
        self.lock().iter().any(|known| {
            known.formation.as_ref() == Some(formation)
                && Some(&known.hash) == hash.as_ref()
                && inherited.contains(&known.id)
        })
    }

    /// Requires from now on what the lost monitor of this formation has required.
    pub async fn inherit(
        &self,
        store: &RecordStore,
        formation: &FormationId,
        needed: &NeededTokens,
    ) -> Result<(), ApiError> {
        for id in &needed.revoked {
            if self.revoke(store, formation, id).await? {
                self.inherited.lock().unwrap_or_else(PoisonError::into_inner).push(id.clone());
                tracing::warn!(
                    "token {id} was revoked at the lost monitor, and so is revoked here"
                );
            }
        }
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
