//! Restarts, new copies, and the pause of automatic failover.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use shared::api::GroupStatus;
use std::time::Duration;
use tests::harness::process::signal;
use tests::harness::{ClusterNode, TestCluster};

/// Long enough for a failover, which must not happen.
const A_WHILE: Duration = Duration::from_secs(6);
/// Longer than the limit of 3 s for other queries.
const LONGER_THAN_A_QUESTION: Duration = Duration::from_secs(4);

/// There is no failover, and every postmaster is new afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_one_by_one() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let before = cluster.settled().await?;
    for node in cluster.nodes() {
        let postmaster = node.postmaster()?;
        if node.name() == cluster.primary().await?.name() {
            restart_with_a_slow_checkpoint(&cluster, node).await?;
        } else {
            cluster.perform(&["restart", node.name()]).await?;
        }
        ensure!(node.postmaster()? != postmaster, "{} was not restarted", node.name());
        let after = cluster.settled().await?;
        ensure!(after.epoch == before.epoch, "the primary was replaced");
    }
    cluster.verdict(workload).await?;
    Ok(())
}

/// The checkpoint is written while clients continue, however long it takes.
async fn restart_with_a_slow_checkpoint(cluster: &TestCluster, node: &ClusterNode) -> Result<()> {
    let query = "select pid from pg_stat_activity where backend_type = 'checkpointer'";
    let checkpointer = node.sql().await?.value(query, &[]).await?;
    signal(checkpointer, Signal::STOP)?;
    let goes_on = async {
        // The checkpoint itself takes this long; there is nothing to wait for.
        tokio::time::sleep(LONGER_THAN_A_QUESTION).await;
        signal(checkpointer, Signal::CONT)
    };
    let restart = ["restart", node.name()];
    let (restarted, went_on) = tokio::join!(cluster.perform(&restart), goes_on);
    went_on.and(restarted.map(drop))?;
    let log = node.keeper_log()?;
    ensure!(!log.contains("write a checkpoint"), "the checkpoint was given up: {log}");
    Ok(())
}

/// The standbys come first, the primary changes once, and no serving primary is restarted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_all() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let before = cluster.settled().await?;
    let postmasters: Vec<_> =
        cluster.nodes().iter().map(ClusterNode::postmaster).collect::<Result<_>>()?;
    let answer = cluster.pgtandem(&["restart", "--all"]).await?;
    ensure!(answer.code == 0 && answer.stdout.lines().count() == 4, "{answer:?}");
    let after = cluster.settled().await?;
    ensure!(after.epoch.0 == before.epoch.0 + 1, "{} changes", after.epoch.0 - before.epoch.0);
    for (node, old) in cluster.nodes().iter().zip(postmasters) {
        ensure!(node.postmaster()? != old, "{} was not restarted", node.name());
    }
    // A change of the sync set blocks commits, and the stop would leave their results unknown.
    let events = cluster.monitor().events(0).await?;
    let earlier =
        events.iter().take_while(|event| !event.reason.contains("asked for a switchover"));
    let sync = earlier.filter(|event| event.kind == "sync").last().context("no sync set")?;
    let is_whole = before.sync.members.iter().all(|name| sync.reason.contains(name.as_str()));
    ensure!(sync.rule == "sync-confirmed" && is_whole, "{events:#?}");
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The old copy exists until the new one is complete, with a new inode, and no commit waits for the node meanwhile.
/// WAL directory and log files of the server stay in their places. The primary cannot be copied from itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reinit() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    let standbys = cluster.standbys().await?;
    let standby = standbys.first().context("no standby")?;
    standby.stop_keeper().await?;
    let wal = standby.move_wal()?;
    let log = standby.log_in_pgdata("why it was copied")?;
    let real = standby.dir().join("other-disk");
    std::fs::rename(standby.pgdata(), &real)?;
    std::os::unix::fs::symlink(&real, standby.pgdata())?;
    standby.start_keeper()?;
    cluster.settled().await?;
    let directory = standby.pgdata_inode()?;
    cluster.perform(&["reinit", standby.name()]).await?;
    ensure!(standby.pgdata_inode()? != directory, "it is the copy that was there");
    ensure!(std::fs::read_link(standby.pgdata().join("pg_wal"))? == wal, "its WAL has moved");
    ensure!(standby.pgdata().canonicalize()? == real, "its data have moved");
    ensure!(std::fs::read_to_string(log)? == "why it was copied");
    let events = cluster.monitor().events(0).await?;
    let at = |what: &str| {
        events.iter().rposition(|event| event.reason.contains(what)).context(what.to_owned())
    };
    let (left, ordered) = (at("commits wait for no standby")?, at("makes a new copy of the data")?);
    ensure!(left < ordered, "commits waited for it: {events:?}");
    let primary = cluster.primary().await?;
    let refused = cluster.pgtandem(&["reinit", primary.name()]).await?;
    ensure!(refused.code == 3 && refused.stdout.contains("is_primary"), "{refused:?}");
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// During the pause a dead primary is not replaced, and the events name the node that would be promoted. After the
/// pause it is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pause_and_resume() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let workload = cluster.workload().await?;
    let before = cluster.settled().await?;
    cluster.perform(&["pause"]).await?;
    cluster.perform(&["pause"]).await?;
    let old = cluster.primary().await?;
    old.kill_both()?;
    let same = |status: &GroupStatus| status.epoch == before.epoch && status.paused;
    cluster.stays("paused", A_WHILE, same).await?;
    let events = cluster.monitor().events(0).await?;
    let withheld: Vec<_> = events
        .iter()
        .filter(|event| event.reason.contains("is paused, so this is not done:"))
        .collect();
    ensure!(withheld.len() == 1, "{withheld:?}");
    ensure!(withheld.iter().all(|event| event.rule == "primary-dead"), "{withheld:?}");
    cluster.perform(&["resume"]).await?;
    let another = |status: &GroupStatus| status.epoch > before.epoch && status.writable;
    cluster.wait_until("another primary", another).await?;
    old.start_keeper()?;
    cluster.settled().await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}
