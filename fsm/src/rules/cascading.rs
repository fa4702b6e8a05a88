//! Which nodes stream from a standby instead of the primary. Each move is a new admission under a higher ticket (rule
//! 10): the slot on the old upstream is dropped, and the node's log is proved again.

use super::{RuleChange, RuleContext};
use crate::group::GroupSnapshot;
use crate::group::record::{GroupRecord, NodeRecord, OperationKind};
use shared::event::EventKind;
use shared::goal::CascadeState;
use shared::ids::NodeId;
use shared::span::format_ms;

struct ReattachReason {
    text: String,
    /// The standby was healthy, so the node waits longer before its next attempt to stream from it.
    is_failed_attempt: bool,
}

impl ReattachReason {
    fn plain(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_failed_attempt: false }
    }
}

/// Moves a node back to the primary: at once if its upstream cannot send WAL any more, otherwise if it has not
/// streamed for the node timeout. Nothing is copied, since the primary keeps WAL for every node.
pub(super) fn reattached(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    if let Some(change) = upstream_has_left(context) {
        return Some(change);
    }
    let (id, node, upstream, reason) = record.nodes.iter().find_map(|(id, node)| {
        let upstream = node.cascade.upstream?;
        Some((*id, node, upstream, why_reattach(&context.group, *id, node, upstream)?))
    })?;
    let mut next = with_upstream(record, id, None);
    if let Some(node) = next.nodes.get_mut(&id)
        && reason.is_failed_attempt
    {
        node.cascade.failed_attempts = node.cascade.failed_attempts.saturating_add(1);
    }
    let (from, to) = (record.name_of(upstream), primary_name(record));
    let text = format!("{} is to stream from the primary {to}: {}", node.name, reason.text);
    let note = context.note(EventKind::Upstream, text).about(id).change(from, to);
    Some(RuleChange { next, notes: vec![note] })
}

fn primary_name(record: &GroupRecord) -> String {
    record.primary.map_or_default(|id| record.name_of(id))
}

/// `replicate-from` refers to a node that has left the group.
fn upstream_has_left(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let has_left = |upstream: &NodeId| !record.nodes.contains_key(upstream);
    let mut nodes = record.nodes.iter();
    let (id, node, left) = nodes.find_map(|(id, node)| {
        let left = node.cascade.replicate_from.filter(has_left)?;
        Some((*id, node, left))
    })?;
    let mut next = match node.cascade.upstream {
        Some(_) => with_upstream(record, id, None),
        None => record.clone(),
    };
    next.nodes.get_mut(&id)?.cascade = CascadeState::default();
    // The name was removed with the node, and "node 4" could be read as the name of another node.
    let text = format!(
        "replicate-from of {} was reset: its standby, with id {left}, has left the cluster",
        node.name
    );
    let note =
        context.note(EventKind::Setting, text).about(id).change(format!("id {left}"), "none");
    Some(RuleChange { next, notes: vec![note] })
}

fn why_reattach(
    group: &GroupSnapshot<'_>,
    id: NodeId,
    node: &NodeRecord,
    upstream: NodeId,
) -> Option<ReattachReason> {
    let name = group.record.name_of(upstream);
    if node.cascade.replicate_from != Some(upstream) {
        return Some(ReattachReason::plain(format!("it is not to replicate from {name} any more")));
    }
    if let Some(text) = group.cannot_send(upstream) {
        return Some(ReattachReason::plain(text));
    }
    let is_copied = group.record.operation.as_ref().is_some_and(|operation| {
        operation.kind == OperationKind::Reinit && operation.target == Some(id)
    });
    if is_copied {
        return Some(ReattachReason::plain("it is to get a new copy of the data"));
    }
    if let Some(text) = group.cannot_follow_standby(id) {
        let is_failed_attempt = group.report(id).is_some_and(|report| report.needs_primary);
        return Some(ReattachReason { text, is_failed_attempt });
    }
    let too_long = |id| group.idle_for(id).filter(|ms| *ms >= group.timers.node_timeout_ms);
    if let Some(ms) = too_long(upstream) {
        return Some(ReattachReason::plain(format!(
            "{name} has not been streaming for {}",
            format_ms(ms)
        )));
    }
    if let Some(ms) = too_long(id) {
        let text = format!("it has not been streaming from {name} for {}", format_ms(ms));
        return Some(ReattachReason { text, is_failed_attempt: true });
    }
    if !group.can_be_spared(id) {
        let text = "too few other standbys are available for commits to wait for";
        return Some(ReattachReason::plain(text));
    }
    None
}

/// Moves a node to its configured upstream, once it has left the sync set (`sync`).
pub(super) fn cascaded(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let mut free = group.ids().filter(|id| !record.is_sync_member(*id));
    let (id, upstream) = free.find_map(|id| Some((id, group.next_upstream(id)?)))?;
    let next = with_upstream(record, id, Some(upstream));
    let (own, name) = (record.name_of(id), record.name_of(upstream));
    let text = format!("{own} is to stream from {name}, and no commit waits for it");
    let note = context.note(EventKind::Upstream, text).about(id).change(primary_name(record), name);
    Some(RuleChange { next, notes: vec![note] })
}

/// The record with this node assigned to a standby, or to the primary. An admission is valid for one upstream only.
fn with_upstream(record: &GroupRecord, id: NodeId, upstream: Option<NodeId>) -> GroupRecord {
    let mut next = record.clone();
    next.ticket = next.ticket.next();
    if let Some(node) = next.nodes.get_mut(&id) {
        node.admission = next.ticket;
        node.cascade.upstream = upstream;
    }
    next
}
