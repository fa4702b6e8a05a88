//! Nodes to which the load balancers would send no client: they lack the node, or cannot reach its keeper.
//!
//! The evidence is a time in which one node was checked regularly, and another one not at all. So a balancer that
//! starts, stops or does not exist counts against no node.

use super::snapshot::GroupSnapshot;
use crate::node::balancer::{AGENT_PAUSE_MS, HEALTH_PAUSE_MS};
use shared::ids::NodeId;
use shared::report::{BalancerSeries, CheckSeries, FailedCondition, NodePort, ReadyCondition};

impl GroupSnapshot<'_> {
    /// Whether `HAProxy` has checked another node and not this one for `node-timeout`.
    fn is_missed_by_haproxy(&self, id: NodeId) -> bool {
        let limit_ms = self.timers.node_timeout_ms.max(2 * AGENT_PAUSE_MS);
        self.ids().any(|other| self.missed_ms(id, other, |checks| checks.agent) > Some(limit_ms))
    }

    /// Whether other hosts check the primary, and neither they nor the primary reach the keeper of this standby. A balancer
    /// on its own host hides that.
    fn is_missed_by_other_hosts(&self, id: NodeId) -> bool {
        let has_remote = |id| Some(self.report(id)?.service.as_ref()?.has_remote_balancer);
        self.record.primary.is_some_and(|primary| {
            has_remote(primary) == Some(true)
                && has_remote(id) == Some(false)
                && self.is_reporting(id)
                && self.connects(primary, id, NodePort::Keeper) == Some(false)
        })
    }

    pub(super) fn balancer_condition(&self, id: NodeId) -> Option<FailedCondition> {
        // Monitoring may query the primary alone. A program that keeps asking a standby is looking for the primary.
        let mut standbys = self.ids().filter(|other| self.record.primary != Some(*other));
        let remedy = if self.is_missed_by_haproxy(id) {
            "write the configuration of HAProxy again with `pgtandem haproxy` and reload it"
        } else if standbys
            .any(|other| self.missed_ms(id, other, |checks| checks.health) > Some(HEALTH_PAUSE_MS))
        {
            "add it to the load balancer"
        } else if self.is_missed_by_other_hosts(id) {
            "check the route from the other hosts"
        } else {
            return None;
        };
        Some(ReadyCondition::Balancer.fails(format!(
            "a load balancer checks other nodes but not this one, and so sends it no clients: {remedy}, or open the firewall for {}",
            self.node(id)?.rest
        )))
    }

    /// For how long `other` was checked regularly while `id` was not checked.
    fn missed_ms(
        &self,
        id: NodeId,
        other: NodeId,
        kind: fn(BalancerSeries) -> CheckSeries,
    ) -> Option<u64> {
        let reported = |id| {
            Some((kind(self.readiness(id)?.balancers?), self.view.nodes.get(&id)?.reported_at))
        };
        let (CheckSeries(silent_ms, _), silent_until) = reported(id)?;
        let (CheckSeries(age_ms, regular_ms), reported_at) = reported(other)?;
        if regular_ms == 0 || !self.is_reporting(other) {
            return None;
        }
        let checked_until = reported_at.minus(age_ms);
        let end = silent_until.min(checked_until);
        let silent_ms = silent_ms.saturating_sub(silent_until.since(end));
        let missed_ms = silent_ms.min(regular_ms.saturating_sub(checked_until.since(end)));
        missed_ms.checked_sub(self.excused_check_gap_ms(id))
    }
}
