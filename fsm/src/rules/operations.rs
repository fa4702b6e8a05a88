//! Operators' requests that take time: their next step and their end.

use super::primary_change::begin;
use super::{RuleChange, RuleContext, upgrade};
use crate::group::GroupSnapshot;
use crate::group::eligibility::has_data;
use crate::group::record::{
    ElectionState, GroupPhase, GroupRecord, NodeRecord, OperationKind, OperationRecord,
};
use serde_json::json;
use shared::api::OperationOutcome;
use shared::event::EventKind;
use shared::ids::NodeId;
use shared::state::NodeState;
use shared::upgrade::GroupVersions;

/// The outcome of an operation, and the reason.
pub(super) type OperationEnd = (OperationOutcome, String);

/// Starts the maintenance or drop of a former primary once another node serves, and a restart or a new copy once the
/// node can be stopped.
pub(super) fn operation_continues(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let operation = record.operation.as_ref()?;
    let id = operation.target?;
    let node = record.nodes.get(&id)?;
    let is_primary = record.primary == Some(id);
    let may_be_down = || may_be_down(&context.group, id);
    let mut next = record.clone();
    let changed = next.nodes.get_mut(&id)?;
    let reason = match operation.kind {
        OperationKind::MaintenanceOn if !is_primary && !node.maintenance => {
            changed.maintenance = true;
            format!("{} goes into maintenance", node.name)
        }
        OperationKind::Drop if !is_primary && !node.dropping => {
            changed.dropping = true;
            format!("{} is being dropped", node.name)
        }
        OperationKind::Restart if node.orders.restart != operation.id && may_be_down() => {
            changed.orders.restart = operation.id;
            format!("{} restarts PostgreSQL", node.name)
        }
        OperationKind::Reinit
            if !is_primary && node.orders.copy != operation.id && may_be_down() =>
        {
            changed.orders.copy = operation.id;
            format!("{} makes a new copy of the data", node.name)
        }
        OperationKind::MaintenanceOn
        | OperationKind::Drop
        | OperationKind::MaintenanceOff
        | OperationKind::Restart
        | OperationKind::Reinit
        | OperationKind::Switchover
        | OperationKind::Failover
        | OperationKind::AcceptTimeline
        | OperationKind::InitSite
        | OperationKind::DemoteSite
        | OperationKind::PromoteSite
        | OperationKind::SwitchSite
        | OperationKind::ShutDownSite
        | OperationKind::Restore
        | OperationKind::Upgrade
        | OperationKind::FinishUpgrade
        | OperationKind::RollBackUpgrade
        | OperationKind::FollowUpgrade
        | OperationKind::Promote => return None,
    };
    Some(RuleChange { next, notes: vec![context.note(EventKind::Operation, reason).about(id)] })
}

/// Whether a node can be stopped: no commit waits for it, or too few other standbys could replace it in the sync set.
/// If commits wait anyway, no change of the sync set can end, and the node may be the one to mend.
fn may_be_down(group: &GroupSnapshot<'_>, id: NodeId) -> bool {
    let required = group.record.newest_spec().map_or(0, |spec| spec.required);
    group.record.primary == Some(id)
        || !group.record.is_sync_member(id)
        || group.available_standbys().len() < required
        || group.desired_spec().is_some_and(|spec| spec.standbys.contains(&id))
}

pub(super) fn dropped(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let id = record.nodes.iter().find_map(|(id, node)| {
        let has_stopped = context.group.report(*id)?.state == NodeState::Dropped;
        (has_stopped && node.dropping && record.primary != Some(*id)).then_some(*id)
    })?;
    let next = without_node(record, id);
    let reason = format!("{} has left the formation", record.name_of(id));
    Some(RuleChange { next, notes: vec![context.note(EventKind::Node, reason).about(id)] })
}

