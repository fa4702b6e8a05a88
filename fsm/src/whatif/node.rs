//! A simulated node that carries out its assignment at once: derives its next report from the last one and the
//! assignment.
//!
//! The single steps of a keeper (`fsm::node`) are not simulated, nor their failures: a copy is complete as soon as
//! there is a primary to copy from. A node that cannot run PostgreSQL continues to report that.

use crate::group::GroupSnapshot;
use crate::group::goals::goal_of;
use shared::goal::{Assignment, NodeGoal, StandbyUpstream};
use shared::ids::{NodeId, SystemIdentifier, TimelineId};
use shared::lsn::{LogPosition, Lsn};
use shared::report::{
    AcceptedAssignment, DataState, InForce, NodeReport, ReplicaRow, SealedLog, VerifiedPromotion,
};
use shared::spec::SyncSpec;
use shared::state::NodeState;
use std::collections::BTreeSet;

/// The input of a simulated report.
pub(super) struct PredictedGroup<'a> {
    pub(super) group: GroupSnapshot<'a>,
    /// The nodes that carry out their assignments.
    pub(super) living: &'a BTreeSet<NodeId>,
    /// The nodes that have failed.
    pub(super) gone: &'a BTreeSet<NodeId>,
}

impl PredictedGroup<'_> {
    /// The next report of a live node; `None` for a node without an assignment.
    pub(super) fn obeyed(&self, id: NodeId) -> Option<NodeReport> {
        let assignment = self.group.assignment(id)?;
        let last = self.group.report(id)?;
        let mut report = NodeReport {
            seq: last.seq.saturating_add(1),
            sync_overridden: false,
            revision: self.group.record.revision,
            accepted: Some(AcceptedAssignment { order: assignment.order, epoch: assignment.epoch }),
            step: None,
            ..last.clone()
        };
        self.catch_up(id, &mut report);
        if let NodeGoal::Seal { .. } = assignment.goal {
            self.take_back(id, &mut report);
        }
        if report.failed.is_some() {
            return Some(report);
        }
        report.done.restart = report.done.restart.max(assignment.orders.restart);
        report.done.copy = report.done.copy.max(assignment.orders.copy);
        match &assignment.goal {
            NodeGoal::Wait | NodeGoal::FollowArchive { .. } => {
                report.state = assignment.goal_state;
            }
            NodeGoal::Primary { timeline, spec } => {
                self.serve(id, &mut report, (&assignment, *timeline, spec));
            }
            NodeGoal::Follow { upstream: StandbyUpstream::Primary { node } } => {
                self.follow(*node, &mut report, &assignment);
            }
            NodeGoal::Follow { upstream: StandbyUpstream::Standby { node, .. } } => {
                self.cascade(*node, &mut report);
            }
            NodeGoal::Seal { drain } => self.seal(id, &mut report, (&assignment, *drain)),
            NodeGoal::FastForward { source, target } => {
                self.fetch(*source, &mut report, (&assignment, *target));
            }
            NodeGoal::Maintenance => {
                become_standby(&mut report);
                report.state = NodeState::Maintenance;
            }
            NodeGoal::Dropped => {
                become_standby(&mut report);
                report.postgres.running = false;
                report.state = NodeState::Dropped;
            }
        }
        Some(report)
    }

    /// The next report includes WAL that other nodes have observed in its log since its last report.
    fn catch_up(&self, id: NodeId, report: &mut NodeReport) {
        let Some(end) = self.group.expected_end(id) else { return };
        let Some(entry) = self.group.record.lineage.entry(end.epoch) else { return };
        report.postgres.timeline = Some(entry.timeline);
        report.postgres.lsn = Some(end.lsn);
    }

    /// A clone is abandoned, and the data beside it count again.
    fn take_back(&self, id: NodeId, report: &mut NodeReport) {
        let record = self.group.record;
        if report.old_data
            && report.data == DataState::Rebuilding
            && let Some(system_identifier) = record.system_identifier
            && let Some(end) = self.group.last_position(id)
        {
            (report.data, report.failed) = (DataState::Present { system_identifier }, None);
            report.postgres.timeline = record.lineage.entry(end.epoch).map(|it| it.timeline);
            report.postgres.lsn = Some(end.lsn);
        }
    }

    fn serve(
        &self,
        id: NodeId,
        report: &mut NodeReport,
        (assignment, reserved, spec): (&Assignment, Option<TimelineId>, &SyncSpec),
    ) {
        let is_first = reserved.is_none() && assignment.system_identifier.is_none();
        match report.data {
            DataState::Present { .. } => {}
            DataState::Empty if is_first => {
                report.data = DataState::Present { system_identifier: SystemIdentifier(0) };
                report.postgres.timeline = Some(TimelineId(1));
                report.postgres.lsn = Some(Lsn(1));
            }
            // An empty cluster is never created under an existing identity (rule 11).
            DataState::Empty | DataState::Rebuilding | DataState::Unusable => return,
        }
        let promoted = report.promoted.as_ref().is_some_and(|p| p.epoch == assignment.epoch);
        if !promoted {
            self.promote(id, report, (assignment, reserved));
        }
        report.sealed = None;
        report.streaming = false;
        report.postgres.running = true;
        report.postgres.in_recovery = Some(false);
        report.replicas = self.replicas(id, report, promoted);
        let streams = |standby: &&NodeId| {
            let shown = report.replicas.iter().any(|replica| replica.node == **standby);
            shown && self.living.contains(standby)
        };
        let wanted = InForce { epoch: spec.epoch, generation: spec.generation };
        // The barrier has to be passed only once; after that, the spec stays in force.
        let holds = report.in_force == Some(wanted)
            || spec.standbys.iter().filter(streams).count() >= spec.required;
        report.in_force = holds.then_some(wanted);
        report.state = assignment.goal_state;
    }

    fn promote(
        &self,
        id: NodeId,
        report: &mut NodeReport,
        (assignment, reserved): (&Assignment, Option<TimelineId>),
    ) {
        let before = self.group.last_position(id);
        let timeline = reserved.or(report.postgres.timeline).unwrap_or(TimelineId(1));
        let start = report.postgres.lsn.unwrap_or_default();
        report.promoted = Some(VerifiedPromotion {
            epoch: assignment.epoch,
            timeline,
            parent: if reserved.is_some() { before.map(|position| position.epoch) } else { None },
            start,
            ancestors: Vec::new(),
        });
        report.postgres.timeline = Some(timeline);
        // The first record of the new timeline.
        report.postgres.lsn = Some(Lsn(start.0.saturating_add(1)));
        report.in_force = None;
        report.diverged = None;
    }

    /// The primary's rows: the standbys that stream from it, and those that it reported before and whose state is
    /// unknown.
    fn replicas(&self, id: NodeId, report: &NodeReport, went_on: bool) -> Vec<ReplicaRow> {
        let rest = report.replicas.iter().filter(|replica| {
            let known = self.living.contains(&replica.node) || self.gone.contains(&replica.node);
            went_on && !known
        });
        let follows = |other: &NodeId| {
            let node = self.group.record.nodes.get(other);
            let goal = node.map(|node| goal_of(self.group.record, *other, node).0);
            let streams = self.group.report(*other).is_some_and(|report| report.streaming);
            streams && goal.and_then(|goal| goal.upstream()) == Some(id)
        };
        let row = |other: NodeId| {
            let admission = self.group.record.nodes.get(&other)?.admission;
            Some(ReplicaRow {
                node: other,
                state: "streaming".to_owned(),
                slot: Some(other.admission_slot(admission)),
                flushed: report.postgres.lsn,
                replayed: report.postgres.lsn,
                sync_state: String::new(),
                stalled_ms: 0,
                replay_lag_ms: None,
            })
        };
        let living = self.living.iter().copied().filter(follows).filter_map(row);
        living.chain(rest.cloned()).collect()
    }

    /// Streams from the primary of the epoch, or has everything that the primary had at its planned stop.
    fn follow(&self, upstream: NodeId, report: &mut NodeReport, assignment: &Assignment) {
        become_standby(report);
        report.promoted = None;
        let source = self.group.report(upstream).filter(|source| {
            let promoted = source.promoted.as_ref().is_some_and(|p| p.epoch == assignment.epoch);
            promoted && self.living.contains(&upstream)
        });
        let Some(source) = source else {
            report.state = NodeState::Catchingup;
            return;
        };
        let serves = source.postgres.running && source.postgres.in_recovery == Some(false);
        if serves {
            report.data = source.data;
            report.diverged = None;
        }
        if let DataState::Present { .. } = report.data {
            report.postgres.timeline = source.postgres.timeline;
            report.postgres.lsn = source.postgres.lsn;
            report.postgres.running = true;
        }
        report.streaming = serves;
        report.state = if serves { NodeState::Secondary } else { NodeState::Catchingup };
    }

    /// Streams from a standby that streams, and has the same WAL.
    fn cascade(&self, upstream: NodeId, report: &mut NodeReport) {
        become_standby(report);
        report.promoted = None;
        let source = self.group.report(upstream);
        let source = source.filter(|source| source.streaming && self.living.contains(&upstream));
        let Some(source) = source else {
            report.state = NodeState::Catchingup;
            return;
        };
        report.postgres.timeline = source.postgres.timeline;
        report.postgres.lsn = source.postgres.lsn;
        report.streaming = true;
        report.state = NodeState::Secondary;
    }

    fn seal(&self, id: NodeId, report: &mut NodeReport, (assignment, drain): (&Assignment, bool)) {
        let served = report.promoted.is_some();
        become_standby(report);
        report.state = if served { NodeState::Demoted } else { NodeState::ReportLsn };
        let DataState::Present { .. } = report.data else {
            report.state = assignment.goal_state;
            return;
        };
        // A drained primary stays stopped (rule 3).
        report.postgres.running = !(drain && served);
        let position = self.group.last_position(id);
        report.sealed = Some(SealedLog { ticket: assignment.order.ticket, position });
        if let Some(stray) = &mut report.diverged {
            stray.end = report.postgres.lsn;
        }
    }

    fn fetch(
        &self,
        source: NodeId,
        report: &mut NodeReport,
        (assignment, target): (&Assignment, LogPosition),
    ) {
        become_standby(report);
        report.state = NodeState::FastForward;
        if self.living.contains(&source) {
            let timeline =
                self.group.record.lineage.entry(target.epoch).map(|entry| entry.timeline);
            report.postgres.timeline = timeline;
            report.postgres.lsn = Some(target.lsn);
            let ticket = assignment.order.ticket;
            report.sealed = Some(SealedLog { ticket, position: Some(target) });
        }
    }
}

/// The node accepts no writes and acknowledges no commits any more.
fn become_standby(report: &mut NodeReport) {
    report.sealed = None;
    report.in_force = None;
    report.replicas.clear();
    report.streaming = false;
    report.needs_primary = false;
    report.postgres.in_recovery = Some(true);
}
