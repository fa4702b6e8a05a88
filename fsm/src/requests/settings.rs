//! Settings of nodes and formations. All changes of a request are parsed and checked before any is stored.

use crate::group::join::{check_zone, rest_at};
use crate::group::record::{EventNote, GroupRecord, NodeRecord};
use crate::operations::context::{RequestContext, RequestReply};
use shared::api::{ApiError, ErrorReason};
use shared::event::EventKind;
use shared::host::HostAddress;
use shared::ids::{NodeId, NodeName};
use shared::named::UnknownName;
use shared::settings::{FormationKey, GroupSettings, NodeKey, duration_text, parse_duration};

fn unknown_setting(error: &UnknownName, whose: &str) -> ApiError {
    let UnknownName { given, known } = error;
    let message = format!("'{given}' is not a setting of a {whose}; there are {known}");
    ApiError::new(ErrorReason::UnknownSetting, message)
}

fn parse<T: std::str::FromStr>(value: &str, wanted: &str) -> Result<T, ApiError> {
    value
        .trim()
        .parse()
        .map_err(|_| ApiError::new(ErrorReason::BadValue, format!("'{value}' is not {wanted}")))
}

/// PostgreSQL's parameter is an `int` of milliseconds.
fn parse_delay(value: &str) -> Result<u64, ApiError> {
    if ["0", "none", "off", "default"].contains(&value.trim()) {
        return Ok(0);
    }
    parse_duration(value).ok().filter(|ms| i32::try_from(*ms).is_ok()).ok_or_else(|| {
        let message = format!("'{value}' is not 0 or a time of at most 24d, such as 30min");
        ApiError::new(ErrorReason::BadValue, message)
    })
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
        let not_yet = not_yet.map(|why| format!("; {why}")).unwrap_or_default();
        let mut next = self.group.record.clone();
        next.nodes.insert(id, changed);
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
            NodeKey::CandidatePriority => {
                let priority: u8 = parse(value, "a number from 0 to 100")?;
                if priority > 100 {
                    return Err(ApiError::new(
                        ErrorReason::BadValue,
                        format!("'{value}' is not a number from 0 to 100"),
                    ));
                }
                changed.preferences.candidate_priority = priority;
            }
            NodeKey::ReplicationQuorum => {
                changed.preferences.replication_quorum = parse(value, "true or false")?;
                if !changed.preferences.replication_quorum
                    && self.group.record.settings.number_sync_standbys.is_some()
                {
                    self.keeps_enough(id, &node.name)?;
                }
            }
            NodeKey::ReplicateFrom => {
                let upstream = self.parse_upstream(id, node, value)?;
                if upstream != node.cascade.replicate_from {
                    changed.cascade.replicate_from = upstream;
                    changed.cascade.failed_attempts = 0;
                }
            }
            NodeKey::ReplayDelay => changed.preferences.replay_delay_ms = Some(parse_delay(value)?),
            NodeKey::WarmCache => {
                changed.preferences.keeps_own_cache = !parse::<bool>(value, "true or false")?;
            }
            NodeKey::Zone => {
                check_zone(value)?;
                changed.preferences.zone = (!value.is_empty()).then(|| value.to_owned());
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
        if !preferences.is_spare() {
            let message = format!(
                "a failover cannot wait for a delayed standby: {name} needs either replay-delay 0, or candidate-priority 0 and replication-quorum false"
            );
            return Err(ApiError::about(ErrorReason::BadValue, message, &[name]));
        }
        Ok(())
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
        self.change_settings(&mut settings, key, value)?;
        settings
            .validate()
            .map_err(|error| ApiError::new(ErrorReason::BadValue, error.to_string()))?;
        if settings == self.group.record.settings {
            return Ok(self.already(format!("{key} is {value} already")));
        }
        let is_lost = |former: &&String| settings.shared_names().all(|name| name != *former);
        if let Some(former) = self.group.record.settings.shared_names().find(is_lost)
            && !force
        {
            let message = format!(
                "the certificates of the nodes would lose the name {former} at once, and clients that verify it could not connect; add --force when they are ready for that"
            );
            return Err(ApiError::new(ErrorReason::BadValue, message));
        }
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

    fn change_settings(
        &self,
        settings: &mut GroupSettings,
        key: FormationKey,
        value: &str,
    ) -> Result<(), ApiError> {
        if settings.text(key).is_some() {
            let set = settings.set_text(key, value);
            return set.map_err(|why| ApiError::new(ErrorReason::BadValue, why));
        }
        let value = Some(value).filter(|value| value.trim() != "default");
        if key == FormationKey::NumberSyncStandbys {
            let number = value.map(|value| self.number_sync_standbys(value));
            settings.number_sync_standbys = number.transpose()?;
        } else {
            let ms = value.map(parse_duration).transpose();
            let ms = ms.map_err(|error| ApiError::new(ErrorReason::BadValue, error.to_string()))?;
            settings.set_timer(key, ms);
        }
        Ok(())
    }

    fn number_sync_standbys(&self, value: &str) -> Result<u32, ApiError> {
        let number: u32 = parse(value, "a number from 0 upwards")?;
        let standbys = self.group.record.lasting_standbys().count();
        if usize::try_from(number).unwrap_or(usize::MAX) > standbys {
            let message = format!(
                "number-sync-standbys {number} needs as many standbys with replication-quorum that are not in maintenance and do not replicate from another standby, and there are {standbys}"
            );
            return Err(ApiError::about(ErrorReason::TooFewStandbys, message, &[]));
        }
        Ok(number)
    }
}

/// A setting of a node as text.
fn node_value(record: &GroupRecord, node: &NodeRecord, key: NodeKey) -> String {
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
fn formation_value(record: &GroupRecord, key: FormationKey) -> String {
    if let Some(value) = record.settings.text(key) {
        return value;
    }
    let time = record.settings.timers().get(key);
    time.map_or_else(|| record.number_sync_standbys().to_string(), |ms| format!("{ms}ms"))
}
