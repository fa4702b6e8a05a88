//! The faults: what fails, on which node, and how it is healed.

use crate::harness::monitor::ClusterMonitor;
use crate::harness::site::{NetworkSite, host_of};
use crate::harness::{ClusterNode, NodeDisk};
use crate::network::{LinkFault as Packets, PacketMatch};
use anyhow::{Context as _, Result, bail};
use rand::RngExt as _;
use rand::rngs::StdRng;

/// The kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A node's host loses power, and its volumes lose what was not flushed.
    PowerOff,
    /// A node's host is cut off from all others; packets are dropped.
    CutOff,
    /// A node's host is cut off from all others; packets are rejected.
    Refused,
    /// All packets that a node sends are dropped.
    Muted,
    /// A node does not reach the monitor.
    CutFromMonitor,
    /// A node does not reach the other nodes, but reaches the monitor.
    CutFromPeers,
    /// A fifth of a node's packets is lost.
    Loss,
    /// Packets to the port of a node's PostgreSQL are dropped.
    BlockPort,
    /// SIGKILL of the postmaster.
    KillPostmaster,
    /// SIGKILL of a server process.
    KillBackend,
    /// SIGKILL of the keeper.
    KillKeeper,
    /// SIGKILL of postmaster and keeper.
    KillBoth,
    /// SIGTERM of the keeper: a planned stop.
    StopKeeper,
    /// SIGSTOP of the postmaster.
    FreezePostmaster,
    /// SIGSTOP of all of PostgreSQL.
    FreezePostgres,
    /// SIGSTOP of the keeper.
    FreezeKeeper,
    /// Everything on the host is frozen.
    FreezeHost,
    /// Writes to the disk hang.
    FreezeDisk,
    /// The disk is full.
    FillDisk,
    /// A disk fails until its host is booted again. A node with one volume loses that one.
    FailDisk(NodeDisk),
    /// SIGKILL of the monitor.
    KillMonitor,
    /// SIGSTOP of the monitor.
    FreezeMonitor,
    /// The monitor's host loses power.
    PowerOffMonitor,
    /// The monitor is cut off from all nodes.
    CutOffMonitor,
    /// A switchover by an operator, which is not a fault.
    Switchover,
    /// A host is restored from a snapshot, with its monitor.
    RestoreHost,
}

/// Those that are drawn.
pub const KINDS: &[FaultKind] = &[
    // Its effect depends most on the moment.
    FaultKind::PowerOff,
    FaultKind::PowerOff,
    FaultKind::PowerOff,
    FaultKind::CutOff,
    FaultKind::Refused,
    FaultKind::Muted,
    FaultKind::CutFromMonitor,
    FaultKind::CutFromPeers,
    FaultKind::Loss,
    FaultKind::BlockPort,
    FaultKind::KillPostmaster,
    FaultKind::KillBackend,
    FaultKind::KillKeeper,
    FaultKind::KillBoth,
    FaultKind::StopKeeper,
    FaultKind::FreezePostmaster,
    FaultKind::FreezePostgres,
    FaultKind::FreezeKeeper,
    FaultKind::FreezeHost,
    FaultKind::FreezeDisk,
    FaultKind::FillDisk,
    FaultKind::FailDisk(NodeDisk::Data),
    FaultKind::FailDisk(NodeDisk::Wal),
    FaultKind::FailDisk(NodeDisk::State),
    FaultKind::FailDisk(NodeDisk::Tablespace),
    FaultKind::KillMonitor,
    FaultKind::FreezeMonitor,
    FaultKind::PowerOffMonitor,
    FaultKind::CutOffMonitor,
    FaultKind::Switchover,
];

/// The node concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultVictim {
    /// The primary at that time.
    Primary,
    /// The n-th node, from 0.
    Node(usize),
    /// The monitor that leads at that time, or no node.
    None,
    /// A monitor that does not lead, if there is one.
    Follower,
}

/// A fault that has been drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChaosFault {
    /// The kind of fault.
    pub kind: FaultKind,
    /// The node concerned.
    pub victim: FaultVictim,
}

