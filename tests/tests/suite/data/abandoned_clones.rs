//! The primary fails while a standby is cloned, and only the old data of that standby have the last commits.

use anyhow::{Result, ensure};
use shared::api::{HealthLevel, NodeStatus};
use std::fs;
use std::path::PathBuf;
use tests::harness::volume::NodeStorage;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

fn clone_of(node: &ClusterNode) -> PathBuf {
    node.pgdata().with_extension("pgtandem-new")
}

/// node2 is down, and node3 is in the middle of a slow clone from node1.
async fn during_a_clone(options: NodeOptions) -> Result<TestCluster> {
    let slow = NodeOptions { arguments: vec!["--max-rate=3M".to_owned()], ..options };
    let cluster = TestCluster::builder().nodes(2).node(slow).start().await?;
    let (primary, cloned) = (cluster.node("node1")?, cluster.node("node3")?);
    cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
    cluster.node("node2")?.kill_all()?;
    cluster.wait_until("one standby", |it| it.sync.members.len() == 1).await?;
    primary.sql().await?.run("create table kept as select 1").await?;
    let asked = cluster.pgtandem(&["reinit", "node3", "--no-wait"]).await?;
    ensure!(asked.code == 0, "{asked:?}");
    eventually("the first files of the clone", DEADLINE, async || {
        Ok(clone_of(cloned).join("backup_label").exists().then_some(()).ok_or("none".to_owned()))
    })
    .await?;
    Ok(cluster)
}

async fn primary_lost_during_a_clone() -> Result<TestCluster> {
    let cluster = during_a_clone(NodeOptions::default()).await?;
    cluster.node("node1")?.kill_all()?;
    cluster
        .wait_until("the loss of the primary", |it| !it.writable && it.operation.is_none())
        .await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_standby_fetches_from_the_old_data() -> Result<()> {
    let cluster = primary_lost_during_a_clone().await?;
    let (behind, cloned) = (cluster.node("node2")?, cluster.node("node3")?);
    let old = cloned.pgdata_inode()?;
    cloned.kill_all()?;
    cloned.start_keeper()?;
    behind.start_keeper()?;
    cluster.wait_for_node("node2", "its return", |it| it.health != HealthLevel::Bad).await?;
    cluster.perform(&["failover", "--allow-data-loss", "--fenced"]).await?;
    ensure!(cluster.primary().await?.name() == "node2");
    behind.sql().await?.run("insert into kept values (2)").await?;
    cluster.wait_until("a standby", |it| it.sync.members.len() == 1).await?;
    ensure!(cloned.pgdata_inode()? != old, "the clone was not made again");
    ensure!(!cloned.keeper_log()?.contains("without the keeper"), "the clone is not trusted");
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_data_of_the_last_node_are_elected() -> Result<()> {
    let cluster = primary_lost_during_a_clone().await?;
    let cloned = cluster.node("node3")?;
    let is_down = |it: &NodeStatus| it.warnings.iter().any(|text| text.contains("has been down"));
    cluster.wait_for_node("node3", "the failure of its clone", is_down).await?;
    let planned =
        cluster.pgtandem(&["failover", "--allow-data-loss", "--fenced", "--dry-run"]).await?;
    ensure!(planned.code == 0, "{planned:?}");
    cluster.perform(&["failover", "--allow-data-loss", "--fenced"]).await?;
    cloned.sql().await?.run("insert into kept values (2)").await?;
    ensure!(!clone_of(cloned).exists());
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_old_data_are_cloned_again() -> Result<()> {
    let cluster = primary_lost_during_a_clone().await?;
    fs::write(cluster.node("node3")?.pgdata().join("global/pg_control"), [0; 8192])?;
    cluster.node("node2")?.start_keeper()?;
    cluster.perform(&["failover", "--allow-data-loss", "--fenced"]).await?;
    cluster.wait_until("a standby", |it| it.writable && it.sync.members.len() == 1).await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_election_waits_for_old_data_without_their_wal() -> Result<()> {
    let cluster = primary_lost_during_a_clone().await?;
    for entry in fs::read_dir(cluster.node("node3")?.pgdata().join("pg_wal"))? {
        let entry = entry?;
        if entry.file_name().len() == 24 {
            fs::remove_file(entry.path())?;
        }
    }
    cluster.node("node2")?.start_keeper()?;
    cluster.perform(&["failover", "--allow-data-loss", "--fenced"]).await?;
    let log = cluster.node("node3")?.keeper_log()?;
    ensure!(log.contains("ends before PostgreSQL is consistent"), "a timeout has ended the wait");
    cluster.wait_until("a standby", |it| it.writable && it.sync.members.len() == 1).await?;
    cluster.pass()
}

/// The primary is lost between the end of `pg_basebackup` and the admission of the clone. The keeper of node3 is frozen.
async fn primary_lost_after_a_clone(options: NodeOptions) -> Result<TestCluster> {
    let cluster = during_a_clone(options).await?;
    let primary = cluster.node("node1")?;
    cluster.node("node3")?.freeze_keeper()?;
    let sql = primary.sql().await?;
    sql.run("create table later as select 1").await?;
    sql.wait_until("select not exists (select from pg_stat_replication)").await?;
    primary.kill_all()?;
    Ok(cluster)
}

async fn the_clone_is_elected(cluster: TestCluster) -> Result<()> {
    let cloned = cluster.node("node3")?;
    eventually("the end of the clone", DEADLINE, async || {
        let has_ended = cloned.keeper_log()?.contains("cannot follow yet");
        Ok(has_ended.then_some(()).ok_or("none".to_owned()))
    })
    .await?;
    cluster.wait_until("the loss of the primary", |it| !it.writable).await?;
    cluster.perform(&["failover", "--allow-data-loss", "--fenced"]).await?;
    cloned.sql().await?.run("insert into kept table later").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_complete_clone_counts_without_its_admission() -> Result<()> {
    let cluster = primary_lost_after_a_clone(NodeOptions::default()).await?;
    cluster.node("node3")?.thaw_keeper()?;
    the_clone_is_elected(cluster).await
}

/// The many files keep the keeper busy, after it has removed the link of the old data to their WAL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_complete_clone_is_installed_after_a_crash_of_its_keeper() -> Result<()> {
    let options = NodeOptions { storage: NodeStorage::Wal(512), ..NodeOptions::default() };
    let cluster = primary_lost_after_a_clone(options).await?;
    let cloned = cluster.node("node3")?;
    let link = cloned.pgdata().join("pg_wal");
    for number in 0..20_000 {
        fs::write(link.join(format!("archive_status/{number:024X}.done")), "")?;
    }
    cloned.thaw_keeper()?;
    tokio::time::timeout(DEADLINE, async {
        while link.exists() {
            tokio::task::yield_now().await;
        }
    })
    .await?;
    cloned.kill_all()?;
    ensure!(clone_of(cloned).exists(), "the keeper was killed too late");
    cloned.start_keeper()?;
    the_clone_is_elected(cluster).await
}
