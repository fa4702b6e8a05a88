//! Strains: conditions that need no failover, but under which one is harder to get right.

use super::fault::peers;
use super::setup::ChaosSetup;
use crate::harness::site::{NetworkSite, host_of};
use crate::harness::sql::SqlSession;
use crate::harness::{ClusterNode, NodeDisk};
use crate::network::LinkFault;
use anyhow::{Context as _, Result};
use rustix::process::Signal;
use std::time::Duration;
use tokio::time::timeout;

/// Strains write to this database, whose catalogs are never locked.
pub(super) const DATABASE: &str = "strains";
/// The statements of a strain may wait for a primary that has a fault.
const WORK_LIMIT: Duration = Duration::from_secs(8);
/// The truncations in two segments. A seal waits for the replay of the first, and the second outlasts a failover.
const EARLY_TRUNCATIONS: u32 = 120;
const LATE_TRUNCATIONS: u32 = 300;
/// Kilobytes a second, and a load that takes half a minute at that rate.
const THIN_RATE: u32 = 256;
const THIN_MEGABYTES: u32 = 8;
/// More than the distance at which a keeper receives WAL itself (rule 29).
const BULK_MEGABYTES: u32 = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StrainKind {
    /// A standby confirms WAL at once, and replays it much later.
    SlowReplay,
    /// The present sessions of a keeper get no answers.
    LateAnswers,
    /// Catalogs are locked, and the primary's keeper has to log in again.
    LockedCatalog,
    /// One flush of WAL fails.
    FailedFlush,
    /// The primary writes more than its links to the other nodes carry.
    Congestion,
    /// The primary writes much WAL at once.
    BulkLoad,
}

impl StrainKind {
    pub(super) const ALL: [Self; 6] = [
        Self::SlowReplay,
        Self::LateAnswers,
        Self::LockedCatalog,
        Self::FailedFlush,
        Self::Congestion,
        Self::BulkLoad,
    ];

    /// The share of the sequences that begin with it, if their cluster allows it.
    pub(super) fn share(self, setup: &ChaosSetup) -> f64 {
        match self {
            // A limit of loss is tested only by standbys that lag.
            Self::Congestion if setup.max_data_loss.is_some() => 0.6,
            Self::SlowReplay => 0.7,
            Self::LockedCatalog => 0.5,
            Self::Congestion | Self::BulkLoad => 0.35,
            Self::LateAnswers | Self::FailedFlush => 0.15,
        }
    }

    pub(super) fn needs_faulty_drive(self) -> bool {
        matches!(self, Self::SlowReplay | Self::FailedFlush)
    }
}

/// A strain that has begun.
#[derive(Debug)]
pub(super) struct StrainOnNode<'a> {
    kind: StrainKind,
    node: &'a ClusterNode,
    /// The holder of the locks.
    session: Option<SqlSession>,
}

impl<'a> StrainOnNode<'a> {
    /// Its statements may fail, since other faults are in force.
    pub(super) async fn begin(
        kind: StrainKind,
        node: &'a ClusterNode,
        primary: &ClusterNode,
        site: &NetworkSite<'_>,
    ) -> Result<Self> {
        match kind {
            StrainKind::SlowReplay => node.slow_down_replay()?,
            StrainKind::LateAnswers => node.signal_keeper_sessions(Signal::STOP),
            StrainKind::FailedFlush => node.fail_one_flush()?,
            StrainKind::Congestion => {
                for peer in peers(site, node) {
                    let thin = LinkFault::Throttle(THIN_RATE);
                    site.network().break_link(host_of(node)?, host_of(peer)?, thin)?;
                }
            }
            StrainKind::LockedCatalog | StrainKind::BulkLoad => {}
        }
        let mut strain = Self { kind, node, session: None };
        let worked = timeout(WORK_LIMIT, strain.work(primary)).await.context("no answer");
        if let Err(error) = worked.flatten() {
            eprintln!("    {kind:?} is incomplete: {}", error.root_cause());
        }
        Ok(strain)
    }

    pub(super) fn end(self, site: &NetworkSite<'_>) -> Result<()> {
        match self.kind {
            StrainKind::SlowReplay => self.node.disk(NodeDisk::Data)?.heal()?,
            StrainKind::LateAnswers => self.node.signal_keeper_sessions(Signal::CONT),
            StrainKind::LockedCatalog => drop(self.session),
            StrainKind::FailedFlush => self.node.disk(NodeDisk::Wal)?.heal()?,
            StrainKind::Congestion => site.heal_between(self.node, &peers(site, self.node))?,
            StrainKind::BulkLoad => {}
        }
        Ok(())
    }

    async fn work(&mut self, primary: &ClusterNode) -> Result<()> {
        let sql = SqlSession::connect_to_database(primary.address(), DATABASE);
        match self.kind {
            StrainKind::SlowReplay => {
                let sql = sql.await?;
                sql.write_truncations(EARLY_TRUNCATIONS).await?;
                sql.run("select pg_switch_wal()").await?;
                sql.write_truncations(LATE_TRUNCATIONS).await?;
            }
            StrainKind::LateAnswers => {}
            StrainKind::LockedCatalog => {
                self.session = Some(primary.lock_catalogs().await?);
                primary.signal_keeper_sessions(Signal::TERM);
            }
            StrainKind::FailedFlush => sql.await?.write_marked_wal().await?,
            StrainKind::Congestion => sql.await?.write_wal(THIN_MEGABYTES).await?,
            StrainKind::BulkLoad => sql.await?.write_wal(BULK_MEGABYTES).await?,
        }
        Ok(())
    }
}
