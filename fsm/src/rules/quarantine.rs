//! A record that cannot be trusted, the way out of quarantine, and members that report only after the record was
//! rebuilt (rule 14).

use super::{RuleChange, RuleContext};
use crate::group::record::GroupRecord;
use crate::recovery::{contradicts, rebuild, unknown_assignment};
use serde_json::json;
use shared::event::EventKind;

pub(super) fn record_is_old(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let (id, accepted) = unknown_assignment(record, context.group.view)?;
    let next = GroupRecord { quarantined: true, ..record.clone() };
    let reason = format!(
        "{} has accepted ticket {} and epoch {}, which this monitor never gave: its database is an old copy, and it decides nothing until the keepers have reported what they know",
        record.name_of(id),
        accepted.order.ticket,
        accepted.epoch
    );
    Some(RuleChange { next, notes: vec![context.note(EventKind::Monitor, reason).about(id)] })
}

/// The only rule that ends the quarantine.
pub(super) fn adopted(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    if !record.quarantined {
        return None;
    }
    let rebuilt = rebuild(&context.group).ok()?;
    let next = rebuilt.record;
    let outcome = match next.primary {
        Some(primary) if next.phase.election().is_none() => {
            format!("{} remains the primary of epoch {}", next.name_of(primary), next.epoch)
        }
        Some(_) | None => format!("a primary after epoch {} is to be elected", next.epoch),
    };
    let absent = if rebuilt.absent.is_empty() {
        String::new()
    } else {
        format!(
            "; without a report, and known only from the others: {}",
            next.names_of(&rebuilt.absent)
        )
    };
    let reason = format!("the record was rebuilt from what the keepers know: {outcome}{absent}");
    let note = context.note(EventKind::Monitor, reason).evidence(rebuilt.evidence);
    let note = note.change(record.ticket.to_string(), next.ticket.to_string());
    Some(RuleChange { next, notes: vec![note] })
}

/// A member reports that had not reported when the record was rebuilt. Numbers continue above the member's own.
pub(super) fn latecomer(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let mut absent = record.nodes.iter().filter(|(_, node)| node.absent).map(|(id, _)| *id);
    let (id, report) = absent.find_map(|id| {
        let report = group.report(id)?;
        if report.accepted.is_some() {
            let (_, saved) = group.view.saved(id)?;
            if contradicts(record, &saved.assignment).is_some() {
                return None;
            }
        }
        Some((id, report))
    })?;
    let mut next = record.clone();
    next.nodes.get_mut(&id)?.absent = false;
    // The keeper would treat a command with a lower number as already done.
    let newest = report.done.restart.max(report.done.copy);
    next.next_operation = next.next_operation.max(newest.saturating_add(1));
    if let Some(accepted) = report.accepted {
        let version = accepted.order;
        // The node has this number from the lost monitor, and the record already accounts for that.
        next.skipped.retain(|skipped| !skipped.contains(version));
        let generation = version.generation.next();
        next.next_generation = next.next_generation.max(generation);
        if version.ticket >= record.ticket {
            next.raise_ticket_above(version.ticket);
        }
    }
    let reason = format!(
        "{} reports for the first time since the monitor lost its record",
        record.name_of(id)
    );
    let note = context.note(EventKind::Node, reason).about(id);
    Some(RuleChange { next, notes: vec![note.evidence(json!({ "accepted": report.accepted }))] })
}
