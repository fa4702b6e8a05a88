//! The monitor restarts while the primary is cut off. Before it promotes another node with accepted loss, it waits
//! for the end of leases that it has not granted itself.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, HealthLevel};
use std::fs;
use std::time::{Duration, Instant};
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::{ClusterBuilder, ClusterNode};
use tests::network::TestNetwork;

/// Longer than the default lease and an election.
const LONG_ENOUGH: Duration = Duration::from_secs(6);
/// The lease before it is reduced.
const LONG_LEASE: Duration = Duration::from_secs(8);

/// Starts two nodes and stops the standby, so that the primary commits alone.
async fn primary_alone<'a>(
    site: &'a NetworkSite<'_>,
) -> Result<(&'a ClusterNode, &'a ClusterNode)> {
    let cluster = site.cluster();
    let primary = cluster.primary().await?;
    let standby = cluster.standbys().await?.into_iter().next().context("no standby")?;
    standby.kill_all()?;
    cluster.wait_for_node(standby.name(), "dead", |node| node.health == HealthLevel::Bad).await?;
    let alone = |status: &GroupStatus| status.writable && status.sync.members.is_empty();
    cluster.wait_until("commits without a standby", alone).await?;
    Ok((primary, standby))
}

/// The monitor is killed and restarted, and an operator accepts data loss while the primary is unreachable.
async fn take_over_with_loss(site: &NetworkSite<'_>, new: &ClusterNode) -> Result<()> {
    let cluster = site.cluster();
    cluster.monitor().kill_all()?;
    cluster.monitor().start()?;
    cluster.monitor().ready().await?;
    cluster.wait_for_node(new.name(), "heard", |node| node.health == HealthLevel::Ok).await?;
    let accepted = cluster.pgtandem(&["failover", "--allow-data-loss", "--no-wait"]).await?;
    ensure!(accepted.code == 0, "{accepted:?}");
    Ok(())
}

fn is_primary(status: &GroupStatus, node: &ClusterNode) -> bool {
    status.primary.as_ref().is_some_and(|name| name.as_str() == node.name())
}

/// A primary without standbys needs no lease, and never stops by itself. A former standby returns with old data. It
/// is promoted only after the operator has confirmed that the primary is fenced, or the primary has reported.
#[test]
fn a_primary_that_was_alone_is_not_replaced_unless_it_is_fenced() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, ClusterBuilder::default(), 2, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        let (old, former) = primary_alone(&site).await?;
        cluster.perform(&["drop", "node", former.name(), "--force"]).await?;
        cluster.settled().await?;
        site.isolate(host_of(old)?)?;
        fs::remove_dir_all(former.state_dir())?;
        former.start_keeper()?;
        take_over_with_loss(&site, former).await?;
        let waits = |status: &GroupStatus| !is_primary(status, former);
        cluster.stays("without another primary", LONG_ENOUGH, waits).await?;
        old.postmaster().context("it has stopped without a reason")?;
        let explained = cluster.pgtandem(&["explain"]).await?;
        ensure!(explained.stdout.contains("--fenced"), "{explained:?}");
        site.join(host_of(old)?)?;
        cluster.settled().await?;
        let workload = cluster.workload().await?;
        workload.goes_on().await?;
        cluster.verdict(workload).await?;
        Ok(())
    })
}

/// The lease is reduced while the primary cannot receive the change.
#[test]
fn a_lowered_lease_is_waited_for_as_it_was() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, ClusterBuilder::default(), 2, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        for (key, value) in [("node-timeout", "12s"), ("report-interval", "500ms")] {
            cluster.perform(&["set", "formation", key, value]).await?;
        }
        cluster.settled().await?;
        let (old, standby) = primary_alone(&site).await?;
        site.isolate(host_of(old)?)?;
        let cut = Instant::now();
        cluster.perform(&["set", "formation", "lease", "2s"]).await?;
        standby.start_keeper()?;
        take_over_with_loss(&site, standby).await?;
        let promoted = |status: &GroupStatus| is_primary(status, standby);
        cluster.wait_until("another primary", promoted).await?;
        ensure!(cut.elapsed() > LONG_LEASE, "promoted after {:?}", cut.elapsed());
        let serves_only_reads = old.pgdata().join("standby.signal").exists();
        let runs = old.postmaster().is_ok_and(|pid| {
            let status = fs::read_to_string(format!("/proc/{pid}/status"));
            status.is_ok_and(|status| !status.contains("State:\tT"))
        });
        ensure!(!runs || serves_only_reads, "the old primary still writes");
        site.join(host_of(old)?)?;
        cluster.settled().await?;
        let workload = cluster.workload().await?;
        workload.goes_on().await?;
        let checks = cluster.checks().accepting_loss();
        checks.expecting("the lease has expired", "it fences itself").of(workload).await?;
        Ok(())
    })
}
