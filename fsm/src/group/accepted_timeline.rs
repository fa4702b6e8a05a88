//! Timelines that were created by a promotion outside pgtandem: which node is on which, and how the record changes if
//! an operator accepts one.
//!
//! The log of such a node is never a witness (rule 4), and its position cannot be compared with those of the other
//! nodes. The node can only be elected with accepted data loss, under the conditions of rule 12. The decision gives
//! each of its unknown timelines an epoch, so the next elections, proofs of rule 10 and rewinds need no special case.
//!
//! Another node may have been promoted by hand at the same place, with the same number and identical history files
//! (C6). So a log that *ends* on an accepted timeline, or left it for one of no epoch, has a position only on the
//! accepted node. On other nodes it proves nothing and is replaced by a copy. A log that continues on the timeline of a
//! later epoch followed the group, since that number was reserved once.

use super::choice::{ElectionChoice, ElectionWait, choose_with_loss};
use super::record::{ElectionKind, ElectionState, GroupRecord};
use super::snapshot::GroupSnapshot;
use shared::history::{EpochStart, HistorySegment, LineageEntry};
use shared::ids::{NodeId, NodeName, TimelineId};
use shared::lsn::{LogPosition, Lsn};
use shared::report::{DataState, DivergedLog, NodeReport};
use std::collections::{BTreeMap, BTreeSet};

/// A node on a timeline that belongs to no epoch.
#[derive(Debug)]
pub(crate) struct DivergedTimeline<'a> {
    pub(crate) node: NodeId,
    pub(crate) log: &'a DivergedLog,
    /// The timelines without an epoch, oldest first, each with the one before it and its end.
    pub(crate) timelines: Vec<(HistorySegment, TimelineId)>,
}

impl DivergedTimeline<'_> {
    pub(crate) fn fork(&self) -> Option<HistorySegment> {
        self.timelines.first().map(|(before, _)| *before)
    }
}

/// WAL that a node has after a fork of the group's history.
#[derive(Debug)]
pub(crate) struct LogBehindFork {
    pub(crate) node: NodeName,
    pub(crate) end: Lsn,
    pub(crate) bytes: u64,
}

impl<'a> GroupSnapshot<'a> {
    /// The live nodes on timelines that belong to no epoch and that continue the group's history.
    pub(crate) fn diverged_timelines(&self) -> Vec<DivergedTimeline<'a>> {
        let living = self.ids().filter(|id| !self.is_dead(*id));
        living.filter_map(|id| self.diverged_timeline(id)).collect()
    }

    /// Whether the node on the timeline of this election may still win it.
    pub(crate) fn can_elect_timeline(&self, election: &ElectionState) -> bool {
        choose(self, election, &BTreeMap::new()).is_some()
    }

    fn diverged_timeline(&self, node: NodeId) -> Option<DivergedTimeline<'a>> {
        let report = self.report(node).filter(|report| self.is_of_group(report))?;
        let log = report.diverged.as_ref()?;
        let timelines = self.record.lineage.strays(&log.history)?;
        Some(DivergedTimeline { node, log, timelines })
    }

    fn is_of_group(&self, report: &NodeReport) -> bool {
        match report.data {
            DataState::Present { system_identifier } => {
                self.record.system_identifier == Some(system_identifier)
            }
            DataState::Empty | DataState::Rebuilding | DataState::Unusable => false,
        }
    }

    /// What the other nodes have of the group's history after a fork, by their newest reports. At least this is lost
    /// if the timeline that begins at the fork is accepted.
    pub(crate) fn logs_behind_fork(
        &self,
        candidate: NodeId,
        fork: HistorySegment,
    ) -> Vec<LogBehindFork> {
        let others = self.record.nodes.iter().filter(|(id, _)| **id != candidate);
        let behind = others.filter_map(|(id, node)| {
            let report = self.report(*id).filter(|report| report.diverged.is_none())?;
            let end = report.postgres.lsn.filter(|end| *end > fork.end)?;
            let timeline = report.postgres.timeline.filter(|it| *it >= fork.timeline)?;
            self.record.lineage.epoch_of(timeline)?;
            Some(LogBehindFork { node: node.name.clone(), end, bytes: end.bytes_since(fork.end) })
        });
        behind.collect()
    }
}

/// The result of an election for which an operator has accepted a timeline. `None` if the node on that timeline has
/// left: the election then continues without it.
pub(super) fn choose(
    group: &GroupSnapshot<'_>,
    election: &ElectionState,
    witnesses: &BTreeMap<NodeId, LogPosition>,
) -> Option<ElectionChoice> {
    let ElectionKind::OnTimeline(timeline, loss) = election.kind else { return None };
    let candidate = election.preferred?;
    if group.is_dead(candidate) {
        return None;
    }
    let unanswered = Some(ElectionChoice::Wait(ElectionWait::Answers(BTreeSet::from([candidate]))));
    let ticket = group.record.ticket;
    let Some(report) = group.report(candidate) else { return unanswered };
    // A report from before this election refers to an earlier goal.
    if report.accepted.is_none_or(|accepted| accepted.order.ticket != ticket) {
        return unanswered;
    }
    if group.node(candidate)?.orders.restore > report.done.restore {
        return unanswered;
    }
    let diverged = group.diverged_timeline(candidate)?;
    if diverged.log.history.timeline != timeline || report.failed.is_some() {
        return None;
    }
    if !group.view.is_sealed(candidate, ticket) {
        return unanswered;
    }
    let Some(end) = diverged.log.end else {
        return unanswered;
    };
    let epoch = diverged.timelines.iter().fold(group.record.epoch, |epoch, _| epoch.next());
    let mut sealed = witnesses.clone();
    sealed.insert(candidate, LogPosition { epoch, lsn: end });
    Some(choose_with_loss(group, loss.fenced, candidate, sealed))
}

/// The record with an epoch for each unknown timeline of the elected node, if it was elected for such a timeline.
/// Only then does its position belong to an epoch that the record does not have yet.
pub(crate) fn with_accepted_timelines(
    group: &GroupSnapshot<'_>,
    candidate: NodeId,
    position: LogPosition,
) -> Option<GroupRecord> {
    if position.epoch <= group.record.epoch {
        return None;
    }
    let diverged = group.diverged_timeline(candidate)?;
    let mut next = group.record.clone();
    for (before, timeline) in diverged.timelines {
        let parent = next.lineage.epoch_of(before.timeline);
        next.epoch = next.epoch.next();
        next.lineage.0.push(LineageEntry {
            accepts_loss: true,
            start: Some(EpochStart { parent, lsn: before.end }),
            accepted: Some(candidate),
            ..LineageEntry::reserved(next.epoch, timeline)
        });
        next.highest_timeline = next.highest_timeline.max(timeline);
    }
    Some(next)
}
