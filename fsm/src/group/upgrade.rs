//! What an upgrade needs of the nodes, and its part in elections (docs/internals/safety.md, rule 26).

use super::choice::{ElectionChoice, ElectionWait, choose_with_loss};
use super::eligibility::{Ineligible, NodeJob};
use super::ranking::rank;
use super::record::ElectionState;
use super::snapshot::GroupSnapshot;
use shared::ids::{NodeId, SystemIdentifier};
use shared::lsn::LogPosition;
use shared::report::{ArchiveWork, DataState};
use shared::upgrade::{MajorUpgrade, UpgradeProgress, UpgradeStage, major_of};
use std::collections::{BTreeMap, BTreeSet};

/// The primary archives its last segments while writes wait.
const MOST_UNARCHIVED: u64 = 8;

impl<'a> GroupSnapshot<'a> {
    /// How far a node is with the upgrade of the record.
    pub(crate) fn upgrade_progress(&self, id: NodeId) -> Option<&'a UpgradeProgress> {
        let (of, progress) = self.report(id)?.upgrade.as_ref()?.progress.as_ref()?;
        (*of == self.record.versions.upgrade.as_ref()?.id).then_some(progress)
    }

    /// The major version of a node's programs.
    pub(crate) fn major_of(&self, id: NodeId) -> Option<u32> {
        major_of(self.report(id)?.upgrade.as_ref()?.installed.as_deref()?)
    }

    /// The identifier of the cluster in a node's data directory.
    pub(crate) fn system_of(&self, id: NodeId) -> Option<SystemIdentifier> {
        match self.report(id)?.data {
            DataState::Present { system_identifier } => Some(system_identifier),
            DataState::Empty | DataState::Rebuilding | DataState::Unusable => None,
        }
    }

    /// The first reason why writes should not stop for an upgrade now.
    pub(crate) fn upgrade_obstacle(&self) -> Option<String> {
        let of_nodes = self.ids().find_map(|id| self.why_not_upgraded(id));
        of_nodes.or_else(|| self.why_not_archived()).or_else(|| {
            (!self.is_writable())
                .then(|| "the cluster takes no writes, or its sync set is changing: see `pgtandem explain`, and try again".to_owned())
        })
    }

    fn why_not_upgraded(&self, id: NodeId) -> Option<String> {
        let name = &self.node(id)?.name;
        let is_primary = self.record.primary == Some(id);
        let job = if is_primary { NodeJob::NamedCandidate } else { NodeJob::SwitchoverTarget };
        let why = self.ineligible(id, job)?;
        let why = if why == Ineligible::Cascaded { Ineligible::NotStreaming } else { why };
        let cascades = self.node(id)?.cascade.upstream.is_some() && self.streams(id);
        (why != Ineligible::NotStreaming || !cascades).then(|| why.describe(name))
    }

    fn why_not_archived(&self) -> Option<String> {
        let archive = self.primary_report()?.archive.as_ref()?;
        if let Some(failure) = archive.failing.iter().find(|it| it.work == ArchiveWork::Push) {
            return Some(format!("archiving fails: {}", failure.error));
        }
        (archive.waiting > MOST_UNARCHIVED)
            .then(|| format!("{} WAL files wait to be archived; wait for them", archive.waiting))
    }

    /// Whether a node has done its part before the decision. The kept one only needs the whole log.
    pub(crate) fn is_ready_for(&self, upgrade: &MajorUpgrade, id: NodeId) -> bool {
        if upgrade.kept == Some(id) {
            let end = upgrade.package.as_ref().map(|package| package.end);
            return end.is_some() && self.view.sealed_position(id, self.record.ticket) >= end;
        }
        self.upgrade_progress(id).is_some_and(|progress| progress.is_ready_for(upgrade))
    }

    /// The nodes that are not ready, and may still become so.
    pub(crate) fn awaited_for(&self, upgrade: &MajorUpgrade) -> BTreeSet<NodeId> {
        let has_failed = |id| self.upgrade_progress(id).is_some_and(|it| it.failure().is_some());
        let lacks_data = |id| self.report(id).is_some() && self.system_of(id).is_none();
        let may_come = |id: &NodeId| !self.is_dead(*id) && !has_failed(*id) && !lacks_data(*id);
        self.ids().filter(|id| !self.is_ready_for(upgrade, *id)).filter(may_come).collect()
    }

    /// Whether the group can take writes with the ready nodes and these, and has its way back.
    pub(crate) fn has_enough_for(&self, upgrade: &MajorUpgrade, more: &BTreeSet<NodeId>) -> bool {
        let counts = |id: NodeId| self.is_ready_for(upgrade, id) || more.contains(&id);
        let standbys = self.record.eligible_standbys_below(Some(upgrade.source));
        let standbys: Vec<_> = standbys.filter(|id| upgrade.kept != Some(*id)).collect();
        // A copy of the only standby may take hours, and going back costs nothing.
        let needed = self.record.number_sync_standbys().max(1).min(standbys.len());
        counts(upgrade.source)
            && upgrade.kept.is_none_or(counts)
            && standbys.into_iter().filter(|id| counts(*id)).count() >= needed
    }

    /// Whether all nodes have answered a rollback, and none can be elected. One may have switched just before.
    pub(crate) fn has_no_way_back(&self, upgrade: &MajorUpgrade) -> bool {
        let (ticket, end) = (self.record.ticket, upgrade.package.as_ref().map(|it| it.end));
        let is_short =
            |id| self.view.sealed_position(id, ticket).is_some_and(|own| Some(own) < end);
        let lacks_it = |id| self.system_of(id) != Some(upgrade.old_system) || is_short(id);
        self.ids().all(|id| self.view.is_sealed(id, ticket) && lacks_it(id))
    }

    /// A live node that has all commits up to the upgrade with the old version; the kept one comes first.
    pub(crate) fn way_back(&self, upgrade: &MajorUpgrade) -> Option<NodeId> {
        let end = upgrade.package.as_ref()?.end;
        let has_all = |id: &NodeId| {
            let log = self.end_of_log(*id);
            let position = log.and_then(|it| self.record.lineage.position_on(it.timeline, it.lsn));
            self.is_reporting(*id)
                && self.system_of(*id) == Some(upgrade.old_system)
                && position >= Some(end)
        };
        upgrade.kept.into_iter().chain(self.ids()).find(has_all)
    }
}

