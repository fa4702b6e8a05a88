//! The first primary, the reasons for an election, and the sync set of a serving primary.

use super::primary_change::without_keeper;
use super::{RuleChange, RuleContext};
use crate::group::GroupSnapshot;
use crate::group::detector::NodeHealth;
use crate::group::eligibility::NodeJob;
use crate::group::positions::missing_from_primary;
use crate::group::record::{ElectionState, GroupPhase, GroupRecord};
use crate::group::transitions::{begin, begin_draining};
use serde_json::json;
use shared::event::EventKind;
use shared::history::{Lineage, LineageEntry};
use shared::ids::{NodeId, TimelineId};
use shared::report::DataState;
use shared::spec::SyncSpec;
use std::collections::BTreeSet;

/// Selects the first node that can be the primary. It starts without standbys, so its spec is asynchronous.
pub(super) fn birth(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    // A standby cluster has no primary of its own (rule 21).
    let founder = founder(&context.group)?;
    let mut next = record.clone();
    next.ticket = next.ticket.next();
    next.epoch = next.epoch.next();
    next.primary = Some(founder.id);
    let timeline = TimelineId(next.highest_timeline.0.max(1));
    next.lineage = Lineage(vec![LineageEntry::reserved(next.epoch, timeline)]);
    next.highest_timeline = timeline;
    for node in next.nodes.values_mut() {
        node.admission = next.ticket;
    }
    next.specs = vec![SyncSpec {
        generation: next.next_generation,
        epoch: next.epoch,
        primary: founder.id,
        required: 0,
        standbys: BTreeSet::new(),
    }];
    next.next_generation = next.next_generation.next();
    next.confirmed = None;
    next.phase = GroupPhase::Promoting;
    let name = record.name_of(founder.id);
    let reason = if founder.has_cluster {
        format!("{name} has a cluster and becomes the first primary")
    } else {
        format!("{name} creates a new cluster and becomes the first primary")
    };
    let note = context.phase_note(&next, reason).about(founder.id);
    Some(RuleChange { next, notes: vec![note] })
}

struct GroupFounder {
    id: NodeId,
    /// Its data directory already contains a cluster.
    has_cluster: bool,
}

/// A node with data is preferred, then a node with a candidate priority above 0, then one in `primary-zone`, then
/// the first that joined. If a standby with data has joined, the group waits for its primary.
fn founder(group: &GroupSnapshot<'_>) -> Option<GroupFounder> {
    let has_cluster = |id: NodeId| {
        group.report(id).is_some_and(|report| matches!(report.data, DataState::Present { .. }))
    };
    let is_new = group.record.system_identifier.is_none()
        && !group.ids().any(has_cluster)
        && Some(group.record.nodes.len()) >= group.record.settings.platform.first_nodes;
    let candidates = group.record.nodes.iter().filter(|(_, node)| node.is_in_service());
    let ranked = candidates.filter_map(|(id, node)| {
        let report = group.report(*id)?;
        let is_empty = match report.data {
            DataState::Empty if is_new => true,
            DataState::Present { .. } if report.postgres.in_recovery != Some(true) => false,
            DataState::Present { .. }
            | DataState::Empty
            | DataState::Rebuilding
            | DataState::Unusable => return None,
        };
        let is_outside = !group.record.is_in_primary_zone(*id);
        Some((is_empty, node.preferences.candidate_priority == 0, is_outside, *id))
    });
    let (is_empty, _, _, id) = ranked.min()?;
    Some(GroupFounder { id, has_cluster: !is_empty })
}

pub(super) fn primary_lost_its_data(context: &RuleContext<'_>) -> Option<RuleChange> {
    let primary = serving_primary(context)?;
    match context.group.report(primary)?.data {
        DataState::Empty | DataState::Rebuilding => {
            replace(context, primary, "its data directory is empty")
        }
        DataState::Present { .. } | DataState::Unusable => None,
    }
}

/// The primary is already sealed, whether or not it can be replaced (`goals`).
pub(super) fn primary_set_back(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let primary = serving_primary(context)?;
    let missing = missing_from_primary(group.record, group.view)?;
    replace(context, primary, &missing.describe(group.record))
}

pub(super) fn primary_dead(context: &RuleContext<'_>) -> Option<RuleChange> {
    let primary = serving_primary(context)?;
    let why = match context.group.health(primary) {
        NodeHealth::Dead(why) => why,
        NodeHealth::Good | NodeHealth::Unknown | NodeHealth::Suspect => {
            without_keeper(&context.group, primary)?
        }
    };
    replace(context, primary, &why)
}

pub(super) fn primary_cannot_run(context: &RuleContext<'_>) -> Option<RuleChange> {
    let primary = serving_primary(context)?;
    let report = context.group.report(primary)?;
    // A damaged primary that runs continues to serve the intact data. It is replaced only if another node has
    // everything.
    let why = report.damage.missing.first().or(report.failed.as_ref())?;
    replace(context, primary, why)
}

