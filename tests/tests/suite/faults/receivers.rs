//! Rule 29: the keeper of a standby acknowledges commits while its PostgreSQL has not replayed them.

use anyhow::{Context as _, Result, ensure};
use postgres::children::{ChildRole, ServerChild};
use rustix::process::Signal;
use shared::state::NodeState;
use std::fs;
use tests::harness::process::signal;
use tests::harness::site::NetworkSite;
use tests::harness::volume::NodeStorage;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterBuilder, ClusterNode, NodeOptions, TestCluster};
use tests::network::TestNetwork;

use super::busy::becomes_primary;

/// Crosses the end of a segment.
const COMMIT: &str = "insert into t values (42); \
                      select pg_logical_emit_message(true, '', repeat('x', 17000000))";
const BY_KEEPER: &str = "select count(*) = 1 from pg_stat_replication \
                         where state = 'streaming' and replay_lsn is null";

/// Node1 is lost, and node2 commits while the replay of node3 is stopped. Returns the startup process of node3.
async fn commit_without_replay(
    cluster: &TestCluster,
    hold: &std::path::Path,
    commit: &str,
) -> Result<i32> {
    let [old, new, held] = cluster.nodes() else { anyhow::bail!("not three nodes") };
    cluster.perform(&["switchover", "node1"]).await?;
    cluster.perform(&["set", "node", "node2", "candidate-priority", "90"]).await?;
    cluster.settled().await?;
    old.sql().await?.run("create table t (id int)").await?;
    cluster.standbys_catch_up().await?;
    fs::write(hold, "")?;
    old.power_off()?;
    let is_sealed =
        |node: &shared::api::NodeStatus| node.reported_state == NodeState::JoinSecondary;
    cluster.wait_for_node("node3", "its seal", is_sealed).await?;
    let startup = startup_of(held).await?;
    signal(startup, Signal::STOP)?;
    fs::remove_file(hold)?;
    becomes_primary(cluster, new).await?;
    let sql = new.sql().await?;
    sql.run(commit).await?;
    ensure!(sql.value::<bool>(BY_KEEPER, &[]).await?, "PostgreSQL has confirmed it");
    Ok(startup)
}

async fn startup_of(node: &ClusterNode) -> Result<i32> {
    let children = ServerChild::all(node.postmaster()?).await;
    let startup = children.iter().find(|it| matches!(it.role, ChildRole::Startup { .. }));
    Ok(startup.context("no startup process")?.pid)
}

/// Each promotion waits while the file `hold` exists. The test ends with the check of the logs.
fn with_cluster(
    storage: NodeStorage,
    test: impl AsyncFnOnce(&TestCluster, &std::path::Path) -> Result<()>,
) -> Result<()> {
    let (network, dir) = (TestNetwork::new()?, tempfile::tempdir()?);
    let hold = dir.path().join("hold");
    let hook = format!("pre_promote=sh -c 'while test -e {}; do sleep 0.05; done'", hold.display());
    let arguments = vec!["--hook".to_owned(), hook];
    let options = NodeOptions { arguments, storage, ..NodeOptions::default() };
    network.block_on(async {
        let add = |builder: ClusterBuilder, host: &_| {
            let place = tests::harness::place::ProcessPlace::Host(std::sync::Arc::clone(host));
            builder.node(NodeOptions { place, ..options.clone() })
        };
        let site = NetworkSite::start(&network, TestCluster::timed(), 3, add).await?;
        test(site.cluster(), &hold).await
    })
}

