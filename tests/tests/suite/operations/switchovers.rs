//! Planned changes of the primary, under load.

use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::time::Instant;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{NodeOptions, TestCluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn to_any_node_and_to_each_by_name() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    // The next one begins before the old primary follows.
    for _ in 0..3 {
        let old = cluster.primary().await?.name();
        let result = cluster.perform(&["switchover"]).await?;
        let new = result.new_primary.context("no new primary")?;
        ensure!(new.as_str() != old, "{new} was the primary before");
        ensure!(result.old_primary.is_some_and(|name| name.as_str() == old));
        workload.goes_on().await?;
    }
    for name in ["node1", "node2", "node3"] {
        cluster.settled().await?;
        let result = cluster.perform(&["switchover", "--to", name]).await?;
        ensure!(result.new_primary.is_some_and(|new| new.as_str() == name));
        workload.goes_on().await?;
    }
    let history = cluster.verdict(workload).await?;
    ensure!(history.reigns().len() >= 6, "{:?}", history.reigns());
    Ok(())
}

/// The present primary as the target counts as done; an unknown node is an invalid value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_name_whatever_the_priority() -> Result<()> {
    let zero = NodeOptions { candidate_priority: Some(0), ..NodeOptions::default() };
    let builder = TestCluster::builder().nodes(2).node(zero).starting(&[1]);
    let cluster = builder.start().await?;
    cluster.start_keepers(&["node2", "node3"])?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    cluster.perform(&["promote", "node3"]).await?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() == "node3"));
    cluster.perform(&["promote", "node3"]).await?;
    ensure!(cluster.settled().await?.epoch == status.epoch, "it was promoted twice");
    let unknown = cluster.pgtandem(&["promote", "node9"]).await?;
    ensure!(unknown.code == 1 && unknown.text("reason") == "unknown_node", "{unknown:?}");
    // Without a name, node3 is not chosen, since it has been the primary, nor is a node with priority 0.
    cluster.perform(&["switchover"]).await?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() != "node3"));
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The keeper of the elected node hangs before the promotion, while its PostgreSQL continues as a standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn to_a_node_whose_keeper_hangs() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let hangs = dir.path().join("node2");
    let hook = format!(
        "pre_promote=sh -c 'test ! -e {}/$PGTANDEM_NODE || kill -STOP $PPID'",
        dir.path().display()
    );
    let options = || NodeOptions {
        arguments: vec!["--hook".to_owned(), hook.clone()],
        ..NodeOptions::default()
    };
    let builder = TestCluster::builder().node(options()).node(options()).node(options());
    let cluster = builder.starting(&[1]).start().await?;
    cluster.start_keepers(&["node2", "node3"])?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    fs::write(&hangs, "")?;
    let answer = cluster.pgtandem(&["switchover", "--to", "node2"]).await?;
    fs::remove_file(&hangs)?;
    ensure!(answer.text("outcome") == "failed", "{answer:?}");
    ensure!(answer.text("reason").contains("node2 was elected and is lost"), "{answer:?}");
    workload.goes_on().await?;
    ensure!(cluster.node("node2")?.has_postgres(), "its PostgreSQL has stopped");
    cluster.node("node2")?.thaw_keeper()?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() != "node2"));
    ensure!(!cluster.node("node2")?.keeper_log()?.contains("promote done"));
    cluster.verdict(workload).await?;
    Ok(())
}

/// Without a candidate, a switchover is rejected and changes nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_candidate_is_refused() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let workload = cluster.workload().await?;
    let begin = Instant::now();
    ensure!(cluster.refused(&["switchover"]).await? == "no_candidate");
    ensure!(cluster.pgtandem(&["switchover", "--to", "node9"]).await?.code == 1);
    workload.goes_on().await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// A standby was killed while it fetched history files. It has that of a skipped timeline, as an archive stores it, and
/// not yet that of the real one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_does_not_wait_for_a_skipped_timeline() -> Result<()> {
    returns_with_a_skipped_timeline(false).await
}

/// The same if PostgreSQL runs before the admission, so that the keeper receives the WAL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nor_does_one_whose_keeper_receives() -> Result<()> {
    returns_with_a_skipped_timeline(true).await
}

/// A standby has only the history file of a primary that was lost, and the next primary has branched off elsewhere.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_does_not_wait_for_an_abandoned_timeline() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    // Beside the keeper's receiver, any replay that stands still is restarted in the end.
    cluster.perform(&["set", "formation", "keeper-receiver", "false"]).await?;
    let workload = cluster.workload().await?;
    let away = *cluster.standbys().await?.first().context("no standby")?;
    away.stop_keeper().await?;
    workload.goes_on().await?;
    let sql = cluster.primary().await?.sql().await?;
    let fork: String = sql.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
    fs::write(away.pgdata().join("pg_wal/00000002.history"), format!("1\t{fork}\tlost\n"))?;
    cluster.perform(&["switchover"]).await?;
    let directory = away.pgdata_inode()?;
    away.start_keeper()?;
    cluster.settled().await?;
    cluster.standbys_catch_up().await?;
    ensure!(away.pgdata_inode()? == directory, "it was copied");
    cluster.verdict(workload).await.map(drop)
}

async fn returns_with_a_skipped_timeline(is_running: bool) -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let away = *cluster.standbys().await?.first().context("no standby")?;
    away.stop_keeper().await?;
    cluster.perform(&["switchover"]).await?;
    let real = fs::read(cluster.primary().await?.pgdata().join("pg_wal/00000003.history"))?;
    fs::write(away.pgdata().join("pg_wal/00000002.history"), real)?;
    if is_running {
        away.start_by_hand()?;
    }
    away.start_keeper()?;
    eventually("a standby on the new timeline", DEADLINE, async || {
        let status = cluster.monitor().status().await?;
        // A keeper that receives the WAL reports that timeline too.
        let follow = status.nodes.iter().all(|node| {
            node.timeline.is_some_and(|it| it.0 == 3) && node.reported_state == node.goal_state
        });
        Ok(if follow { Ok(()) } else { Err(format!("{:?}", status.nodes)) })
    })
    .await?;
    // The restart of any replay that stands still would help too, but only after 20 s.
    ensure!(!is_running || away.keeper_log()?.contains("may wait for a skipped timeline"));
    cluster
        .checks()
        .expecting("may wait for a skipped timeline", "it does")
        .of(workload)
        .await
        .map(drop)
}
