//! Faults that leave every process of a node running, what its keepers observe of them, and where an application gets
//! a session.

use crate::machine::{FrozenProcess, SimMachine};
use crate::world::{MONITOR, Mutation, SimWorld};
use fsm::Millis;
use fsm::group::view::ProbeResult;
use fsm::node::health::LocalHealth;
use fsm::node::view::PersistedState;
use shared::goal::NodeGoal;
use shared::ids::NodeId;
use shared::report::{BalancerKind, DiskSpace, NodePort, NodeReport, PortCheck, ServiceReport};

/// A part of a host that does not work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartialFault {
    /// No packet reaches the port of PostgreSQL.
    PortBlocked,
    /// Only established connections pass there.
    NewConnectionsBlocked,
    /// Connections succeed, but the WAL that it sends is lost.
    LargePacketsLost,
    /// No packet reaches the port of the keeper.
    KeeperPortBlocked,
    /// The load balancer's configuration lacks the node.
    NotInBalancer,
    /// Tables cannot grow, while WAL is still written.
    TablespaceFull,
    /// A flush takes twice `node-timeout`.
    SlowDisk,
}

impl PartialFault {
    /// Each of them.
    pub const ALL: [Self; 7] = [
        Self::PortBlocked,
        Self::NewConnectionsBlocked,
        Self::LargePacketsLost,
        Self::KeeperPortBlocked,
        Self::NotInBalancer,
        Self::TablespaceFull,
        Self::SlowDisk,
    ];
}

impl SimWorld {
    /// Whether an application can write to this node in a new session. Its commit may still wait.
    pub fn takes_writes(&self, id: NodeId) -> bool {
        let runs =
            |it: &SimMachine| it.runs() && it.is_writable() && it.frozen != FrozenProcess::Postgres;
        self.machines.get(id).is_some_and(runs)
            && !self.is_suspended(id)
            && self.is_open(id, NodePort::Postgres)
            && !self.has(id, PartialFault::TablespaceFull)
    }

    /// Whether the load balancer finds this node to be the primary.
    pub fn is_balanced_to(&self, id: NodeId) -> bool {
        let answers = |it: &SimMachine| {
            it.is_guarded() && it.persisted.as_ref().is_some_and(PersistedState::is_primary)
        };
        self.is_checked(id) && self.machines.get(id).is_some_and(answers)
    }

    /// Whether a new connection reaches PostgreSQL on the second host.
    pub(crate) fn connects(&self, from: NodeId, to: NodeId) -> bool {
        self.reaches(from, to) && self.is_open(to, NodePort::Postgres)
    }

    /// Whether WAL leaves this node on established connections.
    pub(crate) fn sends_wal(&self, id: NodeId) -> bool {
        !self.has(id, PartialFault::PortBlocked) && !self.has(id, PartialFault::LargePacketsLost)
    }

    /// Adds what the keeper's checks of ports and disks find.
    pub(crate) fn observe_service(&self, id: NodeId, report: &mut NodeReport) {
        let ports = [NodePort::Postgres, NodePort::Keeper];
        let mut service = ServiceReport {
            ports: ports
                .into_iter()
                .filter_map(|port| self.check_ports(id, port))
                .flatten()
                .collect(),
            balancer: self.is_checked(id).then_some(BalancerKind::Haproxy),
            has_remote_balancer: self.is_checked(id),
            promise_age_ms: self.promise_age_ms(id),
            is_overloaded: self.overloaded == Some(id),
            ..ServiceReport::default()
        };
        if self.has(id, PartialFault::TablespaceFull) {
            let path = "/space".to_owned();
            report.room.push(DiskSpace { path, free: 0, total: 1 << 30, lacks_inodes: false });
        }
        if let Some(since) = self.partial.get(&(id, PartialFault::SlowDisk))
            && report.failed.is_none()
        {
            let timers = self.monitor.record.settings.timers();
            let (mut local, now) = (LocalHealth::default(), Millis(self.now));
            report.silent_ms = (self.now - since) % (2 * timers.node_timeout_ms);
            let began = now.minus(report.silent_ms);
            local.storage.begin(Millis(*since));
            local.record_write(began, &timers);
            local.storage.begin(began);
            report.failed = local.failure(now, timers.node_timeout_ms);
            service.flush_ms = local.flush_ms(now, &timers);
            service.is_slow =
                local.is_slow(now, &timers) && self.mutation != Mutation::SlowIsFailed;
        }
        report.service = Some(service);
    }

