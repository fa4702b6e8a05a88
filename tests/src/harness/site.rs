//! A cluster on separate hosts, connected by one switch.

use super::cluster::{ClusterBuilder, TestCluster};
use super::monitor::ClusterMonitor;
use super::node::ClusterNode;
use super::place::ProcessPlace;
use super::workload::ClientWorkload;
use crate::network::{LinkFault, NetworkHost, TestNetwork};
use anyhow::{Context as _, Result};
use std::sync::Arc;

/// The number of callers that find the primary by the list of nodes.
const CALLERS: usize = 2;

/// A monitor and some nodes, each on a separate host.
#[derive(Debug)]
pub struct NetworkSite<'a> {
    network: &'a TestNetwork,
    cluster: TestCluster,
    monitor: Arc<NetworkHost>,
}

impl<'a> NetworkSite<'a> {
    /// Starts a cluster with this number of nodes, which `add` assigns to their hosts, and waits until it has
    /// settled.
    pub async fn start(
        network: &'a TestNetwork,
        cluster: ClusterBuilder,
        nodes: usize,
        add: impl Fn(ClusterBuilder, &Arc<NetworkHost>) -> ClusterBuilder,
    ) -> Result<Self> {
        let monitor = network.host("monitor")?;
        let mut builder = cluster.monitor_on(&monitor);
        for number in 1..=nodes {
            let host = network.host(&format!("node{number}"))?;
            builder = add(builder, &host);
        }
        Ok(Self { network, cluster: builder.start().await?, monitor })
    }

    /// The same with three hosts, each with a node and a monitor.
    pub async fn beside_keepers(
        network: &'a TestNetwork,
        cluster: ClusterBuilder,
        add: impl Fn(ClusterBuilder, &Arc<NetworkHost>) -> ClusterBuilder,
    ) -> Result<Self> {
        let monitor = network.host("node1")?;
        let mut builder = add(cluster.monitor_on(&monitor), &monitor);
        for name in ["node2", "node3"] {
            let host = network.host(name)?;
            builder = add(builder, &host).further_monitor(ProcessPlace::Host(host));
        }
        Ok(Self { network, cluster: builder.start().await?, monitor })
    }

    /// The monitor on the host of a node.
    pub fn monitor_beside(&self, node: &ClusterNode) -> Option<&ClusterMonitor> {
        let address = node.address().ip();
        self.cluster.monitors().find(|monitor| monitor.address().ip() == address)
    }

    /// The cluster.
    pub fn cluster(&self) -> &TestCluster {
        &self.cluster
    }

    /// Its network.
    pub fn network(&self) -> &TestNetwork {
        self.network
    }

    /// The host of the monitor.
    pub fn monitor_host(&self) -> &Arc<NetworkHost> {
        &self.monitor
    }

    /// All other hosts.
    fn others(&self, host: &NetworkHost) -> impl Iterator<Item = &Arc<NetworkHost>> {
        let nodes = self.cluster.nodes().iter().filter_map(ClusterNode::host);
        let all = nodes.chain(self.cluster.monitors().filter_map(|monitor| monitor.host().ok()));
        let own = host.address();
        all.filter(move |other| other.address() != own)
    }

    /// Starts writers and callers at the switch that find the primary by themselves, and one of each on every host
    /// that connects only to its own node. So there are clients on each side of a cut.
    pub async fn workload(&self) -> Result<ClientWorkload> {
        let mut workload = self.cluster.workload().await?;
        for node in self.cluster.nodes() {
            workload.start_writer_on(host_of(node)?, node.address())?;
            workload.start_caller_on(host_of(node)?, node.address())?;
        }
        workload.start_callers(CALLERS);
        Ok(workload)
    }

    /// Sets a fault for packets between a host and all others, in both directions.
    pub fn disturb(&self, host: &NetworkHost, fault: LinkFault) -> Result<()> {
        for other in self.others(host) {
            self.network.break_link(host, other, fault)?;
            self.network.break_link(other, host, fault)?;
        }
        Ok(())
    }

    /// Cuts a host off from all others; packets are dropped.
    pub fn isolate(&self, host: &NetworkHost) -> Result<()> {
        self.disturb(host, LinkFault::Drop)
    }

    /// Ends the fault.
    pub fn join(&self, host: &NetworkHost) -> Result<()> {
        self.others(host).try_for_each(|other| self.network.heal(host, other))
    }

    /// Drops all packets that this host sends; it still receives those of others.
    pub fn mute(&self, host: &NetworkHost) -> Result<()> {
        self.others(host)
            .try_for_each(|other| self.network.break_link(host, other, LinkFault::Drop))
    }

    /// A firewall on this host answers all others with resets, which reach them.
    pub fn reject_at(&self, host: &NetworkHost) -> Result<()> {
        self.others(host)
            .try_for_each(|other| self.network.break_link(other, host, LinkFault::Reject))
    }

    /// Cuts a node off from some others, while all still reach the monitor.
    pub fn cut_between(&self, node: &ClusterNode, others: &[&ClusterNode]) -> Result<()> {
        others.iter().try_for_each(|other| self.network.cut(host_of(node)?, host_of(other)?))
    }

    /// Ends that fault.
    pub fn heal_between(&self, node: &ClusterNode, others: &[&ClusterNode]) -> Result<()> {
        others.iter().try_for_each(|other| self.network.heal(host_of(node)?, host_of(other)?))
    }

    /// Cuts a node off from the monitor alone.
    pub fn cut_from_monitor(&self, node: &ClusterNode) -> Result<()> {
        self.cut_from(node, self.cluster.monitor())
    }

    /// The same for one of several.
    pub fn cut_from(&self, node: &ClusterNode, monitor: &ClusterMonitor) -> Result<()> {
        self.network.cut(host_of(node)?, monitor.host()?)
    }
}

impl ClusterBuilder {
    /// Adds two monitors, each on a host of its own.
    pub fn three_monitors_in(self, network: &TestNetwork) -> Result<Self> {
        let (second, third) = (network.host("mon2")?, network.host("mon3")?);
        Ok(self
            .further_monitor(ProcessPlace::Host(second))
            .further_monitor(ProcessPlace::Host(third)))
    }
}

/// The host of a node.
pub fn host_of(node: &ClusterNode) -> Result<&Arc<NetworkHost>> {
    node.host().with_context(|| format!("{} has no host", node.name()))
}
