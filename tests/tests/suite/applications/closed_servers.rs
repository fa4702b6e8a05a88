//! Rule 35: applications see no commit that a failover can still lose, or has lost.

use super::held_commits::{WaitingCommit, pair, pg_ctl, roles};
use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, NodeStatus};
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterBuilder, ClusterNode, TestCluster};
use tests::network::TestNetwork;

const ROWS: &str = "select count(*) from orders";

pub async fn is_closed(cluster: &TestCluster, primary: &ClusterNode) -> Result<()> {
    let warns =
        |node: &NodeStatus| node.warnings.iter().any(|it| it.contains("rejects applications"));
    cluster.wait_for_node(primary.name(), "a warning", warns).await?;
    let error = primary.sql().await.err().context("an application has logged in")?;
    ensure!(format!("{error:#}").contains("pg_hba.conf rejects"), "{error:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_primary_waits_for_its_standby() -> Result<()> {
    let cluster = pair(&[]).await?;
    let (primary, standby) = roles(&cluster).await?;
    standby.kill_all()?;
    WaitingCommit::begin(primary, "insert into orders values (1)").await?;
    primary.crash_postgres().await?;
    is_closed(&cluster, primary).await?;
    ensure!(primary.ask_as_owner(ROWS).await? == "1");
    primary.kill_keeper()?;
    primary.start_keeper()?;
    eventually("the next keeper at the barrier", DEADLINE, async || {
        let log = primary.keeper_log()?;
        let since = log.rsplit("found the running postmaster").next().unwrap_or_default();
        let has_set = since.len() < log.len() && since.contains("set sync spec done");
        Ok(if has_set { Ok(()) } else { Err(String::new()) })
    })
    .await?;
    is_closed(&cluster, primary).await?;
    standby.start_keeper()?;
    cluster.settled().await?;
    ensure!(primary.sql().await?.value::<i64>(ROWS, &[]).await? == 1);
    let why = "the first keeper may have ended with a claimed lease";
    cluster.checks().expecting("the lease has expired", why).without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_is_restarted_by_hand_is_closed() -> Result<()> {
    let cluster = pair(&[]).await?;
    let (primary, standby) = roles(&cluster).await?;
    standby.kill_all()?;
    WaitingCommit::begin(primary, "insert into orders values (1)").await?;
    // It fails if the keeper is faster with its own start.
    pg_ctl(primary, "restart")?;
    is_closed(&cluster, primary).await?;
    cluster.pass()
}

/// Its link to the monitor returns before that to the other nodes, so it cannot be rewound yet.
#[test]
fn a_former_primary_hides_the_row_that_was_given_up() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, TestCluster::timed(), 3, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        let (old, others) = (cluster.primary().await?, cluster.standbys().await?);
        old.sql().await?.run("create table orders (key int)").await?;
        site.cut_between(old, &others)?;
        WaitingCommit::begin(old, "insert into orders values (1)").await?;
        site.cut_from_monitor(old)?;
        let is_replaced = |status: &GroupStatus| {
            status.writable && status.primary.as_ref().is_some_and(|it| it.as_str() != old.name())
        };
        cluster.wait_until("another primary", is_replaced).await?;
        network.heal(host_of(old)?, site.monitor_host())?;
        eventually("a standby with the row", DEADLINE, async || {
            let has_row = "select pg_is_in_recovery() and exists (select from orders)";
            let answer = old.ask_as_owner(has_row).await;
            Ok(if matches!(answer.as_deref(), Ok("t")) {
                Ok(())
            } else {
                Err(format!("{answer:?}"))
            })
        })
        .await?;
        let error = old.sql().await.err().context("a reader has logged in")?;
        ensure!(
            format!("{error:#}").contains("refused"),
            "libpq would try no other host: {error:#}"
        );
        site.heal_between(old, &others)?;
        cluster.settled().await?;
        ensure!(old.sql().await?.value::<i64>(ROWS, &[]).await? == 0);
        let checks = cluster.checks().expecting("the lease has expired", "it fences itself");
        checks.without_workload().await
    })
}