/// The result of an election that an upgrade holds up, or that takes one back; `None` for any other.
pub(super) fn choose(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    witnesses: &BTreeMap<NodeId, LogPosition>,
) -> Option<ElectionChoice> {
    let versions = &group.record.versions;
    if let Some(upgrade) = versions.in_outage() {
        return Some(ElectionChoice::Wait(ElectionWait::Answers(group.awaited_for(upgrade))));
    }
    let end = versions.at(UpgradeStage::RollingBack)?.package.as_ref()?.end;
    // Only nodes with the old version have a position. None of them has acknowledged a later commit.
    let mut whole = witnesses.clone();
    whole.retain(|_, position| *position >= end);
    let Some((candidate, best)) = rank(group, election, &whole, 0).into_iter().next() else {
        let may_answer = |id: &NodeId| !group.is_dead(*id) && !witnesses.contains_key(id);
        let awaited = election
            .preferred
            .filter(may_answer)
            .filter(|id| !group.view.is_sealed(*id, group.record.ticket));
        let wait = awaited.map_or(ElectionWait::Candidate, |id| ElectionWait::Answers([id].into()));
        return Some(ElectionChoice::Wait(wait));
    };
    let fenced = election.loss().is_some_and(|loss| loss.fenced);
    Some(choose_with_loss(group, fenced, candidate, [(candidate, best.position)].into()))
}
