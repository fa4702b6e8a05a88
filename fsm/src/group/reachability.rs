//! Detects a node that reports but that no other node can reach: its host probably has another address than the
//! recorded one, or than its name leads to. The result is shown to operators, and lowers the rank of a candidate.

use super::snapshot::GroupSnapshot;
use super::view::ProbeResult;
use shared::ids::NodeId;
use std::net::IpAddr;

/// Longer than caches usually keep the address of a name.
const NAME_CACHE_MS: u64 = 300_000;

impl GroupSnapshot<'_> {
    /// Whether to probe the address of a reporting node.
    pub fn is_address_in_doubt(&self, id: NodeId) -> bool {
        self.has_no_follower(id) || self.is_name_unproven(id)
    }

    /// Whether a node is known by a name at which no probe has found it since its keeper started. It streams all the
    /// same, but no node could follow it.
    pub(crate) fn is_name_unproven(&self, id: NodeId) -> bool {
        let Some(evidence) = self.view.nodes.get(&id) else { return false };
        let Some(since) = evidence.rejoined_at else { return false };
        let mut probes = evidence.peers.values().chain([&evidence.postgres]);
        self.now.mono.since(since) < NAME_CACHE_MS
            && self.node(id).is_some_and(|node| node.host.parse::<IpAddr>().is_err())
            && !probes.any(|probe| matches!(probe.newer_than(since), ProbeResult::Answered(_)))
    }

    /// Whether this is the primary, and none of the reporting nodes that should stream from it does.
    fn has_no_follower(&self, id: NodeId) -> bool {
        if !self.is_serving_primary(id) || !self.is_reporting(id) {
            return false;
        }
        let is_idle = |node: NodeId| {
            let idle_since = self.view.nodes.get(&node).and_then(|evidence| evidence.idle_since);
            let longest_ms = self.timers.fresh_report_ms();
            idle_since.is_some_and(|since| self.now.mono.since(since) >= longest_ms)
        };
        let mut followers =
            self.ids().filter(|node| *node != id && self.is_reporting(*node)).peekable();
        followers.peek().is_some() && followers.all(is_idle)
    }

    /// What to do about a primary that other nodes cannot reach.
    pub(crate) fn address_advice(&self) -> Option<String> {
        let id = self.record.primary?;
        let node = self.node(id)?;
        let recently = self.now.mono.minus(self.timers.node_timeout_ms);
        match self.view.nodes.get(&id)?.postgres.newer_than(recently) {
            ProbeResult::Refused(_) | ProbeResult::Silent(_) if self.has_no_follower(id) => {}
            ProbeResult::Refused(_)
            | ProbeResult::Silent(_)
            | ProbeResult::Unknown
            | ProbeResult::Answered(_) => return None,
        }
        let (name, host, port) = (&node.name, &node.host, node.port);
        let remedy = if host.parse::<IpAddr>().is_ok() {
            format!("change it with `pgtandem set node {name} host ADDRESS`")
        } else {
            format!("`pgtandem restart {name}` makes it listen at the address of that name")
        };
        Some(format!(
            "{name} reports, but its PostgreSQL is not reachable at {host}:{port}; if its host has another address, {remedy}"
        ))
    }
}
