//! A change of the primary, from the start of an election to the confirmed promotion.

use super::{RuleChange, RuleContext};
use crate::group::GroupSnapshot;
use crate::group::accepted_timeline::{DivergedTimeline, with_accepted_timelines};
use crate::group::detector::NodeHealth;
use crate::group::election::{ElectionChoice, covers, missing, witnesses};
use crate::group::eligibility::{NodeJob, has_data};
use crate::group::ranking::{CandidateRank, RankReason, rank};
use crate::group::record::{ElectionState, EventNote, GroupPhase, GroupRecord, OperationKind};
use crate::group::sync::strictest;
use crate::group::transitions::{begin, seal_all};
use serde_json::json;
use shared::api::OperationOutcome;
use shared::event::EventKind;
use shared::history::{EpochStart, LineageEntry};
use shared::ids::{NodeId, TimelineId};
use shared::lsn::LogPosition;
use shared::report::{DataState, NodeReport};
use shared::size::format_bytes;
use shared::span::format_ms;
use shared::upgrade::UpgradeStage;
use std::collections::{BTreeMap, BTreeSet};

/// The witnesses of an election, each with the end of its log.
type Witnesses = BTreeMap<NodeId, LogPosition>;

/// Why the drop of a node was cancelled.
const NEEDED: &str = "no other node can be the primary";

pub(super) fn drained(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let (primary, election) = draining_primary(record).filter(|(_, it)| !it.ends_turn())?;
    let position = context.group.view.sealed_position(primary, record.ticket)?;
    if super::upgrade::awaits_cascades(&context.group, position.lsn) {
        return None;
    }
    let next = seal_all(record, election);
    let reason = format!("{} has stopped, its log ends at {position}", record.name_of(primary));
    let mut note = context.phase_note(&next, reason).about(primary);
    note.lsn = Some(position.lsn);
    Some(RuleChange { next, notes: vec![note] })
}

pub(super) fn drain_given_up(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let (primary, election) = draining_primary(record)?;
    let name = record.name_of(primary);
    let timeout_ms = group.timers.drain_timeout_ms;
    let is_failover =
        record.operation.as_ref().is_some_and(|it| it.kind == OperationKind::Failover);
    let why = match group.health(primary) {
        NodeHealth::Dead(why) => format!("{name} died while it was stopping: {why}"),
        NodeHealth::Suspect
            if (is_failover || group.silence(primary).is_some())
                && !election.ends_turn()
                && group.prompt_successors().is_some() =>
        {
            format!("{name} was to stop, and its keeper does not report")
        }
        NodeHealth::Good
            if is_failover
                && context.group.phase_ms() >= group.timers.node_timeout_ms
                && group.prompt_successors().is_some() =>
        {
            format!("{name} has not stopped within node-timeout, and a failover waits no longer")
        }
        NodeHealth::Good | NodeHealth::Unknown | NodeHealth::Suspect => {
            if context.group.phase_ms().min(drain_stalled_ms(group, primary)) < timeout_ms {
                return None;
            }
            format!("{name} has not stopped within the drain timeout of {}", format_ms(timeout_ms))
        }
    };
    let mut next =
        seal_all(record, &ElectionState { without_primary: is_failover, ..election.clone() });
    // Until this point the standbys were assigned to follow under the current ticket (rule 2).
    next.ticket = next.ticket.next();
    let note = context.phase_note(&next, why).about(primary);
    Some(RuleChange { next, notes: vec![note] })
}

/// For how long the checkpoint or the shutdown of a primary has not advanced.
fn drain_stalled_ms(group: &GroupSnapshot<'_>, primary: NodeId) -> u64 {
    let stalled = group.view.nodes.get(&primary).and_then(|evidence| {
        let reported = evidence.report.as_ref()?.drain_stalled_ms?;
        Some(reported.saturating_add(group.now.mono.since(evidence.reported_at)))
    });
    stalled.unwrap_or(u64::MAX)
}

/// The primary that is being stopped so that another node can take over.
pub(super) fn draining_primary(record: &GroupRecord) -> Option<(NodeId, &ElectionState)> {
    let election = record.phase.election().filter(|election| election.drains())?;
    Some((record.primary?, election))
}