impl FaultKind {
    /// Whether the fault concerns a node.
    fn is_of_a_node(self) -> bool {
        match self {
            Self::KillMonitor
            | Self::FreezeMonitor
            | Self::PowerOffMonitor
            | Self::CutOffMonitor
            | Self::Switchover => false,
            Self::PowerOff
            | Self::CutOff
            | Self::Refused
            | Self::Muted
            | Self::CutFromMonitor
            | Self::CutFromPeers
            | Self::Loss
            | Self::BlockPort
            | Self::KillPostmaster
            | Self::KillBackend
            | Self::KillKeeper
            | Self::KillBoth
            | Self::StopKeeper
            | Self::FreezePostmaster
            | Self::FreezePostgres
            | Self::FreezeKeeper
            | Self::FreezeHost
            | Self::FreezeDisk
            | Self::RestoreHost
            | Self::FailDisk(_)
            | Self::FillDisk => true,
        }
    }

    /// Whether it needs a host for one program alone, or a volume.
    pub(super) fn needs_own_host(self) -> bool {
        [
            Self::PowerOff,
            Self::PowerOffMonitor,
            Self::CutFromMonitor,
            Self::FreezeDisk,
            Self::FillDisk,
        ]
        .contains(&self)
            || self.fails_a_disk()
    }

    pub(super) fn fails_a_disk(self) -> bool {
        matches!(self, Self::FailDisk(_))
    }
}

impl ChaosFault {
    /// Draws a fault: half of the faults of nodes concern the primary.
    pub fn draw(random: &mut StdRng, nodes: usize) -> Self {
        let number = random.random_range(0..KINDS.len());
        let kind = KINDS.get(number).copied().unwrap_or(FaultKind::KillPostmaster);
        let primary = random.random();
        let node = random.random_range(0..nodes);
        let victim = match (kind.is_of_a_node(), primary) {
            (false, _) if node == 0 => FaultVictim::Follower,
            (false, _) => FaultVictim::None,
            (true, true) => FaultVictim::Primary,
            (true, false) => FaultVictim::Node(node),
        };
        Self { kind, victim }
    }

    /// Whether both can be caused and healed at the same time independently of each other.
    pub fn goes_with(&self, other: &Self) -> bool {
        // The switch has one list of dropped packets.
        self.victim != other.victim && [self.kind, other.kind] != [FaultKind::BlockPort; 2]
    }
}

/// A fault with its node.
#[derive(Debug)]
pub struct FaultOnNode<'a> {
    kind: FaultKind,
    node: Option<&'a ClusterNode>,
    monitor: Option<&'a ClusterMonitor>,
}

impl<'a> FaultOnNode<'a> {
    /// Finds the node. The primary is only used if it is known.
    pub async fn find(fault: &ChaosFault, site: &'a NetworkSite<'_>) -> Result<Self> {
        let cluster = site.cluster();
        let node = match fault.victim {
            FaultVictim::None | FaultVictim::Follower => None,
            FaultVictim::Primary => cluster.primary().await.ok().or(cluster.nodes().first()),
            FaultVictim::Node(number) => cluster.nodes().get(number),
        };
        let mut monitor = cluster.leader().await?;
        if fault.victim == FaultVictim::Follower {
            monitor = cluster.follower().await.unwrap_or(monitor);
        }
        Ok(Self { kind: fault.kind, node, monitor: Some(monitor) })
    }

    /// A fault of this node.
    pub fn of(kind: FaultKind, node: &'a ClusterNode) -> Self {
        Self { kind, node: Some(node), monitor: None }
    }

    /// The kind of fault.
    pub fn kind(&self) -> FaultKind {
        self.kind
    }

    /// Whether both concern the same node or the same monitor.
    pub fn is_of(&self, other: &Self) -> bool {
        let name =
            |it: &Self| it.node.map(ClusterNode::name).or(it.monitor.map(ClusterMonitor::name));
        name(self) == name(other)
    }

