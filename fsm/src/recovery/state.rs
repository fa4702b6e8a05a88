//! Merges the state that the keepers have saved, or reports contradictions in it.

use crate::group::record::{InvalidRecord, StandbyCluster};
use crate::group::{GroupRecord, GroupSnapshot, GroupView};
use shared::goal::{Assignment, GroupMember, NodeGoal};
use shared::history::{Lineage, LineageEntry};
use shared::ids::{Epoch, Gen, NodeId, SystemIdentifier, Ticket, TimelineId};
use shared::report::{DataState, NodeReport, SavedState};
use shared::spec::SyncSpec;
use shared::upgrade::GroupVersions;
use std::collections::{BTreeMap, BTreeSet};

const CONTRADICTION: &str = "contradiction";
const TWO_LINEAGES: &str = "each of these histories may have acknowledged commits. Were machines restored from snapshots? `pgtandem drop node NAME --force` gives up a node, and leaves its data on disk. To give up this monitor's history, stop its nodes and rebuild the monitor with --adopt";

/// Something that is missing to rebuild a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingEvidence {
    /// A code for programs.
    pub code: &'static str,
    /// The affected nodes.
    pub nodes: BTreeSet<NodeId>,
    /// A sentence for operators.
    pub text: String,
}

impl MissingEvidence {
    fn contradiction(nodes: BTreeSet<NodeId>, text: String) -> Self {
        Self { code: CONTRADICTION, nodes, text }
    }

    pub(super) fn is_contradiction(&self) -> bool {
        self.code == CONTRADICTION
    }
}

/// A keeper that has sent its saved state.
#[derive(Debug)]
pub(super) struct ReportingKeeper<'a> {
    pub(super) id: NodeId,
    pub(super) report: &'a NodeReport,
    pub(super) saved: &'a SavedState,
}

impl<'a> ReportingKeeper<'a> {
    /// Returns the keeper if its newest report and its saved state have the same assignment.
    fn of(view: &'a GroupView, id: NodeId) -> Option<Self> {
        let (report, saved) = view.saved(id)?;
        let accepted = report.accepted?;
        let is_same =
            accepted.order == saved.assignment.order && accepted.epoch == saved.assignment.epoch;
        is_same.then_some(Self { id, report, saved })
    }

    /// The spec under which it acknowledges commits, by its own report: it has accepted no later one.
    pub(super) fn spec_in_force(&self) -> Option<&SyncSpec> {
        let spec = self.saved.assignment.goal.spec()?;
        let in_force = self.report.in_force?;
        let is_in_force = in_force.epoch == spec.epoch && in_force.generation == spec.generation;
        is_in_force.then_some(spec)
    }

    /// The nodes that are the primary of an epoch according to this keeper: the assigned one, and the keeper's own
    /// node if it was promoted.
    fn primaries_of(&self, epoch: Epoch) -> impl Iterator<Item = NodeId> {
        let is_present = self.saved.assignment.epoch == epoch;
        let assigned = self.saved.assignment.goal.primary_for(self.id);
        let promoted = self.saved.promoted.as_ref().filter(|promoted| promoted.epoch == epoch);
        let own = promoted.map(|_| self.id);
        [assigned, own].into_iter().flatten().filter(move |_| is_present)
    }
}

/// The merged state of all keepers.
#[derive(Debug)]
pub(super) struct RecoveredState<'a> {
    pub(super) record: &'a GroupRecord,
    pub(super) keepers: BTreeMap<NodeId, ReportingKeeper<'a>>,
    /// The newest epoch that a keeper has accepted or the record contains.
    pub(super) epoch: Epoch,
    /// The newest assignment that a keeper has accepted.
    pub(super) newest: &'a Assignment,
    /// All members. For those known only from other nodes, with the data that these have.
    pub(super) members: BTreeMap<NodeId, Option<&'a GroupMember>>,
    pub(super) lineage: Lineage,
    pub(super) system_identifier: Option<SystemIdentifier>,
    /// Nodes whose keepers report but have never accepted an assignment.
    pub(super) stateless: BTreeSet<NodeId>,
    /// Nodes that the lost monitor dropped.
    pub(super) dropped: BTreeSet<NodeId>,
}

