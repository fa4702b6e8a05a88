//! Elections (rules 5 and 6): which nodes are witnesses, whether they cover every spec that may be in force, and
//! which candidate wins. The order of the candidates is in `ranking`.

use super::accepted_timeline;
use super::choice::choose_with_loss;
pub use super::choice::{ElectionChoice, ElectionWait};
use super::eligibility::{NodeJob, disk_full, has_data, has_old_data, silent};
use super::loss_limit;
use super::positions::{is_set_back, min_position};
use super::ranking::{CandidateRank, candidacy, rank};
use super::record::{ElectionKind, ElectionState, GroupPhase, GroupRecord};
use super::snapshot::GroupSnapshot;
use super::upgrade;
use super::view::GroupView;
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use shared::spec::SyncSpec;
use std::collections::{BTreeMap, BTreeSet};

/// Whether the witnesses satisfy every spec of the record (rule 5): each is covered, or some witness
/// has a record of a later epoch.
pub fn covers(specs: &[SyncSpec], witnesses: &BTreeMap<NodeId, LogPosition>) -> bool {
    let set: BTreeSet<_> = witnesses.keys().copied().collect();
    let newest = witnesses.values().map(|position| position.epoch).max();
    specs.iter().all(|spec| spec.is_covered_by(&set) || newest > Some(spec.epoch))
}

/// The nodes that would complete `have`, so that it covers every spec.
pub fn missing(record: &GroupRecord, have: &BTreeMap<NodeId, LogPosition>) -> BTreeSet<NodeId> {
    let set: BTreeSet<_> = have.keys().copied().collect();
    let newest = have.values().map(|position| position.epoch).max();
    let uncovered =
        record.specs.iter().filter(|spec| !spec.is_covered_by(&set) && newest <= Some(spec.epoch));
    let named = uncovered.flat_map(|spec| spec.standbys.iter().copied().chain([spec.primary]));
    named.filter(|id| !set.contains(id)).collect()
}

/// The nodes sealed in this election, with their positions; dead ones too, since a seal is durable.
pub fn witnesses(record: &GroupRecord, view: &GroupView) -> BTreeMap<NodeId, LogPosition> {
    let mut witnesses = BTreeMap::new();
    for id in record.nodes.keys() {
        if let Some(position) = view.sealed_position(*id, record.ticket)
            && !is_set_back(record, view, *id, position)
            && !record.lineage.is_rejected(position.epoch)
        {
            witnesses.insert(*id, position);
        }
    }
    witnesses
}

/// A candidate with the witnesses that support it.
struct CandidateProof {
    candidate: NodeId,
    /// The witnesses whose logs it contains completely.
    witnesses: BTreeMap<NodeId, LogPosition>,
}

