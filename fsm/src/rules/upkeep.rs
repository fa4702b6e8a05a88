//! Admissions, the end of a withheld election, and the states that nodes report.

use super::{RuleChange, RuleContext};
use crate::group::record::{GroupPhase, NodeRecord};
use shared::event::EventKind;
use shared::goal::CertifiedServers;
use shared::ids::NodeId;
use shared::report::DataState;

/// A phase in a change of the primary seldom takes longer than so many decisions.
const PHASE_IN_DECISIONS: u64 = 8;

/// Rules 2 and 11: a keeper without saved state, and a node whose data is being copied, needs a fresh ticket and its
/// own admission. So does a standby whose primary may have been set back without it (rule 19).
pub(super) fn readmission(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let stateless = context.group.ids().find_map(|id| stateless_keeper(context, id));
    let id = stateless.as_ref().map(|(id, _)| *id).or_else(|| unseen_standby(context))?;
    let mut next = record.clone();
    next.raise_ticket_above(record.ticket);
    let ticket = next.ticket;
    let node = next.nodes.get_mut(&id)?;
    node.admission = ticket;
    // Data is copied from the primary only (rule 10).
    node.cascade.upstream = None;
    let why = if let Some((_, keeper)) = stateless {
        node.stateless_keeper = Some(keeper);
        "its keeper has no assignment yet, or it has no complete copy of the data"
    } else {
        "it has been away since the monitor started, so its log is compared when it returns"
    };
    let reason = format!("{} gets a new admission: {why}", record.name_of(id));
    Some(RuleChange { next, notes: vec![context.note(EventKind::Node, reason).about(id)] })
}

/// A standby that neither streams nor has reported to this monitor, while the primary acknowledges commits. If the primary
/// and the monitor were restored from snapshots, nothing has shown that the standby has more (C40).
fn unseen_standby(context: &RuleContext<'_>) -> Option<NodeId> {
    let group = &context.group;
    let started = group.record.skipped.last()?.tickets.end;
    let is_unseen = |id: NodeId, node: &NodeRecord| {
        node.admission < started && node.cascade.upstream.is_none() && group.report(id).is_none()
    };
    let (primary, report) = context.group.fresh_primary()?;
    if !group.is_serving_primary(primary) || report.in_force.is_none() {
        return None;
    }
    let streams = |id: NodeId| report.replicas.iter().any(|row| row.node == id);
    let mut nodes = group.record.nodes.iter();
    nodes.find(|(id, node)| is_unseen(**id, node) && !streams(**id)).map(|(id, _)| *id)
}

/// A keeper process that needs an admission and does not have one yet.
fn stateless_keeper(context: &RuleContext<'_>, id: NodeId) -> Option<(NodeId, String)> {
    let report = context.group.report(id)?;
    let lacks_data = match report.data {
        DataState::Empty | DataState::Rebuilding => true,
        DataState::Present { .. } | DataState::Unusable => false,
    };
    let is_known = context.group.node(id)?.stateless_keeper.as_ref() == Some(&report.keeper);
    let is_stateless = report.accepted.is_none() || lacks_data;
    (is_stateless && !is_known).then(|| (id, report.keeper.clone()))
}

/// A node that has joined can follow once the primary's keeper has accepted an assignment that includes it.
pub(super) fn announced(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (primary, report) = context.group.fresh_primary()?;
    if !context.group.is_serving_primary(primary) {
        return None;
    }
    let is_known = |node: &NodeRecord| node.joined.is_some_and(|joined| report.revision >= joined);
    if !context.group.record.nodes.values().any(is_known) {
        return None;
    }
    let mut next = context.group.record.clone();
    let mut notes = Vec::new();
    for (id, node) in next.nodes.iter_mut().filter(|(_, node)| is_known(node)) {
        node.joined = None;
        let reason = if *id == primary {
            format!("{} has received its membership", node.name)
        } else {
            format!("{} can follow: the primary accepts it", node.name)
        };
        notes.push(context.note(EventKind::Node, reason).about(*id));
    }
    Some(RuleChange { next, notes })
}

/// Clears the note of the withheld election, so that the next failure during the pause gets its own event.
pub(super) fn withheld_is_over(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    record.paused.as_ref()?.withheld.as_ref()?;
    let (id, report) = context.group.fresh_primary()?;
    let runs = report.postgres.running && report.failed.is_none() && !report.leaving;
    let serves = runs && !context.group.is_primary_set_back();
    // Its last report may be recent although its host has failed.
    if context.withheld || !serves || !context.group.is_reporting(id) {
        return None;
    }
    let mut next = record.clone();
    next.paused.as_mut()?.withheld = None;
    let reason =
        format!("{} serves again: no election would be started any more", record.name_of(id));
    Some(RuleChange { next, notes: vec![context.note(EventKind::Paused, reason).about(id)] })
}

/// One decision for all nodes, so that many simultaneous changes cost only one transaction. Early in a phase that
/// writes wait for, it would hold up the next decision.
pub(super) fn node_state(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let changed = |(id, node): (&NodeId, &NodeRecord)| {
        group.report(*id).is_some_and(|report| report.state != node.reported_state)
    };
    let is_changing =
        group.record.phase == GroupPhase::Promoting || group.record.phase.election().is_some();
    let yields = is_changing && group.phase_ms() < group.view.decision_ms * PHASE_IN_DECISIONS;
    if yields || !group.record.nodes.iter().any(changed) {
        return None;
    }
    let mut next = group.record.clone();
    let mut notes = Vec::new();
    for (id, node) in &mut next.nodes {
        let Some(report) = group.report(*id).filter(|it| it.state != node.reported_state) else {
            continue;
        };
        let reason = format!("{} is now {}, was {}", node.name, report.state, node.reported_state);
        let mut note = context.note(EventKind::NodeState, reason).about(*id);
        note = note.change(node.reported_state.as_str(), report.state.as_str());
        note.timeline = report.postgres.timeline;
        note.lsn = report.postgres.lsn;
        notes.push(note);
        node.reported_state = report.state;
        node.state_changed_at = Some(group.now.wall);
    }
    Some(RuleChange { next, notes })
}

/// The members learn which servers they can verify.
pub(super) fn certified(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let mut next = None;
    let mut notes = Vec::new();
    for (id, node) in &record.nodes {
        let Some(report) = context.group.report(*id) else { continue };
        let certified = match &report.certificate {
            Some(served) => CertifiedServers {
                keeper: true,
                postgres: served.postgres.unwrap_or(node.certified.postgres),
            },
            None => CertifiedServers::default(),
        };
        if certified == node.certified {
            continue;
        }
        next.get_or_insert_with(|| record.clone()).nodes.get_mut(id)?.certified = certified;
        let reason = match certified {
            CertifiedServers { postgres: true, .. } => {
                format!("connections to {} are verified: its keeper and PostgreSQL", node.name)
            }
            CertifiedServers { keeper: true, .. } => {
                format!("connections to the keeper of {} are verified", node.name)
            }
            CertifiedServers { .. } => format!("connections to {} are not verified", node.name),
        };
        notes.push(context.note(EventKind::Node, reason).about(*id));
    }
    Some(RuleChange { next: next?, notes })
}
