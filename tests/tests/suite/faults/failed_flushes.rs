//! Rule 29: after a failed flush, WAL is readable and not durable. Linux reports the error once.

use super::busy::becomes_primary;
use anyhow::{Context as _, Result, bail, ensure};
use shared::api::GroupStatus;
use tests::harness::site::NetworkSite;
use tests::harness::wait::DEADLINE;
use tests::harness::{ClusterBuilder, NodeDisk, TestCluster, VolumeOptions};
use tests::network::TestNetwork;
use tokio::time::timeout;

const BY_KEEPER: &str = "select count(*) = 1 from pg_stat_replication \
                         where state = 'streaming' and replay_lsn is null";

#[test]
fn a_commit_outlasts_a_failed_flush_of_the_keepers_receiver() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let added = std::cell::Cell::new(0);
        let add = |builder: ClusterBuilder, host: &_| {
            added.set(added.get() + 1);
            let builder = builder.on(host);
            if added.get() == 3 {
                builder.on_disks(VolumeOptions::of(512).faulty())
            } else {
                builder
            }
        };
        let site = NetworkSite::start(&network, TestCluster::builder(), 3, add).await?;
        let cluster = site.cluster();
        commit_after_failed_flush(cluster).await?;

        let [old, new, slow] = cluster.nodes() else { bail!("not three nodes") };
        slow.power_off()?;
        new.power_off()?;
        for node in [old, slow] {
            node.power_on()?;
            node.start_keeper()?;
        }
        let is_third = |status: &GroupStatus| {
            status.writable && status.primary.as_ref().is_some_and(|name| name.as_str() != "node2")
        };
        cluster.wait_until("another primary", is_third).await?;
        let rows: Vec<i32> = cluster.primary().await?.sql().await?.column("table t").await?;
        ensure!(rows == [42], "the acknowledged row is lost");
        let checks = cluster.checks().expecting("Input/output error", "a flush has failed");
        checks.expecting("rewind failed, retrying: cannot connect", "its source is off").logs_only()
    })
}

/// Node1 is lost, and only the keeper of node3 confirms the commits of node2.
async fn commit_after_failed_flush(cluster: &TestCluster) -> Result<()> {
    let [old, new, slow] = cluster.nodes() else { bail!("not three nodes") };
    cluster.perform(&["set", "node", "node2", "candidate-priority", "90"]).await?;
    let sql = old.sql().await?;
    sql.run("create table t (id int)").await?;
    slow.slow_down_replay()?;
    // A seal waits for the end of a segment, and a receiver begins again only far from the replay.
    for _ in 0..8 {
        sql.write_truncations(80).await?;
        sql.run("select pg_switch_wal()").await?;
    }
    slow.reaches("pg_last_wal_receive_lsn()", &cluster.wal_end().await?).await?;
    new.catches_up_with(old).await?;
    old.power_off()?;
    becomes_primary(cluster, new).await?;

    let sql = new.sql().await?;
    sql.write_wal(40).await?;
    sql.wait_until(BY_KEEPER).await?;
    slow.fail_one_flush()?;
    let commits = async {
        sql.write_marked_wal().await?;
        sql.run("insert into t values (42)").await
    };
    timeout(DEADLINE, commits).await.context("no commit after the failed flush")??;
    ensure!(!slow.disk(NodeDisk::Wal)?.awaits_rejected_write()?, "no flush has failed");
    Ok(())
}
