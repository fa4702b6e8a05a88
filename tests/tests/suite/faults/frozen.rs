//! Frozen postmasters, servers, keepers and disks.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use shared::api::GroupStatus;
use std::time::Duration;
use tests::harness::process::{servers_in, signal};
use tests::harness::roles::RoleWatch;
use tests::harness::{ClusterBuilder, ClusterNode, TestCluster};

/// Another node is the primary and accepts writes.
fn another(old: &ClusterNode) -> impl Fn(&GroupStatus) -> bool {
    let old = old.name().to_owned();
    move |status| {
        status.writable && status.primary.as_ref().is_some_and(|name| name.as_str() != old)
    }
}

/// Existing sessions and the keeper continue, but new connections get no answer: this is a failure too. The event has
/// the duration of each stage of the failover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_postmaster_of_the_primary() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    old.freeze_postmaster()?;
    cluster.wait_until("another primary", another(old)).await?;
    workload.goes_on().await?;
    // Its keeper kills a server that does not stop, and starts it again as a standby.
    cluster.settled().await?;
    let events = cluster.monitor().events(0).await?;
    let course = events.iter().rev().find_map(|event| event.evidence.get("stages_ms"));
    let course = course.context("no event tells how the change went")?;
    let ms = |stage: &str| course.get(stage).and_then(serde_json::Value::as_u64);
    ensure!(ms("detect") >= Some(2500) && ms("detect") < Some(30_000), "{course}");
    let stages = ["seal", "elect", "promote", "first_commit"];
    ensure!(stages.iter().all(|stage| ms(stage).is_some()), "{course}");
    cluster
        .checks()
        .expecting("this node cannot serve: PostgreSQL has not accepted", "it says so")
        .expecting("the lease has expired", "it may hang for longer than its lease")
        .of(workload)
        .await?;
    Ok(())
}

/// There is no failover if the freeze is shorter than the node timeout, and one if it is longer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_of_the_primary() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    // Four fifths of the node timeout.
    let short = Duration::from_millis(2400);
    let before = cluster.settled().await?;
    let roles = RoleWatch::watch(&cluster).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    old.freeze_postgres()?;
    cluster.stays("the same primary", short, |status| status.epoch == before.epoch).await?;
    old.thaw_postgres();
    workload.goes_on().await?;
    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch, "a short stop cost the primary its place");
    old.freeze_postgres()?;
    cluster.wait_until("another primary", another(old)).await?;
    workload.goes_on().await?;
    old.thaw_postgres();
    cluster.settled().await?;
    roles.verdict(2).await?;
    cluster
        .checks()
        .expecting("this node cannot serve: PostgreSQL has not accepted", "it says so")
        .expecting("the lease has expired", "it may hang for longer than its lease")
        .of(workload)
        .await?;
    Ok(())
}

/// Without another node it stays the primary, status shows the problem, and it continues automatically.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_node() -> Result<()> {
    let cluster = TestCluster::timed().nodes(1).start().await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let node = cluster.primary().await?;
    node.freeze_postgres()?;
    let says = |status: &GroupStatus| {
        let warned = |text: &String| text.contains("has not accepted a new connection");
        !status.writable && status.nodes.iter().any(|node| node.warnings.iter().any(warned))
    };
    cluster.wait_until("a warning", says).await?;
    node.thaw_postgres();
    workload.goes_on().await?;
    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch, "no node could be elected");
    cluster
        .checks()
        .expecting("this node cannot serve: PostgreSQL has not accepted", "it says so")
        .of(workload)
        .await?;
    Ok(())
}

/// Only the keeper is frozen, for longer than its lease. There is no failover, and the keeper asks the monitor before
/// it stops a healthy PostgreSQL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keeper_of_the_primary() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    // A quarter of the lease is sufficient on any machine.
    cluster.perform(&["set", "formation", "node-timeout", "10s"]).await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let node = cluster.primary().await?;
    let postmaster = node.postmaster()?;
    let roles = RoleWatch::watch(&cluster).await?;
    node.freeze_keeper()?;
    let longer_than_the_lease = Duration::from_secs(8);
    let same = |status: &GroupStatus| status.epoch == before.epoch;
    cluster.stays("the same primary", longer_than_the_lease, same).await?;
    node.thaw_keeper()?;
    // The status does not show whether the keeper has decided yet.
    roles.sees_a_primary().await?;
    let after = cluster.settled().await?;
    workload.goes_on().await?;
    ensure!(after.epoch == before.epoch, "the primary was replaced");
    ensure!(node.postmaster()? == postmaster, "its postgres was stopped");
    roles.verdict(1).await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// Writes to the disk hang: no process ends, there is no error, and existing connections answer. Another node takes