impl GroupSnapshot<'_> {
    /// Whether an election without the current primary would find enough witnesses and a candidate among the live
    /// nodes. Otherwise none is begun, since sealing stops all writes.
    pub fn could_replace_primary(&self) -> bool {
        self.could_elect(None)
    }

    /// The same for an election in which an operator names a node, whatever its candidate priority.
    pub(crate) fn could_elect(&self, preferred: Option<NodeId>) -> bool {
        // A primary that is only slow to start would be stopped for nodes that may still be cut off.
        let own = self.record.primary.and_then(|id| self.report(id));
        if own.is_some_and(|report| report.failed.is_some()) {
            return self.could_elect_by_reporting_nodes(preferred);
        }
        self.could_elect_among(&self.successors(), preferred)
    }

    /// Whether an election could end without the silent nodes, even those that do not count as dead.
    pub(crate) fn could_elect_by_reporting_nodes(&self, preferred: Option<NodeId>) -> bool {
        let mut successors = self.successors();
        successors.retain(|id, _| !self.is_unheard(*id));
        self.could_elect_among(&successors, preferred)
    }

    /// Whether the reports of a keeper have ended, even if an overload excuses that.
    pub(crate) fn is_unheard(&self, id: NodeId) -> bool {
        self.silence(id).is_some() || silent(self, id).is_some()
    }

    fn could_elect_among(
        &self,
        successors: &BTreeMap<NodeId, LogPosition>,
        preferred: Option<NodeId>,
    ) -> bool {
        // With a full disk the next primary would fail for the same reason and be replaced as well.
        let needs_space = self.is_primary_short_of_space();
        let has_candidate = successors.keys().any(|id| {
            let is_asked_for = preferred.is_none_or(|wanted| wanted == *id);
            let is_of_use = !needs_space || disk_full(self, *id).is_none();
            is_asked_for && is_of_use && self.is_eligible(*id, candidacy(*id, preferred))
        });
        has_candidate && self.suffice(successors)
    }

    /// Whether an election would find enough witnesses and a candidate other than the elected node, whose hook
    /// refuses. The elected node still counts as a witness.
    pub(crate) fn could_elect_another(&self) -> bool {
        let voters = self.voters();
        let is_another = |id: NodeId| {
            Some(id) != self.record.primary && self.is_eligible(id, NodeJob::Candidate)
        };
        voters.keys().any(|id| is_another(*id)) && self.suffice(&voters)
    }

    /// Whether another node would rank above the elected one in a further election.
    pub(crate) fn has_better_candidate(&self) -> bool {
        let ranked = rank(self, &ElectionState::because(""), &self.voters(), 0);
        ranked.first().is_some_and(|(id, _)| Some(*id) != self.record.primary)
    }

    /// Whether the live nodes, with the primary, are enough witnesses for an election.
    pub(crate) fn has_enough_voters(&self) -> bool {
        self.suffice(&self.voters())
    }

    /// Whether the primary is alive but has no disk space for writes.
    pub(crate) fn is_primary_short_of_space(&self) -> bool {
        let is_short = |id| !self.is_dead(id) && disk_full(self, id).is_some();
        self.record.primary.is_some_and(is_short)
    }

    /// The nodes that would take part in an election without the current primary, with their expected positions.
    pub(crate) fn successors(&self) -> BTreeMap<NodeId, LogPosition> {
        let mut voters = self.voters();
        if let Some(primary) = self.record.primary {
            voters.remove(&primary);
        }
        voters
    }

    /// The nodes that would take part in an election, with their expected positions.
    fn voters(&self) -> BTreeMap<NodeId, LogPosition> {
        let present = self.ids().filter(|id| self.takes_part(*id));
        present.filter_map(|id| Some((id, self.last_position(id)?))).collect()
    }

    /// Whether a node reports, and is neither in maintenance nor delayed. Maintenance begins once no commit waits for it.
    pub(crate) fn takes_part(&self, id: NodeId) -> bool {
        self.report(id).is_some()
            && !self.is_dead(id)
            && self.node(id).is_some_and(|it| !it.maintenance || self.record.is_sync_member(id))
            && !self.record.is_delayed(id)
    }

    /// A live node that takes no part, and has more WAL than each one that does.
    pub(crate) fn bystander_with_more(&self) -> Option<NodeId> {
        let most = self.voters().into_values().max()?;
        self.ids().find(|id| {
            !self.is_dead(*id)
                && !self.record.versions.keeps(*id)
                && self.last_position(*id) > Some(most)
        })
    }

    /// The expected position of a node that is not sealed yet.
    pub(crate) fn last_position(&self, id: NodeId) -> Option<LogPosition> {
        let has_old_data = self.report(id).is_some_and(has_old_data);
        let known = || min_position(self.record, self.view, id).filter(|_| has_old_data);
        self.reported_position(id).or_else(known).or_else(|| self.elected_position(id))
    }

    /// During its promotion a node reports no position.
    fn elected_position(&self, id: NodeId) -> Option<LogPosition> {
        let record = self.record;
        let is_promoting = record.phase == GroupPhase::Promoting && record.primary == Some(id);
        self.report(id)
            .filter(|it| is_promoting && has_data(it) && !it.behind)
            .and(record.elected_at)
    }

    fn reported_position(&self, id: NodeId) -> Option<LogPosition> {
        let report = self.report(id).filter(|report| has_data(report) && !report.behind)?;
        let timeline = report.postgres.timeline?;
        let entry = self.record.lineage.0.iter().find(|entry| entry.timeline == timeline)?;
        let is_proven = entry.accepted.is_none_or(|node| node == id);
        let position = self.expected_end(id)?;
        (is_proven && !self.is_set_back(id, position)).then_some(position)
    }

    /// Whether the election may wait for WAL that a node cannot send yet: for as long as it replays, and otherwise for
    /// a limited time. A monitor that has just started knows nothing of it.
    fn is_worth_waiting_for(&self, id: NodeId) -> bool {
        let is_early = self.phase_ms() < self.timers.drain_timeout_ms;
        match self.report(id) {
            Some(report) => {
                let replays = report.backlog.is_some() && self.silence(id).is_none();
                self.takes_part(id) && (is_early || replays)
            }
            None => is_early && !self.is_dead(id),
        }
    }

    /// Whether a node has to replay before it accepts connections.
    fn is_recovering(&self, id: NodeId) -> bool {
        self.report(id).is_some_and(|report| !report.postgres.running && report.backlog.is_some())
    }
}