/// The record without a node. If the node was the primary, an election must replace it. The specs still name the
/// node, since it may have acknowledged commits under them.
pub(crate) fn without_node(record: &GroupRecord, id: NodeId) -> GroupRecord {
    let mut next = record.clone();
    if let Some(node) = next.nodes.remove(&id) {
        next.dropped.insert(id, node.secret);
    }
    next.forget_settings_of(id);
    if let Some(upgrade) = &mut next.versions.upgrade {
        upgrade.kept.take_if(|kept| *kept == id);
    }
    if next.nodes.is_empty() {
        // No data is left to protect; the next node begins a new cluster in a later epoch.
        next.primary = None;
        next.specs.clear();
        next.confirmed = None;
        next.versions = GroupVersions::default();
        if !next.is_following() {
            (next.phase, next.system_identifier) = (GroupPhase::Forming, None);
        }
        return next;
    }
    match record.phase {
        GroupPhase::Serving | GroupPhase::Promoting if record.primary == Some(id) => {
            begin(&next, ElectionState::because("primary-dropped"))
        }
        GroupPhase::Forming => {
            // The dropped node may have been the one that provided the cluster.
            next.system_identifier = None;
            next
        }
        GroupPhase::Serving
        | GroupPhase::Following(_)
        | GroupPhase::Promoting
        | GroupPhase::Electing(_)
        | GroupPhase::Forwarding { .. } => next,
    }
}

pub(super) fn operation_done(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let operation = record.operation.as_ref()?;
    let (outcome, reason) = end_of(context, operation)?;
    let mut next = record.clone();
    next.finish(outcome, &reason, context.group.now);
    let mut note =
        context.note(EventKind::Operation, format!("{}: {reason}", operation.kind.name()));
    note.node = operation.target;
    let note = note.evidence(json!({ "id": operation.id, "outcome": outcome }));
    Some(RuleChange { next, notes: vec![note] })
}

fn end_of(context: &RuleContext<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let record = context.group.record;
    let target = operation.target.and_then(|id| Some((id, record.nodes.get(&id)?)));
    match operation.kind {
        OperationKind::Switchover
        | OperationKind::Failover
        | OperationKind::AcceptTimeline
        | OperationKind::Promote => end_of_primary_change(context, operation),
        OperationKind::InitSite | OperationKind::PromoteSite => has_begun_turn(context, operation),
        OperationKind::DemoteSite | OperationKind::SwitchSite => has_ended_turn(context, operation),
        OperationKind::ShutDownSite => has_shut_down(&context.group),
        OperationKind::Restore => end_of_restore(context, operation),
        OperationKind::Upgrade => upgrade::end_of_upgrade(context),
        OperationKind::FinishUpgrade => upgrade::end_of_finish(&context.group, operation),
        OperationKind::RollBackUpgrade => upgrade::end_of_rollback(context, operation),
        OperationKind::FollowUpgrade => upgrade::end_of_following(&context.group),
        OperationKind::Drop if target.is_none() => end_of_drop(context),
        OperationKind::MaintenanceOn
        | OperationKind::MaintenanceOff
        | OperationKind::Restart
        | OperationKind::Reinit
            if target.is_none() =>
        {
            Some((OperationOutcome::Failed, "the node was dropped".to_owned()))
        }
        OperationKind::Restart | OperationKind::Reinit => {
            let (id, node) = target?;
            end_of_command(context, operation, id, node)
        }
        OperationKind::MaintenanceOn | OperationKind::Drop
            if was_elected_again(record, operation) =>
        {
            let (_, node) = target?;
            let reason = format!("{} was elected again: no other node could take over", node.name);
            Some((OperationOutcome::Failed, reason))
        }
        OperationKind::Drop => None,
        OperationKind::MaintenanceOn => {
            let (_, node) = target?;
            let is_done = node.reported_state == NodeState::Maintenance;
            is_done.then(|| (OperationOutcome::Done, format!("{} is in maintenance", node.name)))
        }
        OperationKind::MaintenanceOff => {
            let (id, node) = target?;
            if context.group.is_serving_primary(id) {
                return Some((OperationOutcome::Done, format!("{} is the primary", node.name)));
            }
            let reported = node.reported_state;
            let follows = matches!(reported, NodeState::Secondary | NodeState::StandbyLeader);
            let what = if record.is_following() { "archive" } else { "primary" };
            follows.then(|| {
                (OperationOutcome::Done, format!("{} follows the {what} again", node.name))
            })
        }
    }
}

