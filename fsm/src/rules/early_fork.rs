//! A promotion whose timeline begins before the position that won its election (rule 7).
//!
//! What must hold: its start never enters the lineage without an accepted loss, so no node follows it or is rewound to it.
//!
//! If the fork is earlier:
//!
//! - The keeper stops PostgreSQL. A log with that timeline has no position, also after a crash.
//! - Rule `promotion-rejected` begins another election. It drops the start spec if the keeper has not verified the
//!   promotion, since no commit was acknowledged under it.
//! - PostgreSQL removes the later segments at a promotion. So the election waits for another node with that WAL, or for
//!   an accepted loss.

use super::primary_change::elect_another;
use super::{RuleChange, RuleContext};
use crate::group::GroupSnapshot;
use crate::group::record::{GroupPhase, GroupRecord};
use serde_json::json;
use shared::event::EventKind;
use shared::history::{EarlyFork, ServerHistory};
use shared::ids::NodeId;

pub(super) fn promotion_rejected(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let (node, early) = group.ids().find_map(|id| Some((id, new_early_fork(group, id)?)))?;
    let reason = format!(
        "the promotion of {} is rejected: it was elected with its log up to {}, but its new timeline begins at {}",
        record.name_of(node),
        early.elected_at,
        early.fork
    );
    let mut change = if record.phase == GroupPhase::Promoting && record.epoch == early.epoch {
        elect_another(context, node, reason)
    } else {
        let note = context.note(EventKind::Node, reason).about(node);
        RuleChange { next: record.clone(), notes: vec![note] }
    };
    change.notes = change.notes.into_iter().map(|note| note.evidence(json!(early))).collect();
    change.next.lineage.0.iter_mut().find(|entry| entry.epoch == early.epoch)?.is_rejected = true;
    if group.report(node)?.early_fork == Some(early) {
        drop_start_spec(&mut change.next, node, early);
    }
    // Keepers refuse a lower generation under the same ticket (rule 2).
    if change.next.order() < record.order() {
        change.next.ticket = record.ticket.next();
        change.next.choose_again();
    }
    Some(change)
}

/// The finding of a node's keeper, or else the monitor's own comparison of a promotion that the keeper has verified.
fn new_early_fork(group: &GroupSnapshot<'_>, id: NodeId) -> Option<EarlyFork> {
    let lineage = &group.record.lineage;
    let report = group.report(id)?;
    let early = report.early_fork.or_else(|| {
        let promoted = report.promoted.as_ref()?;
        let ancestors = promoted.ancestors.clone();
        lineage.early_fork(&ServerHistory { ancestors, timeline: promoted.timeline })
    })?;
    let entry = lineage.entry(early.epoch)?;
    // A promotion of another node by hand may have taken the same number (rule 8).
    let is_elected = entry.consecutive.is_none_or(|elected| elected == id);
    (is_elected && entry.start.is_none() && !entry.is_rejected).then_some(early)
}

/// No commit was acknowledged under it, and perhaps only the rejected node could cover it. A rebuilt record has no
/// inherited specs, so there it stands for the earlier commits too (rule 14).
fn drop_start_spec(record: &mut GroupRecord, node: NodeId, early: EarlyFork) {
    if record.specs.iter().any(|spec| spec.epoch < early.epoch) {
        record.specs.retain(|spec| spec.epoch != early.epoch || spec.primary != node);
    }
}