pub(super) fn elected(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (election, ElectionChoice::Elect { candidate, witnesses }) = context.choice()? else {
        return None;
    };
    let (group, candidate) = (&context.group, *candidate);
    let position = witnesses.get(&candidate).copied();
    let accepted = position.and_then(|own| with_accepted_timelines(group, candidate, own));
    let record = accepted.as_ref().unwrap_or(group.record);
    let mut next = with_new_epoch(group, record, candidate, witnesses);
    // If the node with the accepted timeline has left, no other log was given up in favor of that timeline.
    let is_loss_accepted = is_within_limit(group, election, witnesses)
        || election.loss().is_some() && election.timeline().is_some() == accepted.is_some();
    let lost_bytes = position.filter(|_| is_loss_accepted).and_then(|it| group.known_loss(it));
    next.lineage.0.last_mut()?.accepts_loss = is_loss_accepted;
    let name = record.name_of(candidate);
    let (given_up, reason) = if accepted.is_some() {
        let timeline = election.timeline().unwrap_or_default();
        let reason = format!(
            "{name} is elected with its data on timeline {timeline}: the operator accepted that timeline"
        );
        (Some(given_up_for_timeline(group, candidate)), reason)
    } else {
        let given_up = given_up_by(group, election, witnesses);
        let reason = match &given_up {
            Some(nodes) => format!(
                "{name} is elected although commits acknowledged by {} may be missing: {}",
                nodes.join(", "),
                why_lost_commits(group, election, lost_bytes)
            ),
            None => why_elected(group, &name, witnesses),
        };
        (given_up, reason)
    };
    let comparison = compare_with_next(context, election, candidate);
    let reason = comparison.iter().fold(reason, |reason, more| format!("{reason}; {more}"));
    let specs = record.specs.iter().map(|spec| record.describe_spec(spec));
    let mut evidence = json!({
        "cause": election.cause,
        "witnesses": named(record, witnesses),
        "specs": specs.collect::<Vec<_>>(),
        "data_loss_accepted": is_loss_accepted,
        "given_up": given_up,
    });
    if let (Some(fields), Some(bytes)) = (evidence.as_object_mut(), lost_bytes) {
        fields.insert("lost_bytes".to_owned(), bytes.into());
    }
    let mut note = context.phase_note(&next, reason).about(candidate).evidence(evidence);
    note.lsn = position.map(|position| position.lsn);
    note.timeline = next.present_timeline().map(|entry| entry.timeline);
    let mut notes = vec![note];
    notes.extend(passed_over(context, candidate));
    if record.nodes.get(&candidate).is_some_and(|node| node.dropping) {
        let reason = format!("{name} is not dropped: {NEEDED}");
        notes.push(context.note(EventKind::Operation, reason).about(candidate));
    }
    if let Some(spec) = next.newest_spec() {
        let reason = format!("the new primary starts with {}", next.describe_spec(spec));
        notes.push(context.note(EventKind::Sync, reason).about(candidate));
    }
    Some(RuleChange { next, notes })
}

/// Why the winner beat the next candidate, if there is one.
fn compare_with_next(
    context: &RuleContext<'_>,
    election: &ElectionState,
    winner: NodeId,
) -> Option<String> {
    let group = &context.group;
    let ranked = rank(group, election, &witnesses(group.record, group.view), context.tie_break);
    let (_, own) = ranked.iter().find(|(id, _)| *id == winner)?;
    let (next, other) = ranked.iter().find(|(id, _)| *id != winner)?;
    let next = group.record.name_of(*next);
    let why = if own > other {
        own.why_above(&next, other)
    } else {
        format!("{next} lacks WAL that it cannot fetch")
    };
    Some(format!("chosen over {next}: {why}"))
}

/// An event for each node that its candidate priority would have made the primary, but for its replay.
fn passed_over(context: &RuleContext<'_>, winner: NodeId) -> Vec<EventNote> {
    let group = &context.group;
    let positions = witnesses(group.record, group.view);
    let ranked = rank(group, &ElectionState::because(""), &positions, 0);
    let Some((_, own)) = ranked.iter().find(|(id, _)| *id == winner) else { return Vec::new() };
    let passed = ranked.iter().filter(|(_, other)| {
        other.priority > own.priority
            && own > other
            && own.reason_over(other) == RankReason::Overdue
    });
    let note = |(id, other): &(NodeId, CandidateRank)| {
        let reason = format!(
            "{} is passed over despite its candidate priority: it needs about {} s to replay its WAL, and max-replay-time is {}",
            group.record.name_of(*id),
            other.replay_s.0,
            format_ms(group.timers.max_replay_time_ms)
        );
        context.note(EventKind::Node, reason).about(*id)
    };
    passed.map(note).collect()
}