/// over, and the old primary does not serve again when the disk recovers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_disk_of_the_primary() -> Result<()> {
    let add = |builder: ClusterBuilder| builder.nodes(1).on_volume(512);
    let cluster = (0..3).fold(TestCluster::timed(), |builder, _| add(builder)).start().await?;
    let why = swallows_writes(cluster).await?;
    ensure!(
        why.contains(" failed, starting an election: its storage has not finished a write"),
        "{why}"
    );
    Ok(())
}

/// Only the WAL is on such a disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_wal_disk_of_the_primary() -> Result<()> {
    let add = |builder: ClusterBuilder| builder.nodes(1).wal_on_volume(512);
    let cluster = (0..2).fold(TestCluster::timed(), |builder, _| add(builder)).start().await?;
    swallows_writes(cluster).await.map(drop)
}

/// Freezes the primary's disk until another node has taken over; returns the reason of the failover.
async fn swallows_writes(cluster: TestCluster) -> Result<String> {
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    old.volume()?.freeze()?;
    cluster.wait_until("another primary", another(old)).await?;
    workload.goes_on().await?;
    let events = cluster.monitor().events(0).await?;
    let why = events.iter().find(|event| event.reason.contains(" failed, starting an election: "));
    let why = why.context("no event says why")?.reason.clone();
    old.volume()?.thaw()?;
    cluster.settled().await?;
    cluster
        .checks()
        .expecting("this node cannot serve: its storage has not finished", "it says so")
        .expecting("has not accepted a new connection", "a new session needs that disk too")
        .expecting("the lease has expired", "it may hang for longer than its lease")
        .of(workload)
        .await?;
    Ok(why)
}

/// Stops the process of a server that has this title.
fn freeze_child(node: &ClusterNode, title: &str) -> Result<i32> {
    let has_title = |pid: &i32| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|it| it.contains(&format!(": {title}")))
    };
    let pid = servers_in(&node.pgdata()).into_iter().find(has_title).context("no such process")?;
    signal(pid, Signal::STOP)?;
    Ok(pid)
}

/// The server commits, but cannot complete a shutdown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_walwriter_does_not_hold_up_a_failover() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    cluster.perform(&["set", "formation", "drain-timeout", "600s"]).await?;
    let workload = cluster.workload().await?;
    for has_switchover in [false, true] {
        let old = cluster.primary().await?;
        let pid = freeze_child(old, "walwriter")?;
        if has_switchover {
            ensure!(cluster.pgtandem(&["switchover", "--no-wait"]).await?.code == 0);
        }
        cluster.perform(&["failover"]).await?;
        cluster.wait_until("another primary", another(old)).await?;
        workload.goes_on().await?;
        // The keeper may have killed it.
        drop(signal(pid, Signal::CONT));
        cluster.settled().await?;
    }
    cluster
        .checks()
        .expecting("the lease has expired", "its stop hangs")
        .of(workload)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_logger_of_the_primary() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    cluster.perform(&["config", "set", "logging_collector=on"]).await?;
    ensure!(cluster.pgtandem(&["restart", "--all"]).await?.code == 0);
    cluster.settled().await?;
    let (workload, old) = (cluster.workload().await?, cluster.primary().await?);
    let (sql, pid) = (old.sql().await?, freeze_child(old, "logger")?);
    let (_ended, replaced) = tokio::join!(
        sql.run("do $$ begin raise log '%', repeat('x', 2000000); end $$"),
        cluster.wait_until("another primary", another(old))
    );
    replaced?;
    workload.goes_on().await?;
    // The keeper may have killed it.
    drop(signal(pid, Signal::CONT));
    cluster.settled().await?;
    let checks = cluster.checks().expecting("this node cannot serve", "it says so");
    checks.expecting("the lease has expired", "its stop hangs").of(workload).await.map(drop)
}
