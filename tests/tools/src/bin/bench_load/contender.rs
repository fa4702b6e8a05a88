//! A cluster of three nodes under pgtandem or under Patroni, so that both get the same load and the same faults.

use crate::limits::HostLimits;
use crate::node::BenchNode;
use crate::patroni::PatroniSite;
use anyhow::{Context as _, Result, bail, ensure};
use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tests::harness::load::CATCH_UP;
use tests::harness::monitor::ClusterMonitor;
use tests::harness::process::command;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::verdict::states;
use tests::harness::wait::eventually_every;
use tests::harness::{ClusterBuilder, ClusterNode, TestCluster};
use tests::network::TestNetwork;

pub const BALANCER_PORT: u16 = shared::balancer::DEFAULT_PORT;
/// Each look starts sessions, which take the processor from the servers.
const POLL: Duration = Duration::from_millis(200);

/// The program that manages the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ClusterManager {
    Pgtandem,
    Patroni,
    FastPatroni,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostLayout {
    /// One monitor on a fourth host, and nothing in front of the nodes.
    Bare,
    /// The README's: a monitor and HAProxy on each host, and a virtual IP.
    Addressed,
}

enum ManagedSite<'a> {
    Pgtandem(Box<NetworkSite<'a>>),
    Patroni(PatroniSite),
}

pub struct Contender<'a> {
    site: ManagedSite<'a>,
    layout: HostLayout,
    pub nodes: Vec<BenchNode>,
    /// One for each node.
    shares: Vec<HostLimits>,
}

impl<'a> Contender<'a> {
    /// Returns a whole cluster whose servers have these parameters.
    pub async fn start(
        network: &'a TestNetwork,
        manager: ClusterManager,
        layout: HostLayout,
        parameters: &[(&str, String)],
    ) -> Result<Self> {
        let (nodes, site): (Vec<_>, _) = if manager == ClusterManager::Pgtandem {
            let builder = ClusterBuilder::default().untraced();
            let site = match layout {
                HostLayout::Bare => {
                    NetworkSite::start(network, builder, 3, ClusterBuilder::on).await?
                }
                HostLayout::Addressed => {
                    NetworkSite::beside_keepers(
                        network,
                        builder,
                        ClusterBuilder::with_virtual_ip_on,
                    )
                    .await?
                }
            };
            configure(site.cluster(), parameters).await?;
            let nodes = site.cluster().nodes().iter().map(bench_node).collect::<Result<_>>()?;
            (nodes, ManagedSite::Pgtandem(Box::new(site)))
        } else {
            let site = PatroniSite::start(network, manager, parameters)?;
            (site.nodes.clone(), ManagedSite::Patroni(site))
        };
        let shares = nodes.iter().map(HostLimits::fair_share).collect::<Result<_>>()?;
        let contender = Self { site, layout, nodes, shares };
        contender.whole_within(CATCH_UP).await?;
        let balancer = match &contender.site {
            ManagedSite::Pgtandem(site) => {
                site.cluster().pgtandem_as_text(&["haproxy"]).await?.stdout
            }
            ManagedSite::Patroni(site) => site.balancer(),
        };
        for node in &contender.nodes {
            std::fs::write(node.pgdata.with_file_name("haproxy.cfg"), &balancer)?;
            contender.start_addresses(node)?;
            let sql = node.sql().await?;
            for (name, value) in parameters {
                let live: String = sql.value(&format!("show {name}"), &[]).await?;
                ensure!(live == *value, "{} has {live} as {name}", node.name);
            }
        }
        Ok(contender)
    }

