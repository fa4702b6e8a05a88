//! The monitor is killed, alone or together with the primary.

use anyhow::{Result, ensure};
use shared::api::PhaseKind;
use std::time::{Duration, Instant};
use tests::harness::process::command;
use tests::harness::roles::RoleWatch;
use tests::harness::sandbox::Sandbox;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{TestCluster, binaries};

/// Longer than the node timeout.
const A_WHILE: Duration = Duration::from_secs(5);

/// Several leases.
const AWAY: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_alone_no_write_fails() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let begin = Instant::now();
    cluster.monitor().kill()?;
    workload.goes_on_for(AWAY).await?;
    cluster.monitor().start()?;
    let after = cluster.settled().await?;
    workload.goes_on().await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    ensure!(after.epoch == before.epoch && after.primary == before.primary, "{after:?}");
    cluster.verdict(workload).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_with_the_primary() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    cluster.monitor().kill()?;
    old.kill_both()?;
    cluster.monitor().start()?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() != old.name()));
    workload.goes_on().await?;
    old.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// After a reboot, the distribution's own cluster uses the port of the primary's server, so that server cannot start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_server_is_not_taken_for_the_primary() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).starting(&[1, 2]).start().await?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    let (old, stranger) = (cluster.primary().await?, cluster.node("node3")?);
    stranger.init_by_hand(&format!("port = {}", old.port()))?;
    cluster.monitor().kill()?;
    old.kill_all()?;
    stranger.start_by_hand()?;
    cluster.monitor().start()?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() != old.name()));
    workload.goes_on().await?;
    stranger.stop_by_hand()?;
    old.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The monitor is killed repeatedly during failovers: its decisions are stored, and it continues from there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_in_the_middle_of_failovers() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    for phase in [PhaseKind::Electing, PhaseKind::Promoting] {
        let old = cluster.primary().await?;
        let epoch = cluster.monitor().status().await?.epoch;
        old.kill_both()?;
        // The phase may have ended before it is observed, so the monitor may also be killed a moment later.
        let begun =
            |status: &shared::api::GroupStatus| status.phase == phase || status.epoch > epoch;
        cluster.wait_until("a failover under way", begun).await?;
        cluster.monitor().kill()?;
        cluster.monitor().start()?;
        cluster.settled().await?;
        workload.goes_on().await?;
        old.start_keeper()?;
        cluster.settled().await?;
    }
    cluster.verdict(workload).await?;
    Ok(())
}

/// The monitor's own PostgreSQL is killed too: it is restarted while the monitor continues.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn its_own_postgres_is_killed() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let workload = cluster.workload().await?;
    let begin = Instant::now();
    cluster.monitor().kill_storage().await?;
    let settled = cluster.settled().await?;
    workload.goes_on().await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    ensure!(settled.writable);
    cluster.perform(&["switchover"]).await?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The postmaster of the primary is killed while there is no monitor, long after the last lease. The standbys prove
/// that it is still the primary, so it is started again, and must be confirmed once more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_primary_restarts_without_it() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let workload = cluster.workload().await?;
    let primary = cluster.primary().await?;
    cluster.monitor().kill()?;
    // Twice: after a confirmed claim, the keeper can make another one.
    for _ in 0..2 {
        workload.goes_on_for(Duration::from_secs(5)).await?;
        primary.crash_postgres().await?;
        workload.goes_on().await?;
    }
    cluster.monitor().start()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The lease is shorter than the interval of one second at which idle standbys reply: an idle primary continues.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_primary_with_a_short_lease() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let set = cluster.pgtandem(&["set", "formation", "node-timeout", "1s"]).await?;
    ensure!(set.code == 0, "{set:?}");
    cluster.settled().await?;
    let primary = cluster.primary().await?;
    let before = primary.postmaster()?;
    cluster.monitor().kill()?;
    tokio::time::sleep(AWAY).await;
    ensure!(primary.postmaster()? == before, "it has fenced itself");
    cluster.monitor().start()?;
    cluster.checks().without_workload().await?;
    Ok(())
}

/// A frozen keeper is no reason for a failover: the monitor logs in to the node's PostgreSQL and gets an answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_asks_the_postgres_of_a_silent_keeper() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let primary = cluster.primary().await?;
    let sql = primary.sql().await?;
    sql.run("alter system set log_connections = on").await?;
    sql.run("select pg_reload_conf()").await?;
    primary.freeze_keeper()?;
    let log = primary.state_dir().join("postgres.log");
    eventually("a login of the monitor", DEADLINE, async || {
        let text = std::fs::read_to_string(&log)?;
        let found = text.contains("connection authorized: user=pgtandem_monitor");
        Ok(if found { Ok(()) } else { Err("there was none".to_owned()) })
    })
    .await?;
    cluster.stays("the same primary", A_WHILE, |status| status.epoch == before.epoch).await?;
    primary.thaw_keeper()?;
    // The status does not show whether the keeper has decided yet.
    drop(RoleWatch::watch(&cluster).await?);
    cluster.settled().await?;
    workload.goes_on().await?;
    cluster
        .checks()
        .expecting("the lease has expired", "a keeper that wakes up has no proof left")
        .of(workload)
        .await?;
    Ok(())
}

/// Environment variables of libpq do not apply to the monitor's own database.
#[tokio::test]
async fn variables_of_libpq_are_no_concern_of_its_database() -> Result<()> {
    let sandbox = Sandbox::new()?;
    for (number, (name, value)) in [
        ("PGSSLMODE", "require"),
        ("PGOPTIONS", "-c default_transaction_read_only=on -c search_path=nowhere"),
        ("PGHOST", "192.0.2.1"),
        ("PGSERVICE", "nowhere"),
    ]
    .into_iter()
    .enumerate()
    {
        let mut init = command(&binaries::ours("pgtandem-monitor")?);
        init.arg("init").arg("--data-dir").arg(sandbox.dir(&format!("monitor{number}"))?);
        let output = tokio::process::Command::from(init).env(name, value).output().await?;
        ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    }
    sandbox.end_processes();
    sandbox.remove();
    Ok(())
}
