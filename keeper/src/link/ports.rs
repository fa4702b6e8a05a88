//! Checks that new connections reach the upstream, and that the own server listens where its name leads. A stream
//! shows neither: firewalls let established connections pass. `fsm::group::service` evaluates the results.
//!
//! A check only begins a TCP connection. A name that cannot be resolved says nothing about a port.

use super::distances;
use super::health::HealthFindings;
use super::state::LinkState;
use crate::clock;
use fsm::node::balancer::BalancerChecks;
use fsm::pgsettings::durability::is_asynchronous;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use postgres::hedged_request::hedge;
use postgres::pidfile::PidStatus;
use postgres::postmaster::Postmaster;
use program::names;
use rustix::net::sockopt;
use shared::goal::{Assignment, GroupMember, NodeGoal};
use shared::ids::NodeId;
use shared::report::{NodePort, PortCheck};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::sync::watch;

#[derive(Debug)]
pub struct PortWatch {
    pub own: NodeId,
    pub link_state: watch::Receiver<LinkState>,
    pub postmaster: watch::Receiver<Option<Postmaster>>,
    pub balancer_checks: watch::Receiver<BalancerChecks>,
    /// Receives `ports`, `round_trips` and `moved`.
    pub health: watch::Sender<HealthFindings>,
}

impl PortWatch {
    /// Runs until the keeper ends.
    pub async fn run(self) {
        tokio::join!(
            self.watch(NodePort::Postgres),
            self.watch(NodePort::Keeper),
            self.watch_name(),
            distances::watch(self.own, &self.link_state, &self.health)
        );
    }

    async fn watch(&self, port: NodePort) {
        let mut upstream = None;
        loop {
            let mut checks = Vec::new();
            if let Some(assignment) = self.assignment() {
                upstream = upstream_of(&assignment.goal, upstream);
                checks = self.check_all(&assignment, upstream, port).await.unwrap_or_default();
            }
            let is_open = checks.is_empty();
            self.health.send_if_modified(|health| {
                let was_open = health.ports.iter().all(|check| check.port != port);
                health.ports.retain(|check| check.port != port);
                health.ports.extend(checks);
                is_open != was_open
            });
            // The check of a closed port has taken its whole limit. Only that of an upstream is urgent.
            if is_open || upstream.is_none() {
                self.pause().await;
            }
        }
    }

    /// The port of each other member; `None` unless that of the upstream is closed. A primary checks the other keepers if
    /// load balancers on other hosts have to reach them, or if it would need their promises without a monitor.
    async fn check_all(
        &self,
        assignment: &Assignment,
        upstream: Option<NodeId>,
        port: NodePort,
    ) -> Option<Vec<PortCheck>> {
        let limit = Duration::from_millis(assignment.timers.fresh_report_ms());
        let has_remote_balancer = self.balancer_checks.borrow().is_remote(clock::now());
        if port == NodePort::Keeper
            && assignment.goal.spec().is_some()
            && (has_remote_balancer || is_asynchronous(assignment))
        {
            let others = assignment.members.iter().filter(|it| it.id != self.own);
            let checks = join_all(others.map(|member| check(member, port, limit))).await;
            return Some(checks.into_iter().flatten().filter(|it| !it.is_open).collect());
        }
        if port == NodePort::Keeper && !has_remote_balancer {
            return None;
        }
        let closed =
            check(assignment.member(upstream?)?, port, limit).await.filter(|it| !it.is_open)?;
        let others =
            assignment.members.iter().filter(|it| ![self.own, closed.node].contains(&it.id));
        let others = join_all(others.map(|member| check(member, port, limit / 2))).await;
        Some(others.into_iter().flatten().chain([closed]).collect())
    }

    async fn watch_name(&self) {
        loop {
            self.pause().await;
            let moved = self.moved_server().await;
            self.health.send_if_modified(|health| {
                health.moved = moved;
                false
            });
        }
    }

