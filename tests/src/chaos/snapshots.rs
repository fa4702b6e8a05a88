//! Hosts with a node and a monitor that are restored from snapshots, one at a time.

use super::episode::RECOVERY;
use super::fault::FaultKind;
use super::tally::ChaosTally;
use crate::harness::faults::DiskSnapshot;
use crate::harness::site::{NetworkSite, host_of};
use crate::harness::wait::{DEADLINE, eventually};
use crate::harness::{ClientWorkload, ClusterNode};
use anyhow::{Context as _, Result, ensure};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The newest snapshot of each host.
#[derive(Debug, Default)]
pub(super) struct HostSnapshots(BTreeMap<String, [DiskSnapshot; 2]>);

impl HostSnapshots {
    /// Copies the disks of a running host at one moment.
    pub(super) async fn take(&mut self, site: &NetworkSite<'_>, node: &ClusterNode) -> Result<()> {
        let monitor = site.monitor_beside(node).context("no monitor beside the node")?;
        host_of(node)?.freeze()?;
        let disks = [DiskSnapshot::take(node.dir())?, DiskSnapshot::take(&monitor.data_dir())?];
        host_of(node)?.thaw()?;
        self.0.insert(node.name().to_owned(), disks);
        site.cluster().settled_within(RECOVERY).await?;
        site.cluster().monitors_settled().await.map(drop)
    }

    /// Draws a host, and one of the two.
    pub(super) async fn take_or_restore(
        &mut self,
        (site, workload): (&NetworkSite<'_>, &ClientWorkload),
        random: &mut StdRng,
        span: Duration,
        tally: &mut ChaosTally,
    ) -> Result<()> {
        let node = site.cluster().nodes().choose(random).context("no node")?;
        if random.random_range(0..3) == 0 {
            return self.take(site, node).await;
        }
        let restored = self.restore((site, workload), node, span, tally).await;
        restored.with_context(|| format!("the restore of {}", node.name()))
    }

    /// Restores a host, and after `span` replaces its monitor, as the manual says.
    async fn restore(
        &self,
        (site, workload): (&NetworkSite<'_>, &ClientWorkload),
        node: &ClusterNode,
        span: Duration,
        tally: &mut ChaosTally,
    ) -> Result<()> {
        let (cluster, begun) = (site.cluster(), Instant::now());
        let monitor = site.monitor_beside(node).context("no monitor beside the node")?;
        node.power_off()?;
        monitor.ends().await?;
        self.0.get(node.name()).into_iter().flatten().try_for_each(DiskSnapshot::restore)?;
        node.power_on()?;
        monitor.avoid(true);
        monitor.start()?;
        node.start_keeper()?;
        tokio::time::sleep(span).await;
        workload.acknowledges(20).await?;
        if monitor.unexpected_end()?.is_some() {
            let status = monitor.ends().await?;
            ensure!(status.code() == Some(3), "the restored monitor has ended with {status}");
        }
        monitor.lose()?;
        eventually("the removal of the monitor", DEADLINE, async || {
            let answer = cluster.pgtandem(&["monitors", "remove", monitor.name(), "--yes"]).await?;
            let is_gone = answer.code == 0 || answer.text("reason") == "unknown_monitor";
            Ok(if is_gone { Ok(()) } else { Err(answer.stdout) })
        })
        .await?;
        cluster.start_joining(monitor, &[]).await?;
        monitor.ready().await?;
        monitor.avoid(false);
        cluster.settled_within(RECOVERY).await?;
        cluster.monitors_settled().await?;
        workload.goes_on().await?;
        let outage = workload.so_far().outage_since(begun);
        eprintln!("{} was restored: no acknowledgement for {outage:?}", node.name());
        tally.disturbed(&[FaultKind::RestoreHost], outage);
        Ok(())
    }
}
