//! The record with the values of a declaration, and the checks of that final state.

use super::rule_order;
use crate::group::GroupSnapshot;
use crate::group::record::{EventNote, GroupRecord};
use crate::operations::context::{RequestContext, unknown_node};
use crate::requests::settings::{formation_value, node_value};
use crate::requests::{access_rules, pgsettings, values};
use shared::api::{
    ApiError, ClusterDeclaration, ClusterDifference, DeclaredNode, DeclaredParameters, ErrorReason,
    ValueChange, ValueKind,
};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};
use shared::settings::{FormationKey, NodeKey, NodePreferences};
use std::collections::BTreeSet;

pub(super) struct RecordDraft<'a> {
    request: &'a RequestContext<'a>,
    former: &'a ClusterDeclaration,
    wanted: &'a ClusterDeclaration,
    pub(super) next: GroupRecord,
    pub(super) notes: Vec<EventNote>,
    pub(super) difference: ClusterDifference,
}

pub(super) fn cycle(name: &NodeName) -> ApiError {
    let message = format!("{name} would replicate from itself: change one replicate-from");
    ApiError::about(ErrorReason::Cycle, message, &[name])
}

impl<'a> RecordDraft<'a> {
    pub(super) fn new(
        request: &'a RequestContext<'a>,
        former: &'a ClusterDeclaration,
        wanted: &'a ClusterDeclaration,
        leaving: &BTreeSet<NodeId>,
    ) -> Result<Self, ApiError> {
        let record = request.group.record;
        let mut draft = Self {
            request,
            former,
            wanted,
            next: record.clone(),
            notes: Vec::new(),
            difference: ClusterDifference::default(),
        };
        draft.set_settings()?;
        for (name, node) in &wanted.nodes {
            draft.set_node(name, node)?;
        }
        draft.check_cascades()?;
        draft.check_sync_set(leaving)?;
        draft.describe_settings();
        draft.set_rules()?;
        draft.set_parameters(None, &former.parameters, &wanted.parameters)?;
        if draft.next.postgres != record.postgres {
            draft.next.postgres.revision = request.next_settings_revision();
        }
        Ok(draft)
    }

    fn add(&mut self, kind: ValueKind, node: Option<NodeId>, key: &str, value: Option<&String>) {
        let node = node.and_then(|id| self.next.nodes.get(&id)).map(|node| node.name.clone());
        self.difference.changes.push(ValueChange {
            kind,
            node,
            key: key.to_owned(),
            value: value.cloned(),
        });
    }

    fn set_settings(&mut self) -> Result<(), ApiError> {
        let before = &self.request.group.record.settings;
        let mut settings = before.clone();
        for key in FormationKey::ALL {
            let former = setting_in(self.former, *key);
            let wanted = setting_in(self.wanted, *key);
            // Clients may still verify a former virtual IP.
            let only_grows =
                *key == FormationKey::CertificateNames && !self.former.settings.contains_key(key);
            let may_be_overridden =
                only_grows || former == wanted || former.is_none() && before.is_set(*key);
            if self.wanted.settings.contains_key(key) || !may_be_overridden {
                values::set_setting(&mut settings, *key, wanted.map_or("default", String::as_str))?;
            } else if let (FormationKey::CertificateNames, Some(needed)) = (key, wanted)
                && !settings.platform.certificate_names.contains(needed)
            {
                // Clients verify the virtual IP too, so names from a command do not override it.
                let names = settings.platform.certificate_names.iter().chain([needed]);
                let names = names.map(String::as_str).collect::<Vec<_>>().join(",");
                values::set_setting(&mut settings, *key, &names)?;
            }
        }
        settings.validate().map_err(values::bad)?;
        if let Some(name) = values::lost_name(before, &settings) {
            let is_balancer = before.balancer_host() == Some(name);
            let key =
                if is_balancer { FormationKey::Balancer } else { FormationKey::CertificateNames };
            let value = settings.text(key).unwrap_or_default();
            let message = format!(
                "clients that verify the name {name} could no longer connect: add it to certificate-names in [settings], or once no client uses it, run `pgtandem set formation {key} {value} --force` first"
            );
            return Err(ApiError::new(ErrorReason::NameInUse, message));
        }
        self.next = self.request.with_settings(settings);
        Ok(())
    }

