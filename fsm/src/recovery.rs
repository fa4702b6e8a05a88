//! The way out of quarantine (docs/internals/safety.md, rule 14): rebuilds the record from the state that the keepers
//! have saved, or lists what is still missing.
//!
//! For each commit that may have been acknowledged, the new record must show which nodes have it, as the lost record
//! did. This is proved if all members have reported, or the primary and enough of its standbys (see `unproven`).
//! Numbers continue above all that the keepers have accepted.
//!
//! The keepers' state is merged in `recovery/state`; `rules` decides when a record is rebuilt.
//!
//! Let e be the newest epoch that a keeper has accepted. The members are the nodes that the newest assignment or the
//! record names. The system identifiers must be equal, the lineages must agree, and at most one node may be named as
//! the primary of e. The result must be a valid record.
//!
//! Case 1. *All members have reported, and P is the primary of e:* its newest assignment says so, it has verified its
//! promotion, is not sealed, and has its data. P continues as the primary. P has every acknowledged commit: those
//! before e since its election, those of e since it wrote them. No member has accepted a later epoch.
//!
//! - If P reports the spec of its newest assignment as in force, the record has only that spec. Its barrier has been
//!   passed, and P has accepted no later one. The lost monitor would have confirmed it (rule 9, step 4).
//! - If not, the record gets an asynchronous spec for *every* member, as if each might have acknowledged alone, so that
//!   an election needs all members. After these it gets the terms of P's newest assignment under a new generation. P
//!   applies them by rule 9. The barrier puts all that P has on its standbys, so the confirmation may drop the other
//!   specs.
//!
//! Case 2. *All members have reported, and there is no such P*, for instance since the monitor was lost during an
//! election. The monitor begins an election under a ticket above all others, with an asynchronous spec for every
//! member. All must be sealed, and the highest position wins (rule 5). A node in maintenance has to leave it for this
//! election. It may be the only one that has some commit, if the monitor that put it there had lost its record before.
//!
//! Case 3. *Members are missing*, P reports a spec with `required` of at least 1 as in force, and `required` of its
//! standbys stream and have as their newest assignment to follow P in e. The record becomes that of case 1 with the
//! spec in force. No node can have been elected after e: that needed the seal of P, or of more standbys than are left.
//! A sealed node stays sealed until it is assigned to follow in a later epoch. The monitor first waits for the missing
//! members for `node-timeout`. They stay in the record as the others describe them. When the keeper of such a member
//! reports:
//!
//! - if it has accepted no later epoch, only the ticket is raised above its own;
//! - if it has, the record goes back into quarantine until the member has sent its state;
//! - if its lineage is a different one, it gets no assignments.
//!
//! Case 4. Otherwise the quarantine continues. An operator can declare a member lost (`drop node --force`), with all
//! that only it has; an event records this. After a rescue that needs `--fenced`, since the member may go on under the
//! former monitors.
//!
//! Tickets, generations, node ids, operations and timelines continue above the highest that were reported, tickets and
//! operations by 10,000 more. An answer of the lost monitor that is still in a socket is then lower than all later
//! ones. A keeper sends its state only after it has accepted all answers that it has received, and it drops the calls
//! that were under way. Otherwise it could accept a spec afterwards that the record lacks.
//!
//! The monitor answers "dropped" only to a node whose id and secret are those of a dropped node. Outside quarantine it
//! rejects other unknown nodes, and their keepers continue with their last assignment. So an empty monitor never begins
//! a new cluster under an existing identity.

mod histories;
mod nodes;
mod state;
mod unknown;

pub(crate) use histories::given_up_with;
pub use state::{MissingEvidence, contradicts};
pub use unknown::unknown_assignment;

use crate::group::GroupSnapshot;
use crate::group::record::{ElectionState, GroupPhase, GroupRecord, SKIPPED_AT_START};
use crate::{Millis, Now};
use histories::TwoHistories;
use serde_json::{Value, json};
use shared::history::EpochStart;
use shared::ids::{Epoch, NodeId};
use shared::report::DataState;
use shared::spec::SyncSpec;
use state::{RecoveredState, ReportingKeeper};
use std::collections::BTreeSet;

/// How far the new tickets and command numbers are above the highest accepted one. An answer of the lost monitor that
/// is still in a socket must have a lower number than every later answer, even if that monitor was restarted several
/// times since a keeper last received one.
const GAP: u64 = 10 * SKIPPED_AT_START;