#[test]
fn postgres_takes_over_without_a_restart() -> Result<()> {
    with_cluster(NodeStorage::default(), async |cluster, hold| {
        let startup = commit_without_replay(cluster, hold, COMMIT).await?;
        signal(startup, Signal::CONT)?;
        let (new, held) = (cluster.node("node2")?, cluster.node("node3")?);
        let streams = |node: &shared::api::NodeStatus| node.reported_state == NodeState::Secondary;
        cluster.wait_for_node("node3", "its own stream", streams).await?;
        ensure!(startup_of(held).await? == startup, "it was restarted");
        held.kill_keeper()?;
        let sql = new.sql().await?;
        sql.run("set synchronous_commit = remote_apply").await?;
        sql.run("insert into t values (1)").await?;
        ensure!(held.sql().await?.value::<i64>("select sum(id) from t", &[]).await? == 43);
        cluster.checks().logs_only()
    })
}

#[test]
fn commits_continue_after_the_connection_was_ended() -> Result<()> {
    with_cluster(NodeStorage::default(), async |cluster, hold| {
        commit_without_replay(cluster, hold, COMMIT).await?;
        let sql = cluster.node("node2")?.sql().await?;
        sql.run(COMMIT).await?;
        sql.run("select pg_terminate_backend(pid, 10000) from pg_stat_replication").await?;
        tokio::time::timeout(DEADLINE, sql.run("insert into t values (1)")).await??;
        cluster.checks().logs_only()
    })
}

#[test]
fn a_commit_outlasts_a_power_cut_of_both_nodes_that_have_it() -> Result<()> {
    with_cluster(NodeStorage::Data(512), async |cluster, hold| {
        commit_without_replay(cluster, hold, COMMIT).await?;
        let [old, new, held] = cluster.nodes() else { anyhow::bail!("not three nodes") };
        held.power_off()?;
        new.power_off()?;
        for node in [old, held] {
            node.power_on()?;
            node.start_keeper()?;
        }
        let is_third = |status: &shared::api::GroupStatus| {
            status.writable && status.primary.as_ref().is_some_and(|it| it.as_str() != "node2")
        };
        cluster.wait_until("another primary", is_third).await?;
        ensure!(cluster.primary().await?.sql().await?.value::<i32>("table t", &[]).await? == 42);
        let checks = cluster.checks();
        checks.expecting("rewind failed, retrying: cannot connect", "its source is off").logs_only()
    })
}

/// The replay of node3 is in the last segment of its log, but still on the timeline of node1. Its keeper has no session.
#[test]
fn a_promotion_waits_for_the_timeline_that_the_keeper_has_received() -> Result<()> {
    with_cluster(NodeStorage::default(), async |cluster, hold| {
        let startup = commit_without_replay(cluster, hold, "insert into t values (42)").await?;
        let held = cluster.node("node3")?;
        cluster.wait_until("the sync set of node2", |status| status.writable).await?;
        let socket = held.socket_dir().join(format!(".s.PGSQL.{}", held.port()));
        let hidden = held.socket_dir().join("hidden");
        fs::rename(&socket, &hidden)?;
        // Without any file there, the keeper would restart the server before a promotion.
        fs::write(&socket, "")?;
        let has_socket = || socket.metadata().is_ok_and(|found| !found.is_file());
        let end = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'pgtandem_keeper'";
        // The keeper ends open transactions while the replay stands still, and may be first.
        eventually("the end of the keeper's sessions", DEADLINE, async || {
            Ok(async { held.sql().await?.run(end).await }
                .await
                .map_err(|error| format!("{error:#}")))
        })
        .await?;
        cluster.node("node2")?.kill_all()?;
        eventually("a promotion, or a restart of the replay", DEADLINE, async || {
            // A restarted server has its socket before its promotion.
            if held.pgdata().join("promote").exists() && !has_socket() {
                fs::rename(&hidden, &socket)?;
                signal(startup, Signal::CONT)?;
            }
            Ok(if has_socket() { Ok(()) } else { Err(String::new()) })
        })
        .await?;
        cluster.node("node1")?.power_on()?;
        cluster.node("node1")?.start_keeper()?;
        becomes_primary(cluster, held).await?;
        ensure!(held.sql().await?.column::<i32>("table t").await? == [42], "the commit is lost");
        cluster.checks().logs_only()
    })
}