/// Computes the current result of the election.
pub fn choose(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    tie_break: u64,
) -> ElectionChoice {
    let witnesses = witnesses(group.record, group.view);
    if let Some(choice) = upgrade::choose(group, election, &witnesses) {
        return choice;
    }
    let unanswered = unanswered(group, &witnesses);
    choose_without_primary(group, election, &witnesses, &unanswered, tie_break)
        .unwrap_or_else(|| choose_among(group, election, &witnesses, unanswered, tie_break))
}

/// A primary that could not serve has the longest log, so it would win again, or be asked for WAL that it cannot send.
/// It is left out like a dead one; `None` if the others need it after all.
fn choose_without_primary(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    witnesses: &BTreeMap<NodeId, LogPosition>,
    unanswered: &BTreeSet<NodeId>,
    tie_break: u64,
) -> Option<ElectionChoice> {
    if !election.without_primary || election.loss().is_some() {
        return None;
    }
    let old = group.record.primary.filter(|old| election.preferred != Some(*old))?;
    if group.may_attract_clients(old) {
        return Some(ElectionChoice::Wait(ElectionWait::Lease));
    }
    let (mut witnesses, mut unanswered) = (witnesses.clone(), unanswered.clone());
    witnesses.remove(&old);
    unanswered.remove(&old);
    let choice = choose_among(group, election, &witnesses, unanswered.clone(), tie_break);
    if !matches!(choice, ElectionChoice::Wait(_)) {
        return Some(choice);
    }
    // A candidate has no position while it fetches WAL, however long that takes.
    let may_wait = matches!(group.record.phase, GroupPhase::Forwarding { .. })
        || group.now.mono.since(group.view.phase_since) < group.timers.node_timeout_ms;
    (may_wait && !unanswered.is_empty())
        .then_some(ElectionChoice::Wait(ElectionWait::Answers(unanswered)))
}

fn choose_among(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    witnesses: &BTreeMap<NodeId, LogPosition>,
    unanswered: BTreeSet<NodeId>,
    tie_break: u64,
) -> ElectionChoice {
    let best = best(group, election, witnesses, tie_break);
    let grace_ms = grace_ms(group, election, &best, &unanswered);
    // Old data and a node that has given way are the last choice, however long a fetch from them takes.
    let is_last_choice = matches!(&best, ElectionChoice::Elect { candidate, .. }
        if group.report(*candidate).is_some_and(has_old_data) || group.has_given_way(*candidate));
    let fetches = matches!(&group.record.phase, GroupPhase::Forwarding { candidate, .. }
        if unanswered.contains(candidate) && !election.cannot_fetch.contains(candidate));
    let is_early = group.now.mono.since(group.view.phase_since) < grace_ms;
    if is_last_choice && fetches || is_early && !unanswered.is_empty() {
        return ElectionChoice::Wait(ElectionWait::Answers(unanswered));
    }
    best
}

/// How long to wait for live nodes that have not answered. If an operator requested a change of the primary, or a
/// certain node, it is better to wait for a node that is slow to be sealed than to elect the old primary, or another
/// node.
fn grace_ms(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    best: &ElectionChoice,
    unanswered: &BTreeSet<NodeId>,
) -> u64 {
    let is_old_primary = match best {
        ElectionChoice::Elect { candidate, .. } => group.record.primary == Some(*candidate),
        ElectionChoice::Forward { .. } | ElectionChoice::Wait(_) => false,
    };
    let lacks_preferred = election.preferred.is_some_and(|node| unanswered.contains(&node));
    if election.planned && (is_old_primary || lacks_preferred) {
        group.timers.node_timeout_ms.max(group.timers.election_grace_ms)
    } else {
        group.timers.election_grace_ms
    }
}

/// The live nodes that have not answered. A former primary that is sealed counts as answered even before its position
/// is established: the election need not wait for it. In an upgrade it has a position as soon as the others.
fn unanswered(
    group: &GroupSnapshot<'_>,
    witnesses: &BTreeMap<NodeId, LogPosition>,
) -> BTreeSet<NodeId> {
    let can_answer = |id: NodeId| {
        let has_position =
            group.report(id).is_some_and(|it| has_data(it) && !it.behind && !it.old_data);
        let is_switching =
            group.record.versions.upgrade.is_some() && !group.record.has_elected_since_upgrade();
        let is_former = group.record.primary == Some(id) && group.is_sealed(id) && !is_switching;
        group.takes_part(id) && has_position && !is_former
    };
    group.ids().filter(|id| !witnesses.contains_key(id) && can_answer(*id)).collect()
}

