//! The configuration of a cluster, and its start.

use super::TestCluster;
use crate::harness::access::MonitorAccess;
use crate::harness::binaries::{self, ProgramBuild};
use crate::harness::monitor::ClusterMonitor;
use crate::harness::node::{ClusterNode, NodeOptions};
use crate::harness::place::ProcessPlace;
use crate::harness::sandbox::Sandbox;
use crate::harness::volume::{NodeStorage, VolumeOptions};
use crate::network::{NetworkHost, VIRTUAL_IP};
use anyhow::Result;
use shared::api::GroupStatus;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Twice the default timeout and lease. Reports are as frequent as by default.
const GENEROUS: [&str; 4] = ["--node-timeout", "6s", "--report-interval", "500ms"];

/// The variable with another `node-timeout` for the clusters that are not generous, such as those of chaos.
pub(crate) const NODE_TIMEOUT: &str = "PGTANDEM_TEST_NODE_TIMEOUT";

/// The configuration of a cluster. By default it has the timers that users have.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct ClusterBuilder {
    nodes: Vec<NodeOptions>,
    order: Option<Vec<usize>>,
    is_at_once: bool,
    is_generous: bool,
    untraced: bool,
    own_clocks: bool,
    is_plain: bool,
    logs_everything: bool,
    build: ProgramBuild,
    monitor: ProcessPlace,
    further: Vec<ProcessPlace>,
}

impl ClusterBuilder {
    pub(super) fn generous(self) -> Self {
        Self { is_generous: true, ..self }
    }

    /// Adds so many nodes with default options.
    #[must_use]
    pub fn nodes(mut self, count: usize) -> Self {
        self.nodes.extend(std::iter::repeat_n(NodeOptions::default(), count));
        self
    }

    /// Adds a node.
    #[must_use]
    pub fn node(mut self, options: NodeOptions) -> Self {
        self.nodes.push(options);
        self
    }

    /// The order in which the keepers are started, by number from 1; others are not started.
    #[must_use]
    pub fn starting(mut self, order: &[usize]) -> Self {
        self.order = Some(order.to_vec());
        self
    }

    /// The keepers race to join, so any node may become the primary. Otherwise the first one does.
    #[must_use]
    pub fn at_once(mut self) -> Self {
        self.is_at_once = true;
        self
    }

    /// Adds a node on a host of a network.
    #[must_use]
    pub fn on(self, host: &Arc<NetworkHost>) -> Self {
        self.node(NodeOptions {
            place: ProcessPlace::Host(Arc::clone(host)),
            ..NodeOptions::default()
        })
    }

    /// The same with PostgreSQL's usual port, at which the primary serves on [`VIRTUAL_IP`] too.
    #[must_use]
    pub fn with_virtual_ip_on(self, host: &Arc<NetworkHost>) -> Self {
        self.node(NodeOptions {
            place: ProcessPlace::Host(Arc::clone(host)),
            port: Some(5432),
            arguments: vec![format!("--virtual-ip={VIRTUAL_IP}")],
            ..NodeOptions::default()
        })
    }

    /// Puts the data of the last node on a separate volume of this size.
    #[must_use]
    pub fn on_volume(self, megabytes: u32) -> Self {
        self.storing(NodeStorage::Data(megabytes))
    }

    /// Puts only the WAL of the last node on a separate volume of this size.
    #[must_use]
    pub fn wal_on_volume(self, megabytes: u32) -> Self {
        self.storing(NodeStorage::Wal(megabytes))
    }

    /// Gives the last node four volumes: for data, WAL, the keeper's state and a tablespace.
    #[must_use]
    pub fn on_disks(self, options: VolumeOptions) -> Self {
        self.storing(NodeStorage::Disks(options))
    }

    fn storing(mut self, storage: NodeStorage) -> Self {
        if let Some(node) = self.nodes.last_mut() {
            node.storage = storage;
        }
        self
    }

    /// The monitor runs on a host of a network.
    #[must_use]
    pub fn monitor_on(mut self, host: &Arc<NetworkHost>) -> Self {
        self.monitor = ProcessPlace::Host(Arc::clone(host));
        self
    }

    /// Adds a monitor that joins the first one.
    #[must_use]
    pub fn further_monitor(mut self, place: ProcessPlace) -> Self {
        self.further.push(place);
        self
    }