/// A record rebuilt from the keepers' saved state.
#[derive(Clone, Debug, PartialEq)]
pub struct RebuiltRecord {
    /// The new record, which is not in quarantine.
    pub record: GroupRecord,
    /// Members that have not reported and are only known from other nodes.
    pub absent: BTreeSet<NodeId>,
    /// The saved state of each keeper.
    pub evidence: Value,
}

/// Rebuilds the record from the keepers' state, or returns everything that is missing for it.
pub fn rebuild(group: &GroupSnapshot<'_>) -> Result<RebuiltRecord, Vec<MissingEvidence>> {
    let state = RecoveredState::merge(group)?;
    if let Some(histories) = TwoHistories::find(&state) {
        return Err(vec![histories.as_missing(&state)]);
    }
    let absent = state.absent();
    let is_later = |id: &NodeId| {
        let accepted = group.report(*id).and_then(|report| report.accepted);
        accepted.is_some_and(|accepted| accepted.epoch > state.epoch)
    };
    // Without its saved state, the new record would be too old again.
    if absent.iter().any(is_later) {
        return Err(vec![state.not_heard()]);
    }
    let record = match state.primary() {
        // No node of a standby cluster serves, whatever it was before (rule 21).
        _ if let Some(cluster) = state.standby_cluster() => {
            if !absent.is_empty() {
                return Err(vec![state.not_heard()]);
            }
            GroupRecord { phase: GroupPhase::Following(cluster), ..base(&state, group.now) }
        }
        Some(primary) => {
            let missing = if absent.is_empty() { None } else { unproven(&state, primary, group) };
            if let Some(missing) = missing {
                return Err(vec![missing]);
            }
            serve(&state, primary, group.now)
        }
        None if !absent.is_empty() => return Err(vec![state.not_heard()]),
        None if state.epoch == Epoch(0) => {
            GroupRecord { phase: GroupPhase::Forming, ..base(&state, group.now) }
        }
        None => elect(&state, group.now),
    };
    // The monitor could not store it.
    record.validate().map_err(|why| vec![state.damaged(&why)])?;
    Ok(RebuiltRecord { record, absent, evidence: evidence(&state) })
}

/// What is missing, while some members have not reported, to prove that no node other than this primary can have been
/// elected. The proof needs `required` of its standbys whose newest assignment is to follow it in its epoch, so that
/// they are not sealed. An election would have needed the seals of more standbys than the remaining ones, or the seal
/// of the primary. If such a standby still has a seal, it is from the decision that began the epoch: no election ends
/// in "follow" under its own ticket.
fn unproven(
    state: &RecoveredState<'_>,
    primary: &ReportingKeeper<'_>,
    group: &GroupSnapshot<'_>,
) -> Option<MissingEvidence> {
    let Some(spec) = primary.spec_in_force().filter(|spec| spec.required > 0) else {
        return Some(state.not_heard());
    };
    let timers = primary.saved.assignment.timers;
    let is_fresh = |keeper: &ReportingKeeper<'_>| {
        let evidence = group.view.nodes.get(&keeper.id);
        let reported_at = evidence.map_or(Millis(0), |evidence| evidence.reported_at);
        group.now.mono.since(reported_at) <= timers.fresh_report_ms()
    };
    let follows = |keeper: &&ReportingKeeper<'_>| {
        let assignment = &keeper.saved.assignment;
        spec.standbys.contains(&keeper.id)
            && assignment.epoch == state.epoch
            && assignment.goal.upstream() == Some(primary.id)
            && keeper.report.streaming
            && is_fresh(keeper)
    };
    let followers = state.keepers.values().filter(follows).count();
    if followers < spec.required || !is_fresh(primary) {
        return Some(state.not_heard());
    }
    // The other members may report soon. A record made from all of them is simpler than one without them.
    let waited = group.now.mono.since(group.view.watching_since);
    (waited < timers.node_timeout_ms).then(|| state.expected())
}

