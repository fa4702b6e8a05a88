//! Elections with too few nodes, and repeated elections.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use shared::api::{GroupExplanation, GroupStatus, HealthLevel, PhaseKind};
use shared::ids::NodeName;
use std::time::Duration;
use tests::harness::{ClusterNode, TestCluster};

/// Longer than all timers of the monitor.
const LONG_ENOUGH: Duration = Duration::from_secs(8);

/// The primary and one of two standbys fail together. The other standby may lack WAL that those two had acknowledged.
/// Returns the remaining node and the two failed ones, the primary first.
async fn left_alone(cluster: &TestCluster) -> Result<(&ClusterNode, &ClusterNode, &ClusterNode)> {
    let primary = cluster.primary().await?;
    let standbys = cluster.standbys().await?;
    let (left, lost) = standbys.split_first().context("no standby")?;
    let lost = *lost.first().context("one standby only")?;
    // It must not take part in an election between the two kills.
    lost.freeze_keeper()?;
    primary.kill_both()?;
    lost.kill_both()?;
    for node in [primary, lost] {
        cluster.wait_for_node(node.name(), "dead", |node| node.health == HealthLevel::Bad).await?;
    }
    Ok((left, primary, lost))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_enough_witnesses_no_node_is_promoted() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let epoch = cluster.settled().await?.epoch;
    let workload = cluster.workload().await?;
    let (left, primary, lost) = left_alone(&cluster).await?;
    let no_primary = |status: &GroupStatus| status.epoch == epoch && !status.writable;
    cluster.stays("without a new primary", LONG_ENOUGH, no_primary).await?;
    let explained = cluster.pgtandem(&["explain"]).await?;
    let explanation: GroupExplanation = serde_json::from_value(explained.json)?;
    let blocker = explanation.blocked_by.first().context("nothing is said to be in the way")?;
    ensure!(blocker.code == "not_enough_witnesses", "{explanation:?}");
    // Troubleshooting lists the remedies by this code.
    let shown = cluster.pgtandem_as_text(&["explain"]).await?;
    ensure!(shown.stdout.contains("[not_enough_witnesses]"), "{shown:?}");
    let missing: Vec<_> = blocker.nodes.iter().map(NodeName::as_str).collect();
    ensure!(missing.contains(&lost.name()), "{} is not named: {explanation:?}", lost.name());
    ensure!(!missing.contains(&left.name()), "{} is there: {explanation:?}", left.name());
    // The node returns, and the election completes automatically.
    lost.start_keeper()?;
    let status = cluster.settled().await?;
    ensure!(status.epoch > epoch, "{status:?}");
    ensure!(status.primary.is_some_and(|name| name.as_str() != primary.name()));
    workload.goes_on().await?;
    primary.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_loss_is_accepted_by_the_operator_alone() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let (left, primary, lost) = left_alone(&cluster).await?;
    // Rejected, or busy because an election cannot complete.
    let refused = cluster.pgtandem(&["failover"]).await?;
    ensure!([3, 6].contains(&refused.code), "{refused:?}");
    let newest = cluster.monitor().newest_event().await?;
    let waited = cluster.pgtandem(&["failover", "--allow-data-loss", "--timeout", "5"]).await?;
    ensure!(waited.code == 5 && waited.stdout.contains("--fenced"), "{waited:?}");
    // Without a wait: writes wait for a standby, and so does the end of the operation.
    let accepted = cluster.pgtandem(&["failover", "--allow-data-loss", "--fenced", "--no-wait"]);
    let accepted = accepted.await?;
    ensure!(accepted.code == 0, "{accepted:?}");
    let promoted = |status: &GroupStatus| {
        let new = status.primary.as_ref().is_some_and(|name| name.as_str() == left.name());
        new && status.phase == PhaseKind::Serving
    };
    cluster.wait_until("the one that is left as the primary", promoted).await?;
    let events = cluster.monitor().events(newest).await?;
    let elected = events.iter().find(|event| event.rule == "elected").context("no election")?;
    let accepted = elected.evidence.get("data_loss_accepted").and_then(Value::as_bool);
    ensure!(accepted == Some(true), "{elected:?}");
    let given_up = elected.evidence.get("given_up").map_or_default(ToString::to_string);
    ensure!(given_up.contains(lost.name()), "{elected:?}");
    lost.start_keeper()?;
    primary.start_keeper()?;
    cluster.settled().await?;
    workload.goes_on().await?;
    cluster.checks().accepting_loss().of(workload).await?;
    Ok(())
}

/// A frozen primary does not close its connections: its standbys are sealed while they stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_stands_still() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    old.freeze()?;
    let another = |status: &GroupStatus| {
        status.writable && status.primary.as_ref().is_some_and(|name| name.as_str() != old.name())
    };
    cluster.wait_until("another primary", another).await?;
    old.kill_all()?;
    old.start_keeper()?;
    cluster.settled().await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The second primary fails before the first one has returned: the third node has all commits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_failovers_in_a_row() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let first = cluster.primary().await?;
    first.kill_both()?;
    cluster.settled().await?;
    workload.goes_on().await?;
    let second = cluster.primary().await?;
    second.kill_both()?;
    let promoted = |status: &GroupStatus| {
        let names = [first.name(), second.name()];
        let new = status.primary.as_ref().is_some_and(|name| !names.contains(&name.as_str()));
        new && status.phase == PhaseKind::Serving
    };
    cluster.wait_until("the third as the primary", promoted).await?;
    first.start_keeper()?;
    second.start_keeper()?;
    cluster.settled().await?;
    workload.goes_on().await?;
    let history = cluster.verdict(workload).await?;
    ensure!(history.reigns().len() >= 3, "{:?}", history.reigns());
    Ok(())
}

/// The same repeatedly, with the first one back in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failovers_with_the_old_primary_back_each_time() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    for _ in 0..4 {
        let old = cluster.primary().await?;
        old.kill_both()?;
        cluster.settled().await?;
        workload.goes_on().await?;
        old.start_keeper()?;
        cluster.settled().await?;
    }
    cluster.verdict(workload).await?;
    Ok(())
}