/// Rule 6: raises ticket and epoch, sets the primary, reserves a timeline and appends the start spec, all in one
/// change. No spec is dropped.
fn with_new_epoch(
    group: &GroupSnapshot<'_>,
    record: &GroupRecord,
    candidate: NodeId,
    witnesses: &Witnesses,
) -> GroupRecord {
    let mut next = record.clone();
    next.ticket = next.ticket.next();
    next.epoch = next.epoch.next();
    next.primary = Some(candidate);
    next.elected_at = witnesses.get(&candidate).copied();
    next.versions.upgrade.take_if(|upgrade| upgrade.stage == UpgradeStage::RollingBack);
    if let Some(node) = next.nodes.get_mut(&candidate).filter(|node| node.dropping) {
        node.dropping = false;
        node.orders.destroy = 0;
        if next.operation.as_ref().is_some_and(|operation| operation.target == Some(candidate)) {
            next.finish(OperationOutcome::Failed, NEEDED, group.now);
        }
    }
    reserve_timeline(&mut next, group);
    for node in next.nodes.values_mut() {
        node.admission = next.ticket;
        // A copy that has missed its election must not replace a witness of the next one.
        node.orders.restore = 0;
        // At the start of an epoch all nodes stream from the primary. A node moves to a standby after its log was
        // proved there.
        node.cascade.upstream = None;
        node.cascade.failed_attempts = 0;
    }
    let is_ready = |id: &NodeId| {
        !group.is_dead(*id)
            && next.quorum_standbys().any(|standby| standby == *id)
            && group.report(*id).is_some_and(|report| !report.leaving)
            && group.replay_ms(*id) <= group.replay_ms(candidate)
            && follows_at_once(record, *id, candidate, witnesses)
    };
    let ready: BTreeSet<_> = witnesses.keys().copied().filter(is_ready).collect();
    let spec = strictest(&next, candidate, lasting(&next, candidate, ready));
    next.next_generation = next.next_generation.next();
    next.specs.push(spec);
    next.phase = GroupPhase::Promoting;
    next
}

/// Leaves out the nodes that will move to another standby soon, if the remaining ones are enough.
fn lasting(
    record: &GroupRecord,
    candidate: NodeId,
    standbys: BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let primary = Some(candidate);
    let stay = standbys.iter().copied().filter(|id| record.is_direct_below(primary, *id));
    let stay: BTreeSet<_> = stay.collect();
    let enough = record.number_sync_standbys_below(primary).max(1);
    if stay.len() >= enough { stay } else { standbys }
}

/// Whether a witness can stream from the candidate without a rewind. A former primary does not count, since it was
/// stopped and needs time to start.
fn follows_at_once(
    record: &GroupRecord,
    id: NodeId,
    candidate: NodeId,
    witnesses: &Witnesses,
) -> bool {
    let (Some(own), Some(new)) = (witnesses.get(&id), witnesses.get(&candidate)) else {
        return false;
    };
    own <= new && record.lineage.is_prefix(*own, new.epoch)
}

/// Rule 8: the only place that assigns timeline numbers. The number is above all that were reserved or seen. One is left
/// out unless WAL is streamed: `pg_promote` run by hand takes the number after the node's own, which is then never
/// assigned here. Two sites use different numbers.
fn reserve_timeline(next: &mut GroupRecord, group: &GroupSnapshot<'_>) {
    let reports = group.view.nodes.values().filter_map(|evidence| evidence.report.as_ref());
    let seen = reports.filter_map(|report| report.postgres.timeline).max().unwrap_or_default();
    let highest = next.highest_timeline.max(seen);
    let consecutive = if group.is_streamed() && next.site.is_none() { next.primary } else { None };
    let free = TimelineId(highest.0.saturating_add(if consecutive.is_some() { 1 } else { 2 }));
    next.highest_timeline = next.site.as_ref().map_or(free, |site| site.own_timeline(free));
    let entry = LineageEntry::reserved(next.epoch, next.highest_timeline);
    next.lineage.0.push(LineageEntry { consecutive, elected_at: next.elected_at, ..entry });
}

/// Whether an election has no proof, and rests on `max-data-loss`.
fn is_within_limit(group: &GroupSnapshot<'_>, election: &ElectionState, proof: &Witnesses) -> bool {
    election.loss().is_none() && group.loss_limit().is_some() && !covers(&group.record.specs, proof)
}