/// The primary continues to serve. It has every acknowledged commit: those of earlier epochs since its election, and
/// those of its own epoch since it wrote them. If the spec in force is known, the acknowledged commits are on its
/// standbys too, and later ones follow the same spec; the lost monitor would have confirmed it (rule 9, iv).
/// Otherwise each member may have acknowledged commits alone, until the primary has applied the same spec under a new
/// generation.
fn serve(state: &RecoveredState<'_>, primary: &ReportingKeeper<'_>, now: Now) -> GroupRecord {
    let mut next = base(state, now);
    next.primary = Some(primary.id);
    next.phase = GroupPhase::Promoting;
    if let Some(promoted) = &primary.saved.promoted {
        next.phase = GroupPhase::Serving;
        let entry = next.lineage.0.iter_mut().find(|entry| entry.epoch == promoted.epoch);
        if let Some(entry) = entry {
            entry.timeline = promoted.timeline;
            entry.start = Some(EpochStart { parent: promoted.parent, lsn: promoted.start });
        }
        next.lineage.learn(&promoted.ancestors);
    }
    if let Some(spec) = primary.spec_in_force() {
        next.specs = vec![spec.clone()];
        next.confirmed = Some(spec.generation);
        return next;
    }
    add_asynchronous_specs(&mut next, state);
    let mut terms = asynchronous_spec(&mut next, primary.id);
    if let Some(spec) = primary.saved.assignment.goal.spec() {
        let standbys = spec.standbys.iter().copied().filter(|id| next.nodes.contains_key(id));
        terms.standbys = standbys.collect();
        terms.required = spec.required.min(terms.standbys.len());
    }
    next.specs.push(terms);
    next
}

/// No node serves. All nodes are sealed under a ticket above every accepted one, and the best position wins (rule 5).
/// Each node may have acknowledged commits alone, so the seals of all nodes are needed, including nodes in
/// maintenance and nodes that have lost their data. The lost record showed that such nodes had left every spec; that
/// information is lost as well.
fn elect(state: &RecoveredState<'_>, now: Now) -> GroupRecord {
    let mut next = base(state, now);
    next.primary = state.elected();
    next.phase = GroupPhase::Electing(ElectionState::because("adopted"));
    add_asynchronous_specs(&mut next, state);
    next
}

/// Adds a spec for each node that may have acknowledged commits alone. One with another version has not served with the
/// present one.
fn add_asynchronous_specs(next: &mut GroupRecord, state: &RecoveredState<'_>) {
    let former = next.versions.former_systems.clone();
    let has_other_version = |id: &NodeId| {
        let data = state.keepers.get(id).map(|keeper| keeper.report.data);
        matches!(data, Some(DataState::Present { system_identifier }) if former.contains(&system_identifier))
    };
    for id in state.members.keys().copied().filter(|id| !has_other_version(id)) {
        let spec = asynchronous_spec(next, id);
        next.specs.push(spec);
    }
}

/// An asynchronous spec for a node, with its own generation.
fn asynchronous_spec(next: &mut GroupRecord, primary: NodeId) -> SyncSpec {
    let generation = next.next_generation;
    next.next_generation = generation.next();
    SyncSpec { generation, epoch: next.epoch, primary, required: 0, standbys: BTreeSet::new() }
}

/// The new record without a primary and without specs.
fn base(state: &RecoveredState<'_>, now: Now) -> GroupRecord {
    let mut next = state.record.clone();
    let reason = "cancelled: the monitor lost its record";
    next.finish(shared::api::OperationOutcome::Failed, reason, now);
    (next.quarantined, next.is_rescued) = (false, false);
    next.epoch = state.epoch;
    next.specs.clear();
    next.confirmed = None;
    next.lineage.clone_from(&state.lineage);
    next.system_identifier = state.system_identifier;
    next.ticket = state.highest_ticket().plus(GAP);
    next.next_generation = state.highest_generation().next();
    next.highest_timeline = state.highest_timeline();
    // Few keepers have received a command, but all have a ticket.
    let command = state.highest_command().saturating_add(GAP);
    next.next_operation = next.next_operation.max(command).max(next.ticket.0);
    // All keepers with earlier numbers have reported, or are expected to have such numbers.
    next.skipped.clear();
    nodes::restore_settings(&mut next, state, now);
    next.earlier_lease_ms = next.earlier_lease_ms.max(state.longest_lease_ms());
    nodes::restore_nodes(&mut next, state);
    next.versions = state.versions().clone();
    next.abandon_version_change();
    next
}

fn evidence(state: &RecoveredState<'_>) -> Value {
    let saved = state.keepers.values().map(|keeper| {
        let assignment = &keeper.saved.assignment;
        let saved = json!({
            "epoch": assignment.epoch,
            "ticket": assignment.order.ticket,
            "generation": assignment.order.generation,
            "goal": assignment.goal_state,
            "sealed": keeper.saved.sealed,
            "in_force": keeper.report.in_force,
        });
        (state.name_of(keeper.id), saved)
    });
    json!({ "offers": saved.collect::<serde_json::Map<_, _>>() })
}