pub(super) fn primary_cannot_serve(context: &RuleContext<'_>) -> Option<RuleChange> {
    let primary = serving_primary(context)?;
    let (fault, 0) = context.group.coming_replacement()? else { return None };
    let election = ElectionState { without_primary: true, ..ElectionState::because(context.rule) };
    replace_by(context, primary, election, &context.group.describe_fault(fault))
}

pub(super) fn primary_hands_over(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let primary = serving_primary(context)?;
    if !group.report(primary)?.leaving || !group.has_standby_for(NodeJob::Successor) {
        return None;
    }
    let next = begin_draining(group.record, context.rule, None);
    let name = group.record.name_of(primary);
    let reason =
        format!("the keeper of {name} was asked to stop, so another node takes over first");
    let note = context.phase_note(&next, reason).about(primary);
    Some(RuleChange { next, notes: vec![note] })
}

fn serving_primary(context: &RuleContext<'_>) -> Option<NodeId> {
    context.group.record.primary.filter(|id| context.group.is_serving_primary(*id))
}

fn replace(context: &RuleContext<'_>, primary: NodeId, why: &str) -> Option<RuleChange> {
    replace_by(context, primary, ElectionState::because(context.rule), why)
}

fn replace_by(
    context: &RuleContext<'_>,
    primary: NodeId,
    election: ElectionState,
    why: &str,
) -> Option<RuleChange> {
    let record = context.group.record;
    if !context.group.could_replace_primary() {
        return None;
    }
    let next = begin(record, election);
    let name = record.name_of(primary);
    let reason = format!("primary {name} failed, starting an election: {why}");
    let evidence = json!({ "primary": name, "why": why });
    let note = context.phase_note(&next, reason).about(primary).evidence(evidence);
    Some(RuleChange { next, notes: vec![note] })
}

/// Rule 9, iv: only the newest generation of the current epoch counts. After its confirmation all others are dropped.
pub(super) fn sync_confirmed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    if record.is_sync_settled() {
        return None;
    }
    let newest = record.newest_spec()?;
    let in_force = group.primary_report()?.in_force?;
    if in_force.epoch != record.epoch || in_force.generation != newest.generation {
        return None;
    }
    let mut next = record.clone();
    next.specs = vec![newest.clone()];
    next.confirmed = Some(newest.generation);
    let mut reason = if newest.is_asynchronous() {
        "commits wait for no standby".to_owned()
    } else {
        format!("commits now wait for {}", record.describe_spec(newest))
    };
    let mut evidence = json!({});
    if let Some(timings) = group.view.progress.timings(group.now.mono) {
        reason = format!("{reason}; {timings}");
        evidence = json!({ "stages_ms": timings });
    }
    let before = record.confirmed_spec().map(|spec| record.describe_spec(spec));
    let note = context
        .note(EventKind::Sync, reason)
        .about(record.primary?)
        .change(before.unwrap_or_else(|| "none".to_owned()), record.describe_spec(newest))
        .evidence(evidence);
    Some(RuleChange { next, notes: vec![note] })
}

/// A standby that is new or dead does not count: writes that continue without it would stop.
pub(super) fn two_standbys(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    if record.demands_standby || record.settings.max_data_loss.is_some() {
        return None;
    }
    let (_, report) = group.fresh_primary()?;
    if group.available_standbys().len() < 2 || !report.postgres.running {
        return None;
    }
    let next = GroupRecord { demands_standby: true, ..record.clone() };
    let reason = "two standbys are available: from now on commits wait for one of them, also while both are away";
    Some(RuleChange { next, notes: vec![context.note(EventKind::Sync, reason)] })
}

/// Rule 9: the new spec is stored before it is assigned, and only after a recent report of the primary. Otherwise a
/// primary that has already failed could leave an asynchronous spec in the record.
pub(super) fn sync_change(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let (primary, report) = context.group.fresh_primary()?;
    // A primary in recovery was restarted, and its state may have changed.
    let serves = report.postgres.running && report.postgres.in_recovery != Some(true);
    if report.leaving || report.failed.is_some() || !serves {
        return None;
    }
    let wanted = context.group.desired_spec()?;
    let newest = record.newest_spec()?;
    if wanted.same_terms(newest) {
        return None;
    }
    // The primary's former standbys confirm its commits until enough of them have a keeper.
    let adopted = report.readiness.as_ref().and_then(|it| it.adopted_standbys);
    let fit = wanted.standbys.iter().filter(|id| context.group.is_fit(**id)).count();
    if newest.is_asynchronous() && Some(fit) < adopted {
        return None;
    }
    // Without standbys in its spec, the primary could no longer be replaced.
    let is_replaced = record.paused.is_none()
        && (context.group.coming_replacement().is_some() || context.group.awaits_port_check());
    if wanted.is_asynchronous() && is_replaced {
        return None;
    }
    let description = record.describe_spec(&wanted);
    let note = context
        .note(EventKind::Sync, format!("the sync set is to become {description}"))
        .about(primary)
        .change(record.describe_spec(newest), description)
        .evidence(json!({
            "number_sync_standbys": record.number_sync_standbys(),
            "replicas": report.replicas,
        }));
    let mut next = record.clone();
    next.next_generation = next.next_generation.next();
    next.specs.push(wanted);
    Some(RuleChange { next, notes: vec![note] })
}
