//! Where a platform should send new connections. No promise depends on it: only the primary acknowledges commits.

use super::record::GroupPhase;
use super::snapshot::GroupSnapshot;
use shared::ids::NodeId;
use std::collections::BTreeSet;

/// The hosts for each kind of client. `None` keeps the present ones: a platform may delay a change that follows
/// another one closely, so none precedes that of the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientRoutes {
    /// The primary.
    pub writes: Option<BTreeSet<String>>,
    /// The standbys that are close to the primary, or else the primary.
    pub reads: Option<BTreeSet<String>>,
}

impl GroupSnapshot<'_> {
    /// The routes by the newest reports.
    pub fn client_routes(&self) -> ClientRoutes {
        let record = self.record;
        if record.quarantined {
            return ClientRoutes::default();
        }
        let hosts = |wanted: &dyn Fn(NodeId) -> bool| -> BTreeSet<_> {
            let nodes = record.nodes.iter().filter(|(id, _)| wanted(**id));
            nodes.map(|(_, node)| node.host.clone()).collect()
        };
        let primary = hosts(&|id| self.is_serving_primary(id));
        let reads = if self.is_stuck() || record.is_following() {
            Some(hosts(&|id| self.is_readable(id)))
        } else if record.phase == GroupPhase::Serving && self.is_steady() {
            let close = hosts(&|id| self.is_readable(id) && self.keeps_up(id));
            Some(if close.is_empty() { primary.clone() } else { close })
        } else {
            None
        };
        let is_changing =
            record.phase.election().is_some() || record.phase == GroupPhase::Promoting;
        ClientRoutes { writes: (!is_changing).then_some(primary), reads }
    }

    /// Whether no change of the primary is near, and the standbys have had time to follow the last one.
    fn is_steady(&self) -> bool {
        let serves = |id| self.is_reporting(id) && self.report(id).is_some_and(|it| !it.leaving);
        let since = self.view.phase_since.max(self.view.watching_since);
        self.record.primary.is_some_and(serves)
            && self.now.mono.since(since) >= self.timers.fresh_report_ms()
    }

    fn is_readable(&self, id: NodeId) -> bool {
        let is_open = self.report(id).is_some_and(|report| {
            let is_standby = report.postgres.running && report.postgres.in_recovery == Some(true);
            is_standby && !report.leaving && report.failed.is_none() && report.damage.is_complete()
        });
        is_open
            && self.is_reporting(id)
            && self.node(id).is_some_and(super::NodeRecord::is_in_service)
    }

    /// A standby that does not report a backlog replays what it receives at once.
    fn keeps_up(&self, id: NodeId) -> bool {
        let cascades = self.node(id).is_some_and(|node| node.cascade.upstream.is_some());
        let receives = if cascades { self.streams(id) } else { self.is_close(id) };
        receives && self.replay_ms(id) <= self.timers.max_replay_time_ms
    }
}
