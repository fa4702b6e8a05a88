//! Compares predictions with the behaviour of real processes. The simulator covers many more situations
//! (`fsm/tests/predictions.rs`).

use anyhow::{Context as _, Result, ensure};
use shared::api::{
    GroupExplanation, GroupStatus, HealthLevel, PhaseKind, PredictedOutcome, Prediction,
};
use shared::ids::NodeName;
use shared::state::NodeState;
use sim::random::RandomSource;
use std::collections::BTreeSet;
use std::time::Duration;
use tests::harness::cluster::summary;
use tests::harness::wait::DEADLINE;
use tests::harness::{ClusterNode, TestCluster};

/// The seed of the random choices.
const SEED: u64 = 5;
/// How long the test checks that nothing changes: longer than the node timeout.
const LONG_ENOUGH: Duration = Duration::from_secs(4);

/// The state in which the prediction is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClusterSituation {
    Healthy,
    StandbyKilled,
    StandbyInMaintenance,
    Asynchronous,
}

/// The change that then happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PredictedChange {
    PrimaryDies,
    Switchover,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn real_groups_end_as_foreseen() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    // A prediction assumes that each node answers in time.
    cluster.perform(&["set", "formation", "election-grace", "3s"]).await?;
    let workload = cluster.workload().await?;
    let mut chance = RandomSource::new(SEED);
    for turn in [
        (ClusterSituation::Healthy, PredictedChange::PrimaryDies),
        (ClusterSituation::StandbyKilled, PredictedChange::PrimaryDies),
        (ClusterSituation::StandbyInMaintenance, PredictedChange::PrimaryDies),
        (ClusterSituation::Asynchronous, PredictedChange::PrimaryDies),
        (ClusterSituation::Healthy, PredictedChange::Switchover),
        (ClusterSituation::StandbyKilled, PredictedChange::Switchover),
        (ClusterSituation::Asynchronous, PredictedChange::Switchover),
    ] {
        let scenario = take_turn(&cluster, &mut chance, turn);
        cluster.phase(&format!("{turn:?}"), &workload, scenario).await?;
    }
    let explanation = cluster.monitor().explain().await?;
    let outage = explanation.succession.and_then(|succession| succession.outage);
    ensure!(outage.as_ref().is_some_and(|outage| outage.changes > 0), "{outage:?}");
    cluster.verdict(workload).await.map(drop)
}

/// Creates the situation, requests the prediction, makes the change, and restores the cluster.
async fn take_turn(
    cluster: &TestCluster,
    chance: &mut RandomSource,
    (situation, change): (ClusterSituation, PredictedChange),
) -> Result<()> {
    set_priorities(cluster, chance).await?;
    let standbys = cluster.standbys().await?;
    let standby = chance.pick(&standbys).context("a standby")?;
    bring_about(cluster, situation, standby).await?;
    match change {
        PredictedChange::PrimaryDies => primary_dies(cluster).await?,
        PredictedChange::Switchover => switchover(cluster).await?,
    }
    for node in cluster.nodes().iter().filter(|node| !node.is_up()) {
        node.start_keeper()?;
    }
    // Maintenance cannot end before there is a primary.
    cluster.wait_until("a primary", |status| status.phase == PhaseKind::Serving).await?;
    for node in cluster.nodes() {
        cluster.perform(&["set", "node", node.name(), "replication-quorum", "true"]).await?;
        cluster.perform(&["maintenance", "off", node.name()]).await?;
    }
    cluster.perform(&["set", "formation", "number-sync-standbys", "default", "--force"]).await?;
    Ok(())
}

/// Gives each node a different priority, so that the result does not depend on the last bytes of WAL.
async fn set_priorities(cluster: &TestCluster, chance: &mut RandomSource) -> Result<()> {
    let mut priorities = vec!["0", "50", "100"];
    for node in cluster.nodes() {
        let priority = chance.pick(&priorities).context("a priority")?;
        priorities.retain(|other| *other != priority);
        cluster.perform(&["set", "node", node.name(), "candidate-priority", priority]).await?;
    }
    Ok(())
}

async fn bring_about(
    cluster: &TestCluster,
    situation: ClusterSituation,
    standby: &ClusterNode,
) -> Result<()> {
    match situation {
        ClusterSituation::Healthy => {}
        ClusterSituation::StandbyKilled => {
            standby.kill_both()?;
            cluster
                .wait_for_node(standby.name(), "dead", |node| node.health == HealthLevel::Bad)
                .await?;
        }
        ClusterSituation::StandbyInMaintenance => {
            cluster.perform(&["maintenance", "on", standby.name()]).await?;
        }
        ClusterSituation::Asynchronous => {
            cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
            for node in cluster.standbys().await? {
                let name = node.name();
                cluster.perform(&["set", "node", name, "replication-quorum", "false"]).await?;
            }
        }
    }
    cluster.settled().await?;
    Ok(())
}

