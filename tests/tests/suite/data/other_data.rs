//! Data that was changed outside pgtandem: copies of one machine, servers that ran without their keeper, restored
//! snapshots (rules 11 and 19 of docs/internals/safety.md).

use crate::operations::drops::drop_here;
use anyhow::{Context as _, Result, ensure};
use shared::api::NodeStatus;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

const ROWS: &str = "select coalesce(string_agg(x, ',' order by x), '') from t";

/// Copies files, as in a snapshot.
fn copy(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    ensure!(status.success(), "cp: {status}");
    Ok(())
}

/// A node whose data are kept restarts, and shows them only to their owner.
async fn rows(node: &ClusterNode) -> Result<String> {
    let read = async || Ok(node.ask_as_owner(ROWS).await.map_err(|error| error.to_string()));
    eventually("its rows", DEADLINE, read).await
}

async fn all_have_the_row(cluster: &TestCluster) -> Result<()> {
    for standby in cluster.standbys().await? {
        standby.catches_up_with(cluster.primary().await?).await?;
    }
    for node in cluster.nodes() {
        ensure!(rows(node).await? == "acknowledged", "{} lacks it", node.name());
    }
    Ok(())
}

/// Writes to a server without a keeper.
async fn write_by_hand(node: &ClusterNode, statement: &str) -> Result<()> {
    node.start_by_hand()?;
    node.sql().await?.run(statement).await?;
    node.stop_by_hand()
}

/// The second node has a copy of the first one's data directory, which was never in a group.
async fn template(cluster: &TestCluster) -> Result<(&ClusterNode, &ClusterNode)> {
    let (first, second) = (cluster.node("node1")?, cluster.node("node2")?);
    first.init_by_hand("")?;
    write_by_hand(first, "create table t (x text); insert into t values ('both')").await?;
    copy(&first.pgdata(), &second.pgdata())?;
    let conf = second.pgdata().join("postgresql.conf");
    let text = std::fs::read_to_string(&conf)?;
    let text =
        text.replace(&format!("port = {}", first.port()), &format!("port = {}", second.port()));
    let sockets = |node: &ClusterNode| node.socket_dir().display().to_string();
    std::fs::write(&conf, text.replace(&sockets(first), &sockets(second)))?;
    Ok((first, second))
}

/// Either copy may be the one that the application has used.
async fn a_written_copy_waits(is_wal_removed: bool, warning: &str) -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let (first, second) = template(&cluster).await?;
    for node in [first, second] {
        write_by_hand(node, &format!("insert into t values ('{}')", node.name())).await?;
    }
    if is_wal_removed {
        first.start_by_hand()?;
        let next = ["create table filler ()", "drop table filler", "select pg_switch_wal()"];
        first.sql_by_hand("postgres", &[&next[..], &next, &["checkpoint"]].concat())?;
        first.stop_by_hand()?;
    }
    first.start_keeper()?;
    cluster.settled().await?;
    second.start_keeper()?;
    let waits = |node: &NodeStatus| {
        node.step.as_ref().is_some_and(|step| step.name.contains("operator"))
            && node.warnings.concat().contains(warning)
    };
    cluster.wait_for_node("node2", warning, waits).await?;
    second.stop_keeper().await?;
    let (code, refusal) = drop_here(second, &["--destroy"]).await?;
    ensure!(code != 0 && refusal.contains("only copy"), "{refusal}");
    second.start_keeper()?;
    rows(second).await?;
    cluster.wait_for_node("node2", warning, waits).await?;
    ensure!(rows(second).await? == "both,node2", "{}", rows(second).await?);
    cluster.perform(&["reinit", "node2"]).await?;
    cluster.settled().await?;
    ensure!(rows(second).await? == "both,node1", "{}", rows(second).await?);
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_one_machine_that_were_written_to() -> Result<()> {
    a_written_copy_waits(false, "WAL that the adopted primary lacks").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_can_no_longer_be_compared() -> Result<()> {
    a_written_copy_waits(true, "no longer has for a comparison").await
}

/// Data that already exists must not be copied again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_was_not_written_to_follows_as_it_is() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let (first, second) = template(&cluster).await?;
    write_by_hand(first, "insert into t values ('node1')").await?;
    first.start_keeper()?;
    cluster.settled().await?;
    let before = second.pgdata_inode()?;
    second.start_keeper()?;
    cluster.settled().await?;
    ensure!(second.pgdata_inode()? == before, "it was copied");
    ensure!(rows(second).await? == "both,node1", "{}", rows(second).await?);
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_was_written_to_in_maintenance() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    cluster.settled().await?;
    let primary = cluster.primary().await?;
    primary.sql().await?.run("create table t (x text)").await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    cluster.perform(&["maintenance", "on", standby.name()]).await?;
    standby.stop_keeper().await?;
    if standby.has_postgres() {
        standby.stop_by_hand()?;
    }
    std::fs::remove_file(standby.pgdata().join("standby.signal"))?;
    standby.start_by_hand()?;
    let insert = "set synchronous_commit = local; insert into t values ('by hand')";
    standby.sql().await?.run(insert).await?;
    standby.stop_by_hand()?;
    primary.sql().await?.run("insert into t select 'primary' from generate_series(1, 500)").await?;
    standby.start_keeper()?;
    cluster.perform(&["maintenance", "off", standby.name()]).await?;
    cluster.settled().await?;
    ensure!(rows(standby).await? == rows(primary).await?, "it has other rows");
    cluster.checks().without_workload().await
}

