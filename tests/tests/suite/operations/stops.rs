//! Planned stops of keepers.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::time::{Duration, Instant};
use tests::harness::TestCluster;
use tests::harness::wait::{DEADLINE, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_of_the_primarys_keeper_hands_over() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    let known = cluster.monitor().newest_event().await?;
    let status = old.stop_keeper().await?;
    ensure!(status.success(), "{status}");
    ensure!(!old.has_postgres(), "its Postgres is running");
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() != old.name()));
    workload.goes_on().await?;
    let events = cluster.monitor().events(known).await?;
    ensure!(events.iter().all(|it| it.rule != "primary-dead"), "it was a failover: {events:?}");
    old.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// A standby leaves the sync set before it stops, so no write waits for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_of_a_standbys_keeper() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    for standby in cluster.standbys().await? {
        let begin = Instant::now();
        let status = standby.stop_keeper().await?;
        ensure!(status.success(), "{status}");
        ensure!(!standby.has_postgres(), "its Postgres is running");
        let sync = cluster.monitor().status().await?.sync;
        ensure!(sync.members.is_empty() && sync.pending.is_none(), "it is waited for: {sync:?}");
        workload.goes_on().await?;
        workload.so_far().none_failed_between(begin, Instant::now())?;
        standby.start_keeper()?;
        cluster.settled().await?;
    }
    cluster.verdict(workload).await?;
    Ok(())
}

/// All programs are stopped at the same time, and started in another order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_and_back() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let [first, second, third] = ["node1", "node2", "node3"].map(|name| cluster.node(name));
    let (first, second, third) =
        tokio::join!(first?.stop_keeper(), second?.stop_keeper(), third?.stop_keeper());
    ensure!(first?.success() && second?.success() && third?.success());
    ensure!(cluster.monitor().stop().await?.success());
    cluster.monitor().start()?;
    cluster.start_keepers(&["node3", "node2", "node1"])?;
    cluster.settled().await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// Manual restarts of PostgreSQL by an operator are no reason for a failover, even if they are more frequent than
/// crashes may be.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarts_by_hand() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    let before = cluster.settled().await?;
    let primary = cluster.primary().await?;
    for _ in 0..=fsm::node::crashes::RESTARTS {
        let logged = primary.keeper_log()?.len();
        primary.restart_postgres().await?;
        // The keeper closes the server for a moment when it has found it, which may be after the first commits.
        eventually("the keeper to confirm the new server", DEADLINE, async || {
            let log = primary.keeper_log()?.split_off(logged);
            Ok(if log.contains("wait for the barrier done") { Ok(()) } else { Err(log) })
        })
        .await?;
        workload.goes_on().await?;
        let after = cluster.settled().await?;
        ensure!(after.epoch == before.epoch, "the primary was replaced");
    }
    cluster.verdict(workload).await?;
    Ok(())
}

/// SIGQUIT speeds up a slow fast stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigquit_ends_a_fast_stop() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let node = cluster.primary().await?;
    node.freeze_postmaster()?;
    node.signal_keeper(Signal::INT)?;
    let begun = || Ok(node.keeper_log()?.contains("received a signal to stop: Fast"));
    eventually("the fast stop", DEADLINE, async || {
        begun().map(|begun| if begun { Ok(()) } else { Err("not begun".to_owned()) })
    })
    .await?;
    let begin = Instant::now();
    node.signal_keeper(Signal::QUIT)?;
    ensure!(node.keeper_ends().await?.success());
    ensure!(!node.has_postgres(), "its Postgres is running");
    // The time limit of a fast stop.
    ensure!(begin.elapsed() < Duration::from_secs(30), "it took {:?}", begin.elapsed());
    cluster
        .checks()
        .expecting("this node cannot serve: PostgreSQL has not accepted", "it stands still")
        .logs_only()
}

/// All processes are killed at the same time, as in a power failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cut() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    cluster.monitor().kill_all()?;
    cluster.nodes().iter().try_for_each(tests::harness::ClusterNode::kill_all)?;
    cluster.monitor().start()?;
    cluster.start_keepers(&["node2", "node3", "node1"])?;
    cluster.settled().await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}