    /// Adds two monitors on loopback.
    #[must_use]
    pub fn three_monitors(self) -> Self {
        self.further_monitor(ProcessPlace::Loopback).further_monitor(ProcessPlace::Loopback)
    }

    /// Gives the monitor and each node a wall clock that the test can set.
    #[must_use]
    pub fn with_clocks(mut self) -> Self {
        self.own_clocks = true;
        self
    }

    /// Connections to the monitor use plain HTTP and no tokens.
    #[must_use]
    pub fn plain(mut self) -> Self {
        self.is_plain = true;
        self
    }

    /// Monitors and keepers log at the lowest level.
    #[must_use]
    pub fn logging_everything(mut self) -> Self {
        self.logs_everything = true;
        self
    }

    /// All programs are those of a release. Their traces cannot be replayed.
    #[must_use]
    pub fn released(mut self, release: ProgramBuild) -> Self {
        self.build = release;
        self.untraced()
    }

    /// Disables traces, for measurements.
    #[must_use]
    pub fn untraced(mut self) -> Self {
        self.untraced = true;
        self
    }

    /// Prepares the first monitor and the nodes, without starting them.
    pub fn prepare(self) -> Result<TestCluster> {
        let sandbox = Sandbox::new()?;
        let sandbox = if self.untraced { sandbox.untraced() } else { sandbox };
        let sandbox = if self.own_clocks { sandbox.with_clocks() } else { sandbox };
        let bin_dir = self.nodes.iter().find_map(|node| node.bin_dir.clone());
        let has_tls = bin_dir.or_else(binaries::bin_dir).is_none_or(|dir| binaries::has_tls(&dir));
        let is_secure = !self.is_plain && has_tls;
        let monitor = ClusterMonitor::new(&sandbox, self.monitor, MonitorAccess::new(is_secure))?;
        monitor.install(self.build);
        if self.is_generous {
            monitor.takes_only(&GENEROUS);
        } else if let Ok(timeout) = std::env::var(NODE_TIMEOUT) {
            monitor.takes_only(&["--node-timeout", &timeout]);
        }
        if self.logs_everything {
            monitor.access().log_everything();
        }
        let nodes = self.nodes.into_iter().zip(1..).map(|(options, number)| {
            let options = NodeOptions { build: self.build, ..options };
            ClusterNode::new(&sandbox, &format!("node{number}"), &monitor, options)
        });
        let nodes = nodes.collect::<Result<Vec<_>>>()?;
        Ok(TestCluster {
            sandbox,
            monitor,
            further: Vec::new(),
            nodes,
            passed: AtomicBool::new(false),
        })
    }

    /// Starts the monitor and the keepers, and waits until the cluster has settled.
    pub async fn start(mut self) -> Result<TestCluster> {
        let (order, further, build) =
            (self.order.take(), std::mem::take(&mut self.further), self.build);
        let is_at_once = self.is_at_once;
        let mut cluster = self.prepare()?;
        cluster.monitor.start()?;
        cluster.monitor.ready().await?;
        let order = order.unwrap_or_else(|| (1..=cluster.nodes.len()).collect());
        for (earlier, number) in order.iter().enumerate() {
            cluster.node(&format!("node{number}"))?.start_keeper()?;
            if !is_at_once {
                // The first node that reports becomes the primary, and ids follow the order of joining.
                let has_joined = |status: &GroupStatus| {
                    let all_report = status.nodes.iter().all(|it| it.last_report_at.is_some());
                    status.nodes.len() > earlier && (all_report || status.primary.is_some())
                };
                cluster.wait_until("its join", has_joined).await?;
            }
        }
        if !further.is_empty() {
            for place in further {
                cluster.add_monitor(place)?;
            }
            cluster.further.iter().for_each(|monitor| monitor.install(build));
            cluster.join_further().await?;
        }
        if !order.is_empty() {
            cluster.admit_clients().await?;
        }
        Ok(cluster)
    }
}

impl TestCluster {
    /// Starts the nodes of a prepared cluster, and waits until clients can write.
    pub async fn start_nodes(&self) -> Result<()> {
        self.nodes.iter().try_for_each(ClusterNode::start_keeper)?;
        self.admit_clients().await
    }

    async fn admit_clients(&self) -> Result<()> {
        self.settled().await?;
        for node in self.nodes.iter().filter(|node| node.is_up()) {
            node.admit_clients().await?;
        }
        Ok(())
    }
}
