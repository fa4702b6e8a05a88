//! What the probes of all groups share: their clients, and a limit. If the monitor is late, all nodes are suspect, and
//! probing them would make it later still. A delayed probe only delays a verdict.

use crate::budget::RateBudget;
use fsm::group::GroupSnapshot;
use fsm::group::detector::NodeHealth;
use fsm::group::view::ProbeResult;
use rustls::ClientConfig;
use shared::ids::NodeId;
use std::sync::Arc;
use tls::TlsError;
use tls::nodes::KeeperClient;
use tls::trust::{ServerKind, TrustedAuthorities};

/// The clients, and the rounds that may begin.
#[derive(Debug)]
pub struct SharedProbes {
    /// `None`: they could not be set up. Every keeper then stays unknown, and no node is declared dead.
    pub(super) clients: Option<ProbeClients>,
    urgent: RateBudget<4, 1000>,
    routine: RateBudget<25, 200>,
}

impl SharedProbes {
    /// For nodes with certificates of these authorities.
    pub fn new(nodes: &TrustedAuthorities) -> Self {
        let clients = ProbeClients::new(nodes)
            .inspect_err(|error| tracing::error!("keepers cannot be probed: {error}"));
        Self { clients: clients.ok(), urgent: RateBudget::new(), routine: RateBudget::new() }
    }

    pub(super) fn allow(&self, group: &GroupSnapshot<'_>, id: NodeId) -> bool {
        is_urgent(group, id) && self.urgent.take(group.now.mono)
            || self.routine.take(group.now.mono)
    }
}

/// Whether the verdict on a node would come later without this round.
fn is_urgent(group: &GroupSnapshot<'_>, id: NodeId) -> bool {
    if group.health(id) != NodeHealth::Suspect {
        return false;
    }
    let Some(evidence) = group.view.nodes.get(&id) else { return true };
    let last = evidence.reported_at.max(group.view.watching_since);
    if group.now.mono.since(last)
        < evidence.fresh_ms(&group.timers) + group.timers.node_timeout_ms / 3
    {
        return evidence.closed;
    }
    let mut results = evidence.peers.values().chain([&evidence.keeper, &evidence.postgres]);
    !results.any(|probe| matches!(probe.newer_than(last), ProbeResult::Answered(_)))
}

/// The clients accept only the node that they look for.
#[derive(Clone, Debug)]
pub(super) struct ProbeClients {
    pub keepers: KeeperClient,
    pub postgres: Arc<ClientConfig>,
}

impl ProbeClients {
    fn new(nodes: &TrustedAuthorities) -> Result<Self, TlsError> {
        let postgres = Arc::new(nodes.client_config(ServerKind::Node)?);
        Ok(Self { keepers: KeeperClient::new(nodes)?, postgres })
    }
}
