//! Nodes get a new name, host or port while they run.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use shared::api::{GroupStatus, NodeStatus};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use tests::harness::cluster::node_of;
use tests::harness::ports::TestPort;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster, binaries};

/// Waits until the primary accepts writes and all others stream, whatever their names.
async fn all_stream(
    cluster: &TestCluster,
    what: &str,
    holds: impl Fn(&GroupStatus) -> bool,
) -> Result<GroupStatus> {
    let well = |status: &GroupStatus| {
        let streaming = status.nodes.iter().filter(|node| node.sync_state.is_some()).count();
        status.writable && streaming + 1 == status.nodes.len() && holds(status)
    };
    cluster.wait_until(what, well).await
}

fn is(status: &GroupStatus, name: &str, holds: impl Fn(&NodeStatus) -> bool) -> bool {
    node_of(status, name).is_some_and(holds)
}

/// Checks the port of its PostgreSQL.
pub async fn port_of(node: &ClusterNode, port: u16) -> Result<()> {
    eventually(&format!("{} on port {port}", node.name()), DEADLINE, async || {
        let Ok(sql) = node.sql_at(port).await else { return Ok(Err("no answer".to_owned())) };
        let shown: String = sql.value("show port", &[]).await?;
        Ok(if shown == port.to_string() { Ok(()) } else { Err(shown) })
    })
    .await
}

async fn set(cluster: &TestCluster, node: &str, key: &str, value: &str) -> Result<()> {
    cluster.perform(&["set", "node", node, key, value]).await.map(drop)
}

/// The settings change one after the other, on a standby and on the primary. There is no failover, the followers use
/// the new addresses, and a keeper that starts with its old options does not revert them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_a_setting() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).untraced().start().await?;
    let before = cluster.settled().await?;
    let primary = cluster.primary().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    // The slots that retain WAL for other nodes appear and disappear automatically.
    let slots = "select slot_name::text from pg_replication_slots \
        where slot_name not like '%_keep' order by 1";
    let had: Vec<String> = primary.sql().await?.column(slots).await?;

    set(&cluster, standby.name(), "name", "renamed").await?;
    all_stream(&cluster, "another name", |status| is(status, "renamed", |_| true)).await?;
    // The server listens there too.
    set(&cluster, "renamed", "host", "localhost").await?;
    all_stream(&cluster, "another host", |status| {
        is(status, "renamed", |node| node.host == "localhost")
    })
    .await?;
    let (port, other) = (TestPort::take()?, TestPort::take()?);
    set(&cluster, "renamed", "port", &port.number().to_string()).await?;
    port_of(standby, port.number()).await?;
    all_stream(&cluster, "another port", |status| {
        is(status, "renamed", |node| node.port == port.number())
    })
    .await?;

    set(&cluster, primary.name(), "port", &other.number().to_string()).await?;
    port_of(primary, other.number()).await?;
    let moved =
        |status: &GroupStatus| is(status, primary.name(), |node| node.port == other.number());
    let after = all_stream(&cluster, "another port of the primary", moved).await?;
    ensure!(after.epoch == before.epoch && after.primary == before.primary, "{after:?}");
    let sql = primary.sql_at(other.number()).await?;
    sql.run("create table written_there (id int)").await?;
    let has: Vec<String> = sql.column(slots).await?;
    ensure!(has == had && has.len() == 2, "{has:?}, {had:?} before");

    standby.stop_keeper().await?;
    standby.start_keeper()?;
    let stays = |status: &GroupStatus| is(status, "renamed", |node| node.port == port.number());
    all_stream(&cluster, "the same after a restart", stays).await?;
    let taken = cluster.refused(&["set", "node", "renamed", "name", primary.name()]).await?;
    ensure!(taken == "duplicate_name", "{taken}");
    cluster.all_processes_run()?;
    cluster.pass()
}

