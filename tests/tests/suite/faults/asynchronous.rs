//! Asynchronous commits with automatic failover.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, HealthLevel};
use tests::harness::TestCluster;

const LAGS: &str = "max-data-loss is 64kB";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_loses_no_more_than_the_limit() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let set = async |value| cluster.perform(&["set", "formation", "max-data-loss", value]).await;
    set("64kB").await?;
    cluster.wait_until("asynchronous commits", |it| it.writable && it.sync.required == 0).await?;
    ensure!(cluster.pgtandem(&["set", "formation", "number-sync-standbys", "1"]).await?.code != 0);
    let (old, standbys) = (cluster.primary().await?, cluster.standbys().await?);
    for standby in &standbys {
        standby.stop_keeper().await?;
    }
    old.sql().await?.run("create table lost as select generate_series(1, 20000)").await?;
    let end: String =
        old.sql().await?.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
    let end = Some(end.parse()?);
    cluster.wait_for_node(old.name(), "its position", |node| node.lsn >= end).await?;
    old.kill_all()?;
    for standby in &standbys {
        standby.start_keeper()?;
    }
    cluster.wait_for_node(old.name(), "dead", |node| node.health == HealthLevel::Bad).await?;
    let says = |it: &GroupStatus| it.summary.as_ref().is_some_and(|it| it.text.contains(LAGS));
    cluster.wait_until("the lag as the reason", says).await?;

    let newest = cluster.monitor().newest_event().await?;
    set("64MB").await?;
    cluster.wait_until("another primary", |it| it.writable).await?;
    let events = cluster.monitor().events(newest).await?;
    let elected = events.iter().find(|event| event.rule == "elected").context("no election")?;
    ensure!(elected.evidence["lost_bytes"].as_u64() > Some(1 << 20), "{elected:?}");
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(old.sql().await?.value::<bool>("select to_regclass('lost') is null", &[]).await?);

    let workload = cluster.workload().await?;
    cluster.perform(&["switchover"]).await?;
    workload.goes_on().await?;
    let checked = cluster.pgtandem(&["check"]).await?;
    ensure!(!checked.stdout.contains("no standby"), "{checked:?}");
    set("none").await?;
    cluster.wait_until("synchronous commits", |it| it.writable && it.sync.required == 1).await?;
    cluster.verdict(workload).await.map(drop)
}