    fn node(&self) -> Result<&'a ClusterNode> {
        self.node.with_context(|| format!("{:?} is of no node", self.kind))
    }

    /// Causes the fault.
    pub async fn happen(&self, site: &NetworkSite<'_>) -> Result<()> {
        let monitor = self.monitor.unwrap_or(site.cluster().monitor());
        match self.kind {
            FaultKind::PowerOff => self.node()?.power_off(),
            FaultKind::CutOff => site.isolate(host_of(self.node()?)?),
            FaultKind::Refused => site.disturb(host_of(self.node()?)?, Packets::Reject),
            FaultKind::Muted => site.mute(host_of(self.node()?)?),
            FaultKind::CutFromMonitor => site.cut_from(self.node()?, monitor),
            FaultKind::CutFromPeers => site.cut_between(self.node()?, &self.peers(site)?),
            FaultKind::Loss => site.disturb(host_of(self.node()?)?, Packets::Lose(20)),
            FaultKind::BlockPort => {
                let (to, port) =
                    (Some(host_of(self.node()?)?.address()), Some(self.node()?.port()));
                site.network().drop_packets(&[PacketMatch { to, port, ..PacketMatch::default() }])
            }
            FaultKind::KillPostmaster => self.node()?.kill_postmaster(),
            FaultKind::KillBackend => self.node()?.kill_backend(),
            FaultKind::KillKeeper => self.node()?.kill_keeper(),
            FaultKind::KillBoth => self.node()?.kill_both(),
            FaultKind::StopKeeper => self.node()?.stop_keeper().await.map(drop),
            FaultKind::FreezePostmaster => self.node()?.freeze_postmaster(),
            FaultKind::FreezePostgres => self.node()?.freeze_postgres(),
            FaultKind::FreezeKeeper => self.node()?.freeze_keeper(),
            FaultKind::FreezeHost => host_of(self.node()?)?.freeze(),
            FaultKind::FreezeDisk => self.node()?.volume()?.freeze(),
            FaultKind::FillDisk => self.node()?.volume()?.fill(),
            FaultKind::FailDisk(disk) => self.node()?.disk(disk).or(self.node()?.volume())?.fail(),
            FaultKind::KillMonitor => monitor.kill(),
            FaultKind::FreezeMonitor => monitor.freeze(),
            FaultKind::PowerOffMonitor => monitor.power_off(),
            FaultKind::CutOffMonitor => site.isolate(monitor.host()?),
            FaultKind::RestoreHost => bail!("that needs a snapshot"),
            // The monitor may reject it because of another fault.
            FaultKind::Switchover => site.cluster().pgtandem(&["switchover"]).await.map(drop),
        }
    }

    fn peers(&self, site: &'a NetworkSite<'_>) -> Result<Vec<&'a ClusterNode>> {
        let own = self.node()?.name();
        Ok(site.cluster().nodes().iter().filter(|node| node.name() != own).collect())
    }

    /// Heals the fault.
    pub fn heal(&self, site: &NetworkSite<'_>) -> Result<()> {
        let monitor = self.monitor.unwrap_or(site.cluster().monitor());
        match self.kind {
            FaultKind::PowerOff => {
                let node = self.node()?;
                node.power_on()?;
                node.start_keeper()
            }
            FaultKind::CutOff
            | FaultKind::Refused
            | FaultKind::Muted
            | FaultKind::CutFromMonitor
            | FaultKind::CutFromPeers
            | FaultKind::Loss => site.join(host_of(self.node()?)?),
            FaultKind::BlockPort => site.network().drop_packets(&[]),
            FaultKind::KillKeeper | FaultKind::KillBoth | FaultKind::StopKeeper => {
                self.node()?.start_keeper()
            }
            FaultKind::KillPostmaster
            | FaultKind::KillBackend
            | FaultKind::Switchover
            | FaultKind::RestoreHost => Ok(()),
            FaultKind::FreezePostmaster | FaultKind::FreezePostgres => {
                self.node()?.thaw_postgres();
                Ok(())
            }
            FaultKind::FreezeKeeper => self.node()?.thaw_keeper(),
            FaultKind::FreezeHost => host_of(self.node()?)?.thaw(),
            FaultKind::FreezeDisk => self.node()?.volume()?.thaw(),
            FaultKind::FillDisk => self.node()?.volume()?.free(),
            FaultKind::FailDisk(_) => {
                self.node()?.power_off()?;
                Self::of(FaultKind::PowerOff, self.node()?).heal(site)
            }
            FaultKind::KillMonitor => monitor.start(),
            FaultKind::FreezeMonitor => monitor.thaw(),
            FaultKind::PowerOffMonitor => {
                monitor.power_on()?;
                monitor.start()
            }
            FaultKind::CutOffMonitor => site.join(monitor.host()?),
        }
    }
}
