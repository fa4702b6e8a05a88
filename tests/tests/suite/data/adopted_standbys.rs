//! The adoption of a cluster whose commits wait for a standby.

use super::adoption::{check, existing};
use anyhow::{Result, ensure};
use tests::harness::{ClusterNode, TestCluster};

const WAITS: &str = "select exists (select from pg_stat_activity where wait_event = 'SyncRep' and query like 'create table%')";

/// Both run without keepers.
async fn synchronous_pair() -> Result<TestCluster> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let (primary, standby) = (cluster.node("node1")?, cluster.node("node2")?);
    existing(primary).await?;
    standby.follow_by_hand(primary)?;
    let names = "alter system set synchronous_standby_names = 'FIRST 1 (walreceiver, gone)'";
    primary.sql_by_hand("postgres", &[names, "select pg_reload_conf()"])?;
    primary
        .sql()
        .await?
        .wait_until("select count(*) = 1 from pg_stat_replication where sync_state = 'sync'")
        .await?;
    Ok(cluster)
}

/// Only the primary has a keeper, and its synchronous standby is stopped. Returns once a commit waits for it.
async fn with_waiting_commit() -> Result<(TestCluster, tokio::task::JoinHandle<Result<()>>)> {
    let cluster = synchronous_pair().await?;
    let (primary, standby) = (cluster.node("node1")?, cluster.node("node2")?);
    let (_, found) = check(primary).await?;
    ensure!(found.to_string().contains("synchronous with 1 of walreceiver"), "{found}");
    primary.start_keeper()?;
    cluster
        .wait_until("writes", |it| {
            it.writable && format!("{it:?}").contains("as before the adoption")
        })
        .await?;
    primary.sql().await?.run("create table confirmed ()").await?;
    standby.stop_by_hand()?;
    let session = primary.sql().await?;
    let commit = tokio::spawn(async move { session.run("create table waiting ()").await });
    primary.sql().await?.wait_until(WAITS).await?;
    cluster
        .wait_until("the cause", |it| {
            !it.writable && format!("{:?}", it.summary).contains("too few of them stream")
        })
        .await?;
    Ok((cluster, commit))
}

async fn has_names(primary: &ClusterNode, names: &str) -> Result<()> {
    let sql = format!("select current_setting('synchronous_standby_names') = '{names}'");
    primary.sql().await?.wait_until(&sql).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_stay_synchronous_until_the_standby_has_a_keeper() -> Result<()> {
    let (cluster, commit) = with_waiting_commit().await?;
    let (primary, standby) = (cluster.node("node1")?, cluster.node("node2")?);
    standby.start_keeper()?;
    commit.await??;
    has_names(primary, "ANY 1 (pgtandem_2)").await?;
    // From now on the formation's settings apply: with two nodes, commits continue without the standby.
    standby.stop_keeper().await?;
    has_names(primary, "").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_leaves_while_the_roles_are_created_is_waited_for() -> Result<()> {
    let cluster = synchronous_pair().await?;
    let (primary, standby) = (cluster.node("node1")?, cluster.node("node2")?);
    let blocker = primary.sql().await?;
    blocker.run("begin; create role pgtandem_monitor").await?;
    primary.start_keeper()?;
    let is_held = "select exists (select from pg_locks where not granted)";
    primary.sql().await?.wait_until(is_held).await?;
    standby.stop_by_hand()?;
    blocker.run("rollback").await?;
    has_names(primary, "ANY 1 (\"walreceiver\")").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_ends_the_wait_for_a_standby_that_is_gone() -> Result<()> {
    let (cluster, commit) = with_waiting_commit().await?;
    cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
    commit.await??;
    cluster
        .wait_until("no warning", |it| it.writable && !format!("{it:?}").contains("adoption"))
        .await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_checks_name_another_manager() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    existing(node).await?;
    let (program, config) = (node.dir().join("repmgrd"), node.dir().join("repmgr.conf"));
    std::os::unix::fs::symlink("/usr/bin/tail", &program)?;
    std::fs::write(&config, format!("data_directory='{}'\n", node.pgdata().display()))?;
    let start = |file: &std::path::Path| {
        let mut command = tokio::process::Command::new(&program);
        command.args(["-n0", "-f"]).arg(file).current_dir(node.dir()).kill_on_drop(true).spawn()
    };
    let mut manager = start(&config)?;
    let (code, found) = check(node).await?;
    ensure!(code == 2 && found["hindrances"].to_string().contains("repmgrd (process"), "{found}");
    manager.kill().await?;
    cluster.start_nodes().await?;
    let mut manager = start("repmgr.conf".as_ref())?;
    let checked = cluster.pgtandem(&["check"]).await?;
    ensure!(checked.stdout.contains("repmgrd (process"), "{checked:?}");
    manager.kill().await?;
    cluster.pass()
}
