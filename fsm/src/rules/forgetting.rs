//! Dead members that leave without an operator (docs/internals/safety.md, rule 25).

use super::{RuleChange, RuleContext};
use crate::explain::kept::describe;
use crate::group::GroupSnapshot;
use crate::group::transitions::without_node;
use shared::event::EventKind;
use shared::ids::NodeId;
use shared::report::DataState;
use shared::span::format_ms;

/// A keeper that has just started, or lacks its disk, may not see the reason. So the mark ends only with the conflict.
pub(super) fn data_kept(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let (id, kept) = group.record.nodes.iter().find_map(|(id, node)| {
        let report = group.report(*id)?;
        let has_ended = || {
            report.data == DataState::Rebuilding
                || group.follows(*id)
                || group.is_serving_primary(*id)
        };
        let kept = report.kept;
        (kept != node.kept && (kept.is_some() || has_ended())).then_some((*id, kept))
    })?;
    let mut next = group.record.clone();
    let node = next.nodes.get_mut(&id)?;
    node.kept = kept;
    let reason = match kept {
        Some(why) => format!("the data of {} are kept: {}", node.name, describe(why, &node.name)),
        None => format!("the data of {} no longer wait for an operator", node.name),
    };
    Some(RuleChange { next, notes: vec![context.note(EventKind::Node, reason).about(id)] })
}

pub(super) fn forgotten(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    if record.paused.is_some() {
        return None;
    }
    let (id, why) = group.ids().find_map(|id| {
        let why = surplus(group, id).or_else(|| long_dead(group, id))?;
        let is_expected_back = group.node(id)?.maintenance;
        let is_spare = record.too_few_standbys_in(&without_node(record, id)).is_none();
        (!is_expected_back && is_spare && group.why_needed(id).is_none()).then_some((id, why))
    })?;
    let reason = format!("{} is forgotten: {why}", record.name_of(id));
    let notes = vec![context.note(EventKind::Node, reason).about(id)];
    Some(RuleChange { next: without_node(record, id), notes })
}

fn surplus(group: &GroupSnapshot<'_>, id: NodeId) -> Option<String> {
    let count = group.record.settings.platform.node_count?;
    let stays = |it: &NodeId| {
        group.is_reporting(*it)
            && group.report(*it).is_some_and(|r| !r.leaving)
            && !group.may_have_only_copy(*it)
    };
    let is_surplus = group.is_dead(id) && group.ids().filter(stays).count() >= count;
    is_surplus
        .then(|| format!("it is dead, and the cluster has its node-count of {count} without it"))
}

/// A member of the sync set stays: its return is the fastest way for writes to continue.
fn long_dead(group: &GroupSnapshot<'_>, id: NodeId) -> Option<String> {
    let record = group.record;
    let limit_ms = record.settings.platform.forget_after_ms?;
    let is_due = group.silence(id)? >= limit_ms && group.is_dead(id) && !record.is_sync_member(id);
    let has_others = group.ids().any(|other| group.is_reporting(other));
    (is_due && has_others).then(|| format!("it has been dead for over {}", format_ms(limit_ms)))
}