    /// A time that only follows `node-timeout` is no change of its own.
    fn describe_settings(&mut self) {
        let record = self.request.group.record;
        for key in FormationKey::ALL.iter().copied() {
            let own_value = |record: &GroupRecord| {
                if key == FormationKey::NumberSyncStandbys {
                    return record.settings.number_sync_standbys.map(|number| number.to_string());
                }
                record.settings.is_set(key).then(|| formation_value(record, key))
            };
            if own_value(record) == own_value(&self.next) {
                continue;
            }
            let names = own_value(&self.next).filter(|_| key == FormationKey::CertificateNames);
            let value = names.as_ref().or(setting_in(self.wanted, key));
            let reason = format!("{key} is now {}", value.map_or("default", String::as_str));
            let note = EventNote::new(EventKind::Setting, "operator", reason);
            self.notes
                .push(note.change(formation_value(record, key), formation_value(&self.next, key)));
            self.add(ValueKind::Setting, None, key.as_str(), value);
        }
    }

    fn set_node(&mut self, name: &NodeName, wanted: &DeclaredNode) -> Result<(), ApiError> {
        let record = self.request.group.record;
        let former = self.former.nodes.get(name).cloned().unwrap_or_default();
        let Some((id, before)) = record.node_named(name) else {
            return self.check_awaited_node(name, wanted);
        };
        let mut node = before.clone();
        let keys: BTreeSet<_> = former.settings.keys().chain(wanted.settings.keys()).collect();
        for key in &keys {
            let Some(default) = values::default_of(**key) else { continue };
            let value = wanted.settings.get(key).map_or(default, String::as_str);
            values::set_preference(&mut node.preferences, **key, value)?;
            if **key == NodeKey::ReplicateFrom {
                node.cascade.replicate_from = self.upstream(name, value)?;
            }
        }
        if node.cascade.replicate_from != before.cascade.replicate_from {
            node.cascade.failed_attempts = 0;
        }
        if node.preferences != before.preferences {
            values::check_delay(name, &node.preferences)?;
        }
        if record.primary == Some(id) && node.preferences.replay_delay_ms > Some(0) {
            node.preferences.replay_delay_ms = before.preferences.replay_delay_ms;
            self.difference.postponed.push(format!(
                "the replay-delay of {name} waits, since it is the primary: run `pgtandem switchover`, and apply the file again"
            ));
        }
        for key in keys {
            let old = node_value(record, before, *key);
            let new = node_value(record, &node, *key);
            if old != new {
                let reason = format!("{key} of {name} is now {new}");
                self.notes.push(
                    EventNote::new(EventKind::Setting, "operator", reason)
                        .about(id)
                        .change(old, new),
                );
                self.add(ValueKind::Setting, Some(id), key.as_str(), wanted.settings.get(key));
            }
        }
        self.next.nodes.insert(id, node);
        self.set_parameters(Some(id), &former.parameters, &wanted.parameters)
    }

    /// Its values are set by the first request after it has joined.
    fn check_awaited_node(&self, name: &NodeName, wanted: &DeclaredNode) -> Result<(), ApiError> {
        let mut preferences = NodePreferences::default();
        for (key, value) in &wanted.settings {
            values::set_preference(&mut preferences, *key, value)?;
        }
        values::check_delay(name, &preferences)?;
        self.request.checked(&[].into(), &wanted.parameters).map(drop)
    }

    fn upstream(&mut self, name: &NodeName, value: &str) -> Result<Option<NodeId>, ApiError> {
        let from: NodeName = value.parse().map_err(values::bad)?;
        let found = self.next.node_named(&from).map(|(id, _)| id);
        if found.is_none() && value != "none" {
            if !self.wanted.nodes.contains_key(&from) {
                return Err(unknown_node(&self.next, &from));
            }
            self.difference
                .postponed
                .push(format!("{name} replicates from {from} once that has joined"));
        }
        Ok(found)
    }

    fn check_cascades(&self) -> Result<(), ApiError> {
        let group = GroupSnapshot { record: &self.next, ..self.request.group };
        for (id, node) in &self.next.nodes {
            if node.cascade.replicate_from.is_some_and(|from| group.leads_to(from, *id)) {
                return Err(cycle(&node.name));
            }
        }
        Ok(())
    }

