//! A promotion that was interrupted after its first record (rule 7). Only its node has that record, and so the longest
//! log. Another candidate can fetch it once the lineage has the start of its timeline.

use super::{RuleChange, RuleContext};
use crate::group::GroupSnapshot;
use crate::group::election::witnesses;
use shared::event::EventKind;
use shared::history::ServerHistory;
use shared::ids::NodeId;

pub(super) fn promotion_found(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let (id, history) = group.ids().find_map(|id| Some((id, own_promotion(group, id)?)))?;
    let mut next = group.record.clone();
    if !next.lineage.learn_interrupted(history) {
        return None;
    }
    let reason = format!(
        "the promotion of {} was interrupted on timeline {}, which the next primary can continue",
        next.name_of(id),
        history.timeline
    );
    let mut note = context.note(EventKind::Node, reason).about(id);
    (note.timeline, note.lsn) = (Some(history.timeline), Some(history.start()));
    Some(RuleChange { next, notes: vec![note] })
}

/// The history of a witness whose log ends in an epoch that it was elected for, and whose start is unknown.
fn own_promotion<'a>(group: &GroupSnapshot<'a>, id: NodeId) -> Option<&'a ServerHistory> {
    let record = group.record;
    let report = group.report(id)?;
    let history = report.interrupted.as_deref()?;
    // The next keeper has to complete that promotion, which one of another release may not do.
    let mut others = group.ids().filter_map(|other| group.report(other));
    if others.any(|other| other.keeper_version != report.keeper_version) {
        return None;
    }
    let entry = record.lineage.entry(witnesses(record, group.view).get(&id)?.epoch)?;
    let was_elected = record.specs.iter().any(|it| it.epoch == entry.epoch && it.primary == id);
    let is_new = entry.timeline == history.timeline && entry.start.is_none();
    (was_elected && is_new && record.lineage.early_fork(history).is_none()).then_some(history)
}
