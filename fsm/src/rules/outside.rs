//! A group follows a primary that pgtandem does not manage, and takes over from it (docs/internals/safety.md, rule 31).
//!
//! Each node streams from that primary, and the first election fetches no WAL, since the copies lack pgtandem's roles.
//! The nodes with the whole log can prove the election, as after a handover (rule 23).

use super::sites::spec_of_replayed;
use super::{RuleChange, RuleContext};
use crate::group::record::{ElectionState, GroupPhase, StandbyCluster};
use crate::group::transitions::begin;
use serde_json::json;
use shared::api::OperationOutcome;
use shared::event::EventKind;
use shared::ids::Epoch;
use shared::report::DataState;

/// Only a group that has never had data.
pub(super) fn followed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let (id, outside) = group.ids().find_map(|id| Some((id, group.outside_report(id)?)))?;
    if record.epoch != Epoch(0) {
        return None;
    }
    let mut next = record.clone();
    next.ticket = next.ticket.next();
    next.phase = GroupPhase::Following(StandbyCluster::outside(outside.of.clone()));
    let reason = format!("the cluster follows the outside primary at {}", outside.of);
    Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason).about(id)] })
}

/// The timelines of the copies get epochs.
pub(super) fn timelines_read(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    record.standby_cluster().filter(|cluster| cluster.is_outside)?;
    let copies = group.ids().filter_map(|id| {
        let DataState::Present { system_identifier } = group.report(id)?.data else { return None };
        let is_same = record.system_identifier.is_none_or(|own| own == system_identifier);
        is_same.then_some((system_identifier, group.outside_report(id)?.history.as_ref()?))
    });
    let (system, newest) = copies.max_by_key(|(_, history)| history.timeline)?;
    let mut next = record.clone();
    if !next.learn_timelines(newest) {
        return None;
    }
    (next.ticket, next.system_identifier) = (next.ticket.next(), Some(system));
    let reason = format!("the outside primary is on timeline {}", newest.timeline);
    let mut note = context.note(EventKind::Site, reason);
    note.timeline = Some(newest.timeline);
    Some(RuleChange { next, notes: vec![note] })
}

/// An operator has asked for the takeover. It is refused only after the keepers have had time to look again.
pub(super) fn taken_over(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let cluster = record.standby_cluster().filter(|cluster| cluster.is_outside)?;
    let (takeover, longest) = (cluster.takeover?, group.longest_copy());
    let doubt = group.why_outside_may_have_more();
    let Some((id, end)) = longest.filter(|_| doubt.is_none() || takeover.loss) else {
        if group.phase_ms() < group.timers.node_timeout_ms {
            return None;
        }
        let reason = match (doubt, longest) {
            (Some(why), Some(_)) => {
                format!("{why}; --allow-data-loss continues with the WAL that has arrived")
            }
            (None, _) | (_, None) => {
                "no node has a complete copy yet; see `pgtandem status`".to_owned()
            }
        };
        let mut next = record.clone();
        next.phase = GroupPhase::Following(StandbyCluster { takeover: None, ..cluster.clone() });
        next.finish(OperationOutcome::Refused, &reason, group.now);
        return Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason)] });
    };
    // The roles with which nodes fetch WAL from each other exist only after the promotion.
    let cannot_fetch = group.ids().collect();
    let mut next =
        begin(record, ElectionState { cannot_fetch, ..ElectionState::because(context.rule) });
    next.lineage.take_over(end.timeline, doubt.is_some());
    next.specs = vec![spec_of_replayed(group, id, end)];
    next.next_generation = next.next_generation.next();
    let (name, of) = (record.name_of(id), &cluster.of);
    let reason = if doubt.is_some() {
        format!(
            "{name} has the WAL of {of} up to {}; later commits there are given up: the operator accepted data loss",
            end.lsn
        )
    } else {
        format!(
            "the primary at {of} has shut down, and {name} has all its WAL up to {}: no commit is lost",
            end.lsn
        )
    };
    let mut note = context.phase_note(&next, reason).about(id);
    (note.lsn, note.timeline) = (Some(end.lsn), Some(end.timeline));
    let note = note.evidence(json!({ "data_loss_accepted": doubt.is_some() }));
    Some(RuleChange { next, notes: vec![note] })
}
