//! The configuration of an episode's cluster, and its start.

use super::busy::BusyProfile;
use super::plan::pick;
use crate::harness::cluster::NODE_TIMEOUT;
use crate::harness::programs::with_segment_size;
use crate::harness::site::{NetworkSite, host_of};
use crate::harness::versions::programs_of;
use crate::harness::{
    ClientWorkload, ClusterBuilder, FileSystem, NodeOptions, NodeStorage, ProcessPlace,
    TestCluster, VolumeOptions,
};
use crate::network::TestNetwork;
use anyhow::Result;
use rand::RngExt as _;
use rand::rngs::StdRng;
use shared::api::GroupStatus;
use shared::report::Lease;
use shared::size::ByteSize;
use std::sync::Arc;
use std::time::Duration;

/// Enough space for the WAL of an episode, in the largest segments.
const MEGABYTES: u32 = 2048;
/// The preparation of a cluster does not expect a failover, however slow the machine is.
const PREPARATION_TIMEOUT: &str = "10s";

/// The configuration of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct ChaosSetup {
    /// The number of data nodes.
    pub nodes: usize,
    /// The monitors and their hosts.
    pub monitors: MonitorLayout,
    /// `None`: commits are synchronous.
    pub max_data_loss: Option<ByteSize>,
    /// The version of PostgreSQL; `None`: that of the other tests, with its default segments.
    pub major: Option<u32>,
    /// The size of a WAL segment.
    pub segment_megabytes: u32,
    /// The disks of each node.
    pub storage: ChaosStorage,
    /// `node-timeout` and `lease`.
    pub timers: ChaosTimers,
    /// Whether templates replace the configuration files every few seconds.
    pub has_templates: bool,
    /// A large database with its load.
    pub busy: Option<BusyProfile>,
}

/// Where the monitors run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MonitorLayout {
    /// On a host of its own.
    One,
    /// Each on a host of its own.
    Three,
    /// On the hosts of three nodes without volumes, which are also restored from snapshots.
    BesideNodes,
}

/// The disks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChaosStorage {
    /// No volume.
    Directory,
    /// One volume.
    Volume,
    /// Four volumes.
    Disks(FileSystem),
    /// The same on drives whose flushes can be slow or fail.
    FaultyDisks(FileSystem),
}

/// The timers of the formation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChaosTimers {
    /// Those that users have.
    Usual,
    /// A lease that outlasts a promotion, so that a missing wait for it shows.
    LongLease,
}

impl Default for ChaosSetup {
    fn default() -> Self {
        Self {
            nodes: 3,
            monitors: MonitorLayout::One,
            max_data_loss: None,
            major: None,
            segment_megabytes: 16,
            storage: ChaosStorage::Volume,
            timers: ChaosTimers::Usual,
            has_templates: false,
            busy: None,
        }
    }
}

impl ChaosSetup {
    pub(super) fn draw(random: &mut StdRng, busy: Option<BusyProfile>) -> Self {
        let file_system = pick(random, [FileSystem::Ext4, FileSystem::Xfs]);
        let disks = ChaosStorage::Disks(file_system);
        // Faulty drives are too slow for a large database.
        let faulty = if busy.is_some() { disks } else { ChaosStorage::FaultyDisks(file_system) };
        // Five busy nodes are too many for a small machine.
        let most_nodes = if busy.is_some() { 3 } else { 5 };
        let setup = Self {
            nodes: pick(random, [2, 3, 3, 3, 4, 5]).min(most_nodes),
            monitors: pick(random, [MonitorLayout::One, MonitorLayout::One, MonitorLayout::Three]),
            max_data_loss: pick(
                random,
                [None, None, Some(ByteSize(1 << 20)), Some(ByteSize(16 << 20))],
            ),
            major: Some(pick(random, [15, 18])),
            segment_megabytes: pick(random, [1, 16, 16, 64]),
            storage: pick(random, [ChaosStorage::Volume, disks, faulty, faulty]),
            timers: pick(random, [ChaosTimers::Usual, ChaosTimers::LongLease]),
            has_templates: random.random_ratio(1, 4),
            busy,
        };
        if busy.is_none() && random.random_ratio(1, 8) {
            setup.with_restored_hosts()
        } else {
            setup
        }
    }

    /// With [`MonitorLayout::BesideNodes`]. Commits are synchronous, since a restore would lose others.
    #[must_use]
    pub fn with_restored_hosts(self) -> Self {
        Self {
            nodes: 3,
            monitors: MonitorLayout::BesideNodes,
            max_data_loss: None,
            storage: ChaosStorage::Directory,
            has_templates: false,
            ..self
        }
    }