    /// Too few standbys are no reason to refuse values that do not make them fewer.
    fn check_sync_set(&mut self, leaving: &BTreeSet<NodeId>) -> Result<(), ApiError> {
        let group = &self.request.group;
        let awaited = self.awaited_standbys();
        let (former_number, former_count) = needed_and_direct(group.record, &BTreeSet::new());
        let (number, count) = needed_and_direct(&self.next, leaving);
        if number.saturating_sub(count + awaited) > former_number.saturating_sub(former_count) {
            values::check_standbys(number, count + awaited)?;
        }
        let next = GroupSnapshot { record: &self.next, ..*group };
        let alive = self
            .next
            .eligible_standbys_below(self.next.primary)
            .filter(|id| !group.is_dead(*id))
            .count();
        let number = values::wanted_standbys(&self.next.settings);
        let is_raised = number > values::wanted_standbys(&group.record.settings);
        let is_early = next.available_standbys().len() < number && number <= alive + awaited;
        if is_raised && is_early {
            self.next.settings.number_sync_standbys = group.record.settings.number_sync_standbys;
            self.difference.postponed.push(format!(
                "number-sync-standbys becomes {number} if this is repeated once so many standbys are in the sync set"
            ));
        }
        let mut left = self.next.clone();
        // A node that replaces a leaving one may join before the drop.
        for id in leaving.iter().skip(awaited) {
            left.nodes.remove(id);
        }
        self.request.keeps_number(&left)?;
        self.request.keeps_writing(&self.next, "repeat this when `pgtandem status` shows them")
    }

    fn awaited_standbys(&self) -> usize {
        let declared = self.wanted.nodes.iter().filter(|(name, node)| {
            let is_out = node
                .settings
                .get(&NodeKey::ReplicationQuorum)
                .is_some_and(|value| value == "false");
            self.next.node_named(name).is_none() && !is_out
        });
        let counted = self.next.settings.platform.node_count.unwrap_or_default();
        declared.count().max(counted.saturating_sub(self.next.nodes.len()))
    }

    fn set_parameters(
        &mut self,
        node: Option<NodeId>,
        former: &DeclaredParameters,
        wanted: &DeclaredParameters,
    ) -> Result<(), ApiError> {
        let before = self.next.postgres.place(node).cloned().unwrap_or_default();
        let is_wanted = |name: &String| wanted.keys().any(|own| own.eq_ignore_ascii_case(name));
        let removed = former.iter().filter(|(name, value)| value.is_some() && !is_wanted(name));
        let mut changes: DeclaredParameters =
            removed.map(|(name, _)| (name.clone(), None)).collect();
        changes.extend(wanted.clone());
        // These were checked before, and no server may run to check them again.
        changes.retain(|name, value| value.is_none() || before.get(name) != value.as_ref());
        let after = self.request.checked(&before, &changes)?;
        pgsettings::check_size(&before, &after)?;
        for name in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
            if before.get(name) != after.get(name) {
                self.add(ValueKind::Parameter, node, name, after.get(name));
            }
        }
        let place = node.and_then(|id| Some((id, self.next.nodes.get(&id)?)));
        self.notes.extend(pgsettings::notes(&before, &after, place, None));
        self.next.postgres = pgsettings::changed(&self.next.postgres, node, after);
        Ok(())
    }

    /// After a declaration with all rules, one without them leaves the rules to commands.
    fn set_rules(&mut self) -> Result<(), ApiError> {
        let before = &self.request.group.record.postgres.hba;
        let mut after = access_rules::checked(&self.wanted.access_rules)?;
        if !self.wanted.has_all_rules {
            let former =
                if self.former.has_all_rules { &[] } else { self.former.access_rules.as_slice() };
            let merged = rule_order::merge(before, &access_rules::checked(former)?, &after);
            after = access_rules::checked(&merged)?;
        }
        if after == *before {
            return Ok(());
        }
        for rule in before.iter().filter(|rule| !after.contains(rule)) {
            self.add(ValueKind::AccessRule, None, rule, None);
        }
        let mut staying = before.iter().filter(|rule| after.contains(rule));
        for (position, rule) in (1_usize..).zip(&after) {
            if !before.contains(rule) || staying.next() != Some(rule) {
                self.add(ValueKind::AccessRule, None, rule, Some(&position.to_string()));
            }
        }
        self.notes.push(access_rules::note(before, &after, None));
        self.next.postgres.hba = after;
        Ok(())
    }
}

fn setting_in(declaration: &ClusterDeclaration, key: FormationKey) -> Option<&String> {
    declaration.settings.get(&key).or(declaration.defaults.get(&key))
}

/// How many standbys with `replication-quorum` have to stream from the primary, and how many are to do so. Cascades alone
/// never make commits asynchronous.
fn needed_and_direct(record: &GroupRecord, leaving: &BTreeSet<NodeId>) -> (usize, usize) {
    let staying =
        || record.eligible_standbys_below(record.primary).filter(|id| !leaving.contains(id));
    let direct = staying().filter(|id| record.is_direct_below(record.primary, *id)).count();
    (values::wanted_standbys(&record.settings).max(staying().count().min(1)), direct)
}
