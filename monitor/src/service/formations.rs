//! Creates, replaces and drops formations.

use super::MonitorService;
use super::passwords::new_passwords;
use crate::clock;
use crate::error::store_failed;
use crate::group::GroupHandle;
use crate::store::{FIRST_FORMATION, RecordStore, StoreEntry, StoreError, StoredGroup};
use fsm::group::GroupRecord;
use shared::api::{
    ApiError, CreateFormation, ErrorReason, FollowSite, FormationSummary, JoinRequest,
};
use shared::ids::{FormationId, GroupId, NodeId, NodeName};
use shared::settings::GroupSettings;
use std::sync::atomic::Ordering;

impl MonitorService {
    /// The group of a joining keeper. With `--adopt`, a missing group is created in quarantine: it makes no decisions
    /// before its keepers have reported.
    pub async fn group_or_lost(&self, request: &JoinRequest) -> Result<GroupHandle, ApiError> {
        let formation = &request.formation;
        let unknown = match self.group(formation) {
            Ok(group) if self.may_be_lost(&group).await? => {
                return self.replace_unused(request).await;
            }
            Ok(group) => return Ok(group),
            Err(unknown) => unknown,
        };
        if !unknown.is(ErrorReason::UnknownFormation) {
            return Err(unknown);
        }
        if !self.adopts.load(Ordering::Relaxed) {
            let name = &request.name;
            let message = format!(
                "this monitor has no cluster {formation}, and {name} belongs to it; if the monitor's directory was lost, start the monitor on an empty one with `pgtandem-monitor run --adopt`"
            );
            return Err(ApiError::about(ErrorReason::LostFormation, message, &[name]));
        }
        self.access.admit(formation, request.token.as_deref())?;
        let store = self.store()?;
        let StoredGroup { mut record, passwords } = lost_group(request);
        let created = store.create_formation(&mut record, &passwords).await;
        if created.map_err(|error| store_failed(&error))? {
            tracing::warn!(
                formation.id = %formation,
                "cluster {formation} is unknown, and {} belongs to it: created in quarantine until its keepers have reported",
                request.name
            );
            self.take_group(store, StoredGroup { record, passwords }).await;
        }
        self.group(formation)
    }

    /// Whether the group is unused and the monitors have `--secrets`. Then they may have lost all their disks.
    pub(super) async fn may_be_lost(&self, group: &GroupHandle) -> Result<bool, ApiError> {
        if !self.identity.has_secrets {
            return Ok(false);
        }
        let follows_by_option = self.identity.platform.first_site.is_some();
        let is_unused = move |record: &GroupRecord| {
            let is_as_created = follows_by_option || !record.is_following();
            record.next_node == NodeId(1) && !record.quarantined && is_as_created
        };
        group.inspect(move |group| is_unused(group.record)).await
    }

    /// Puts an unused formation into quarantine, since this keeper has a state of it.
    async fn replace_unused(&self, request: &JoinRequest) -> Result<GroupHandle, ApiError> {
        let (formation, store) = (&request.formation, self.store()?);
        self.access.admit(formation, request.token.as_deref())?;
        let _replacing = self.replacing.lock().await;
        let group = self.group(formation)?;
        if self.may_be_lost(&group).await? {
            let mut lost = lost_group(request);
            let numbers = group.inspect(|it| (it.record.revision.next(), it.record.next_event));
            (lost.record.revision, lost.record.next_event) = numbers.await?;
            let replaced = store.replace_formation(&lost.record, &lost.passwords).await;
            if !replaced.map_err(|error| store_failed(&error))? {
                return Err(ApiError::new(
                    ErrorReason::ChangedMeanwhile,
                    "the cluster has changed: try again",
                ));
            }
            tracing::warn!(
                formation.id = %formation,
                "cluster {formation} is new here, and {} belongs to it: in quarantine until its keepers have reported",
                request.name
            );
            self.take_group(store, lost).await;
        }
        self.group(formation)
    }

    /// Checks that a formation can have tokens. With `--adopt`, its keepers need one before it exists.
    pub(crate) fn check_has_tokens(&self, formation: &FormationId) -> Result<(), ApiError> {
        if !self.adopts.load(Ordering::Relaxed) {
            self.group(formation)?;
        }
        Ok(())
    }