/// The primary's host has a different address than the registered one: this is reported, and the recommended steps
/// work.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_primary_is_not_where_it_is_looked_for() -> Result<()> {
    let arguments = ["--listen-addresses", "127.0.0.1,127.0.0.2"].map(str::to_owned).to_vec();
    let node = || NodeOptions { arguments: arguments.clone(), ..NodeOptions::default() };
    let cluster = TestCluster::builder().node(node()).node(node()).untraced().start().await?;
    let before = cluster.settled().await?;
    let primary = cluster.primary().await?;
    set(&cluster, primary.name(), "host", "127.0.0.9").await?;
    let is_shown = |node: &NodeStatus| {
        node.warnings.iter().any(|text| text.contains("not reachable at 127.0.0.9"))
    };
    cluster.wait_for_node(primary.name(), "missed", is_shown).await?;
    // The advice follows once the standby has had no stream for some time.
    let advice = format!("`pgtandem set node {} host", primary.name());
    eventually("the advice", DEADLINE, async || {
        let explained = cluster.pgtandem(&["explain"]).await?.stdout;
        Ok(if explained.contains(&advice) { Ok(()) } else { Err(explained) })
    })
    .await?;
    set(&cluster, primary.name(), "host", "127.0.0.1").await?;
    let after = all_stream(&cluster, "the standby again", |_| true).await?;
    ensure!(after.epoch == before.epoch, "the primary was replaced");
    cluster.all_processes_run()?;
    cluster.pass()
}

/// After a power failure, two nodes have each other's address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exchanged() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).untraced().start().await?;
    cluster.settled().await?;
    let nodes = [cluster.node("node1")?, cluster.node("node2")?];
    for node in nodes {
        node.kill_all()?;
    }
    for (node, other) in nodes.into_iter().zip(nodes.into_iter().rev()) {
        node.start_keeper_as(node.name(), other.port())?;
    }
    let exchanged = |status: &GroupStatus| {
        is(status, "node1", |node| node.port == nodes[1].port())
            && is(status, "node2", |node| node.port == nodes[0].port())
    };
    all_stream(&cluster, "a group of nodes that have exchanged their addresses", exchanged).await?;
    cluster.all_processes_run()?;
    cluster.pass()
}

/// As if the keeper had written another port between the start of the server and its reading of the file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_is_found_at_the_port_that_it_has_taken() -> Result<()> {
    let (dir, real, port) =
        (tempfile::tempdir()?, binaries::postgres("postgres")?, TestPort::take()?);
    fs::set_permissions(dir.path(), Permissions::from_mode(0o777))?;
    for entry in fs::read_dir(real.with_file_name(""))?.flatten().filter(|it| it.path() != real) {
        symlink(entry.path(), dir.path().join(entry.file_name()))?;
    }
    let (wrapper, once) = (dir.path().join("postgres"), dir.path().join("once"));
    let (real, flag, port) = (real.display(), once.display(), port.number());
    let other = format!("rm {flag} 2>/dev/null && exec {real} \"$@\" -c port={port}");
    let script = format!(
        "#!/bin/sh\ncase \" $* \" in *' -C '*) ;; *pgtandem.start.conf*) {other} ;; esac\nexec {real} \"$@\"\n"
    );
    fs::write(&wrapper, script)?;
    fs::set_permissions(wrapper, Permissions::from_mode(0o755))?;
    let options = NodeOptions { bin_dir: Some(dir.path().to_owned()), ..NodeOptions::default() };
    let cluster = TestCluster::builder().nodes(1).node(options).untraced().start().await?;
    fs::write(&once, "")?;
    let standby = cluster.node("node2")?;
    standby.kill_postmaster()?;
    eventually("the standby at its own port", DEADLINE, async || {
        let is_back = !once.exists() && standby.sql().await.is_ok();
        Ok(is_back.then_some(()).ok_or("no connection".to_owned()))
    })
    .await?;
    cluster.settled().await?;
    cluster.pass()
}

/// The keeper restarts with a new name and port while its PostgreSQL runs; PostgreSQL is then restarted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_another_start_of_the_keeper() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).untraced().start().await?;
    let before = cluster.settled().await?;
    let nodes = [cluster.primary().await?, cluster.standbys().await?.remove(0)];
    for (node, name) in nodes.into_iter().zip(["one", "two"]) {
        let port = TestPort::take()?;
        node.signal_keeper(Signal::USR2)?;
        node.keeper_ends().await?;
        node.start_keeper_as(name, port.number())?;
        port_of(node, port.number()).await?;
        let there = |status: &GroupStatus| is(status, name, |node| node.port == port.number());
        let after = all_stream(&cluster, "a node that has moved", there).await?;
        ensure!(after.epoch == before.epoch, "the primary was replaced");
        let gone = |status: &GroupStatus| node_of(status, node.name()).is_none();
        ensure!(gone(&after), "{after:?}");
    }
    cluster.all_processes_run()?;
    cluster.pass()
}
