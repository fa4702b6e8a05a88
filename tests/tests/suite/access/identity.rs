//! Each identity belongs to one host, each data directory to one server: copied machines, moved nodes, shared
//! directories.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, NodeStatus};
use shared::state::NodeState;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use tests::harness::cluster::node_of;
use tests::harness::ports::TestPort;
use tests::harness::process::{TestDaemon, command, servers_in};
use tests::harness::sql::SqlSession;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster, binaries};

/// The address of a copied machine.
const ELSEWHERE: &str = "127.0.0.3";
/// The time limit for a rejection.
const LIMIT: Duration = Duration::from_secs(30);
/// Two leases: enough time for a keeper to start a server by mistake.
const TWO_LEASES: Duration = Duration::from_secs(4);

/// A copy of a node's disk on another machine.
struct ClonedMachine {
    dir: PathBuf,
    name: String,
    port: u16,
    rest: u16,
}

impl ClonedMachine {
    fn copy_of(node: &ClusterNode, cluster: &TestCluster) -> Result<Self> {
        let dir = cluster.sandbox().root().join("copied");
        copy(node.dir(), &dir)?;
        let (port, rest) = (node.port(), node.rest_port());
        Ok(Self { dir, name: node.name().to_owned(), port, rest })
    }

    /// Removes the stored URLs of the monitor, since the copy is in another network.
    fn forget_monitors(&self) -> Result<()> {
        let path = self.dir.join("state/keeper.json");
        let mut state: serde_json::Value = serde_json::from_slice(&std::fs::read(&path)?)?;
        *state.get_mut("monitors").context("no monitors")? = serde_json::json!([]);
        Ok(std::fs::write(&path, state.to_string())?)
    }

    fn keeper(&self, monitor: &str) -> Result<Command> {
        let mut command = command(&binaries::ours("pgtandem-keeper")?);
        command.args(["run", "--monitor", monitor, "--name", &self.name, "--host", ELSEWHERE]);
        command.args(["--port", &self.port.to_string(), "--auth", "trust"]);
        // The original uses the port on localhost.
        command.args(["--listen-addresses", ELSEWHERE]);
        command.args(["--rest-listen", &format!("{ELSEWHERE}:{}", self.rest)]);
        command.arg("--pgdata").arg(self.dir.join("data"));
        command.arg("--state-dir").arg(self.dir.join("state"));
        command.arg("--socket-dir").arg(self.dir.join("sock"));
        if let Some(dir) = binaries::bin_dir() {
            command.arg("--bin-dir").arg(dir);
        }
        Ok(command)
    }
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    // Files of a running server may disappear during the copy.
    ensure!(copied.code().is_some_and(|code| code <= 1), "{copied}");
    for lock in [to.join("data/postmaster.pid"), to.join("postmaster.pid")] {
        if lock.exists() {
            std::fs::remove_file(lock)?;
        }
    }
    Ok(())
}

async fn ends(command: Command) -> Result<Output> {
    let mut command = tokio::process::Command::from(command);
    let output = tokio::time::timeout(LIMIT, command.kill_on_drop(true).output()).await;
    Ok(output.with_context(|| format!("it goes on: {command:?}"))??)
}

fn is_refused(output: &Output, words: &[&str]) -> Result<()> {
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(3), "{:?}: {errors}", output.status);
    let line = errors.lines().last().unwrap_or_default();
    for word in words {
        ensure!(line.contains(word), "'{word}' is not said: {errors}");
    }
    Ok(())
}