    pub(super) fn node_timeout(&self) -> Duration {
        match self.timers {
            ChaosTimers::Usual => Duration::from_secs(3),
            ChaosTimers::LongLease => Duration::from_secs(6),
        }
    }

    /// Whether P8 applies: commits continue beside any one fault.
    pub(super) fn outlasts_a_fault(&self) -> bool {
        self.nodes >= 3 && self.max_data_loss.is_none()
    }

    /// Starts the cluster, with synchronous commits and long timers.
    pub(super) async fn start<'a>(&self, network: &'a TestNetwork) -> Result<NetworkSite<'a>> {
        let options = self.node_options()?;
        let add = |builder: ClusterBuilder, host: &_| {
            builder.node(NodeOptions {
                place: ProcessPlace::Host(Arc::clone(host)),
                ..options.clone()
            })
        };
        // Traces of this much activity would take longer to replay than the test itself.
        let mut builder = ClusterBuilder::default().untraced();
        if self.monitors == MonitorLayout::Three {
            builder = builder.three_monitors_in(network)?;
        }
        let site = if self.monitors == MonitorLayout::BesideNodes {
            NetworkSite::beside_keepers(network, builder, add).await?
        } else {
            NetworkSite::start(network, builder, self.nodes, add).await?
        };
        site.cluster().perform(&["set", "formation", "node-timeout", PREPARATION_TIMEOUT]).await?;
        site.cluster().primary().await?.recycle_wal().await?;
        Ok(site)
    }

    /// Starts the clients. Registers and lists are linearizable only if commits are synchronous.
    pub(super) async fn workload(&self, site: &NetworkSite<'_>) -> Result<ClientWorkload> {
        let mut workload = if self.max_data_loss.is_none() {
            site.workload().await?
        } else {
            let mut workload = site.cluster().workload().await?;
            for node in site.cluster().nodes() {
                workload.start_writer_on(host_of(node)?, node.address())?;
            }
            workload
        };
        let primary = site.cluster().primary().await?;
        let nodes =
            site.cluster().nodes().iter().map(|node| Ok((&**host_of(node)?, node.address())));
        workload.start_orders(primary.address(), &nodes.collect::<Result<Vec<_>>>()?).await?;
        // Otherwise their attempts to log in slow down each recovery.
        workload.relax();
        if matches!(self.storage, ChaosStorage::Disks(_) | ChaosStorage::FaultyDisks(_)) {
            primary.create_tablespace().await?;
            primary.sql().await?.run("alter table ledger set tablespace space").await?;
        }
        Ok(workload)
    }

    /// Puts the timers and the limit of loss in force.
    pub(super) async fn configure(&self, cluster: &TestCluster) -> Result<()> {
        let set =
            async |key: &str, value: &str| cluster.perform(&["set", "formation", key, value]).await;
        let node_timeout = format!("{}s", self.node_timeout().as_secs());
        if self.timers == ChaosTimers::LongLease {
            set("node-timeout", &node_timeout).await?;
            set("report-interval", "500ms").await?;
            set("lease", "5400ms").await?;
        } else {
            set("node-timeout", &std::env::var(NODE_TIMEOUT).unwrap_or(node_timeout)).await?;
        }
        if let Some(limit) = self.max_data_loss {
            set("max-data-loss", &limit.to_string()).await?;
            cluster.wait_until("asynchronous commits", |status| status.sync.required == 0).await?;
        }
        let is_short = |status: &GroupStatus| match status.lease_left {
            Some(Lease::For { ms }) => Duration::from_millis(ms) <= self.node_timeout(),
            Some(Lease::Unlimited) | None => false,
        };
        cluster.wait_until("the end of the preparation's lease", is_short).await.map(drop)
    }

    fn node_options(&self) -> Result<NodeOptions> {
        let megabytes = MEGABYTES.saturating_add(self.busy.map_or(0, BusyProfile::megabytes));
        let volume = VolumeOptions::of(megabytes);
        let storage = match self.storage {
            ChaosStorage::Directory => NodeStorage::Directory,
            ChaosStorage::Volume => NodeStorage::Data(megabytes),
            ChaosStorage::Disks(kind) => NodeStorage::Disks(volume.formatted(kind)),
            ChaosStorage::FaultyDisks(kind) => NodeStorage::Disks(volume.formatted(kind).faulty()),
        };
        let programs = |major| with_segment_size(&programs_of(major), self.segment_megabytes);
        let bin_dir = self.major.map(programs).transpose()?;
        Ok(NodeOptions { storage, bin_dir, ..NodeOptions::default() })
    }
}
