//! The sync set: which spec the primary should have. Rule 9 describes how it is applied.
//!
//! With `number_sync_standbys = 0`, commits wait for one standby while any is fit, and are asynchronous otherwise.
//! From 1 on, they always wait for that many: writes block rather than lose durability. With `max-data-loss`, they
//! wait for none.

use super::eligibility::{MAX_CLOSE_LAG_BYTES, NodeJob};
use super::record::GroupRecord;
use super::snapshot::GroupSnapshot;
use super::view::{NodeEvidence, is_streaming};
use shared::ids::NodeId;
use shared::report::ReplicaRow;
use shared::spec::SyncSpec;
use shared::state::NodeState;
use std::collections::BTreeSet;

impl<'a> GroupSnapshot<'a> {
    /// Whether commits are being acknowledged: clients reach the primary, its newest spec is in force, and enough
    /// standbys confirm its WAL.
    pub fn is_writable(&self) -> bool {
        let record = self.record;
        record.is_sync_settled() && record.newest_spec().is_some_and(|it| self.commits_under(it))
    }

    /// The same during a change of the sync set, by the value that the primary reports.
    pub(super) fn commits_during_change(&self) -> bool {
        let names =
            self.primary_report().and_then(|it| it.postgres.synchronous_standby_names.as_ref());
        let mut specs = self.record.specs.iter();
        self.record.has_taken_writes()
            && !self.record.is_sync_settled()
            && specs.any(|spec| names == Some(&spec.setting()) && self.commits_under(spec))
    }

    fn commits_under(&self, spec: &SyncSpec) -> bool {
        let record = self.record;
        let Some(primary) = record.primary else { return false };
        let is_running = self.report(primary).is_some_and(|report| {
            let takes_writes = report.postgres.in_recovery == Some(false);
            report.postgres.running && takes_writes && report.failed.is_none()
        });
        let streaming = spec.standbys.iter().filter(|id| self.confirms(**id)).count();
        self.is_serving_primary(primary)
            && self.is_reporting(primary)
            && is_running
            && streaming >= spec.required
            && !self.readiness(primary).is_some_and(|it| it.lacks_adopted_standbys || it.is_closed)
            && self.slowness(primary).is_none()
            && self.service_fault().is_none()
    }

    /// The spec that the current primary should have now, with the next generation.
    pub fn desired_spec(&self) -> Option<SyncSpec> {
        let primary = self.record.primary?;
        let fit = self.record.quorum_standbys().filter(|id| self.is_fit(*id)).collect();
        Some(strictest(self.record, primary, fit))
    }

    /// The standbys that commits can wait for now, including those that stream from another standby and would return
    /// to the primary if they were needed.
    pub(crate) fn available_standbys(&self) -> BTreeSet<NodeId> {
        let eligible = self.record.eligible_standbys_below(self.record.primary);
        let is_available = |id: &NodeId| {
            let cascades = self.node(*id).is_some_and(|node| node.cascade.upstream.is_some());
            if cascades { self.streams(*id) } else { self.is_fit(*id) }
        };
        eligible.filter(is_available).collect()
    }

    /// Whether commits can wait for a standby: it is alive, has all its files, streams through its current admission
    /// slot, and neither lags far behind nor stalls. A current member is removed only after the stall timeout.
    pub(crate) fn is_fit(&self, id: NodeId) -> bool {
        if !self.is_eligible(id, NodeJob::SyncStandby) || self.record.is_to_stop(id) {
            return false;
        }
        // The node leaves the sync set before it moves, so that no commit waits for it meanwhile.
        if self.next_upstream(id).is_some() {
            return false;
        }
        let spec = self.record.newest_spec();
        let is_member = spec.is_some_and(|spec| spec.standbys.contains(&id));
        match self.replica(id) {
            _ if is_member && self.streams_from_overload(id) => true,
            Some(replica) if is_member => replica.stalled_ms < self.longest_stall_ms(),
            Some(_) => self.is_close(id),
            None => is_member && self.absent_for(id) < self.longest_stall_ms(),
        }
    }