/// The result of the election with the witnesses available.
fn best(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    witnesses: &BTreeMap<NodeId, LogPosition>,
    tie_break: u64,
) -> ElectionChoice {
    if let Some(choice) = accepted_timeline::choose(group, election, witnesses) {
        return choice;
    }
    let mut second_best = None;
    let mut without_proof = Vec::new();
    for (candidate, rank) in rank(group, election, witnesses, tie_break) {
        if !election.cannot_fetch.contains(&candidate)
            && let Some((source, target)) = best_source(group, witnesses, &rank)
        {
            return ElectionChoice::Forward { candidate, source, target };
        }
        let proof = proof_of(witnesses, candidate, &rank);
        if !covers(&group.record.specs, &proof.witnesses) {
            let sources = recovering_sources(group, election, witnesses, &proof);
            if !sources.is_empty() {
                return ElectionChoice::Wait(ElectionWait::Answers(sources));
            }
            without_proof.push(proof);
        } else if is_furthest(group, witnesses, &proof) {
            return ElectionChoice::Elect { candidate, witnesses: proof.witnesses };
        } else {
            second_best.get_or_insert(proof);
        }
    }
    // A live node has more WAL, but cannot be a source or a candidate. The additional WAL contains no acknowledged
    // commit, since the proof is complete without that node.
    if let Some(CandidateProof { candidate, witnesses }) = second_best {
        return ElectionChoice::Elect { candidate, witnesses };
    }
    if let Some(choice) = without_proof.iter().find_map(|it| within_limit(group, election, it)) {
        return choice;
    }
    let without_proof = without_proof.into_iter().next();
    if let Some(choice) = best_with_loss(group, election, without_proof, tie_break) {
        return choice;
    }
    if covers(&group.record.specs, witnesses) {
        return ElectionChoice::Wait(ElectionWait::Candidate);
    }
    ElectionChoice::Wait(ElectionWait::Witnesses(missing(group.record, witnesses)))
}

/// The witnesses whose logs are contained in the candidate's log.
fn proof_of(
    witnesses: &BTreeMap<NodeId, LogPosition>,
    candidate: NodeId,
    rank: &CandidateRank,
) -> CandidateProof {
    let contained = witnesses.iter().filter(|(_, position)| **position <= rank.position);
    CandidateProof { candidate, witnesses: contained.map(|(id, it)| (*id, *it)).collect() }
}

/// Whether no living witness has more than the candidate. No election waits for a crash recovery that it does not need.
fn is_furthest(
    group: &GroupSnapshot<'_>,
    witnesses: &BTreeMap<NodeId, LogPosition>,
    proof: &CandidateProof,
) -> bool {
    let mut further = witnesses.keys().filter(|id| !proof.witnesses.contains_key(id));
    !further.any(|id| !group.is_dead(*id) && !group.is_recovering(*id))
}

/// The witnesses that have more WAL than the candidate, and can send it after their crash recovery. They could not take
/// writes any earlier themselves.
fn recovering_sources(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    witnesses: &BTreeMap<NodeId, LogPosition>,
    proof: &CandidateProof,
) -> BTreeSet<NodeId> {
    let may_wait = !election.cannot_fetch.contains(&proof.candidate);
    let own = if may_wait { witnesses.get(&proof.candidate) } else { None };
    let is_source = |(id, ahead): &(&NodeId, &LogPosition)| {
        let is_able = group.is_worth_waiting_for(**id) && group.report(**id).is_some_and(has_data);
        let continues = |own| *ahead > own && can_fetch(group.record, *own, **ahead);
        // Old data and a node that has given way are the last choice, so their start is awaited.
        let starts = group.report(**id).is_some_and(|it| {
            let is_last_choice = it.old_data || group.has_given_way(**id) && it.failed.is_none();
            is_last_choice && !it.postgres.running
        });
        let recovers = election.loss().is_none() && group.is_recovering(**id);
        is_able && (starts || recovers) && own.is_some_and(continues)
    };
    witnesses.iter().filter(is_source).map(|(id, _)| *id).collect()
}

/// The most advanced live witness with more WAL than the candidate, if the candidate's log is a prefix of that
/// witness's log, so that the candidate can fetch the rest.
fn best_source(
    group: &GroupSnapshot<'_>,
    witnesses: &BTreeMap<NodeId, LogPosition>,
    rank: &CandidateRank,
) -> Option<(NodeId, LogPosition)> {
    let own = rank.position;
    // A delayed standby cannot send a timeline that its replay has not reached.
    let can_send = |id: NodeId| {
        !group.is_dead(id)
            && !group.record.is_delayed(id)
            && group.report(id).is_some_and(|report| report.postgres.running)
    };
    let ahead = witnesses.iter().filter(|(id, ahead)| **ahead > own && can_send(**id));
    let continues = ahead.filter(|(_, ahead)| can_fetch(group.record, own, **ahead));
    continues.max_by_key(|(_, ahead)| **ahead).map(|(id, ahead)| (*id, *ahead))
}