    /// PostgreSQL resolves `listen_addresses` only when it starts.
    async fn moved_server(&self) -> Option<i32> {
        let (assignment, server) = (self.assignment()?, self.postmaster.borrow().clone()?);
        let (host, instance) = (&assignment.member(self.own)?.host, server.instance());
        // A server that was started with addresses follows this lookup (`options::address`).
        names::refresh(host, Duration::ZERO);
        if host.parse::<IpAddr>().is_ok()
            || !instance.listen_addresses.split(',').any(|it| it == host)
        {
            return None;
        }
        let (PidStatus::Ready | PidStatus::Standby) = server.status().await.ok()?? else {
            return None;
        };
        let addresses = names::lookup(host, instance.port).await.ok()?;
        are_unused(addresses.into_iter()).then(|| server.pid())
    }

    fn assignment(&self) -> Option<Arc<Assignment>> {
        self.link_state.borrow().answer.as_ref().map(|answer| Arc::clone(&answer.assignment))
    }

    /// The checks are as rare as the promised time allows.
    async fn pause(&self) {
        let timeout = self.link_state.borrow().timers().node_timeout();
        tokio::time::sleep(timeout).await;
    }
}

/// The checks continue in an election, whose ranking uses them.
fn upstream_of(goal: &NodeGoal, last: Option<NodeId>) -> Option<NodeId> {
    match goal {
        NodeGoal::Follow { upstream } => Some(upstream.node()),
        NodeGoal::FastForward { source, .. } => Some(*source),
        NodeGoal::Seal { .. } => last,
        NodeGoal::Wait
        | NodeGoal::Primary { .. }
        | NodeGoal::FollowArchive { .. }
        | NodeGoal::Maintenance
        | NodeGoal::Dropped => None,
    }
}

async fn check(member: &GroupMember, port: NodePort, limit: Duration) -> Option<PortCheck> {
    let addresses: Vec<_> = match port {
        NodePort::Postgres => names::lookup(&member.host, member.port).await.ok()?,
        NodePort::Keeper => names::lookup_with_port(&member.rest).await.ok()?,
    };
    let connect = || async {
        let mut attempts: FuturesUnordered<_> = addresses.iter().copied().map(knock).collect();
        while let Some(attempt) = attempts.next().await {
            if attempt.is_ok() {
                return Some(());
            }
        }
        // A refusal is repeated no sooner than a lost packet.
        std::future::pending().await
    };
    Some(PortCheck { node: member.id, port, is_open: hedge(limit, connect).await.is_some() })
}

/// Answers the server's half of the handshake with a reset. A complete connection would cost PostgreSQL a process.
pub(super) async fn knock(address: SocketAddr) -> io::Result<()> {
    let socket = socket_for(address)?;
    sockopt::set_tcp_quickack(&socket, false)?;
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    socket.connect(address).await.map(drop)
}

pub(crate) fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

/// Whether one of these addresses belongs to this host, and no program listens at any of them.
fn are_unused(addresses: impl Iterator<Item = SocketAddr>) -> bool {
    let bind = |address: SocketAddr| {
        let socket = socket_for(address)?;
        // With this, only a listener is in the way, and this socket is in the way of none.
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    };
    let results: Vec<_> = addresses.map(|address| bind(address).map_err(|it| it.kind())).collect();
    results.contains(&Ok(())) && !results.contains(&Err(io::ErrorKind::AddrInUse))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel completes the handshake of a process that is stalled in it.
    #[tokio::test]
    async fn a_server_does_not_notice_checks() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        for _ in 0..20 {
            knock(address).await.unwrap();
        }
        assert!(listener.incoming().map_while(Result::ok).count() < 10);
    }

    #[test]
    fn a_server_has_moved_only_if_it_listens_at_no_address_of_its_name() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let old = listener.local_addr().unwrap();
        let new = SocketAddr::from(([127, 0, 0, 2], old.port()));
        assert!(are_unused([new].into_iter()));
        assert!(!are_unused([old].into_iter()) && !are_unused([new, old].into_iter()));
    }
}