impl<'a> RecoveredState<'a> {
    /// Merges the saved state of the keepers.
    pub(super) fn merge(group: &GroupSnapshot<'a>) -> Result<Self, Vec<MissingEvidence>> {
        let (record, view) = (group.record, group.view);
        let heard = group.ids().filter_map(|id| Some((id, ReportingKeeper::of(view, id)?)));
        let mut keepers: BTreeMap<_, _> = heard.collect();
        let assignments = keepers.values().map(|keeper| &keeper.saved.assignment);
        let Some(newest) = assignments.max_by_key(|it| (it.epoch, it.order)) else {
            return Err(vec![no_keeper(record)]);
        };
        let dropped = dropped(record, &keepers, newest);
        keepers.retain(|id, _| !dropped.contains(id));
        let is_stateless = |id: &NodeId| view.report(*id).is_some_and(|it| it.accepted.is_none());
        let mut state = Self {
            record,
            epoch: newest.epoch.max(record.epoch),
            newest,
            members: members(record, &keepers, newest, &dropped),
            lineage: newest.lineage.clone(),
            system_identifier: None,
            stateless: group.ids().filter(is_stateless).collect(),
            keepers,
            dropped,
        };
        let mut contradictions = state.merge_lineages();
        contradictions.extend(state.merge_systems());
        contradictions.extend(state.two_primaries());
        if contradictions.is_empty() { Ok(state) } else { Err(contradictions) }
    }

    /// The cluster that the group follows, by the newest assignment.
    pub(super) fn standby_cluster(&self) -> Option<StandbyCluster> {
        let backup = self.newest.backup.as_ref()?;
        let cluster = StandbyCluster::of(backup.standby_of.clone()?);
        Some(StandbyCluster { is_outside: backup.follows_outside, ..cluster })
    }