/// On an accepted timeline only the log of the accepted node has a position, so a node that fetched it would lose its own.
fn can_fetch(record: &GroupRecord, own: LogPosition, ahead: LogPosition) -> bool {
    let lineage = &record.lineage;
    lineage.is_prefix(own, ahead.epoch)
        && lineage.entry(ahead.epoch).is_none_or(|it| it.accepted.is_none())
}

/// The choice without proof, if `max-data-loss` allows it. It waits for a standby that is about to send more.
fn within_limit(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    proof: &CandidateProof,
) -> Option<ElectionChoice> {
    let choice = loss_limit::choose(group, election, proof.candidate, &proof.witnesses)?;
    let proven = proof.witnesses.values().max().copied();
    let has_more =
        |id: &NodeId| group.record.primary != Some(*id) && may_send_more(group, *id, proven);
    let further: BTreeSet<_> = group.ids().filter(has_more).collect();
    Some(if further.is_empty() {
        choice
    } else {
        ElectionChoice::Wait(ElectionWait::Answers(further))
    })
}

/// The best choice without proof, if the operator accepted data loss. Accepting a certain timeline accepts no other
/// loss.
fn best_with_loss(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    without_proof: Option<CandidateProof>,
    tie_break: u64,
) -> Option<ElectionChoice> {
    let ElectionKind::WithLoss(loss) = election.kind else { return None };
    // No primary has compared the log of a node that has joined since, so it is no witness. It may be the longest.
    let is_new = |id: &NodeId| {
        group.node(*id).is_some_and(|node| node.joined.is_some())
            && group.takes_part(*id)
            && group.report(*id).is_some_and(|it| has_data(it) && it.diverged.is_none())
    };
    let mut claimed = claimed_positions(group);
    let unanswered: BTreeSet<_> =
        group.ids().filter(|id| is_new(id) && !claimed.contains_key(id)).collect();
    if !unanswered.is_empty() && group.phase_ms() < group.timers.drain_timeout_ms {
        return Some(ElectionChoice::Wait(ElectionWait::Answers(unanswered)));
    }
    if let Some(CandidateProof { candidate, witnesses }) = without_proof {
        let proven = witnesses.values().max().copied();
        let further: BTreeSet<_> =
            group.ids().filter(|id| may_send_more(group, *id, proven)).collect();
        if !further.is_empty() {
            return Some(ElectionChoice::Wait(ElectionWait::Answers(further)));
        }
        if let Some(id) = group.bystander_with_more() {
            return Some(ElectionChoice::Wait(ElectionWait::Witnesses(BTreeSet::from([id]))));
        }
        claimed.retain(|id, end| is_new(id) && Some(*end) > proven);
        if rank(group, election, &claimed, tie_break).is_empty() {
            return Some(choose_with_loss(group, loss.fenced, candidate, witnesses));
        }
    }
    // No remaining log proves anything. The best one by its numbers is elected, which is what the operator accepted.
    let (candidate, rank) = rank(group, election, &claimed, tie_break).into_iter().next()?;
    let proof = BTreeMap::from([(candidate, rank.position)]);
    Some(choose_with_loss(group, loss.fenced, candidate, proof))
}

/// Whether a node may soon be able to send WAL beyond `proven`. A loss is accepted for what no live node has.
fn may_send_more(group: &GroupSnapshot<'_>, id: NodeId, proven: Option<LogPosition>) -> bool {
    let has_more = |report| match group.view.sealed_position(id, group.record.ticket) {
        Some(end) => Some(end) > proven && has_data(report) && !report.postgres.running,
        // The end of old data is known only roughly.
        None => has_old_data(report) || !group.is_sealed(id) && group.last_position(id) > proven,
    };
    group.report(id).is_none_or(has_more) && group.is_worth_waiting_for(id)
}

/// The nodes sealed in this election, with the positions that the numbers of their logs give. This includes logs that
/// were set back or that are not known to be the group's.
fn claimed_positions(group: &GroupSnapshot<'_>) -> BTreeMap<NodeId, LogPosition> {
    let sealed = group.ids().filter(|id| group.is_sealed(*id));
    sealed.filter_map(|id| Some((id, group.report(id)?.end?))).collect()
}
