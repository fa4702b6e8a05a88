//! Damaged pages are reported, and an undamaged node is preferred in an election.

use anyhow::{Context as _, Result, ensure};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use tests::harness::ClusterNode;
use tests::harness::TestCluster;
use tests::harness::cluster::node_of;

/// The size of four pages.
const DAMAGED: usize = 4 * 8192;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_a_standby() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    cluster.settled().await?;
    let sql = cluster.primary().await?.sql().await?;
    sql.run("create table quiet as select generate_series(1, 100000) as n").await?;
    // No later WAL may restore the damaged pages.
    sql.run("vacuum (freeze) quiet").await?;
    sql.run("checkpoint").await?;
    let path: String = sql.value("select pg_relation_filepath('quiet')", &[]).await?;
    let standbys = cluster.standbys().await?;
    let damaged = *standbys.first().context("no standby")?;
    cluster.perform(&["set", "node", damaged.name(), "candidate-priority", "100"]).await?;
    checkpointed(cluster.primary().await?, damaged).await?;
    damaged.stop_keeper().await?;
    let file = File::options().write(true).open(damaged.pgdata().join(path))?;
    file.write_all_at(&vec![0xA5; DAMAGED], 8192)?;
    damaged.start_keeper()?;
    cluster.settled().await?;
    let count = "select count(*) from quiet";
    ensure!(damaged.sql().await?.value::<i64>(count, &[]).await.is_err(), "it was read");

    let is_named = |text: &String| text.contains("checksum failures") && text.contains("reinit");
    cluster
        .wait_for_node(damaged.name(), "is damaged", |node| node.warnings.iter().any(is_named))
        .await?;
    // PostgreSQL forgets its counts.
    damaged.kill_all()?;
    damaged.start_keeper()?;
    cluster.settled().await?;
    let ranking = cluster.monitor().explain().await?.succession.context("no succession")?.ranking;
    let last = ranking.last().context("no ranking")?;
    ensure!(last.node.as_str() == damaged.name() && last.place == Some(2), "{ranking:?}");
    cluster.perform(&["reinit", damaged.name()]).await?;
    let status = cluster.settled().await?;
    let warnings = &node_of(&status, damaged.name()).context("it is gone")?.warnings;
    ensure!(!warnings.iter().any(is_named), "{warnings:?}");
    let there: i64 = damaged.sql().await?.value(count, &[]).await?;
    ensure!(there == 100_000, "{there} rows");
    let checks = cluster.checks().expecting_damage("invalid page", "it was damaged");
    checks.expecting_damage("page verification failed", "it was damaged").without_workload().await
}

/// Makes the standby start after everything that the primary has written so far.
async fn checkpointed(primary: &ClusterNode, standby: &ClusterNode) -> Result<()> {
    standby.catches_up_with(primary).await?;
    standby.sql().await?.run("checkpoint").await
}
