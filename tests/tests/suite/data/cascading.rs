//! A standby that streams from a standby, during failures of both and of the primary.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, NodeStatus};
use tests::harness::cluster::node_of;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

/// The roles while the first primary serves.
struct CascadeRoles<'a> {
    primary: &'a ClusterNode,
    upstream: &'a ClusterNode,
    node: &'a ClusterNode,
    other: &'a ClusterNode,
}

impl CascadeRoles<'_> {
    async fn of(cluster: &TestCluster) -> Result<CascadeRoles<'_>> {
        let primary = cluster.primary().await?;
        let standbys = cluster.standbys().await?;
        let [upstream, node, other] = standbys[..] else {
            anyhow::bail!("not three standbys");
        };
        Ok(CascadeRoles { primary, upstream, node, other })
    }
}

fn streams_from(node: &NodeStatus, upstream: &ClusterNode) -> bool {
    let from = node.upstream.as_ref().is_some_and(|name| name.as_str() == upstream.name());
    from && node.sync_state.is_some() && node.reported_state == node.goal_state
}

/// Waits until the node streams from there and the cluster has settled.
async fn comes_to(
    cluster: &TestCluster,
    node: &ClusterNode,
    upstream: &ClusterNode,
) -> Result<GroupStatus> {
    let what = format!("streaming from {}", upstream.name());
    cluster.wait_for_node(node.name(), &what, |node| streams_from(node, upstream)).await?;
    let status = cluster.settled().await?;
    let shown = node_of(&status, node.name()).context("the node is gone")?;
    ensure!(streams_from(shown, upstream), "{shown:?}");
    let sql = upstream.sql().await?;
    let name = shown.application_name.clone();
    eventually("its walsender", DEADLINE, async || {
        let rows: i64 = sql.value(WALSENDERS, &[&name]).await?;
        let found = || format!("{} has {rows} walsenders of {name}", upstream.name());
        Ok(if rows == 1 { Ok(()) } else { Err(found()) })
    })
    .await?;
    Ok(status)
}

const WALSENDERS: &str =
    "select count(*) from pg_stat_replication where application_name = $1 and state = 'streaming'";

fn is_waited_for(status: &GroupStatus, node: &ClusterNode) -> bool {
    status.sync.members.iter().any(|name| name.as_str() == node.name())
}

/// Checks that its PostgreSQL was never stopped, and that no data was copied to it.
fn is_untouched(node: &ClusterNode, before: (i32, u64)) -> Result<()> {
    let now = (node.postmaster()?, node.pgdata_inode()?);
    ensure!(now == before, "{}: {before:?} became {now:?}", node.name());
    let log = node.keeper_log()?;
    ensure!(!log.contains("rewind from node"), "{} was rewound", node.name());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_of_a_standby() -> Result<()> {
    let cluster = TestCluster::start(4).await?;
    let workload = cluster.workload().await?;
    let CascadeRoles { primary, upstream, node, other } = CascadeRoles::of(&cluster).await?;
    for low in [upstream, node] {
        cluster.perform(&["set", "node", low.name(), "candidate-priority", "10"]).await?;
    }
    let before = (node.postmaster()?, node.pgdata_inode()?);
    cluster.perform(&["set", "node", node.name(), "replicate-from", upstream.name()]).await?;
    let status = comes_to(&cluster, node, upstream).await?;
    ensure!(!is_waited_for(&status, node), "{:?}", status.sync);
    let sql = primary.sql().await?;
    let name = node_of(&status, node.name()).map(|node| node.application_name.clone());
    let rows: i64 = sql.value(WALSENDERS, &[&name]).await?;
    ensure!(rows == 0, "the primary has a walsender of it as well");
    refusals(&cluster, (upstream, node)).await?;
    workload.goes_on().await?;

    // Its upstream fails and returns.
    upstream.kill_both()?;
    let status = comes_to(&cluster, node, primary).await?;
    ensure!(is_waited_for(&status, node), "{:?}", status.sync);
    is_untouched(node, before)?;
    upstream.start_keeper()?;
    let status = comes_to(&cluster, node, upstream).await?;
    ensure!(!is_waited_for(&status, node), "{:?}", status.sync);
    is_untouched(node, before)?;
    workload.goes_on().await?;

    // The primary fails.
    primary.kill_both()?;
    let what = format!("{} as the primary", other.name());
    let elected = |status: &GroupStatus| {
        status.primary.as_ref().is_some_and(|name| name.as_str() == other.name())
    };
    cluster.wait_until(&what, elected).await?;
    comes_to(&cluster, node, upstream).await?;
    is_untouched(node, before)?;
    workload.goes_on().await?;
    primary.start_keeper()?;
    comes_to(&cluster, node, upstream).await?;

    // Its upstream becomes the primary: the node follows it, and commits wait for the node again.
    cluster.perform(&["switchover", "--to", upstream.name()]).await?;
    let status = comes_to(&cluster, node, upstream).await?;
    ensure!(is_waited_for(&status, node), "{:?}", status.sync);
    is_untouched(node, before)?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// Impossible settings are rejected with one clear line.
async fn refusals(
    cluster: &TestCluster,
    (upstream, node): (&ClusterNode, &ClusterNode),
) -> Result<()> {
    let (upstream, node) = (upstream.name(), node.name());
    for (arguments, code, reason) in [
        (&["set", "node", node, "replicate-from", "nobody"][..], 1, "unknown_node"),
        (&["set", "node", node, "replicate-from", node], 3, "itself"),
        (&["set", "node", upstream, "replicate-from", node], 3, "cycle"),
        (&["switchover", "--to", node], 3, "not_a_candidate"),
    ] {
        let answer = cluster.pgtandem(arguments).await?;
        ensure!(answer.code == code && answer.text("reason") == reason, "{answer:?}");
        ensure!(!answer.text("message").contains('\n'), "{answer:?}");
    }
    let shown = cluster.pgtandem(&["get", "node", node, "replicate-from"]).await?;
    ensure!(shown.stdout.contains(upstream), "{shown:?}");
    Ok(())
}
