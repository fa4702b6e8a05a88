//! Machines that return with an empty disk, and members that never return.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, HealthLevel, NodeStatus};
use shared::ids::NodeId;
use std::fs;
use tests::harness::cluster::node_of;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

/// The variable with another number of replacements under new names.
const REPLACEMENTS: &str = "PGTANDEM_TEST_REPLACEMENTS";

fn replacing() -> NodeOptions {
    NodeOptions { arguments: vec!["--replace".to_owned()], ..NodeOptions::default() }
}

async fn start(nodes: usize) -> Result<TestCluster> {
    let builder = TestCluster::timed().untraced();
    (0..nodes).fold(builder, |builder, _| builder.node(replacing())).start().await
}

/// The machine starts again without its disk.
fn unmount(node: &ClusterNode) -> Result<()> {
    node.kill_all()?;
    for dir in [node.pgdata(), node.state_dir()] {
        fs::rename(&dir, dir.with_extension("unmounted"))?;
    }
    Ok(())
}

fn mount(node: &ClusterNode) -> Result<()> {
    node.kill_all()?;
    for dir in [node.pgdata(), node.state_dir()] {
        fs::remove_dir_all(&dir)?;
        fs::rename(dir.with_extension("unmounted"), &dir)?;
    }
    Ok(())
}

async fn id_of(cluster: &TestCluster, node: &ClusterNode) -> Result<NodeId> {
    Ok(node_of(&cluster.monitor().status().await?, node.name()).context("no member")?.id)
}

/// Starts the keeper, and waits for it under a later id.
async fn returns(cluster: &TestCluster, node: &ClusterNode) -> Result<()> {
    let before = id_of(cluster, node).await?;
    node.start_keeper()?;
    cluster.wait_for_node(node.name(), "a new id", |it| it.id > before).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machines_return_with_an_empty_disk() -> Result<()> {
    let cluster = start(3).await?;
    let workload = cluster.workload().await?;
    let (primary, standby) = (cluster.node("node1")?, cluster.node("node3")?);
    cluster.perform(&["set", "node", "node3", "candidate-priority", "7"]).await?;
    for (name, node) in [("a standby", standby), ("the primary", primary)] {
        unmount(node)?;
        cluster.phase(name, &workload, returns(&cluster, node)).await?;
    }
    let status = cluster.settled().await?;
    ensure!(status.number_sync_standbys == 1 && status.nodes.len() == 3, "{status:?}");
    ensure!(node_of(&status, "node3").is_some_and(|node| node.candidate_priority == 7));

    // The disk was only late, and has the identity of a node that was replaced.
    mount(primary)?;
    primary.start_keeper()?;
    ensure!(primary.keeper_ends().await?.code() == Some(6), "{}", primary.keeper_log()?);
    cluster.phase("its old disk", &workload, returns(&cluster, primary)).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_are_not_mounted_give_no_empty_cluster() -> Result<()> {
    let cluster = start(2).await?;
    let workload = cluster.workload().await?;
    cluster.nodes().iter().try_for_each(unmount)?;
    cluster.start_keepers(&["node1", "node2"])?;
    let both_wait = |status: &GroupStatus| {
        let waits = |text: &&String| text.contains("check that the disk is mounted");
        status.warnings.iter().filter(waits).count() == 2
            && status.nodes.iter().all(|node| node.health == HealthLevel::Bad)
    };
    let status = cluster.wait_until("two keepers that wait", both_wait).await?;
    ensure!(status.nodes.iter().map(|node| node.id.0).eq([1, 2]), "{status:?}");
    for node in cluster.nodes() {
        ensure!(!node.pgdata().join("PG_VERSION").exists(), "{} has a cluster", node.name());
        let url = format!("http://{}/liveness", node.rest_address());
        let answer = tests::harness::access::client()?.build()?.get(url).send().await?;
        ensure!(answer.status().is_success(), "the platform would end {}", node.name());
    }
    cluster.nodes().iter().try_for_each(mount)?;
    cluster.start_keepers(&["node1", "node2"])?;
    workload.goes_on().await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_given_up_returns_with_the_longest_log() -> Result<()> {
    let cluster = start(3).await?;
    let (primary, behind, ahead) =
        (cluster.node("node1")?, cluster.node("node2")?, cluster.node("node3")?);
    behind.kill_all()?;
    cluster.wait_until("one standby", |it| it.sync.members.len() == 1).await?;
    primary.sql().await?.run("create table kept as select 1").await?;
    primary.kill_all()?;
    ahead.kill_all()?;
    behind.start_keeper()?;
    cluster.wait_for_node("node3", "its death", |it| it.health == HealthLevel::Bad).await?;
    cluster.pgtandem(&["drop", "node", "node3", "--force", "--no-wait"]).await?;
    ahead.start_keeper()?;
    ensure!(ahead.keeper_ends().await?.code() == Some(6), "{}", ahead.keeper_log()?);
    ahead.start_keeper()?;
    let has_advice =
        |it: &NodeStatus| it.warnings.iter().any(|text| text.contains("if that is the longest"));
    cluster.wait_for_node("node3", "the way to its log", has_advice).await?;

    cluster.perform(&["failover", "--allow-data-loss", "--fenced"]).await?;
    cluster.wait_until("a primary", |it| it.writable).await?;
    ahead.sql().await?.run("select from kept").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_names_leave_neither_members_nor_slots() -> Result<()> {
    let mut cluster = start(3).await?;
    cluster.perform(&["set", "formation", "node-count", "3"]).await?;
    let workload = cluster.workload().await?;
    let rounds = std::env::var(REPLACEMENTS).map_or(Ok(3), |it| it.parse())?;
    for _ in 0..rounds {
        let last = cluster.nodes().last().context("no node")?;
        last.kill_all()?;
        fs::remove_dir_all(last.pgdata())?;
        let new = cluster.add_node(replacing())?.name().to_owned();
        cluster.start_keepers(&[&new])?;
        let is_whole = |it: &GroupStatus| it.nodes.len() == 3 && node_of(it, &new).is_some();
        cluster.wait_until("three members", is_whole).await?;
        ensure!(cluster.settled().await?.number_sync_standbys == 1);
    }
    // For each other member, one slot retains WAL and one admits its stream.
    for node in cluster.nodes().iter().filter(|node| node.is_up()) {
        node.sql().await?.wait_until("select count(*) <= 4 from pg_replication_slots").await?;
    }
    let only_used = "select count(*) = 2 from pg_replication_slots where active";
    cluster.primary().await?.sql().await?.wait_until(only_used).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_monitor_returns_with_an_empty_disk() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).three_monitors().untraced().start().await?;
    let workload = cluster.workload().await?;
    let calm = cluster.calm().await?;
    for monitor in cluster.monitors() {
        monitor.lose()?;
        cluster.leader().await?;
        cluster.start_joining(monitor, &["--replace"]).await?;
        eventually("three monitors again", DEADLINE, async || {
            let list = cluster.monitor().list().await;
            let Ok(list) = list else { return Ok(Err(format!("{list:?}"))) };
            ensure!(list.voters != 1, "the majority has shrunk: {list:?}");
            let is_whole = list.monitors.len() == 3 && list.tolerates == 1;
            Ok(if is_whole { Ok(()) } else { Err(format!("{list:?}")) })
        })
        .await?;
        cluster.monitors_settled().await?;
    }
    calm.check(&cluster, &workload).await?;
    cluster.verdict(workload).await.map(drop)
}
