//! Nodes are removed permanently.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, HealthLevel, NodeStatus};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClientWorkload, ClusterNode, TestCluster};

/// Checks that a dropped node's PostgreSQL is stopped, and that its keeper has ended.
async fn is_retired(node: &ClusterNode) -> Result<()> {
    let stopped = eventually("a Postgres that is stopped", DEADLINE, async || {
        Ok(if node.has_postgres() { Err("it is running".to_owned()) } else { Ok(()) })
    });
    stopped.await?;
    if node.unexpected_end()?.is_some() {
        let status = node.keeper_ends().await?;
        ensure!(status.success(), "the keeper of {} ended with {status}", node.name());
    } else {
        node.stop_keeper().await?;
    }
    Ok(())
}

fn is_forgotten(status: &GroupStatus, name: &str) -> bool {
    status.nodes.iter().all(|node| node.name.as_str() != name)
        && status.sync.members.iter().all(|member| member.as_str() != name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_run() -> Result<()> {
    let cluster = TestCluster::start(4).await?;
    let workload = cluster.workload().await?;
    cluster.phase("the primary", &workload, the_primary_hands_over_first(&cluster)).await?;
    cluster.phase("a standby", &workload, a_standby(&cluster, &workload)).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_nodes() -> Result<()> {
    let cluster = TestCluster::start(4).await?;
    let workload = cluster.workload().await?;
    cluster.phase("the primary", &workload, a_dead_primary(&cluster)).await?;
    cluster.phase("a standby", &workload, a_dead_standby(&cluster, &workload)).await?;
    cluster.verdict(workload).await.map(drop)
}

/// The pair that is left keeps two copies of each commit, until the operator accepts one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_commits_synchronous() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let workload = cluster.workload().await?;
    a_dead_standby(&cluster, &workload).await?;
    let status = cluster.settled().await?;
    ensure!(status.number_sync_standbys == 1, "{status:?}");
    let shown = cluster.pgtandem(&["status"]).await?.stdout;
    ensure!(shown.contains("set formation number-sync-standbys 0"), "{shown}");
    let checked = cluster.pgtandem(&["check"]).await?;
    let failed: Vec<_> =
        checked.json["failed"].as_array().into_iter().flatten().map(|it| &it["rule"]).collect();
    ensure!(checked.code == 3 && failed == ["successor-can-commit"], "{checked:?}");

    let last = *cluster.standbys().await?.first().context("no standby")?;
    last.kill_all()?;
    cluster.wait_for_node(last.name(), "dead", |node| node.health == HealthLevel::Bad).await?;
    let by_force = ["drop", "node", last.name(), "--force"];
    ensure!(cluster.refused(&by_force).await? == "too_few_standbys");
    let status = cluster.monitor().status().await?;
    ensure!(!status.writable && status.sync.required == 1, "{status:?}");
    cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
    cluster.perform(&by_force).await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await.map(drop)
}

async fn a_standby(cluster: &TestCluster, workload: &ClientWorkload) -> Result<()> {
    let begin = std::time::Instant::now();
    for node in cluster.standbys().await?.into_iter().take(1) {
        cluster.perform(&["drop", "node", node.name()]).await?;
        ensure!(is_forgotten(&cluster.monitor().status().await?, node.name()));
        is_retired(node).await?;
    }
    cluster.settled().await?;
    workload.goes_on().await?;
    workload.so_far().none_failed_between(begin, std::time::Instant::now())?;
    Ok(())
}

async fn the_primary_hands_over_first(cluster: &TestCluster) -> Result<()> {
    let old = cluster.primary().await?;
    cluster.perform(&["drop", "node", old.name()]).await?;
    let status = cluster.monitor().status().await?;
    ensure!(is_forgotten(&status, old.name()), "{status:?}");
    is_retired(old).await?;
    Ok(())
}

/// Its name leaves the sync set at once; if the node returns, its keeper learns that it was dropped.
async fn a_dead_standby(cluster: &TestCluster, workload: &ClientWorkload) -> Result<()> {
    for node in cluster.standbys().await?.into_iter().take(1) {
        node.kill_both()?;
        cluster.wait_for_node(node.name(), "dead", |node| node.health == HealthLevel::Bad).await?;
        cluster.perform(&["drop", "node", node.name(), "--force"]).await?;
        ensure!(is_forgotten(&cluster.settled().await?, node.name()));
        workload.goes_on().await?;
        node.start_keeper()?;
        let status = node.keeper_ends().await?;
        ensure!(status.code() == Some(3), "{status}");
        ensure!(node.keeper_log()?.contains("dropped"), "{}", node.keeper_log()?);
        ensure!(!node.has_postgres(), "a dropped node runs Postgres");
    }
    Ok(())
}

/// A primary that does not return is dropped after the election of its successor.
async fn a_dead_primary(cluster: &TestCluster) -> Result<()> {
    let old = cluster.primary().await?;
    old.kill_both()?;
    cluster.settled().await?;
    cluster.perform(&["drop", "node", old.name(), "--force"]).await?;
    ensure!(is_forgotten(&cluster.settled().await?, old.name()));
    Ok(())
}

/// Runs `pgtandem-keeper drop` on the node itself, with its keeper's options.
pub async fn drop_here(node: &ClusterNode, more: &[&str]) -> Result<(i32, String)> {
    let started = node.keeper_command()?;
    let mut command = tokio::process::Command::new(started.get_program());
    command.arg("drop").args(started.get_args().filter(|word| *word != "run")).args(more);
    command.arg("--json").kill_on_drop(true);
    let output = tokio::time::timeout(DEADLINE, command.output()).await??;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok((output.status.code().context("it was killed")?, printed))
}

fn is_destroyed(node: &ClusterNode) -> Result<()> {
    for path in [node.pgdata(), node.state_dir().join("keeper.json")] {
        ensure!(!path.exists(), "{} is there", path.display());
    }
    Ok(())
}

/// The keeper removes the data once the node has left, on a primary after a hand-over. The host can then join as a
/// new node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_their_data() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).untraced().start().await?;
    let workload = cluster.workload().await?;
    let forced = ["drop", "node", "node1", "--force", "--destroy"];
    ensure!(cluster.pgtandem(&forced).await?.code == 1, "not both");
    for node in [*cluster.standbys().await?.first().context("none")?, cluster.primary().await?] {
        let foreseen = cluster.pgtandem(&["drop", "node", node.name(), "--dry-run"]).await?;
        ensure!(foreseen.code == 0 && foreseen.stdout.contains("steps"), "{foreseen:?}");
        cluster.settled().await?;
        cluster.perform(&["drop", "node", node.name(), "--destroy"]).await?;
        let status = node.keeper_ends().await?;
        ensure!(status.success(), "the keeper of {} ended with {status}", node.name());
        is_destroyed(node)?;
        node.start_keeper()?;
        cluster.settled().await?;
    }
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The drop is requested on the node itself, while its keeper runs and while the monitor is down. Data that the group
/// may need is not removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_the_node_itself() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).untraced().start().await?;
    let standbys = cluster.standbys().await?;
    let (first, second) = (standbys.first().context("none")?, standbys.get(1).context("only one")?);
    let left = drop_here(first, &["--destroy"]).await?;
    ensure!(left.0 == 0, "{left:?}");
    ensure!(first.keeper_ends().await?.success());
    is_destroyed(first)?;
    ensure!(is_forgotten(&cluster.settled().await?, first.name()));

    second.stop_keeper().await?;
    let primary = cluster.primary().await?;
    // Only the monitor renews the lease, which an orderly stop may outlast.
    cluster.monitor().kill()?;
    primary.signal_keeper(rustix::process::Signal::INT)?;
    primary.keeper_ends().await?;
    let refused = drop_here(primary, &["--destroy"]).await?;
    ensure!(refused.0 == 3 && refused.1.contains("may_be_needed"), "{refused:?}");
    ensure!(primary.pgdata().exists(), "what only it has is gone");
    let left = drop_here(second, &["--destroy"]).await?;
    ensure!(left.0 == 0, "{left:?}");
    is_destroyed(second)?;

    cluster.monitor().start()?;
    cluster.monitor().ready().await?;
    primary.start_keeper()?;
    let known = |node: &NodeStatus| node.health == HealthLevel::Bad;
    cluster.wait_for_node(second.name(), "known as it was last", known).await?;
    cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
    cluster.perform(&["drop", "node", second.name(), "--force"]).await?;
    cluster.settled().await?;
    cluster.checks().without_workload().await
}
