//! Keeps the memory of the monitor equal to its tables: at its start, and while a leader changes them. Every step can be
//! repeated.

use super::MonitorService;
use crate::group::passwords::GroupPasswords;
use crate::group::{GroupHandle, TaskContext};
use crate::hooks::HookTeller;
use crate::https::HttpsUse;
use crate::peers::{LocalMonitor, MonitorFacts};
use crate::store::{RecordStore, StoreEntry, StoreError, StoredGroup};
use crate::trace::MonitorTrace;
use async_trait::async_trait;
use fsm::group::{GroupDecision, GroupRecord};
use program::tasks::spawn_to_end;
use shared::api::RolePasswords;
use shared::ids::{FormationId, GroupId};
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

/// A service with its database, which it may not have published yet.
pub(super) struct FollowingService {
    pub service: Arc<MonitorService>,
    pub store: RecordStore,
}

impl std::fmt::Debug for FollowingService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FollowingService")
    }
}

#[async_trait]
impl LocalMonitor for FollowingService {
    fn facts(&self) -> MonitorFacts {
        self.service.several.facts()
    }

    async fn follow(&self, entry: StoreEntry) -> Result<(), StoreError> {
        let Self { service, store } = self;
        match entry {
            StoreEntry::Decision { decision, receipt } => {
                if let Some(group) = service.running(&decision.record.formation) {
                    group.stored(decision, receipt).await;
                }
            }
            StoreEntry::FormationCreated(group) | StoreEntry::FormationReplaced(group) => {
                service.take_group(store, *group).await;
            }
            StoreEntry::FormationDropped(formation) => service.end_group(&formation).await,
            StoreEntry::PasswordsChanged { formation, passwords } => {
                if let Some(group) = service.running(&formation) {
                    group.context().passwords.set(passwords);
                }
            }
            // Those of the leader are newer than the stored ones.
            StoreEntry::Positions(_) if service.leadership.period().is_some() => {}
            StoreEntry::Positions(positions) => service.positions.load(positions),
            StoreEntry::HookCursor { .. } => {}
            StoreEntry::TokenCreated(token) => service.access.add(token),
            StoreEntry::TokenRevoked { id, at } => {
                service.access.change(&id, |token| token.revoked_at = Some(at));
            }
            StoreEntry::TokenUsed { id, at } => {
                service.access.change(&id, |token| token.last_used_at = Some(at));
            }
            StoreEntry::AuthorityCreated { .. } | StoreEntry::FormerAuthoritiesRemoved => {
                service.certificate.follow(store).await?;
            }
            StoreEntry::HttpsUse { present, .. } => service.https.set(present),
        }
        Ok(())
    }

    async fn reload(&self, formation: Option<&FormationId>) -> Result<(), StoreError> {
        let Some(formation) = formation else { return self.service.load(&self.store).await };
        let record = self.store.load_record(formation, GroupId(0)).await?;
        if let Some((group, record)) = self.service.running(formation).zip(record) {
            group.stored(without_events(record), None).await;
        }
        Ok(())
    }
}

impl MonitorService {
    /// Reads all tables. The tokens come before the groups that they protect.
    pub(super) async fn load(&self, store: &RecordStore) -> Result<(), StoreError> {
        let mut dropped: BTreeSet<_> =
            self.groups.read().unwrap_or_else(PoisonError::into_inner).keys().cloned().collect();
        let stored = store.load().await?;
        self.positions.load(store.positions().await?);
        self.access.open(store).await?;
        self.certificate.follow(store).await?;
        self.https.set(store.https_use().await?.unwrap_or(HttpsUse::Possible));
        for group in stored {
            dropped.remove(&group.record.formation);
            self.take_group(store, group).await;
        }
        for formation in dropped {
            self.end_group(&formation).await;
        }
        self.count_groups();
        Ok(())
    }

    fn running(&self, formation: &FormationId) -> Option<GroupHandle> {
        self.groups.read().unwrap_or_else(PoisonError::into_inner).get(formation).cloned()
    }

    /// Starts or updates the task of a stored group. With other passwords or a later founding, it is another formation of
    /// the same name.
    pub(super) async fn take_group(&self, store: &RecordStore, stored: StoredGroup) {
        let StoredGroup { record, passwords } = stored;
        let is_same = |group: &GroupHandle| {
            group.context().passwords.present() == passwords && group.founded() == record.founded
        };
        let former = {
            let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
            let former = groups.get(&record.formation).cloned();
            if !former.as_ref().is_some_and(is_same) {
                let started = self.start_group(store, record.clone(), passwords.clone());
                groups.insert(record.formation.clone(), started);
            }
            former
        };
        match former {
            Some(group) if is_same(&group) => group.stored(without_events(record), None).await,
            Some(group) => group.end().await,
            None => {}
        }
    }

    pub(super) async fn end_group(&self, formation: &FormationId) {
        let group = self.groups.write().unwrap_or_else(PoisonError::into_inner).remove(formation);
        self.access.forget(formation);
        self.positions.forget(formation);
        if let Some(group) = group {
            group.end().await;
        }
    }

    fn start_group(
        &self,
        store: &RecordStore,
        record: GroupRecord,
        passwords: RolePasswords,
    ) -> GroupHandle {
        let _runtime = self.runtime.enter();
        let context = TaskContext {
            store: store.clone(),
            metrics: Arc::clone(&self.metrics),
            passwords: Arc::new(GroupPasswords::new(passwords)),
            probes: Arc::clone(&self.probes),
            catalogues: Arc::clone(&self.catalogues),
            stopping: self.identity.stopping.clone(),
            leadership: Arc::clone(&self.leadership),
            trace: MonitorTrace::begin(),
            positions: Arc::clone(&self.positions),
        };
        let formation = record.formation.clone();
        let group = GroupHandle::start(record, context);
        for audience in &self.identity.hooks {
            let teller = HookTeller {
                audience: audience.clone(),
                formation: formation.clone(),
                store: store.clone(),
                watched: group.watch(),
                errors: group.errors().clone(),
                stopping: self.identity.stopping.clone(),
                leadership: Arc::clone(&self.leadership),
            };
            drop(spawn_to_end(program::tasks::named("hooks", teller.run())));
        }
        group
    }
}

fn without_events(record: GroupRecord) -> Box<GroupDecision> {
    Box::new(GroupDecision { record, events: Vec::new() })
}
