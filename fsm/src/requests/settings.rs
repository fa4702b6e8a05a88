//! Settings of nodes and formations. All changes of a request are parsed and checked before any is stored.

use super::values::{self, parse};
use crate::group::join::rest_at;
use crate::group::record::{EventNote, GroupRecord, NodeRecord};
use crate::operations::context::{RequestContext, RequestReply};
use shared::api::{ApiError, ErrorReason};
use shared::event::EventKind;
use shared::host::HostAddress;
use shared::ids::{NodeId, NodeName};
use shared::named::UnknownName;
use shared::settings::{FormationKey, GroupSettings, NodeKey, duration_text};

fn unknown_setting(error: &UnknownName, whose: &str) -> ApiError {
    let UnknownName { given, known } = error;
    let message = format!("'{given}' is not a setting of a {whose}; there are {known}");
    ApiError::new(ErrorReason::UnknownSetting, message)
}

impl RequestContext<'_> {
    pub(super) fn set_node(
        &self,
        name: &NodeName,
        key: &str,
        value: &str,
    ) -> Result<RequestReply, ApiError> {
        let key = key.parse().map_err(|error| unknown_setting(&error, "node"))?;
        let (id, node) = self.named(name)?;
        let changed = self.changed_node(id, node, key, value)?;
        self.check_delay(id, &changed)?;
        let value = node_value(self.group.record, &changed, key);
        if changed == *node {
            return Ok(self.already(format!("{key} of {name} is {value} already")));
        }
        let before = node_value(self.group.record, node, key);
        let not_yet = if key == NodeKey::ReplicateFrom { self.not_yet(id, &changed) } else { None };
        let not_yet = not_yet.map_or_default(|why| format!("; {why}"));
        let mut next = self.group.record.clone();
        next.nodes.insert(id, changed);
        self.keeps_number(&next)?;
        self.keeps_writing(&next, "set number-sync-standbys lower first")?;
        let reason = format!("{key} of {name} is now {value}{not_yet}");
        let note =
            EventNote::new(EventKind::Setting, "operator", reason).about(id).change(before, value);
        Ok(self.done(next, note))
    }

    fn changed_node(
        &self,
        id: NodeId,
        node: &NodeRecord,
        key: NodeKey,
        value: &str,
    ) -> Result<NodeRecord, ApiError> {
        let mut changed = node.clone();
        match key {
            NodeKey::CandidatePriority
            | NodeKey::ReplayDelay
            | NodeKey::ReplicationQuorum
            | NodeKey::WarmCache
            | NodeKey::Zone => {
                values::set_preference(&mut changed.preferences, key, value)?;
            }
            NodeKey::ReplicateFrom => {
                let upstream = self.parse_upstream(id, node, value)?;
                if upstream != node.cascade.replicate_from {
                    changed.cascade.replicate_from = upstream;
                    changed.cascade.failed_attempts = 0;
                }
            }
            NodeKey::Name => {
                let name: NodeName = value.parse().map_err(|error: shared::ids::InvalidName| {
                    ApiError::new(ErrorReason::BadValue, error.to_string())
                })?;
                if self.group.record.node_named(&name).is_some_and(|(other, _)| other != id) {
                    return Err(ApiError::about(
                        ErrorReason::DuplicateName,
                        format!("the name {name} is taken"),
                        &[&name],
                    ));
                }
                changed.name = name;
            }
            NodeKey::Host => {
                let host = value.trim();
                if HostAddress::parse(host).is_none() {
                    let message = format!("'{host}' is neither a host name nor an address");
                    return Err(ApiError::new(ErrorReason::BadValue, message));
                }
                host.clone_into(&mut changed.host);
                changed.rest = rest_at(&node.rest, &node.host, &changed.host);
            }
            NodeKey::Port => {
                let port: std::num::NonZeroU16 = parse(value, "a port")?;
                changed.port = port.get();
            }
        }
        self.check_address(id, &changed)?;
        Ok(changed)
    }

    fn check_delay(&self, id: NodeId, changed: &NodeRecord) -> Result<(), ApiError> {
        let (name, preferences) = (&changed.name, &changed.preferences);
        if preferences.replay_delay_ms.is_none_or(|ms| ms == 0) {
            return Ok(());
        }
        if self.group.record.primary == Some(id) {
            let message = format!("{name} is the primary: only a standby can have a replay-delay");
            return Err(ApiError::about(ErrorReason::IsPrimary, message, &[name]));
        }
        values::check_delay(name, preferences)
    }

    /// Another node may meanwhile have the address of a failed one.
    fn check_address(&self, id: NodeId, changed: &NodeRecord) -> Result<(), ApiError> {
        let taken = |(other, node): (&NodeId, &NodeRecord)| {
            let is_there = node.host == changed.host && node.port == changed.port;
            *other != id && is_there && !self.group.is_dead(*other)
        };
        if self.group.record.nodes.iter().any(taken) {
            let message =
                format!("{}:{} is the address of another node", changed.host, changed.port);
            return Err(ApiError::about(ErrorReason::DuplicateAddress, message, &[]));
        }
        Ok(())
    }

    pub(super) fn set_formation(
        &self,
        key: &str,
        value: &str,
        force: bool,
    ) -> Result<RequestReply, ApiError> {
        let key = key.parse().map_err(|error| unknown_setting(&error, "formation"))?;
        let mut settings = self.group.record.settings.clone();
        values::set_setting(&mut settings, key, value)?;
        if key == FormationKey::NumberSyncStandbys {
            let standbys = self.group.record.lasting_standbys().count();
            values::check_standbys(values::wanted_standbys(&settings), standbys)?;
        }
        settings.validate().map_err(values::bad)?;
        if settings == self.group.record.settings {
            return Ok(self.already(format!("{key} is {value} already")));
        }
        if let Some(former) = values::lost_name(&self.group.record.settings, &settings)
            && !force
        {
            let message = format!(
                "the certificates of the nodes would lose the name {former} at once, and clients that verify it could not connect; add --force when they are ready for that"
            );
            return Err(ApiError::new(ErrorReason::BadValue, message));
        }
        let next = self.with_settings(settings);
        self.keeps_number(&next)?;
        if !force {
            self.keeps_writing(
                &next,
                "`pgtandem status` shows when they are; add --force to let writes wait until then",
            )?;
        }
        let note = EventNote::new(EventKind::Setting, "operator", format!("{key} is now {value}"))
            .change(formation_value(self.group.record, key), formation_value(&next, key));
        Ok(self.done(next, note))
    }

    /// The record with these settings. A changed schedule counts from now.
    pub(super) fn with_settings(&self, settings: GroupSettings) -> GroupRecord {
        let mut next = GroupRecord { settings, ..self.group.record.clone() };
        if let Some(archive) = &mut next.archive {
            let (before, after) = (&self.group.record.settings.backups, &next.settings.backups);
            let kept: Vec<_> =
                after.schedules().filter(|new| before.schedules().any(|old| old == *new)).collect();
            archive.due.retain(|kind, _| kept.iter().any(|(same, _)| same == kind));
            if before.verify != after.verify {
                archive.verify_due = None;
            }
        }
        next
    }
}

