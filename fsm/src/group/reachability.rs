//! Detects a node that reports but that no other node can reach: a firewall blocks a port, or its host has another
//! address than the recorded one, or than its name leads to.

use super::snapshot::GroupSnapshot;
use super::view::ProbeResult;
use shared::ids::NodeId;
use shared::report::NodePort;
use std::net::IpAddr;

/// Longer than caches usually keep the address of a name.
const NAME_CACHE_MS: u64 = 300_000;

impl GroupSnapshot<'_> {
    /// Whether new connections from one node reach a port of another; `None` if it has reported nothing about that.
    pub(crate) fn connects(&self, from: NodeId, to: NodeId, port: NodePort) -> Option<bool> {
        let mut checks = self.report(from)?.service.as_ref()?.ports.iter();
        let check = checks.find(|check| check.node == to && check.port == port)?;
        // A full queue of connections looks like a closed port.
        (self.is_reporting(from) && !self.is_overloaded_primary(to)).then_some(check.is_open)
    }

    /// The same for the monitor's recent probe of PostgreSQL.
    fn monitor_connects(&self, to: NodeId, port: NodePort) -> Option<bool> {
        if port != NodePort::Postgres || self.is_overloaded_primary(to) {
            return None;
        }
        let recently = self.now.mono.minus(self.timers.node_timeout_ms);
        match self.view.nodes.get(&to)?.postgres.newer_than(recently) {
            ProbeResult::Answered(_) => Some(true),
            ProbeResult::Refused(_) | ProbeResult::Silent(_) => Some(false),
            ProbeResult::Unknown => None,
        }
    }

    /// Whether the only synchronous standby has trouble with the primary. The monitor's probes of both show which of them
    /// is the cause.
    pub fn needs_second_observer(&self) -> bool {
        self.only_pair().is_some_and(|(primary, standby)| {
            self.connects(standby, primary, NodePort::Postgres) == Some(false)
                || self
                    .replica(standby)
                    .is_some_and(|row| row.stalled_ms >= self.timers.report_interval_ms)
        })
    }

    /// Whether the monitor reaches that standby and not the primary, and the standby's own check may still be to come.
    pub(crate) fn awaits_port_check(&self) -> bool {
        self.only_pair().is_some_and(|(primary, standby)| {
            let longest_ms = self.timers.node_timeout_ms.saturating_mul(2);
            self.monitor_connects(primary, NodePort::Postgres) == Some(false)
                && self.monitor_connects(standby, NodePort::Postgres) == Some(true)
                && self.replica(standby).is_some_and(|row| row.stalled_ms < longest_ms)
        })
    }

    fn only_pair(&self) -> Option<(NodeId, NodeId)> {
        let spec = self.record.newest_spec()?;
        let standby = *spec.standbys.first()?;
        let is_pair = spec.standbys.len() == 1 && self.is_serving_primary(spec.primary);
        (is_pair && self.is_reporting(standby)).then_some((spec.primary, standby))
    }

    /// Whether another node or the monitor has reached this port.
    pub(crate) fn is_open(&self, id: NodeId, port: NodePort) -> bool {
        self.ids().any(|from| self.connects(from, id, port) == Some(true))
            || self.only_pair().is_some() && self.monitor_connects(id, port) == Some(true)
    }

    /// Whether all nodes that would stream from this one fail to reach the port. A single one may itself be the cause,
    /// unless the monitor fails too.
    pub(crate) fn is_closed(&self, id: NodeId, port: NodePort) -> bool {
        let fails = |from: &NodeId| self.connects(*from, id, port) == Some(false);
        let mut direct = self.record.nodes.iter().filter(|(from, node)| {
            let is_direct = node.is_in_service() && node.cascade.upstream.is_none();
            is_direct && ![Some(id), self.record.primary].contains(&Some(**from))
        });
        let monitor_fails =
            self.only_pair().is_some() && self.monitor_connects(id, port) == Some(false);
        self.ids().filter(fails).count() + usize::from(monitor_fails) >= 2
            && direct.all(|(from, _)| fails(from) || !self.is_reporting(*from))
    }

    /// Whether the standbys reach only each other's keepers. An only standby tries that port only while another host
    /// checks its own.
    pub(crate) fn has_closed_keeper(&self, primary: NodeId) -> bool {
        if let Some((_, standby)) = self.only_pair() {
            return self.connects(standby, primary, NodePort::Keeper) == Some(false);
        }
        self.is_closed(primary, NodePort::Keeper)
            && self.ids().any(|id| id != primary && self.is_open(id, NodePort::Keeper))
    }

    /// The servers that this node does not reach, unless no node does.
    pub(crate) fn closed_ports(&self, from: NodeId) -> Option<String> {
        let is_own_fault = |to: NodeId| {
            self.connects(from, to, NodePort::Postgres) == Some(false)
                && self.is_reporting(to)
                && self.report(to).is_some_and(|report| report.postgres.running)
                && !self.is_closed(to, NodePort::Postgres)
        };
        let closed = self.record.nodes.iter().filter(|(to, _)| is_own_fault(**to));
        let closed: Vec<_> =
            closed.map(|(_, node)| format!("{}:{}", node.host, node.port)).collect();
        (!closed.is_empty()).then(|| {
            format!(
                "it cannot connect to {}: check the firewall, and the link for lost packets",
                closed.join(", ")
            )
        })
    }

    /// A warning if a primary that commits alone does not reach a keeper that reports.
    pub(crate) fn closed_keeper(&self, id: NodeId) -> Option<String> {
        let primary = self.record.primary?;
        if !self.is_reporting(id) || self.loss_limit().is_none() {
            return None;
        }
        let name = self.record.name_of(primary);
        let rest = &self.node(id)?.rest;
        (self.connects(primary, id, NodePort::Keeper) == Some(false)).then(|| {
            format!(
                "{name} cannot connect to its keeper at {rest}, and may stop while no monitor answers: check the firewall"
            )
        })
    }

    /// Whether to probe the address of a reporting node.
    pub fn is_address_in_doubt(&self, id: NodeId) -> bool {
        self.has_no_follower(id) || self.is_name_unproven(id) || self.needs_second_observer()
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
        if !self.is_serving_primary(id) || !self.is_reporting(id) || self.is_overloaded(id) {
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
        let is_up = |id: &NodeId| self.report(*id).is_some_and(|it| it.postgres.running);
        let id = self.record.primary.filter(is_up)?;
        let node = self.node(id)?;
        let recently = self.now.mono.minus(self.timers.node_timeout_ms);
        let probe = self.view.nodes.get(&id)?.postgres.newer_than(recently);
        let may_have_moved = matches!(probe, ProbeResult::Refused(_) | ProbeResult::Silent(_))
            && self.has_no_follower(id);
        let is_blocked = self.is_reporting(id) && self.is_closed(id, NodePort::Postgres);
        if !(may_have_moved || is_blocked) {
            return None;
        }
        let (name, host, port) = (&node.name, &node.host, node.port);
        let remedy = if !may_have_moved {
            String::new()
        } else if host.parse::<IpAddr>().is_ok() {
            format!(
                "; if its host has another address, change it with `pgtandem set node {name} host ADDRESS`"
            )
        } else {
            ", and the address of that name".to_owned()
        };
        Some(format!(
            "{name} reports, but its PostgreSQL is not reachable at {host}:{port}; check the firewall{remedy}"
        ))
    }
}