/// The nodes whose logs are given up by an election with accepted data loss. A node that was elected only by the
/// numbers of its log may itself lack data that it had before.
fn given_up_by(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    proof: &Witnesses,
) -> Option<Vec<String>> {
    if election.loss().is_none() && !is_within_limit(group, election, proof) {
        return None;
    }
    let rolls_back = group.record.versions.at(UpgradeStage::RollingBack).is_some();
    if rolls_back && !group.record.has_elected_since_upgrade() {
        return None;
    }
    let proven = witnesses(group.record, group.view);
    let proof = proof.iter().filter(|(id, _)| proven.contains_key(id));
    let given_up = missing(group.record, &proof.map(|(id, position)| (*id, *position)).collect());
    let names = given_up.iter().map(|id| group.record.name_of(*id));
    (!given_up.is_empty()).then(|| names.collect())
}

/// The nodes whose logs contain more than the accepted timeline.
fn given_up_for_timeline(group: &GroupSnapshot<'_>, candidate: NodeId) -> Vec<String> {
    let diverged = group.diverged_timelines();
    let own = diverged.iter().find(|timeline| timeline.node == candidate);
    let Some(fork) = own.and_then(DivergedTimeline::fork) else { return Vec::new() };
    let given_up = group.logs_behind_fork(candidate, fork);
    given_up.into_iter().map(|log| log.node.to_string()).collect()
}

fn why_lost_commits(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    lost_bytes: Option<u64>,
) -> String {
    let (None, Some(limit)) = (election.loss(), group.loss_limit()) else {
        return "the operator accepted data loss".to_owned();
    };
    format!(
        "it lacks {} of the reported WAL, and may lack what was written after the last report; max-data-loss is {limit}",
        format_bytes(lost_bytes.unwrap_or_default())
    )
}

fn why_elected(group: &GroupSnapshot<'_>, name: &str, witnesses: &Witnesses) -> String {
    let commits = match group.weak_commits() {
        None => "every acknowledged commit".to_owned(),
        Some(why) => format!("every commit that waited for a standby ({why})"),
    };
    let sealed = witnesses.keys().copied().collect();
    format!(
        "{name} is elected: the sealed logs of {} contain {commits}, and {name} has all of it",
        group.record.names_of(&sealed)
    )
}

fn named(record: &GroupRecord, witnesses: &Witnesses) -> serde_json::Value {
    witnesses.iter().map(|(id, position)| (record.name_of(*id), json!(position))).collect()
}

pub(super) fn fast_forward(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (election, ElectionChoice::Forward { candidate, source, target }) = context.choice()?
    else {
        return None;
    };
    let (election, candidate, source) = (election.clone(), *candidate, *source);
    let phase = GroupPhase::Forwarding { election, candidate, source, target: *target };
    if context.group.record.phase == phase {
        return None;
    }
    let next = GroupRecord { phase, ..context.group.record.clone() };
    let reason = format!(
        "{} is the best candidate and first fetches the log that it lacks from {}, up to {target}",
        next.name_of(candidate),
        next.name_of(source),
    );
    let mut note = context.phase_note(&next, reason).about(candidate);
    note.lsn = Some(target.lsn);
    Some(RuleChange { next, notes: vec![note] })
}

pub(super) fn fast_forward_given_up(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let GroupPhase::Forwarding { candidate, source, target, .. } = &group.record.phase else {
        return None;
    };
    let (election, ElectionChoice::Wait(_)) = context.choice()? else { return None };
    // While it fetches WAL, the candidate is not sealed at a position. That alone is no reason to abandon the
    // election.
    let is_able = |id| !group.is_dead(id) && group.report(id).is_some_and(has_data);
    // The source loses its position if it is promoted by hand, and then sends no WAL.
    let has_wal = !group.is_sealed(*source)
        || group.view.sealed_position(*source, group.record.ticket) >= Some(*target);
    // The election may need this candidate as a witness. The last one keeps trying.
    let is_untried = |id: NodeId| {
        !election.cannot_fetch.contains(&id) && group.is_eligible(id, NodeJob::Candidate)
    };
    let gives_way = election.cannot_fetch.contains(candidate) && group.ids().any(is_untried);
    if is_able(*candidate) && is_able(*source) && has_wal && !gives_way {
        return None;
    }
    let phase = GroupPhase::Electing(election.clone());
    let next = GroupRecord { phase, ..group.record.clone() };
    let reason = format!(
        "{} cannot fetch from {} any more",
        next.name_of(*candidate),
        next.name_of(*source)
    );
    let note = context.phase_note(&next, reason).about(*candidate);
    Some(RuleChange { next, notes: vec![note] })
}