/// Whether a node that was to hand over first was elected again as the primary of the next epoch.
fn was_elected_again(record: &GroupRecord, operation: &OperationRecord) -> bool {
    record.phase == GroupPhase::Serving
        && record.epoch > operation.old_epoch
        && operation.target.is_some()
        && operation.target == record.primary
}

/// Whether the primary is serving and the newest spec is in force.
pub(super) fn is_settled(context: &RuleContext<'_>) -> bool {
    let record = context.group.record;
    record.phase == GroupPhase::Serving
        && record.is_sync_settled()
        && context.fresh_primary().is_some_and(|(_, report)| report.postgres.running)
}

/// A switchover is complete when the next one would be possible: all live standbys stream from the new primary.
fn end_of_primary_change(
    context: &RuleContext<'_>,
    operation: &OperationRecord,
) -> Option<OperationEnd> {
    let group = &context.group;
    let record = group.record;
    let (is_settled, all_stream) = (is_settled(context), all_followers_stream(group));
    // Writes that wait for a missing standby are a separate problem: the change of the primary is complete.
    let is_late =
        record.phase == GroupPhase::Serving && context.phase_ms() >= group.timers.stall_timeout_ms;
    if record.epoch == operation.old_epoch || !(is_settled && all_stream || is_late) {
        return None;
    }
    let primary = record.primary?;
    let is_as_asked = match operation.target {
        Some(wanted) => wanted == primary,
        None => record.primary_name() != operation.old_primary,
    };
    let name = record.name_of(primary);
    if !is_as_asked {
        let why = operation.refused.as_deref().unwrap_or("it was the best available candidate");
        return Some((OperationOutcome::Failed, format!("{name} was elected: {why}")));
    }
    let rest = match (is_settled, all_stream) {
        (true, true) => "",
        (true, false) => "; not all standbys follow it yet",
        (false, _) => "; writes wait for its standbys",
    };
    Some((OperationOutcome::Done, format!("{name} is the primary{rest}")))
}

/// A restore is complete when the group takes writes, for which a standby may need a new copy.
fn end_of_restore(context: &RuleContext<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let record = context.group.record;
    if record.epoch == operation.old_epoch || !context.group.is_writable() {
        return None;
    }
    let name = record.primary_name()?;
    Some(if super::restore::has_restored(record) {
        (OperationOutcome::Done, format!("{name} is the primary, with the restored data"))
    } else {
        let reason =
            format!("the restored copy was lost: {name} is the primary, with the data as before");
        (OperationOutcome::Failed, reason)
    })
}

fn has_shut_down(group: &GroupSnapshot<'_>) -> Option<OperationEnd> {
    let mut nodes = group.record.nodes.iter().filter(|(id, _)| !group.is_dead(**id));
    let text = "PostgreSQL is stopped on all nodes; `pgtandem site start` starts it again";
    let is_done = nodes.all(|(_, node)| node.reported_state == NodeState::Maintenance);
    is_done.then(|| (OperationOutcome::Done, text.to_owned()))
}

/// A site has begun its turn when its primary takes writes.
fn has_begun_turn(context: &RuleContext<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let record = context.group.record;
    let site = record.site.as_ref()?;
    // Without an archive, a new primary takes writes before its turn is declared.
    let is_declared =
        site.claim.is_none() || site.is_undeclared || record.epoch > operation.old_epoch;
    if record.is_following() || !is_declared || !is_settled(context) {
        return None;
    }
    let (name, term) = (&site.name, site.terms.newest());
    let text =
        format!("{} is the primary; site {name} is active (term {term})", record.primary_name()?);
    Some((OperationOutcome::Done, text))
}

