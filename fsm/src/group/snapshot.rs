//! A group at one instant: the input of every decision.

use super::detector::{self, NodeHealth};
use super::positions;
use super::record::{GroupPhase, GroupRecord, NodeRecord};
use super::view::GroupView;
use crate::Now;
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use shared::report::NodeReport;
use shared::settings::GroupTimers;

/// The record of a group, the monitor's view of its nodes, and the time.
#[derive(Clone, Copy, Debug)]
pub struct GroupSnapshot<'a> {
    /// The durable record.
    pub record: &'a GroupRecord,
    /// What the monitor observes.
    pub view: &'a GroupView,
    /// The time.
    pub now: Now,
    /// The timers in force.
    pub timers: GroupTimers,
}

impl<'a> GroupSnapshot<'a> {
    /// Takes the snapshot.
    pub fn new(record: &'a GroupRecord, view: &'a GroupView, now: Now) -> Self {
        Self { record, view, now, timers: record.settings.timers() }
    }

    /// The nodes, by their ids.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> + use<'a> {
        self.record.nodes.keys().copied()
    }

    /// The record of a node.
    pub fn node(&self, id: NodeId) -> Option<&'a NodeRecord> {
        self.record.nodes.get(&id)
    }

    /// The newest report of a node.
    pub fn report(&self, id: NodeId) -> Option<&'a NodeReport> {
        self.view.report(id)
    }

    /// The newest report of the recorded primary.
    pub fn primary_report(&self) -> Option<&'a NodeReport> {
        self.report(self.record.primary?)
    }

    /// The primary and its report, if the report is at most two intervals old and of the record's epoch.
    pub(crate) fn fresh_primary(&self) -> Option<(NodeId, &'a NodeReport)> {
        let id = self.record.primary?;
        let evidence = self.view.nodes.get(&id)?;
        let report = evidence.report.as_ref()?;
        let is_present = report.accepted.is_some_and(|it| it.epoch == self.record.epoch);
        let age_ms = self.now.mono.since(evidence.reported_at);
        (is_present && age_ms <= self.timers.fresh_report_ms()).then_some((id, report))
    }

    /// How long the group has been in its phase, as far as this monitor has observed it.
    pub(crate) fn phase_ms(&self) -> u64 {
        let view = self.view;
        self.now.mono.since(view.phase_since.max(view.watching_since))
    }

    /// How long a node has to replay before it can take writes or stream; 0 for the usual lag of a standby.
    pub(crate) fn replay_ms(&self, id: NodeId) -> u64 {
        self.report(id).map_or(0, NodeReport::replay_ms)
    }

    /// Whether this node is the primary and serves.
    pub fn is_serving_primary(&self, id: NodeId) -> bool {
        self.record.phase == GroupPhase::Serving && self.record.primary == Some(id)
    }

    /// The health of a node, by the failure detector.
    pub fn health(&self, id: NodeId) -> NodeHealth {
        detector::health(self.view, id, &self.timers, self.now.mono)
    }

    /// Whether the keeper of a node reports.
    pub fn is_reporting(&self, id: NodeId) -> bool {
        self.health(id) == NodeHealth::Good
    }

    /// Whether the failure detector considers a node dead.
    pub fn is_dead(&self, id: NodeId) -> bool {
        self.health(id).is_dead()
    }

    /// How long the keeper of a node has been silent, if that is longer than allowed.
    pub(crate) fn silence(&self, id: NodeId) -> Option<u64> {
        detector::silence(self.view, id, &self.timers, self.now.mono)
    }

    /// The expected end of a node's log.
    pub(crate) fn expected_end(&self, id: NodeId) -> Option<LogPosition> {
        positions::expected_end(self.record, self.view, id)
    }

    /// Whether a log that ends at this position lacks WAL that its node is known to have had.
    pub(crate) fn is_set_back(&self, id: NodeId, position: LogPosition) -> bool {
        positions::is_set_back(self.record, self.view, id, position)
    }

    /// Whether the log of the primary ends before WAL that a standby received from it. One that was sealed for this
    /// counts so until it has reported the end of its log again, as after a restart of its keeper (C80).
    pub(crate) fn is_primary_set_back(&self) -> bool {
        let report = self.record.primary.and_then(|id| self.report(id));
        self.record.phase == GroupPhase::Serving && report.is_some_and(|it| it.awaits_end)
            || positions::missing_from_primary(self.record, self.view).is_some()
    }
}