    /// The monitor's probe of a node that reports, while a part of some host has failed.
    pub(crate) fn probe_port(&mut self, id: NodeId) {
        let now = self.monitor_now();
        if self.partial.is_empty() || !self.monitor.snapshot(now).needs_second_observer() {
            return;
        }
        let answers =
            self.connects(MONITOR, id) && self.machines.get(id).is_some_and(SimMachine::is_ready);
        let result = if answers { ProbeResult::Answered } else { ProbeResult::Silent };
        self.monitor.view_mut().nodes.entry(id).or_default().postgres = result(Millis(now));
    }

    /// The monitor's probe stops a former primary that has no keeper.
    pub(crate) fn stop_former_primary(&mut self, id: NodeId) {
        let newest = self.monitor.snapshot(self.monitor_now()).timeline_to_stop(id);
        let is_former = |it: &SimMachine| {
            it.is_writable() && it.server.waits() && Some(it.log.timeline()) <= newest
        };
        if self.mutation != Mutation::LeavesFormerPrimary
            && self.connects(MONITOR, id)
            && self.machines.get(id).is_some_and(is_former)
        {
            self.say(|| format!("node {id}: the monitor stops it"));
            self.crash_postgres(id);
        }
    }

    fn check_ports(&self, from: NodeId, port: NodePort) -> Option<Vec<PortCheck>> {
        let goal = &self.machines.get(from)?.persisted.as_ref()?.assignment.goal;
        let upstream = if let NodeGoal::FastForward { source, .. } = goal {
            *source
        } else if let NodeGoal::Follow { upstream } = goal {
            upstream.node()
        } else {
            return None;
        };
        // A cut is left to the rules that need no check.
        if self.is_open(upstream, port) || port == NodePort::Keeper && !self.is_checked(from) {
            return None;
        }
        // A check fails only at the end of its time limit.
        let limit_ms = self.monitor.record.settings.timers().fresh_report_ms();
        self.partial
            .iter()
            .find(|((id, _), since)| *id == upstream && self.now - **since >= limit_ms)?;
        let check = |node| PortCheck {
            node,
            port,
            is_open: self.reaches(from, node) && self.is_open(node, port),
        };
        Some(self.ids().into_iter().filter(|id| *id != from).map(check).collect())
    }

    fn is_checked(&self, id: NodeId) -> bool {
        self.has_balancer
            && self.is_open(id, NodePort::Keeper)
            && !self.has(id, PartialFault::NotInBalancer)
    }

    fn is_open(&self, id: NodeId, port: NodePort) -> bool {
        match port {
            NodePort::Postgres => {
                !self.has(id, PartialFault::PortBlocked)
                    && !self.has(id, PartialFault::NewConnectionsBlocked)
            }
            NodePort::Keeper => !self.has(id, PartialFault::KeeperPortBlocked),
        }
    }

    fn has(&self, id: NodeId, fault: PartialFault) -> bool {
        self.partial.contains_key(&(id, fault))
    }

    pub(crate) fn impair_somehow(&mut self, id: NodeId) {
        self.has_balancer = true;
        if let Some(fault) = self.random.pick(&PartialFault::ALL) {
            self.impair(id, fault);
        }
    }

    /// Begins a partial fault, which lasts until all faults end.
    pub fn impair(&mut self, id: NodeId, fault: PartialFault) {
        self.partial.entry((id, fault)).or_insert(self.now);
        self.say(|| format!("node {id}: {fault:?}"));
    }
}
