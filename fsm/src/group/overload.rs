//! A server whose sessions compete for the processors is slow. It has not failed, and no firewall is in its way.

use super::record::{GroupPhase, GroupRecord};
use super::snapshot::GroupSnapshot;
use super::view::{GroupView, ProbeResult};
use crate::Millis;
use shared::ids::NodeId;
use shared::report::NodeReport;

/// The cause and the remedy.
pub(crate) const OVERLOAD: &str = "far more of its sessions compute than it has processors; look for slow queries in pg_stat_activity, or use fewer connections";

/// Its keeper waits for a processor too. A host that fails meanwhile is still replaced within the limit of P8.
const SILENT_TIMEOUTS: u64 = 2;
/// The same if the last change of the primary has only moved the load.
const TIMEOUTS_OF_A_SUCCESSOR: u64 = 10;
const SUCCESSOR_MS: u64 = 600_000;
/// A load balancer gives up most checks before a starved keeper reads them. Behind a firewall, none ever arrives.
const UNCHECKED_TIMEOUTS: u64 = 9;

impl GroupView {
    fn is_overloaded(&self, id: NodeId) -> bool {
        let Some(report) = self.report(id) else { return false };
        report.failed.is_none()
            && report.service.as_ref().is_some_and(|service| service.is_overloaded)
    }

    /// For how many node timeouts a node may be silent.
    pub(super) fn silent_timeouts(&self, id: NodeId, now: Millis) -> u64 {
        let is_primary = self.report(id).is_some_and(|it| it.postgres.in_recovery != Some(true));
        let only_sends_wal = self.nodes.get(&id).is_some_and(|evidence| {
            evidence.sends_wal
                && matches!(
                    evidence.postgres.newer_than(evidence.reported_at),
                    ProbeResult::Silent(_)
                )
        });
        match self.replaced_in_overload {
            _ if !self.is_overloaded(id) && !only_sends_wal => 1,
            Some((former, at)) if former != id && is_primary && now.since(at) < SUCCESSOR_MS => {
                TIMEOUTS_OF_A_SUCCESSOR
            }
            Some(_) | None => SILENT_TIMEOUTS,
        }
    }

    /// An overload may begin so suddenly that no report has it. Then only the standbys show that commits advance.
    pub(super) fn note_wal_of_silent_primary(
        &mut self,
        record: &GroupRecord,
        id: NodeId,
        report: &NodeReport,
    ) -> Option<()> {
        let standby = self.nodes.get(&id)?;
        let has_advanced = report.postgres.received? > standby.report.as_ref()?.postgres.received?;
        let is_direct = report.streaming && record.nodes.get(&id)?.cascade.upstream.is_none();
        let after = standby.reported_at;
        let primary = self.nodes.get_mut(&record.primary?)?;
        // A failure may follow the last report by an interval, and a standby's observation may be two intervals old.
        let is_later =
            after.since(primary.reported_at) > 3 * record.settings.timers().report_interval_ms;
        if has_advanced && is_direct && is_later && record.phase == GroupPhase::Serving {
            primary.sends_wal = true;
        }
        Some(())
    }

    /// Notes an election that has begun beside an overloaded primary.
    pub(super) fn follow_overload(
        &mut self,
        before: &GroupRecord,
        after: &GroupRecord,
        now: Millis,
    ) {
        if let Some(primary) = before.primary
            && before.phase == GroupPhase::Serving
            && after.phase.election().is_some_and(|election| !election.planned)
            && self.is_overloaded(primary)
        {
            self.replaced_in_overload = Some((primary, now));
        }
    }
}

impl GroupSnapshot<'_> {
    pub(crate) fn is_overloaded(&self, id: NodeId) -> bool {
        self.view.is_overloaded(id)
    }

    /// The faults of a standby need no excuse: they only make it a worse candidate.
    pub(super) fn is_overloaded_primary(&self, id: NodeId) -> bool {
        self.record.primary == Some(id) && self.is_overloaded(id)
    }

    /// How much of a time without checks of load balancers the load of this node explains.
    pub(super) fn excused_check_gap_ms(&self, id: NodeId) -> u64 {
        let timeouts = if self.is_overloaded_primary(id) { UNCHECKED_TIMEOUTS } else { 0 };
        self.timers.node_timeout_ms.saturating_mul(timeouts)
    }

    /// Whether the primary's load explains why it shows this standby late, or not at all. A change of the sync set would
    /// block all commits until several logins have ended.
    pub(super) fn streams_from_overload(&self, id: NodeId) -> bool {
        let is_explained = match self.replica(id) {
            Some(row) => row.stalled_ms < SILENT_TIMEOUTS * self.longest_stall_ms(),
            None => self.primary_report().is_some_and(|report| !report.postgres.running),
        };
        is_explained
            && self.record.primary.is_some_and(|primary| self.is_overloaded(primary))
            && self.flushes_promptly(id)
            && self.report(id).is_some_and(|report| report.streaming)
    }
}