/// The end of rule 6: writes the lineage entry with the actual start of the timeline, from the candidate's report.
pub(super) fn promoted(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let (primary, report) = candidate_report(context)?;
    let promoted = report.promoted.as_ref().filter(|promoted| promoted.epoch == record.epoch)?;
    let mut next = record.clone();
    let entry = next.lineage.0.iter_mut().find(|entry| entry.epoch == record.epoch)?;
    if record.is_first_epoch() {
        entry.timeline = promoted.timeline;
        next.highest_timeline = promoted.timeline;
    } else if entry.timeline != promoted.timeline {
        return None;
    }
    entry.start = Some(EpochStart { parent: promoted.parent, lsn: promoted.start });
    next.lineage.learn(&promoted.ancestors);
    if next.system_identifier.is_none()
        && let DataState::Present { system_identifier } = report.data
    {
        next.system_identifier = Some(system_identifier);
    }
    next.phase = GroupPhase::Serving;
    let reason = format!(
        "{} is the primary of epoch {} on timeline {}",
        record.name_of(primary),
        record.epoch,
        promoted.timeline
    );
    let mut note = context.phase_note(&next, reason).about(primary);
    note.timeline = Some(promoted.timeline);
    note.lsn = Some(promoted.start);
    Some(RuleChange { next, notes: vec![note] })
}

fn candidate_report<'a>(context: &RuleContext<'a>) -> Option<(NodeId, &'a NodeReport)> {
    let group = &context.group;
    Some((group.record.primary?, group.primary_report()?))
}

pub(super) fn candidate_lost(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    // The first primary of a group has no alternative.
    if record.is_first_epoch() {
        return None;
    }
    let candidate = record.primary?;
    let why = why_lost(&context.group, candidate)?;
    let reason = format!("{} was elected and is lost: {why}", record.name_of(candidate));
    Some(elect_another(context, candidate, reason))
}

fn why_lost(group: &GroupSnapshot<'_>, candidate: NodeId) -> Option<String> {
    if let NodeHealth::Dead(why) = group.health(candidate) {
        return Some(why);
    }
    let report = group.report(candidate)?;
    if let Some(failed) = &report.failed {
        return (!group.rests_between_attempts()).then(|| failed.clone());
    }
    match report.data {
        DataState::Present { .. } => without_keeper(group, candidate),
        DataState::Empty | DataState::Rebuilding | DataState::Unusable => {
            Some("its data directory has no complete cluster".to_owned())
        }
    }
}

/// Why a new primary does not accept writes although its PostgreSQL runs: only its keeper can promote it and
/// configure its synchronous standbys, and the keeper does not report.
pub(super) fn without_keeper(group: &GroupSnapshot<'_>, primary: NodeId) -> Option<String> {
    let silence_ms = group.silence(primary)?;
    let is_replaced = !group.record.has_taken_writes() && group.could_replace_primary();
    is_replaced.then(|| format!("its keeper has not reported for {}", format_ms(silence_ms)))
}

/// The timeline reserved for the candidate stays reserved. Its spec must still be covered, since the hook may
/// meanwhile have agreed.
pub(super) fn candidate_refused(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let (candidate, report) = candidate_report(context)?;
    // Only a refusal in the current epoch counts.
    report.accepted.filter(|accepted| accepted.epoch == record.epoch)?;
    let why = report.vetoes.as_deref()?;
    // Without another candidate the hook is run again, which needs no election.
    if !context.group.could_elect_another() {
        return None;
    }
    let name = record.name_of(candidate);
    let reason =
        format!("{name} was elected, but its pre_promote hook rejects the promotion: {why}");
    let mut change = elect_another(context, candidate, reason);
    let evidence = json!({ "candidate": name, "why": why });
    change.notes = change.notes.into_iter().map(|it| it.evidence(evidence.clone())).collect();
    Some(change)
}

pub(super) fn candidate_stands_still(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    if group.record.is_first_epoch() || group.record.has_taken_writes() {
        return None;
    }
    let candidate = group.record.primary?;
    let why = group.standstill(candidate, group.has_better_candidate())?;
    let reason = format!("{} was elected and gives way: {why}", group.record.name_of(candidate));
    group.has_enough_voters().then(|| elect_another(context, candidate, reason))
}

/// Begins another election. If an operator requested this candidate, the operation ends with the reason.
pub(super) fn elect_another(
    context: &RuleContext<'_>,
    candidate: NodeId,
    reason: String,
) -> RuleChange {
    let mut next = begin(context.group.record, ElectionState::because(context.rule));
    if let Some(operation) = next.operation.as_mut().filter(|it| it.target == Some(candidate)) {
        operation.refused = Some(reason.clone());
    }
    let note = context.phase_note(&next, reason).about(candidate);
    RuleChange { next, notes: vec![note] }
}