    /// The upgrades by the newest assignment, or by the record if that is of a later epoch.
    pub(super) fn versions(&self) -> &'a GroupVersions {
        if self.record.epoch > self.newest.epoch {
            &self.record.versions
        } else {
            &self.newest.versions
        }
    }

    /// The members whose keepers have not reported.
    pub(super) fn absent(&self) -> BTreeSet<NodeId> {
        let is_heard = |id: &NodeId| self.keepers.contains_key(id) || self.stateless.contains(id);
        self.members.keys().copied().filter(|id| !is_heard(id)).collect()
    }

    /// The primary of the newest epoch: promoted, not sealed, and with its data. It need not be running. The first
    /// primary of a group may not be promoted yet, since no other node has any data.
    pub(super) fn primary(&self) -> Option<&ReportingKeeper<'a>> {
        let is_first = self.lineage.0.first().is_some_and(|entry| entry.epoch == self.epoch);
        self.keepers.values().find(|keeper| {
            let SavedState { assignment, sealed, promoted } = keeper.saved;
            let is_promoted = promoted.as_ref().is_some_and(|it| it.epoch == self.epoch)
                && matches!(keeper.report.data, DataState::Present { .. });
            matches!(assignment.goal, NodeGoal::Primary { .. })
                && assignment.epoch == self.epoch
                && sealed.is_none()
                && (is_promoted || is_first && promoted.is_none())
        })
    }

    /// The node that was elected in the newest epoch, according to any keeper.
    pub(super) fn elected(&self) -> Option<NodeId> {
        self.primaries().into_iter().next().filter(|id| self.members.contains_key(id))
    }

    fn primaries(&self) -> BTreeSet<NodeId> {
        self.keepers.values().flat_map(|keeper| keeper.primaries_of(self.epoch)).collect()
    }

    fn two_primaries(&self) -> Option<MissingEvidence> {
        let primaries = self.primaries();
        (primaries.len() > 1).then(|| {
            let text = format!(
                "{} are each reported as the primary of epoch {}: these keepers do not belong to one cluster",
                self.names_of(&primaries),
                self.epoch
            );
            MissingEvidence::contradiction(primaries, text)
        })
    }

    /// Checks that all data directories and assignments belong to one cluster.
    fn merge_systems(&mut self) -> Option<MissingEvidence> {
        let mut systems: BTreeMap<SystemIdentifier, BTreeSet<NodeId>> = BTreeMap::new();
        for keeper in self.keepers.values() {
            let on_disk = match keeper.report.data {
                DataState::Present { system_identifier } => Some(system_identifier),
                DataState::Empty | DataState::Rebuilding | DataState::Unusable => None,
            };
            let assigned = keeper.saved.assignment.system_identifier;
            for system in [on_disk, assigned].into_iter().flatten() {
                systems.entry(system).or_default().insert(keeper.id);
            }
        }
        if let Some(own) = self.record.system_identifier {
            systems.entry(own).or_default();
        }
        systems.retain(|system, _| !self.versions().former_systems.contains(system));
        self.system_identifier = systems.keys().next().copied();
        if systems.len() < 2 {
            return None;
        }
        let described = systems.iter().map(|(system, nodes)| match self.names_of(nodes) {
            names if names.is_empty() => format!("{system} (this monitor's record)"),
            names => format!("{system} ({names})"),
        });
        let text = format!(
            "there is more than one cluster: system identifiers {}",
            described.collect::<Vec<_>>().join(", ")
        );
        let nodes = systems.into_values().flatten().collect();
        Some(MissingEvidence::contradiction(nodes, text))
    }

    /// Merges the lineages, since one keeper may have entries that another lacks.
    fn merge_lineages(&mut self) -> Vec<MissingEvidence> {
        let mut wrong = Vec::new();
        let saved = self.keepers.values().map(|it| (Some(it.id), &it.saved.assignment.lineage));
        let all: Vec<_> = saved.chain([(None, &self.record.lineage)]).collect();
        for (id, entry) in all.into_iter().flat_map(|(id, l)| l.0.iter().map(move |e| (id, e))) {
            let known = self.lineage.0.iter_mut().find(|known| known.epoch == entry.epoch);
            if !known.is_some_and(|known| merge_entry(known, entry)) {
                let who = id.map_or_else(|| "this monitor".to_owned(), |id| self.name_of(id));
                let text = format!("{who} has a different epoch {} than the others", entry.epoch);
                wrong.push(MissingEvidence::contradiction(id.into_iter().collect(), text));
            }
        }
        if !wrong.is_empty() {
            wrong.push(MissingEvidence::contradiction(BTreeSet::new(), TWO_LINEAGES.to_owned()));
        }
        wrong
    }

    /// The keepers agree with each other, but their state does not give a valid record.
    pub(super) fn damaged(&self, why: &InvalidRecord) -> MissingEvidence {
        let text = format!("the keepers' saved state is damaged: {why}");
        MissingEvidence::contradiction(self.keepers.keys().copied().collect(), text)
    }

    /// The members that must report.
    pub(super) fn not_heard(&self) -> MissingEvidence {
        let nodes = self.absent();
        let command = if self.record.is_rescued {
            "`pgtandem drop node NAME --force --fenced`"
        } else {
            "`pgtandem drop node NAME --force`"
        };
        let text = format!(
            "{} must report first, since there may be a later primary. To continue without a node that is lost, and without data that only it has: {command}",
            self.names_of(&nodes)
        );
        MissingEvidence { code: "not_heard", nodes, text }
    }

    /// The members that may still report.
    pub(super) fn expected(&self) -> MissingEvidence {
        let nodes = self.absent();
        let text = format!("waiting a moment for {} to report as well", self.names_of(&nodes));
        MissingEvidence { code: "not_heard_yet", nodes, text }
    }

    pub(super) fn name_of(&self, id: NodeId) -> String {
        match (self.record.nodes.get(&id), self.members.get(&id)) {
            (Some(node), _) => node.name.to_string(),
            (None, Some(Some(member))) => member.name.to_string(),
            (None, Some(None) | None) => format!("node {id}"),
        }
    }

    pub(super) fn names_of(&self, ids: &BTreeSet<NodeId>) -> String {
        let names: Vec<_> = ids.iter().map(|id| self.name_of(*id)).collect();
        names.join(", ")
    }

    fn assignments(&self) -> impl Iterator<Item = &'a Assignment> {
        self.keepers.values().map(|keeper| &keeper.saved.assignment)
    }

    pub(super) fn highest_ticket(&self) -> Ticket {
        let accepted = self.assignments().map(|assignment| assignment.order.ticket);
        accepted.fold(self.record.ticket, Ticket::max)
    }

    pub(super) fn highest_generation(&self) -> Gen {
        let accepted = self.assignments().map(|assignment| assignment.order.generation);
        let own = Gen(self.record.next_generation.0.saturating_sub(1));
        accepted.fold(own, Gen::max)
    }

    pub(super) fn highest_timeline(&self) -> TimelineId {
        let reserved = self.lineage.0.iter().map(|entry| entry.timeline);
        let seen = self.keepers.values().filter_map(|keeper| keeper.report.postgres.timeline);
        let foreign = self.assignments().filter_map(|it| it.backup.as_ref()?.foreign_timeline);
        reserved.chain(seen).chain(foreign).fold(self.record.highest_timeline, TimelineId::max)
    }

    /// The longest lease that any of the keepers may have been granted.
    pub(super) fn longest_lease_ms(&self) -> u64 {
        self.assignments().map(|assignment| assignment.timers.lease_ms).max().unwrap_or_default()
    }

    /// The id of the newest operation that sent a command to a keeper.
    pub(super) fn highest_command(&self) -> u64 {
        let commands = self.keepers.values().flat_map(|keeper| {
            let (pending, done) = (keeper.saved.assignment.orders, keeper.report.done);
            [pending.restart, pending.copy, done.restart, done.copy]
        });
        commands.max().unwrap_or_default()
    }
}