/// A site has ended its turn when the other one can read that in the archive.
fn has_ended_turn(context: &RuleContext<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let record = context.group.record;
    let site = record.site.as_ref().filter(|site| site.claim.is_none())?;
    let (name, term) = (&site.name, site.terms.newest());
    if record.is_following() && operation.kind == OperationKind::SwitchSite {
        let other = &site.terms.open_turn(site.number.other())?.site;
        return Some((
            OperationOutcome::Done,
            format!("site {other} has taken over (term {term})"),
        ));
    }
    if record.is_following() {
        let text =
            format!("site {name} has ended its turn (term {term}); the other site can be promoted");
        return Some((OperationOutcome::Done, text));
    }
    let was_elected = record.epoch > operation.old_epoch && is_settled(context);
    let text = format!("site {name} is still active: the rest of the log was not archived in time");
    was_elected.then_some((OperationOutcome::Failed, text))
}

/// A drop is complete when the node is removed and no commit waits for it. The latter needs a serving primary, unless
/// this is a standby cluster.
fn end_of_drop(context: &RuleContext<'_>) -> Option<OperationEnd> {
    let record = context.group.record;
    if is_settled(context) || record.nodes.is_empty() || record.is_following() {
        return Some((OperationOutcome::Done, "the node was dropped".to_owned()));
    }
    let without_primary = "the node was dropped; the group has no primary";
    context.group.is_stuck().then(|| (OperationOutcome::Done, without_primary.to_owned()))
}

/// A restart or a new copy is complete when the node serves or streams again.
fn end_of_command(
    context: &RuleContext<'_>,
    operation: &OperationRecord,
    id: NodeId,
    node: &NodeRecord,
) -> Option<OperationEnd> {
    let group = &context.group;
    let name = &node.name;
    if group.is_dead(id) {
        return Some((OperationOutcome::Failed, format!("{name} has died meanwhile")));
    }
    let report = group.report(id)?;
    let copies = operation.kind == OperationKind::Reinit;
    let (command, done) = if copies {
        (node.orders.copy, report.done.copy)
    } else {
        (node.orders.restart, report.done.restart)
    };
    let is_carried_out = command == operation.id && done >= command;
    // A failure of the old copy may be the reason for the new one, so it does not end the operation.
    let is_of_old_copy = copies && !is_carried_out;
    if let Some(failed) = report.failed.as_ref()
        && !is_of_old_copy
    {
        return Some((OperationOutcome::Failed, format!("{name}: {failed}")));
    }
    if copies && let Some(why) = no_source(group) {
        return Some((OperationOutcome::Failed, why));
    }
    let is_primary = group.is_serving_primary(id);
    if is_primary && copies {
        let reason = format!("{name} has become the primary: there is no other node to copy from");
        return Some((OperationOutcome::Failed, reason));
    }
    let is_back = if is_primary {
        group.record.is_sync_settled() && report.in_force.is_some()
    } else {
        group.follows(id)
    };
    let reason = if copies {
        format!("{name} follows with a new copy of the data")
    } else {
        format!("PostgreSQL on {name} was restarted")
    };
    (is_carried_out && is_back).then_some((OperationOutcome::Done, reason))
}

/// Why no data can be copied from a primary that is not replaced either. A node that waited for this primary with its
/// PostgreSQL stopped would be missing as a witness.
fn no_source(group: &GroupSnapshot<'_>) -> Option<String> {
    let id = group.record.primary.filter(|id| group.is_serving_primary(*id))?;
    let has_no_data = group.report(id).is_some_and(|report| !has_data(report));
    (group.is_dead(id) || has_no_data)
        .then(|| format!("the data cannot be copied from {}", group.record.name_of(id)))
}

/// Whether every live standby streams from its assigned upstream. One that streams from the primary must also have
/// confirmed WAL to it.
pub(super) fn all_followers_stream(group: &GroupSnapshot<'_>) -> bool {
    group.record.nodes.iter().filter(|(id, _)| group.record.primary != Some(**id)).all(
        |(id, node)| {
            let streams = match node.cascade.upstream {
                Some(_) => group.streams(*id),
                None => group.replica(*id).is_some_and(|row| row.flushed.is_some()),
            };
            streams || !node.is_in_service() || group.is_dead(*id)
        },
    )
}