async fn primary_dies(cluster: &TestCluster) -> Result<()> {
    let primary = cluster.primary().await?;
    let answer = cluster.pgtandem(&["explain", "--if-dies", primary.name()]).await?;
    ensure!(answer.code == 0, "{answer:?}");
    let prediction: Prediction = serde_json::from_value(answer.json)?;
    let explanation = cluster.monitor().explain().await?;
    let succession = explanation.succession.context("no succession")?;
    ensure!(
        (succession.prediction.outcome, &succession.prediction.primary)
            == (prediction.outcome, &prediction.primary),
        "{succession:?} and {prediction:?}"
    );
    primary.kill_both()?;
    ends_as_foreseen(cluster, &prediction).await
}

async fn switchover(cluster: &TestCluster) -> Result<()> {
    let revision = cluster.monitor().status().await?.revision;
    let answer = cluster.pgtandem(&["switchover", "--dry-run"]).await?;
    ensure!(cluster.monitor().status().await?.revision == revision, "it changed something");
    if answer.code == 3 {
        let reason = cluster.refused(&["switchover"]).await?;
        ensure!(reason == answer.text("reason"), "{reason} instead of {answer:?}");
        return Ok(());
    }
    ensure!(answer.code == 0, "{answer:?}");
    let prediction: Prediction = serde_json::from_value(answer.json)?;
    let result = cluster.perform(&["switchover"]).await?;
    ensure!(result.new_primary == prediction.primary, "{result:?} instead of {prediction:?}");
    ends_as_foreseen(cluster, &prediction).await
}

/// Waits until the state is as predicted, and checks that it is stable.
async fn ends_as_foreseen(cluster: &TestCluster, prediction: &Prediction) -> Result<()> {
    ensure!(prediction.alternatives.is_empty(), "nothing is left to chance: {prediction:?}");
    let look = |status: &GroupStatus| match difference(status, prediction) {
        None => Ok(()),
        Some(difference) => Err(format!("{difference} {}", summary(status))),
    };
    cluster.wait_within("what was foreseen", DEADLINE, look).await?;
    // Commits pause while their only standby changes from the keeper's WAL receiver to that of PostgreSQL.
    let has_ended = |status: &GroupStatus| {
        let mut healthy = status.nodes.iter().filter(|node| node.health == HealthLevel::Ok);
        look(status).is_ok() && healthy.all(|node| node.reported_state != NodeState::Catchingup)
    };
    if prediction.writable {
        cluster.wait_until("the end of the change", has_ended).await?;
    }
    let stays = |status: &GroupStatus| difference(status, prediction).is_none();
    cluster.stays("as foreseen", LONG_ENOUGH, stays).await?;
    let explanation: GroupExplanation = cluster.monitor().explain().await?;
    let codes = |blocked: &[shared::api::Blocker]| {
        blocked.iter().map(|blocker| blocker.code.clone()).collect::<BTreeSet<_>>()
    };
    ensure!(
        codes(&explanation.blocked_by) == codes(&prediction.blocked_by),
        "{:?} instead of {:?}",
        explanation.blocked_by,
        prediction.blocked_by
    );
    Ok(())
}

/// The difference from the prediction, if any.
fn difference(status: &GroupStatus, prediction: &Prediction) -> Option<String> {
    let alive = |name: &&NodeName| {
        let node = status.nodes.iter().find(|node| node.name == **name);
        node.is_some_and(|node| node.health == HealthLevel::Ok)
    };
    let primary = status.primary.as_ref().filter(alive);
    let members = |sync: &shared::api::SyncStatus| {
        let members: BTreeSet<_> = sync.members.iter().cloned().collect();
        (members, sync.required, sync.pending.is_some())
    };
    let foreseen = (prediction.primary.as_ref(), prediction.writable);
    if (primary, status.writable) != foreseen {
        return Some(format!("{foreseen:?} was foreseen;"));
    }
    let compared = prediction.outcome != PredictedOutcome::StandsStill
        && members(&status.sync) != members(&prediction.sync);
    compared.then(|| format!("{:?} was foreseen;", prediction.sync))
}