/// The primary's machine is copied for a test server, including the keeper's state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_the_primary_is_refused() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let primary = cluster.primary().await?;
    let copied = ClonedMachine::copy_of(primary, &cluster)?;
    let state = copied.dir.join("state");

    // Without a monitor the keeper cannot detect that it is a copy, but it starts nothing.
    copied.forget_monitors()?;
    let closed_port = format!("http://127.0.0.1:{}", TestPort::take()?.number());
    let log = cluster.sandbox().root().join("copied.txt");
    let mut keeper = TestDaemon::start("the copy's keeper", copied.keeper(&closed_port)?, &log)?;
    let began = Instant::now();
    eventually("two leases", DEADLINE, async || {
        let servers = servers_in(&copied.dir.join("data"));
        ensure!(servers.is_empty(), "the copy has started PostgreSQL: {servers:?}");
        Ok(if began.elapsed() > TWO_LEASES { Ok(()) } else { Err(String::new()) })
    })
    .await?;
    let errors = std::fs::read_to_string(&log)?;
    ensure!(errors.contains("has moved"), "{errors}");
    keeper.kill()?;

    let words = ["copy of", primary.name(), &state.display().to_string()];
    is_refused(&ends(copied.keeper(&cluster.monitor().url())?).await?, &words)?;
    // It has stored that it is a copy, whatever happens to the original.
    is_refused(&ends(copied.keeper(&closed_port)?).await?, &words)?;

    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch, "the primary was replaced");
    let known = node_of(&after, primary.name()).context("the primary")?;
    ensure!(known.host != ELSEWHERE, "clients are sent to the copy");
    cluster.all_processes_run()?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The old host is gone, and the node starts on another one. Then the old host is powered on again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_moved_is_the_node() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).untraced().start().await?;
    cluster.settled().await?;
    let standby = cluster.standbys().await?.remove(0);
    standby.kill_all()?;
    let moved = ClonedMachine::copy_of(standby, &cluster)?;
    let log = cluster.sandbox().root().join("copied.txt");
    let mut keeper =
        TestDaemon::start("the keeper", moved.keeper(&cluster.monitor().url())?, &log)?;
    let is_there = |status: &GroupStatus| {
        let node = node_of(status, standby.name());
        node.is_some_and(|node| {
            node.host == ELSEWHERE && node.reported_state == NodeState::Secondary
        })
    };
    cluster.wait_until("a node that has moved", is_there).await?;

    let back = ends(standby.keeper_command()?).await?;
    is_refused(&back, &["copy of", standby.name(), "has moved to", ELSEWHERE])?;
    cluster.wait_until("the node where it has moved to", is_there).await?;
    keeper.kill()?;
    cluster.pass()
}

/// The disk of the only node is attached to another host by force. The first host keeps running without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_is_taken_from_a_running_host() -> Result<()> {
    let cluster = TestCluster::timed().nodes(1).on_volume(200).untraced().prepare()?;
    let node = cluster.node("node1")?;
    let volume = node.volume()?;
    copy(&node.socket_dir(), &volume.dir().join("state"))?;
    std::os::unix::fs::symlink(volume.dir().join("state"), node.state_dir())?;
    cluster.monitor().start()?;
    cluster.monitor().ready().await?;
    cluster.start_nodes().await?;
    node.sql().await?.run("create table kept as select 1").await?;

    let dir = cluster.sandbox().root().join("copied");
    node.freeze()?;
    copy(volume.dir(), &dir)?;
    volume.read_only()?;
    node.thaw()?;
    ensure!(node.keeper_ends().await?.code() == Some(2), "{}", node.keeper_log()?);
    ensure!(!node.has_postgres(), "the first host still serves");
    let names_cause = |it: &NodeStatus| it.warnings.iter().any(|text| text.contains("its storage"));
    cluster.wait_for_node("node1", "the cause", names_cause).await?;

    copy(&node.socket_dir(), &dir.join("sock"))?;
    let (name, port, rest) = (node.name().to_owned(), node.port(), node.rest_port());
    let moved = ClonedMachine { dir, name, port, rest };
    let log = cluster.sandbox().root().join("copied.txt");
    let mut keeper =
        TestDaemon::start("the keeper", moved.keeper(&cluster.monitor().url())?, &log)?;
    let serves = |it: &GroupStatus| it.writable && it.nodes.iter().all(|it| it.host == ELSEWHERE);
    cluster.wait_until("writes on the second host", serves).await?;
    let sql = SqlSession::connect_locally(&moved.dir.join("sock"), port).await?;
    sql.run("insert into kept select * from kept").await?;
    keeper.kill()?;
    cluster.pass()
}

/// Two hosts mount the same directory; a third one has a copy of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_data_directory_has_one_server() -> Result<()> {
    let mut cluster = TestCluster::timed().nodes(1).untraced().start().await?;
    cluster.settled().await?;
    let added = cluster.add_node(NodeOptions::default())?.name().to_owned();
    let (node, added) = (cluster.primary().await?, cluster.node(&added)?);
    let claim = node.pgdata().join("pgtandem.claim");
    eventually("a claim", DEADLINE, async || {
        Ok(if claim.exists() { Ok(()) } else { Err("none".to_owned()) })
    })
    .await?;

    std::os::unix::fs::symlink(node.pgdata(), added.pgdata())?;
    let shared = ends(added.keeper_command()?).await?;
    is_refused(&shared, &["in use by the keeper of", node.name(), "--pgdata"])?;
    let status = cluster.settled().await?;
    ensure!(status.nodes.len() == 1, "the second keeper has joined");

    std::fs::remove_file(added.pgdata())?;
    copy(&node.pgdata(), &added.pgdata())?;
    added.start_keeper()?;
    let streams = |node: &NodeStatus| node.reported_state == NodeState::Secondary;
    cluster.wait_for_node(added.name(), "a standby", streams).await?;
    cluster.all_processes_run()?;
    cluster.pass()
}
