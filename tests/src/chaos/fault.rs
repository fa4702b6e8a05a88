//! The faults: what fails, on which node, and how it is healed.

use crate::harness::monitor::ClusterMonitor;
use crate::harness::site::{NetworkSite, host_of};
use crate::harness::{ClusterNode, NodeDisk};
use crate::network::{LinkFault as Packets, PacketMatch};
use anyhow::{Result, bail};

/// The kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A node's host loses power, and its volumes lose what was not flushed.
    PowerOff,
    /// A node's host is cut off from all others; packets are dropped.
    CutOff,
    /// A firewall on a node's host answers all other hosts with resets. Clients still reach it.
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

impl FaultKind {
    pub(super) fn is_of_a_monitor(self) -> bool {
        matches!(
            self,
            Self::KillMonitor | Self::FreezeMonitor | Self::PowerOffMonitor | Self::CutOffMonitor
        )
    }

    /// Whether the node then reaches no monitor, although its programs run.
    pub(super) fn cuts_off(self) -> bool {
        matches!(self, Self::CutOff | Self::Refused | Self::Muted)
    }

    /// Whether it leaves processes and disks alone, so that any other fault can come beside it.
    pub(super) fn goes_with_any(self) -> bool {
        self.cuts_off()
            || matches!(
                self,
                Self::CutFromMonitor
                    | Self::CutFromPeers
                    | Self::Loss
                    | Self::BlockPort
                    | Self::Switchover
            )
    }

    /// Whether it fails if PostgreSQL is not running.
    pub(super) fn needs_postgres(self) -> bool {
        matches!(
            self,
            Self::KillPostmaster
                | Self::KillBackend
                | Self::KillBoth
                | Self::FreezePostmaster
                | Self::FreezePostgres
        )
    }

    /// Whether sessions may run while no keeper does. They outlive a postmaster that was killed.
    pub(super) fn prevents_fencing(self) -> bool {
        matches!(self, Self::KillKeeper | Self::KillBoth | Self::FreezeKeeper | Self::FreezeHost)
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
            || matches!(self, Self::FailDisk(_))
    }
}

/// A fault with its node.
#[derive(Debug)]
pub struct FaultOnNode<'a> {
    kind: FaultKind,
    node: &'a ClusterNode,
    monitor: Option<&'a ClusterMonitor>,
}

impl<'a> FaultOnNode<'a> {
    /// A fault of this node, of this monitor, or between them.
    pub(super) fn between(
        kind: FaultKind,
        node: &'a ClusterNode,
        monitor: &'a ClusterMonitor,
    ) -> Self {
        Self { kind, node, monitor: Some(monitor) }
    }

    /// A fault of this node.
    pub fn of(kind: FaultKind, node: &'a ClusterNode) -> Self {
        Self { kind, node, monitor: None }
    }

    /// Causes the fault.
    pub async fn happen(&self, site: &NetworkSite<'_>) -> Result<()> {
        let monitor = self.monitor.unwrap_or(site.cluster().monitor());
        match self.kind {
            FaultKind::PowerOff => self.node.power_off(),
            FaultKind::CutOff => site.isolate(host_of(self.node)?),
            FaultKind::Refused => site.reject_at(host_of(self.node)?),
            FaultKind::Muted => site.mute(host_of(self.node)?),
            FaultKind::CutFromMonitor => site.cut_from(self.node, monitor),
            FaultKind::CutFromPeers => site.cut_between(self.node, &peers(site, self.node)),
            FaultKind::Loss => site.disturb(host_of(self.node)?, Packets::Lose(20)),
            FaultKind::BlockPort => {
                let to = Some(host_of(self.node)?.address());
                let port = Some(self.node.port());
                site.network().drop_packets(&[PacketMatch { to, port, ..PacketMatch::default() }])
            }
            FaultKind::KillPostmaster => self.node.kill_postmaster(),
            FaultKind::KillBackend => self.node.kill_backend(),
            FaultKind::KillKeeper => self.node.kill_keeper(),
            FaultKind::KillBoth => self.node.kill_both(),
            FaultKind::StopKeeper => self.node.stop_keeper().await.map(drop),
            FaultKind::FreezePostmaster => self.node.freeze_postmaster(),
            FaultKind::FreezePostgres => self.node.freeze_postgres(),
            FaultKind::FreezeKeeper => self.node.freeze_keeper(),
            FaultKind::FreezeHost => host_of(self.node)?.freeze(),
            FaultKind::FreezeDisk => self.node.volume()?.freeze(),
            FaultKind::FillDisk => self.node.volume()?.fill(),
            FaultKind::FailDisk(disk) => self.node.disk(disk).or(self.node.volume())?.fail(),
            FaultKind::KillMonitor => monitor.kill(),
            FaultKind::FreezeMonitor => monitor.freeze(),
            FaultKind::PowerOffMonitor => monitor.power_off(),
            FaultKind::CutOffMonitor => site.isolate(monitor.host()?),
            FaultKind::RestoreHost => bail!("that needs a snapshot"),
            // The monitor may reject it because of another fault.
            FaultKind::Switchover => {
                site.cluster().pgtandem(&["switchover", "--no-wait"]).await.map(drop)
            }
        }
    }

    /// Heals the fault.
    pub fn heal(&self, site: &NetworkSite<'_>) -> Result<()> {
        let monitor = self.monitor.unwrap_or(site.cluster().monitor());
        match self.kind {
            FaultKind::PowerOff => {
                let node = self.node;
                node.power_on()?;
                node.start_keeper()
            }
            FaultKind::CutOff
            | FaultKind::Refused
            | FaultKind::Muted
            | FaultKind::CutFromMonitor
            | FaultKind::CutFromPeers
            | FaultKind::Loss => site.join(host_of(self.node)?),
            FaultKind::BlockPort => site.network().drop_packets(&[]),
            // It has found no postmaster.
            FaultKind::KillBoth if self.node.is_up() => Ok(()),
            FaultKind::KillKeeper | FaultKind::KillBoth | FaultKind::StopKeeper => {
                self.node.start_keeper()
            }
            FaultKind::KillPostmaster
            | FaultKind::KillBackend
            | FaultKind::Switchover
            | FaultKind::RestoreHost => Ok(()),
            FaultKind::FreezePostmaster | FaultKind::FreezePostgres => {
                self.node.thaw_postgres();
                Ok(())
            }
            FaultKind::FreezeKeeper => self.node.thaw_keeper(),
            FaultKind::FreezeHost => host_of(self.node)?.thaw(),
            FaultKind::FreezeDisk => self.node.volume()?.thaw(),
            FaultKind::FillDisk => self.node.volume()?.free(),
            FaultKind::FailDisk(_) => {
                self.node.power_off()?;
                Self::of(FaultKind::PowerOff, self.node).heal(site)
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

/// The other nodes.
pub(super) fn peers<'a>(site: &'a NetworkSite<'_>, of: &ClusterNode) -> Vec<&'a ClusterNode> {
    site.cluster().nodes().iter().filter(|node| node.name() != of.name()).collect()
}
