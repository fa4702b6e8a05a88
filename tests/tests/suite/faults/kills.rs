//! SIGKILL of postmaster, keeper, or both, on the primary and on each standby.

mod power_cuts;
mod remains;

use anyhow::{Result, ensure};
use shared::api::HealthLevel;
use std::time::{Duration, Instant};
use tests::harness::{ClientWorkload, ClusterNode, ProcessPlace, TestCluster};
use tests::network::FaultyProxy;

/// Several node timeouts: a missing keeper alone does not cause a failover.
const WITHOUT_KEEPER: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_the_primary() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let workload = cluster.workload().await?;
    cluster.phase("the keeper", &workload, keeper_of_the_primary(&cluster, &workload)).await?;
    cluster.phase("the postmaster", &workload, postmaster_of_the_primary(&cluster)).await?;
    cluster.phase("both", &workload, both_of_the_primary(&cluster, &workload)).await?;
    let why = "a server that restarts while its successor is elected gets no new lease";
    cluster.checks().expecting("the lease has expired", why).of(workload).await.map(drop)
}

/// Either a restart in place or a failover is correct, whichever is faster.
async fn postmaster_of_the_primary(cluster: &TestCluster) -> Result<()> {
    cluster.primary().await?.crash_postgres().await
}

async fn keeper_of_the_primary(cluster: &TestCluster, workload: &ClientWorkload) -> Result<()> {
    let before = cluster.settled().await?;
    let primary = cluster.primary().await?;
    let postmaster = primary.postmaster()?;
    let begin = Instant::now();
    primary.kill_keeper()?;
    workload.goes_on_for(WITHOUT_KEEPER).await?;
    primary.start_keeper()?;
    let after = cluster.settled().await?;
    workload.goes_on().await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    ensure!(after.epoch == before.epoch && after.primary == before.primary, "{after:?}");
    ensure!(primary.postmaster()? == postmaster, "Postgres was restarted");
    Ok(())
}

async fn both_of_the_primary(cluster: &TestCluster, workload: &ClientWorkload) -> Result<()> {
    let old = cluster.primary().await?;
    old.kill_both()?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() != old.name()));
    workload.goes_on().await?;
    old.start_keeper()?;
    Ok(())
}

/// The keeper could start PostgreSQL before its first report is answered. It also does not wait for another keeper,
/// although the directory is only a moment old.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_primary_does_not_start_as_one() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    ensure!(old.pgdata().join("pgtandem.claim").exists(), "the directory is not claimed");
    cluster.perform(&["set", "formation", "node-timeout", "60s"]).await?;
    let proxy =
        FaultyProxy::start(&ProcessPlace::Loopback, 0, cluster.monitor().address(), 1).await?;
    let mut attach = old.keeper_tool("attach")?;
    attach.args(["--monitor", &cluster.monitor().access().url(&proxy.address())]);
    ensure!(tokio::process::Command::from(attach).output().await?.status.success());
    old.kill_both()?;
    cluster.settled().await?;
    ensure!(cluster.primary().await?.name() != old.name());
    proxy.delay(Duration::from_millis(150));
    let starts = || old.keeper_log().map(|log| log.matches("start as the primary").count());
    let before = starts()?;
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(starts()? == before, "it was started as the primary again");
    cluster.verdict(workload).await.map(drop)
}

/// With two nodes, the standby alone proves that it has all commits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_the_primary_of_two() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    cluster.phase("both", &workload, both_of_the_primary(&cluster, &workload)).await?;
    cluster.verdict(workload).await.map(drop)
}

/// Writes continue during a fault of each standby, and afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_each_standby() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let begin = Instant::now();
    for standby in cluster.standbys().await? {
        cluster.phase("the postmaster", &workload, standby.crash_postgres()).await?;
        cluster.phase("the keeper", &workload, keeper_of(&cluster, standby)).await?;
        cluster.phase("both", &workload, both_of(&cluster, standby)).await?;
    }
    workload.so_far().none_failed_between(begin, Instant::now())?;
    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch && after.primary == before.primary, "{after:?}");
    cluster.verdict(workload).await.map(drop)
}

async fn keeper_of(cluster: &TestCluster, standby: &ClusterNode) -> Result<()> {
    let postmaster = standby.postmaster()?;
    standby.kill_keeper()?;
    cluster.wait_for_node(standby.name(), "noticed", |node| node.health != HealthLevel::Ok).await?;
    standby.start_keeper()?;
    cluster.settled().await?;
    ensure!(standby.postmaster()? == postmaster, "Postgres was restarted");
    Ok(())
}

async fn both_of(cluster: &TestCluster, standby: &ClusterNode) -> Result<()> {
    standby.kill_both()?;
    let name = standby.name();
    cluster.wait_for_node(name, "seen to be dead", |node| node.health == HealthLevel::Bad).await?;
    let left = |status: &shared::api::GroupStatus| {
        status.sync.pending.is_none()
            && status.sync.members.iter().all(|member| member.as_str() != name)
    };
    cluster.wait_until("a sync set without it", left).await?;
    standby.start_keeper()
}