    /// `None` under Patroni.
    pub fn cluster(&self) -> Option<&TestCluster> {
        match &self.site {
            ManagedSite::Pgtandem(site) => Some(site.cluster()),
            ManagedSite::Patroni(_) => None,
        }
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    pub async fn primary(&self) -> Result<&BenchNode> {
        for node in &self.nodes {
            if node.is_primary().await {
                return Ok(node);
            }
        }
        bail!("no node is a primary")
    }

    pub async fn standbys(&self) -> Result<Vec<&BenchNode>> {
        let primary = self.primary().await?;
        Ok(self.nodes.iter().filter(|node| node.name != primary.name).collect())
    }

    /// Waits until both standbys stream, and the manager could promote one.
    pub async fn whole_within(&self, limit: Duration) -> Result<()> {
        eventually_every(POLL, "three whole nodes", limit, async || {
            Ok(self.ensure_whole().await.map_err(|error| format!("{error:#}")))
        })
        .await
    }

    /// Waits until the standbys have replayed what the primary has flushed so far.
    pub async fn catch_up(&self) -> Result<()> {
        self.whole_within(CATCH_UP).await?;
        let end = self.primary().await?.wal_end().await?;
        for standby in self.standbys().await? {
            standby.reaches("replay", &end).await?;
        }
        Ok(())
    }

    /// Returns when another node is the primary, or fails after `limit`.
    pub async fn switch_over(&self, limit: Duration) -> Result<()> {
        let old = self.primary().await?;
        match &self.site {
            ManagedSite::Patroni(site) => site.switch_over(old).await?,
            ManagedSite::Pgtandem(site) => {
                let answer = site.cluster().pgtandem(&["switchover", "--no-wait"]).await?;
                ensure!(answer.code == 0, "the switchover was rejected: {answer:?}");
            }
        }
        eventually_every(POLL, "another primary", limit, async || {
            let is_replaced = self.primary().await.is_ok_and(|new| new.name != old.name);
            Ok(if is_replaced { Ok(()) } else { Err(String::new()) })
        })
        .await
    }

    pub fn power_off(&self, node: &BenchNode) -> Result<()> {
        match &self.site {
            ManagedSite::Pgtandem(site) => {
                member(site, node)?.power_off()?;
                site.monitor_beside(member(site, node)?).map_or(Ok(()), ClusterMonitor::take_in)
            }
            ManagedSite::Patroni(_) => node.host.power_off(),
        }
    }

    /// Powers the host on, and starts its manager.
    pub fn boot(&self, node: &BenchNode) -> Result<()> {
        match &self.site {
            ManagedSite::Pgtandem(site) => {
                member(site, node)?.power_on()?;
                site.monitor_beside(member(site, node)?).map_or(Ok(()), ClusterMonitor::start)?;
                member(site, node)?.start_keeper()?;
            }
            ManagedSite::Patroni(site) => {
                node.host.power_on()?;
                node.remove_locks();
                site.start_on(node)?;
            }
        }
        self.nodes.iter().zip(&self.shares).for_each(|(node, share)| share.apply(node));
        self.start_addresses(node)
    }

    fn start_addresses(&self, node: &BenchNode) -> Result<()> {
        if self.layout == HostLayout::Bare {
            return Ok(());
        }
        if let ManagedSite::Patroni(site) = &self.site {
            site.start_vip_manager(node)?;
        }
        let mut haproxy = command("/usr/sbin/haproxy".as_ref());
        haproxy.args(["-db", "-n", "500", "-f"]).arg(node.pgdata.with_file_name("haproxy.cfg"));
        node.host.start("haproxy", &haproxy, &node.pgdata.with_file_name("haproxy.txt")).map(drop)
    }

    /// The manager's view alone may be from before the fault.
    async fn ensure_whole(&self) -> Result<()> {
        match &self.site {
            ManagedSite::Patroni(site) => site.ensure_ready().await?,
            ManagedSite::Pgtandem(site) => {
                let cluster = site.cluster();
                let status = cluster.monitor().status().await?;
                let unsettled = states::unsettled(&status, &cluster.names_up());
                ensure!(unsettled.is_empty(), "{unsettled:?}");
            }
        }
        let query = "select count(*) from pg_stat_replication \
                     where state = 'streaming' and replay_lsn is not null";
        let streaming: i64 = self.primary().await?.sql().await?.value(query, &[]).await?;
        ensure!(streaming == 2, "{streaming} standbys stream");
        // The primary lists a standby whose host was off until `wal_sender_timeout`.
        let query = "select exists (select from pg_stat_wal_receiver where status = 'streaming')";
        for standby in self.standbys().await? {
            let streams: bool = standby.sql().await?.value(query, &[]).await?;
            ensure!(streams, "{} does not stream", standby.name);
        }
        Ok(())
    }
}

fn bench_node(node: &ClusterNode) -> Result<BenchNode> {
    let (name, host) = (node.name().to_owned(), Arc::clone(host_of(node)?));
    Ok(BenchNode { name, address: node.address(), host, pgdata: node.pgdata() })
}

fn member<'a>(site: &'a NetworkSite<'_>, node: &BenchNode) -> Result<&'a ClusterNode> {
    site.cluster().nodes().iter().find(|it| it.name() == node.name).context("no such node")
}

/// The standbys come first, since they need at least the `max_connections` of the primary.
async fn configure(cluster: &TestCluster, parameters: &[(&str, String)]) -> Result<()> {
    if parameters.is_empty() {
        return Ok(());
    }
    for node in cluster.standbys().await?.into_iter().chain([cluster.primary().await?]) {
        let path = node.pgdata().join("postgresql.conf");
        let mut file = std::fs::OpenOptions::new().append(true).open(path)?;
        parameters.iter().try_for_each(|(name, value)| writeln!(file, "{name} = {value}"))?;
        cluster.perform(&["restart", node.name()]).await?;
        cluster.settled().await?;
    }
    Ok(())
}