/// The members in the record and in the newest assignments. Of several assignments with the same numbers, one may be
/// older than a join. A node that an operator has given up is not a member.
fn members<'a>(
    record: &GroupRecord,
    keepers: &BTreeMap<NodeId, ReportingKeeper<'a>>,
    newest: &'a Assignment,
    dropped: &BTreeSet<NodeId>,
) -> BTreeMap<NodeId, Option<&'a GroupMember>> {
    let mut members: BTreeMap<_, _> = record.nodes.keys().map(|id| (*id, None)).collect();
    for member in newest_members(keepers, newest) {
        members.insert(member.id, Some(member));
    }
    members.retain(|id, _| !record.dropped.contains_key(id) && !dropped.contains(id));
    members
}

/// The members in the newest assignments.
fn newest_members<'a>(
    keepers: &BTreeMap<NodeId, ReportingKeeper<'a>>,
    newest: &'a Assignment,
) -> impl Iterator<Item = &'a GroupMember> {
    let numbers = (newest.epoch, newest.order);
    let all = keepers.values().map(|keeper| &keeper.saved.assignment);
    let same = all.filter(move |assignment| (assignment.epoch, assignment.order) == numbers);
    same.chain([newest]).flat_map(|assignment| &assignment.members)
}

/// Nodes that report to a monitor without a record and are missing from the newest assignments, although they have
/// accepted older ones. Members leave only by being dropped.
fn dropped<'a>(
    record: &GroupRecord,
    keepers: &BTreeMap<NodeId, ReportingKeeper<'a>>,
    newest: &'a Assignment,
) -> BTreeSet<NodeId> {
    if record.epoch != Epoch(0) {
        return BTreeSet::new();
    }
    let named: BTreeSet<_> = newest_members(keepers, newest).map(|member| member.id).collect();
    let is_older = |keeper: &&ReportingKeeper<'_>| {
        let assignment = &keeper.saved.assignment;
        (assignment.epoch, assignment.order) < (newest.epoch, newest.order)
    };
    let older = keepers.values().filter(is_older).map(|keeper| keeper.id);
    older.filter(|id| !named.contains(id)).collect()
}

/// Adds missing information from `entry`. Returns whether both entries can describe the same epoch. The timeline of
/// the first epoch is known only after its primary has reported. The keeper of a node whose own timeline was accepted
/// has no record of that, and an older keeper none of the newer fields.
fn merge_entry(known: &mut LineageEntry, entry: &LineageEntry) -> bool {
    known.accepted = known.accepted.or(entry.accepted);
    known.consecutive = known.consecutive.or(entry.consecutive);
    known.accepts_loss |= entry.accepts_loss;
    known.elected_at = known.elected_at.or(entry.elected_at);
    known.is_rejected |= entry.is_rejected;
    known.is_cut_short |= entry.is_cut_short;
    known.is_interrupted |= entry.is_interrupted;
    match (known.start, entry.start) {
        (None, Some(_)) => {
            (known.timeline, known.start) = (entry.timeline, entry.start);
            true
        }
        (Some(_), None) => true,
        (Some(one), Some(other)) => one == other && known.timeline == entry.timeline,
        (None, None) => known.timeline == entry.timeline,
    }
}

/// The first epoch in which the assignment of a late member differs from the record.
pub fn contradicts(record: &GroupRecord, assignment: &Assignment) -> Option<Epoch> {
    let differs = |entry: &&LineageEntry| {
        let known = record.lineage.entry(entry.epoch);
        !known.is_some_and(|known| merge_entry(&mut known.clone(), entry))
    };
    if let Some(entry) = assignment.lineage.0.iter().find(differs) {
        return Some(entry.epoch);
    }
    let system = assignment.system_identifier;
    let is_former = system.is_some_and(|own| record.versions.former_systems.contains(&own));
    (system.is_some() && system != record.system_identifier && !is_former)
        .then_some(assignment.epoch)
}

fn no_keeper(record: &GroupRecord) -> MissingEvidence {
    let nodes: BTreeSet<_> = record.nodes.keys().copied().collect();
    let text = if nodes.is_empty() {
        "no keeper has reported yet: each reports by itself if the monitor's address is the same, otherwise run `pgtandem-keeper attach`".to_owned()
    } else {
        format!("{} have not reported yet what they have saved", record.names_of(&nodes))
    };
    MissingEvidence { code: "not_heard", nodes, text }
}