/// The primary has long since removed the WAL from the standby's last restart point on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_standby_that_stops_without_its_keeper_is_not_copied() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    cluster.perform(&["config", "set", "wal_keep_size=0"]).await?;
    let (primary, standby) = (cluster.primary().await?, cluster.standbys().await?.remove(0));
    let sql = primary.sql().await?;
    let first: String = sql.value("select pg_walfile_name(pg_current_wal_lsn())", &[]).await?;
    sql.run("create table t (x text); select pg_switch_wal()").await?;
    sql.run("insert into t select 'much' from generate_series(1, 50000)").await?;
    standby.catches_up_with(primary).await?;
    eventually("the removal of WAL", DEADLINE, async || {
        sql.run("checkpoint").await?;
        let is_kept = primary.pgdata().join("pg_wal").join(&first).exists();
        Ok(if is_kept { Err(first.clone()) } else { Ok(()) })
    })
    .await?;
    let before = standby.pgdata_inode()?;
    standby.kill_keeper()?;
    tests::harness::process::signal(standby.postmaster()?, rustix::process::Signal::QUIT)?;
    eventually("its end", DEADLINE, async || {
        Ok(if standby.has_postgres() { Err("it runs".to_owned()) } else { Ok(()) })
    })
    .await?;
    standby.start_keeper()?;
    cluster.settled().await?;
    ensure!(standby.keeper_log()?.contains("PostgreSQL ran here without the keeper"));
    ensure!(standby.pgdata_inode()? == before, "it was copied");
    cluster.checks().without_workload().await
}

/// The primary has recycled the WAL from its start, and writes more while no keeper runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_cluster_is_stopped_without_its_keepers() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    cluster.perform(&["config", "set", "wal_keep_size=0"]).await?;
    let primary = cluster.primary().await?;
    primary.recycle_wal().await?;
    cluster.nodes().iter().try_for_each(ClusterNode::kill_keeper)?;
    let sql = primary.sql().await?;
    sql.run("create table t (x text); select pg_switch_wal()").await?;
    sql.run("insert into t values ('acknowledged'); select pg_switch_wal()").await?;
    cluster.nodes().iter().try_for_each(ClusterNode::stop_by_hand)?;
    cluster.nodes().iter().try_for_each(ClusterNode::start_keeper)?;
    cluster.settled().await?;
    all_have_the_row(&cluster).await?;
    cluster.checks().without_workload().await
}

/// The data directory and the keeper's state from a disk.
struct NodeCopy {
    of: PathBuf,
    at: PathBuf,
}