    /// Adds a formation.
    pub async fn create_formation(
        &self,
        wanted: CreateFormation,
    ) -> Result<FormationSummary, ApiError> {
        let store = self.store()?;
        let checked = wanted.settings.validate();
        checked.map_err(|error| ApiError::new(ErrorReason::BadValue, error.to_string()))?;
        let mut record = GroupRecord::new(wanted.name.clone(), GroupId(0), wanted.settings.clone());
        let passwords = new_passwords();
        let created = store.create_formation(&mut record, &passwords).await;
        if created.map_err(|error| store_failed(&error))? {
            tracing::info!(formation.id = %wanted.name, "cluster {} was created", wanted.name);
            self.take_group(store, StoredGroup { record, passwords }).await;
        }
        let group = self.group(&wanted.name)?;
        let summary = group.inspect(|group| (summary(group.record), group.record.settings.clone()));
        let (summary, settings) = summary.await?;
        if settings == wanted.settings {
            Ok(summary)
        } else {
            let message = format!("cluster {} exists, with other settings", wanted.name);
            Err(ApiError::new(ErrorReason::Exists, message))
        }
    }

    /// Makes a formation without nodes a standby cluster. Its data contains the roles of the other cluster, so it gets
    /// their passwords.
    pub async fn follow_site(
        &self,
        formation: &FormationId,
        FollowSite { name, key, read_only }: FollowSite,
    ) -> Result<FormationSummary, ApiError> {
        let group = self.group(formation)?;
        let name = name.unwrap_or_else(|| formation.to_string());
        let name: FormationId = name
            .trim()
            .parse()
            .map_err(|e| ApiError::new(ErrorReason::BadValue, format!("{e}")))?;
        if name.as_str() == key.site {
            let message = format!(
                "both sites have the name {name}: name this one with `pgtandem site follow NAME --key FILE`"
            );
            return Err(ApiError::new(ErrorReason::DuplicateName, message));
        }
        let present = group.inspect(|group| group.record.clone()).await?;
        let revision = present.revision.next();
        let mut next = GroupRecord { revision, ..present }.following(name.to_string(), &key);
        if let Some(site) = &mut next.site {
            site.read_only = read_only;
        }
        let store = self.store()?;
        let replaced = store.replace_formation(&next, &key.passwords).await;
        if !replaced.map_err(|error| store_failed(&error))? {
            return Err(has_nodes(formation, &group).await?);
        }
        let summary = summary(&next);
        self.take_group(store, StoredGroup { record: next, passwords: key.passwords }).await;
        tracing::info!(formation.id = %formation, "{formation} is a standby cluster");
        Ok(summary)
    }

    /// Removes a formation that has no nodes.
    pub async fn drop_formation(&self, formation: &FormationId) -> Result<(), ApiError> {
        let group = self.group(formation)?;
        let dropped = self.store()?.apply(&StoreEntry::FormationDropped(formation.clone())).await;
        if !dropped.map_err(|error| store_failed(&error))? {
            return Err(has_nodes(formation, &group).await?);
        }
        self.end_group(formation).await;
        tracing::info!(formation.id = %formation, "cluster {formation} was dropped");
        Ok(())
    }
}

/// The beginning of a group that only its keepers know.
fn lost_group(request: &JoinRequest) -> StoredGroup {
    let earlier = request.monitor_rank.unwrap_or_default().founded;
    let record = GroupRecord::lost(request.formation.clone(), GroupId(0), GroupSettings::default());
    let passwords = request.passwords.clone().unwrap_or_else(new_passwords);
    StoredGroup { record: record.founded_after(earlier, clock::wall()), passwords }
}

async fn has_nodes(formation: &FormationId, group: &GroupHandle) -> Result<ApiError, ApiError> {
    let names =
        group.inspect(|group| group.record.nodes.values().map(|n| n.name.clone()).collect());
    let nodes: Vec<NodeName> = names.await?;
    let message = format!("cluster {formation} still has nodes: drop them first");
    Ok(ApiError::about(ErrorReason::HasNodes, message, &nodes.iter().collect::<Vec<_>>()))
}

/// The summary of a formation.
pub fn summary(record: &GroupRecord) -> FormationSummary {
    FormationSummary {
        name: record.formation.clone(),
        nodes: record.nodes.len(),
        primary: record.primary_name(),
        phase: record.phase.kind().as_str().to_owned(),
        writable: None,
    }
}

/// Creates the first formation if there is none. Returns whether it did.
pub async fn create_first(
    store: &RecordStore,
    settings: GroupSettings,
    site: Option<&FollowSite>,
) -> Result<bool, StoreError> {
    if store.load().await?.is_empty()
        && let Ok(name) = FIRST_FORMATION.parse()
    {
        let mut record = GroupRecord::new(name, GroupId(0), settings);
        let mut passwords = new_passwords();
        if let Some(FollowSite { name: Some(name), key, .. }) = site {
            (record, passwords) = (record.following(name.clone(), key), key.passwords.clone());
        }
        if store.create_formation(&mut record, &passwords).await? {
            tracing::info!(
                formation.id = %FIRST_FORMATION,
                "cluster {FIRST_FORMATION} was created as the first one"
            );
            return Ok(true);
        }
    }
    Ok(false)
}
