//! Records which nodes report to another monitor (`group/record/other_monitor`).

use super::{RuleChange, RuleContext};
use crate::group::view::NodeEvidence;
use serde_json::json;
use shared::event::EventKind;

pub(super) fn reports_elsewhere(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let (id, other) = group.ids().find_map(|id| {
        let other = group.view.other_monitor(id, &group.timers)?;
        (record.other_monitors.get(&id) != Some(other)).then_some((id, other))
    })?;
    let mut next = record.clone();
    next.other_monitors.insert(id, other.clone());
    let reason = format!(
        "{}; this monitor begins no election and does not change the sync set until all nodes report to it; {}",
        other.describe(&record.name_of(id)),
        next.how_to_continue()
    );
    let note = context.note(EventKind::Monitor, reason).about(id);
    Some(RuleChange { next, notes: vec![note.evidence(json!({ "monitor": other }))] })
}

/// The node reports to this monitor again, or was dropped. The ticket is raised above every ticket that the other
/// monitor has sent to the node, so that the keeper accepts the assignments of this monitor as newer.
pub(super) fn reports_here(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let id = record.other_monitors.keys().copied().find(|id| {
        let has_left = group.node(*id).is_none();
        has_left || group.view.nodes.get(id).is_some_and(NodeEvidence::reports_here)
    })?;
    let mut next = record.clone();
    next.other_monitors.remove(&id);
    let accepted = group.report(id).and_then(|report| report.accepted);
    next.raise_ticket_above(accepted.map_or(record.ticket, |accepted| accepted.order.ticket));
    let what = if group.node(id).is_some() { "reports to this monitor" } else { "was dropped" };
    let rest = if next.other_monitors.is_empty() {
        "this monitor decides for the cluster again".to_owned()
    } else {
        next.how_to_continue()
    };
    let reason = format!("{} {what}; {rest}", record.name_of(id));
    Some(RuleChange { next, notes: vec![context.note(EventKind::Monitor, reason).about(id)] })
}
