//! Applications that PostgreSQL alone would bear.

use crate::faults::busy::becomes_primary;
use anyhow::{Context as _, Result, ensure};
use postgres::session::{PostgresSession, SessionTarget};
use rustix::process::Signal;
use std::time::Duration;
use tests::harness::process::signal;
use tests::harness::sql::SqlSession;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

/// A standby that starts during this transaction admits no session.
const SAVEPOINTS: &str = "begin; create table imported (id int); do $$ begin for id in 1..100 loop \
    begin insert into imported values (id); exception when others then null; end; end loop; end $$";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standbys_that_admit_no_session_elect_a_primary() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let primary = cluster.primary().await?;
    let standbys = cluster.standbys().await?;
    // Neither can send WAL, so the longer log wins whatever its priority.
    let second_choice = standbys.last().context("no standby")?;
    cluster.perform(&["set", "node", second_choice.name(), "candidate-priority", "1"]).await?;
    let workload = cluster.workload().await?;
    let import = primary.sql().await?;
    let sql = primary.sql().await?;
    import.run(SAVEPOINTS).await?;
    sql.run("checkpoint").await?;
    for standby in standbys {
        standby.catches_up_with(primary).await?;
        standby.sql().await?.run("checkpoint").await?;
        let now: String = sql.value("select now()::text", &[]).await?;
        standby.kill_postmaster()?;
        sql.wait_until(&format!(
            "select count(*) = 2 and max(backend_start) > '{now}' from pg_stat_replication where sync_state = 'quorum'"
        ))
        .await?;
        ensure!(SqlSession::connect(standby.address()).await.is_err(), "it admits sessions");
    }
    workload.goes_on_for(Duration::from_secs(3)).await?;
    primary.kill_all()?;
    cluster.wait_until("a new primary", |status| status.writable && status.epoch.0 > 1).await?;
    workload.goes_on().await?;
    primary.start_keeper()?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_ignores_a_switchover_is_named_and_ended() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    cluster.settled().await?;
    let old = cluster.primary().await?;
    let workload = cluster.workload().await?;
    let session = old.sql().await?;
    let pid = session.value("select pg_backend_pid()", &[]).await?;
    signal(pid, Signal::STOP)?;
    let new = cluster.perform(&["switchover"]).await?.new_primary.context("no primary")?;
    ensure!(new.as_str() != old.name());
    ensure!(old.keeper_log()?.contains(&format!("the shutdown is ignored by process {pid} of")));
    cluster.verdict(workload).await.map(drop)
}

/// The sessions compute at the lowest priority, so that other tests are not disturbed.
pub(super) async fn overload(primary: &ClusterNode) -> Result<()> {
    let outside = |pid| primary.host().map_or(Ok(pid), |host| host.outside(pid));
    let mut one_core = rustix::thread::CpuSet::new();
    one_core.set(rustix::thread::sched_getcpu());
    let keeper = std::fs::read_to_string(primary.state_dir().join("keeper.lock"))?;
    let keeper = outside(keeper.trim().parse()?)?;
    for thread in std::fs::read_dir(format!("/proc/{keeper}/task"))? {
        let id = rustix::process::Pid::from_raw(thread?.file_name().to_string_lossy().parse()?);
        // It may have ended.
        rustix::thread::sched_setaffinity(id, &one_core).unwrap_or_default();
    }
    for _ in 0..fsm::node::health::OVERLOAD_PER_CORE {
        let session = primary.sql().await?;
        let pid = outside(session.value("select pg_backend_pid()", &[]).await?)?;
        rustix::process::setpriority_process(rustix::process::Pid::from_raw(pid), 19)?;
        drop(std::fs::write(format!("/proc/{pid}/autogroup"), "19"));
        tokio::spawn(async move { session.run("do $$ begin loop null; end loop; end $$").await });
    }
    Ok(())
}

/// A delay stands for the time that a login takes on a far smaller host.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overload_is_no_failure_but_a_frozen_postmaster_is() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    let epoch = cluster.settled().await?.epoch;
    let primary = cluster.primary().await?;
    let workload = cluster.workload().await?;
    let standby = cluster.standbys().await?.pop().context("no standby")?;
    overload(primary).await?;
    let sql = primary.sql().await?;
    sql.run("alter system set pre_auth_delay = 10").await?;
    sql.run("select pg_reload_conf()").await?;
    cluster
        .wait_until("overload", |it| {
            it.summary.as_ref().is_some_and(|it| it.text.contains("is overloaded"))
        })
        .await?;
    cluster.stays("the primary", Duration::from_secs(5), |it| it.epoch == epoch).await?;
    workload.goes_on().await?;
    sql.run("alter system reset pre_auth_delay").await?;
    primary.freeze_postmaster()?;
    becomes_primary(&cluster, standby).await?;
    primary.thaw_postgres();
    cluster
        .checks()
        .expecting("this node cannot serve", "it was frozen")
        .of(workload)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_report_that_holds_up_no_write_outlasts_a_switchover() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let primary = cluster.primary().await?;
    let reporting = cluster.standbys().await?.pop().context("no standby")?;
    for [key, value] in [["candidate-priority", "0"], ["replication-quorum", "false"]] {
        cluster.perform(&["set", "node", reporting.name(), key, value]).await?;
    }
    let workload = cluster.workload().await?;
    let sql = primary.sql().await?;
    sql.run("create table staging ()").await?;
    reporting.catches_up_with(primary).await?;
    let report = reporting.sql().await?;
    report.run("begin; table staging").await?;
    sql.run("truncate staging").await?;
    cluster.perform(&["switchover"]).await?;
    workload.goes_on().await?;
    report.run("table staging; commit").await?;
    cluster.verdict(workload).await.map(drop)
}

/// The stopped startup process stands for a busy host.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_replay_ends_no_report_that_it_does_not_wait_for() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let standby = cluster.standbys().await?.pop().context("no standby")?;
    let report = standby.sql().await?;
    report.run("begin").await?;
    let startup = report
        .value("select pid from pg_stat_activity where backend_type = 'startup'", &[])
        .await?;
    let logged = standby.keeper_log()?.len();
    let release = format!("{} done", fsm::node::PlanStep::ReleaseReplay.name());
    signal(startup, Signal::STOP)?;
    cluster.primary().await?.kill_all()?;
    eventually(&release, DEADLINE, async || {
        let log = standby.keeper_log()?.split_off(logged);
        Ok(if log.contains(&release) { Ok(()) } else { Err(log) })
    })
    .await?;
    signal(startup, Signal::CONT)?;
    becomes_primary(&cluster, standby).await?;
    report.run("commit").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn their_limit_for_transactions_ends_none_of_our_sessions() -> Result<()> {
    let options =
        NodeOptions { bin_dir: Some("/opt/pgtandem-test/18/bin".into()), ..NodeOptions::default() };
    let cluster = TestCluster::builder().node(options).start().await?;
    let node = cluster.primary().await?;
    node.sql().await?.run("alter database postgres set transaction_timeout = '2s'").await?;
    let target = SessionTarget::tcp("127.0.0.1", node.port(), "postgres", "postgres");
    PostgresSession::connect(&target, DEADLINE).await?.execute("select pg_sleep(3)").await?;
    cluster.pass()
}