impl NodeCopy {
    /// Copies them after the keeper has ended.
    fn take(cluster: &TestCluster, node: &ClusterNode) -> Result<Self> {
        let (of, at) = (node.dir().to_owned(), cluster.sandbox().root().join("snapshot"));
        copy(&of, &at)?;
        Ok(Self { of, at })
    }

    fn restore(&self) -> Result<()> {
        copy(&self.at, &self.of)
    }
}

/// All hosts lose power, and the standby returns from a snapshot before the primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_from_a_snapshot_is_not_promoted() -> Result<()> {
    // A node with older data contradicts its own trace.
    let cluster = TestCluster::builder().nodes(2).untraced().start().await?;
    cluster.settled().await?;
    let primary = cluster.primary().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    primary.sql().await?.run("create table t (x text)").await?;
    standby.stop_keeper().await?;
    let snapshot = NodeCopy::take(&cluster, standby)?;
    standby.start_keeper()?;
    cluster.settled().await?;
    primary.sql().await?.run("insert into t values ('acknowledged')").await?;
    let had = "select pg_last_wal_replay_lsn()::text";
    let had: String = standby.sql().await?.value(had, &[]).await?;
    let shown = |lsn: &Option<shared::lsn::Lsn>| lsn.is_some_and(|lsn| lsn.to_string() >= had);
    cluster.wait_for_node(standby.name(), "has it", |node| shown(&node.lsn)).await?;
    cluster.monitor().stop().await?;
    primary.kill_both()?;
    standby.kill_both()?;
    cluster.monitor().start()?;
    cluster.monitor().ready().await?;
    snapshot.restore()?;
    standby.start_keeper()?;
    eventually("what is missing is said", DEADLINE, async || {
        let waits = cluster.monitor().explain().await?.blocked_by;
        let is_shown = waits.iter().any(|blocker| blocker.code == "set_back");
        Ok(if is_shown { Ok(()) } else { Err(format!("{waits:?}")) })
    })
    .await?;
    let status = cluster.monitor().status().await?;
    ensure!(status.primary.as_ref().is_some_and(|name| name.as_str() == primary.name()));
    primary.start_keeper()?;
    cluster.settled().await?;
    all_have_the_row(&cluster).await?;
    cluster.checks().without_workload().await
}

/// The standby has all commits of the primary. The monitor is slow, and the standby's replies would release any commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_from_a_snapshot_is_replaced() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    let primary = cluster.primary().await?;
    primary.sql().await?.run("create table t (x text)").await?;
    cluster.perform(&["pause"]).await?;
    primary.stop_keeper().await?;
    let snapshot = NodeCopy::take(&cluster, primary)?;
    primary.start_keeper()?;
    cluster.settled().await?;
    primary.sql().await?.run("insert into t values ('acknowledged')").await?;
    primary.stop_keeper().await?;
    snapshot.restore()?;
    cluster.monitor().freeze()?;
    primary.start_keeper()?;
    let mut failed_at = None;
    eventually("a second without the monitor", DEADLINE, async || {
        let is_started = primary.pgdata().join("postmaster.pid").exists();
        ensure!(!is_started, "it was started without a confirmation");
        if primary.keeper_log()?.contains("a report to the monitor failed") {
            failed_at.get_or_insert_with(Instant::now);
        }
        let is_over = failed_at.is_some_and(|at| at.elapsed() > Duration::from_secs(1));
        Ok(if is_over { Ok(()) } else { Err(format!("a report failed at {failed_at:?}")) })
    })
    .await?;
    cluster.monitor().thaw()?;
    cluster.perform(&["resume"]).await?;
    let replaced = |status: &shared::api::GroupStatus| {
        status.primary.as_ref().is_some_and(|name| name.as_str() != primary.name())
    };
    cluster.wait_until("the standby is the primary", replaced).await?;
    cluster.settled().await?;
    all_have_the_row(&cluster).await?;
    cluster.verdict(workload).await.map(drop)
}
