//! Slow storage is a fault of a node only if the others are much faster. Every remedy needs flushes itself, so on
//! shared storage it would turn a slow service into none.
//!
//! A change of the primary or of the spec takes about 20 flushes in a row. So a node whose flush has not ended within
//! `node-timeout` has failed only when it has waited 20 times as long as most other nodes do, and these are enough to
//! commit without it. The disks of PostgreSQL's logs and its logger count too, since each process that logs waits for
//! them. A standby may hold up commits for 20 flushes of the primary. An error of a disk is a failure in any case. The
//! primary keeps its clients until another node takes over. A planned change to a node whose flush hangs is refused. If
//! the other nodes are only slow, `failover` waits for the clean stop like a switchover, and commits continue until
//! then.

use super::record::{GroupRecord, NodeRecord};
use super::snapshot::GroupSnapshot;
use super::view::GroupView;
use crate::Millis;
use shared::ids::NodeId;
use shared::report::{DataState, NodeReport};

/// About so many flushes follow each other in a change of the primary or of the sync set.
const FLUSHES_OF_A_CHANGE: u64 = 20;

/// How long a change would keep writes waiting on the storage of this node.
pub(crate) fn change_ms(report: &NodeReport) -> u64 {
    report.flush_ms().saturating_mul(FLUSHES_OF_A_CHANGE)
}

impl GroupView {
    /// Whether the failure in a report is a wait for the storage that is no reason to give up the node. It becomes one
    /// when most other nodes could have completed a change in that time, and are enough to commit without it.
    pub(super) fn is_only_slow(
        &self,
        record: &GroupRecord,
        id: NodeId,
        report: &NodeReport,
        now: Millis,
    ) -> bool {
        if !report.service.as_ref().is_some_and(|service| service.is_slow) {
            return false;
        }
        let others = self.nodes.iter().filter(|(other, evidence)| {
            **other != id
                && now.since(evidence.reported_at) < record.settings.node_timeout_ms
                && record.nodes.get(other).is_some_and(NodeRecord::is_in_service)
        });
        let (faster, alike): (Vec<_>, Vec<_>) = others
            .filter_map(|(_, evidence)| evidence.report.as_ref())
            .filter(|other| matches!(other.data, DataState::Present { .. }))
            .partition(|other| change_ms(other) <= report.silent_ms);
        faster.len() <= alike.len().max(record.number_sync_standbys())
    }
}

impl<'a> GroupSnapshot<'a> {
    /// What the node waits for, if it has failed a health check only because of storage that is slow for all.
    pub(crate) fn slowness(&self, id: NodeId) -> Option<&'a str> {
        self.view.nodes.get(&id)?.slowness.as_deref()
    }

    /// Whether the storage of a node is fast enough for its part in a change of the primary.
    pub(crate) fn flushes_promptly(&self, id: NodeId) -> bool {
        self.report(id).is_some_and(|report| report.flush_ms() < self.timers.fresh_report_ms())
    }

    /// How long a member may hold up commits: at least as long as its removal would.
    pub(crate) fn longest_stall_ms(&self) -> u64 {
        self.primary_report().map_or(0, change_ms).max(self.timers.stall_timeout_ms)
    }
}
