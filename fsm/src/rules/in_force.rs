//! What other programs have changed on the nodes: an overridden sync set, repairs, and logins that fail.

use super::{RuleChange, RuleContext};
use shared::event::EventKind;
use shared::settings::duration_text;
use shared::spec::SyncSpec;
use std::collections::BTreeSet;

/// Rule 9: the primary may have acknowledged commits alone, so the record gets an asynchronous spec. The primary is
/// assigned the spec after it, whose confirmation drops it again.
pub(super) fn sync_overridden(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let (primary, report) = context.group.fresh_primary()?;
    let is_alone = |spec: &SyncSpec| spec.epoch == record.epoch && spec.is_asynchronous();
    if !report.sync_overridden || record.specs.iter().any(is_alone) {
        return None;
    }
    let newest = record.newest_spec()?;
    let alone = SyncSpec { required: 0, standbys: BTreeSet::new(), ..newest.clone() };
    let mut next = record.clone();
    for spec in [alone, newest.clone()] {
        next.specs.push(SyncSpec { generation: next.next_generation, ..spec });
        next.next_generation = next.next_generation.next();
    }
    let reason = format!(
        "synchronous_standby_names was changed on {} outside pgtandem: no other node is promoted automatically until the sync set is in force again",
        record.name_of(primary)
    );
    Some(RuleChange { next, notes: vec![context.note(EventKind::Sync, reason).about(primary)] })
}

/// One event for each repair after the last known one.
pub(super) fn repaired(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let (id, repairs) = group.record.nodes.iter().find_map(|(id, node)| {
        let all = &group.readiness(*id)?.repairs;
        let new = all.rsplit(|repair| Some(repair.id) == node.last_repair).next()?;
        (!new.is_empty()).then_some((*id, new))
    })?;
    let mut next = group.record.clone();
    next.nodes.get_mut(&id)?.last_repair = repairs.last().map(|repair| repair.id);
    let name = group.record.name_of(id);
    let note = |text| context.note(EventKind::Node, format!("{name}: {text}")).about(id);
    Some(RuleChange { next, notes: repairs.iter().map(|repair| note(&repair.text)).collect() })
}

/// The record keeps failed logins, since an election ends the streams that show which nodes are up.
pub(super) fn logins(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let is_reported = |id| group.readiness(id).is_some_and(|it| !it.logins.is_empty());
    let is_recorded = record.nodes.values().any(|node| !node.failed_logins.is_empty());
    if !(is_recorded || group.ids().any(is_reported)) {
        return None;
    }
    let id = group.ids().find(|id| group.logins_have_changed(*id))?;
    let (failed, name) = (group.failed_logins(id), record.name_of(id));
    let reason = match failed.values().next() {
        Some(error) => {
            let from = record.names_of(&failed.keys().copied().collect());
            format!("{from} cannot log in at {name}: {error}")
        }
        None => format!("no login at {name} fails any more"),
    };
    let mut next = record.clone();
    next.nodes.get_mut(&id)?.failed_logins = failed;
    Some(RuleChange { next, notes: vec![context.note(EventKind::Node, reason).about(id)] })
}

/// Comes before the node is announced, since its first admission would end the delay.
pub(super) fn delay_found(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let mut spare = group.record.nodes.iter().filter(|(_, node)| node.preferences.is_spare());
    let (id, ms) = spare.find_map(|(id, _)| Some((*id, group.own_delay_ms(*id)?)))?;
    let mut next = group.record.clone();
    next.nodes.get_mut(&id)?.preferences.replay_delay_ms = Some(ms);
    let (name, delay) = (next.name_of(id), duration_text(ms));
    let reason = format!("replay-delay of {name} is now {delay}, its recovery_min_apply_delay");
    Some(RuleChange { next, notes: vec![context.note(EventKind::Setting, reason).about(id)] })
}
