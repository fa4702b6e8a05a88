//! The next step of the current operation and its end, as its family in [`crate::operations`] has them.

use super::{RuleChange, RuleContext};
use crate::group::transitions::without_node;
use crate::operations::families;
use serde_json::json;
use shared::event::EventKind;
use shared::state::NodeState;

pub(super) fn operation_continues(context: &RuleContext<'_>) -> Option<RuleChange> {
    let operation = context.group.record.operation.as_ref()?;
    let (next, reason) = families::next_step(&context.group, operation)?;
    let note = context.note(EventKind::Operation, reason).about(operation.target?);
    Some(RuleChange { next, notes: vec![note] })
}

pub(super) fn dropped(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let id = record.nodes.iter().find_map(|(id, node)| {
        let has_stopped = context.group.report(*id)?.state == NodeState::Dropped;
        (has_stopped && node.dropping && record.primary != Some(*id)).then_some(*id)
    })?;
    let next = without_node(record, id);
    let reason = format!("{} has left the cluster", record.name_of(id));
    Some(RuleChange { next, notes: vec![context.note(EventKind::Node, reason).about(id)] })
}

pub(super) fn operation_done(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let operation = record.operation.as_ref()?;
    let (outcome, reason) = families::end(&context.group, operation)?;
    let mut next = record.clone();
    next.finish(outcome, &reason, context.group.now);
    let mut note =
        context.note(EventKind::Operation, format!("{}: {reason}", operation.kind.name()));
    note.node = operation.target;
    let note = note.evidence(json!({ "id": operation.id, "outcome": outcome }));
    Some(RuleChange { next, notes: vec![note] })
}