    /// How long the primary has not reported a standby as streaming.
    fn absent_for(&self, id: NodeId) -> u64 {
        let nothing = NodeEvidence::default();
        let evidence = self.view.nodes.get(&id).unwrap_or(&nothing);
        let phase_since = self.view.phase_since;
        let absent_since = evidence.absent_since.unwrap_or(phase_since).max(phase_since);
        self.now.mono.since(absent_since)
    }

    /// Whether a standby streams from the primary with little lag and does not stall.
    pub(crate) fn is_close(&self, id: NodeId) -> bool {
        self.replica(id).is_some_and(|replica| {
            replica.stalled_ms < self.timers.stall_timeout_ms
                && self.lag_bytes(replica).is_some_and(|lag| lag <= MAX_CLOSE_LAG_BYTES)
        })
    }

    fn lag_bytes(&self, replica: &ReplicaRow) -> Option<u64> {
        let end = self.primary_report()?.postgres.lsn?;
        Some(end.bytes_since(replica.flushed?))
    }

    /// Whether a standby confirms commits. Its row outlives a lost host or link for some seconds.
    pub(crate) fn confirms(&self, id: NodeId) -> bool {
        self.replica(id).is_some_and(|row| row.stalled_ms < self.longest_stall_ms())
            && !self.is_dead(id)
    }

    /// The primary's `pg_stat_replication` row for a standby that streams through its admission slot.
    pub(crate) fn replica(&self, id: NodeId) -> Option<&'a ReplicaRow> {
        let slot = id.admission_slot(self.node(id)?.admission);
        self.primary_report()?.replicas.iter().find(|replica| {
            replica.node == id
                && is_streaming(replica)
                && replica.slot.as_deref() == Some(slot.as_str())
        })
    }

    /// Whether a node streams from its assigned upstream under its current admission. For the primary as the
    /// upstream, the primary's report counts; for a standby, the node's own.
    pub(crate) fn streams(&self, id: NodeId) -> bool {
        let Some(node) = self.node(id).filter(|node| node.cascade.upstream.is_some()) else {
            return self.replica(id).is_some();
        };
        self.report(id).is_some_and(|report| {
            let ticket = report.accepted.map(|accepted| accepted.order.ticket);
            report.streaming && ticket >= Some(node.admission)
        })
    }

    /// Whether a standby has reached its goal: it streams, or replays the archive in a standby cluster.
    pub(crate) fn follows(&self, id: NodeId) -> bool {
        let state = self.report(id).map(|report| report.state);
        match self.record.standby_cluster() {
            Some(_) => matches!(state, Some(NodeState::Secondary | NodeState::StandbyLeader)),
            None => state == Some(NodeState::Secondary) && self.streams(id),
        }
    }
}

/// The strictest spec for `primary` that is possible with the `fit` standbys.
pub fn strictest(record: &GroupRecord, primary: NodeId, fit: BTreeSet<NodeId>) -> SyncSpec {
    let mut standbys = fit;
    standbys.retain(|id| *id != primary && record.settings.max_data_loss.is_none());
    let number = record.number_sync_standbys_below(Some(primary));
    let required = if number == 0 { standbys.len().min(1) } else { number };
    let mut standbys = record.across_zones(primary, standbys, required);
    if standbys.len() < required {
        // Writes wait for as many standbys as required: for the first of the current members that returns, or if
        // these are too few, for other nodes as well.
        let members = record.newest_spec().map_or_default(|spec| spec.standbys.clone());
        let eligible = record.quorum_standbys_below(Some(primary));
        let (present, others): (Vec<_>, Vec<_>) = eligible.partition(|id| members.contains(id));
        standbys.extend(present);
        let lacking = required.saturating_sub(standbys.len());
        let more = others.into_iter().filter(|id| !standbys.contains(id)).take(lacking);
        standbys.extend(more.collect::<Vec<_>>());
    }
    SyncSpec {
        generation: record.next_generation,
        epoch: record.epoch,
        primary,
        required: required.min(standbys.len()),
        standbys,
    }
}