/// A setting of a node as text.
pub(super) fn node_value(record: &GroupRecord, node: &NodeRecord, key: NodeKey) -> String {
    match key {
        NodeKey::CandidatePriority => node.preferences.candidate_priority.to_string(),
        NodeKey::ReplicationQuorum => node.preferences.replication_quorum.to_string(),
        NodeKey::ReplicateFrom => {
            node.cascade.replicate_from.map_or_else(|| "none".to_owned(), |id| record.name_of(id))
        }
        NodeKey::ReplayDelay => duration_text(node.preferences.replay_delay_ms.unwrap_or_default()),
        NodeKey::WarmCache => (!node.preferences.keeps_own_cache).to_string(),
        NodeKey::Zone => node.preferences.zone.clone().unwrap_or_default(),
        NodeKey::Name => node.name.to_string(),
        NodeKey::Host => node.host.clone(),
        NodeKey::Port => node.port.to_string(),
    }
}

/// A setting of a formation as text, in force.
pub(super) fn formation_value(record: &GroupRecord, key: FormationKey) -> String {
    if let Some(value) = record.settings.text(key) {
        return value;
    }
    let time = record.settings.timers().get(key);
    time.map_or_else(|| record.number_sync_standbys().to_string(), |ms| format!("{ms}ms"))
}
