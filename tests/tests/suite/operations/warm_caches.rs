//! Standbys keep the primary's working set in memory.

use anyhow::{Result, ensure};
use rustix::fs::{Advice, fadvise};
use shared::api::NodeStatus;
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;
use tests::harness::volume::NodeStorage;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

/// 6,000 blocks.
const TABLE: &str = "create table t with (autovacuum_enabled = false, fillfactor = 10) as \
                     select n, repeat('x', 700) from generate_series(0, 5999) n";
/// Each fourth block.
const HOT: &str = "select count((select n from t where ctid = format('(%s,1)', block)::tid)) \
                   from generate_series(0, 5999, 4) block";

async fn file_of_table(node: &ClusterNode) -> Result<PathBuf> {
    let path: String = node.sql().await?.value("select pg_relation_filepath('t')", &[]).await?;
    Ok(node.pgdata().join(path))
}

async fn blocks_in_memory(node: &ClusterNode) -> Result<u64> {
    let mut fincore = Command::new("fincore");
    fincore.args(["--bytes", "--noheadings", "--output=RES"]).arg(file_of_table(node).await?);
    Ok(String::from_utf8(fincore.output()?.stdout)?.trim().parse::<u64>()? / 8192)
}

async fn evict(node: &ClusterNode) -> Result<()> {
    let file = File::open(file_of_table(node).await?)?;
    file.sync_all()?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    ensure!(blocks_in_memory(node).await? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_reads_the_scattered_blocks_that_the_primary_uses() -> Result<()> {
    let on_disk = NodeOptions { storage: NodeStorage::Data(512), ..NodeOptions::default() };
    let cluster =
        TestCluster::builder().nodes(1).node(on_disk.clone()).node(on_disk).start().await?;
    let (warm, other) = (cluster.node("node2")?, cluster.node("node3")?);
    for node in ["node2", "node3"] {
        cluster.perform(&["set", "node", node, "warm-cache", "off"]).await?;
    }
    let primary = cluster.node("node1")?;
    let filler = "create table filler as select * from generate_series(1, 1000000)";
    primary.sql().await?.run(&format!("{TABLE}; {filler}; create extension pg_prewarm")).await?;
    // This empties the shared buffers.
    cluster.perform(&["config", "set", "shared_buffers=96MB"]).await?;
    ensure!(cluster.pgtandem(&["restart", "--all"]).await?.code == 0);
    cluster.perform(&["switchover", "node1"]).await?;
    cluster.settled().await?;
    for node in [warm, other] {
        node.catches_up_with(primary).await?;
        node.sql().await?.run("checkpoint").await?;
        evict(node).await?;
    }
    let sql = primary.sql().await?;
    sql.run(&format!("{HOT}; select pg_prewarm('filler')")).await?;
    drop(sql);

    cluster.perform(&["set", "node", "node2", "warm-cache", "true"]).await?;
    eventually("the hot blocks", DEADLINE, async || {
        let blocks = blocks_in_memory(warm).await?;
        Ok(if blocks >= 1500 { Ok(()) } else { Err(format!("{blocks} blocks")) })
    })
    .await?;
    let is_warm = |it: &NodeStatus| it.cache.is_some_and(|cache| cache.percent == 100);
    cluster.wait_for_node("node2", "its warm cache", is_warm).await?;
    let blocks = (blocks_in_memory(warm).await?, blocks_in_memory(other).await?);
    ensure!(blocks.0 < 1600 && blocks.1 == 0, "{blocks:?}");
    let shown = cluster.pgtandem_as_text(&["status"]).await?;
    ensure!(shown.stdout.contains("warm cache: node2 100%\n"), "{shown:?}");
    let left = "select count(*) from pg_proc where probin like '%buffercache'";
    ensure!(primary.sql().await?.value::<i64>(left, &[]).await? == 0);
    cluster.pass()
}
