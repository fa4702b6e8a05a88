//! Asynchronous commits with automatic failover.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use shared::api::{GroupStatus, HealthLevel};
use std::time::Duration;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterBuilder, ClusterNode, TestCluster};
use tests::network::{LinkFault, TestNetwork};
use tokio::time::timeout;

const LAGS: &str = "max-data-loss is 64kB";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_loses_no_more_than_the_limit() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let set = async |value| cluster.perform(&["set", "formation", "max-data-loss", value]).await;
    let answer = cluster.pgtandem_as_text(&["set", "formation", "max-data-loss", "64kB"]).await?;
    ensure!(answer.code == 0 && answer.stderr.contains("watchdog"), "{answer:?}");
    cluster.wait_until("asynchronous commits", |it| it.writable && it.sync.required == 0).await?;
    ensure!(cluster.pgtandem(&["set", "formation", "number-sync-standbys", "1"]).await?.code != 0);
    let (old, standbys) = (cluster.primary().await?, cluster.standbys().await?);
    for standby in &standbys {
        standby.stop_keeper().await?;
    }
    old.sql().await?.run("create table lost as select generate_series(1, 20000)").await?;
    let end: String =
        old.sql().await?.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
    let end = Some(end.parse()?);
    cluster.wait_for_node(old.name(), "its position", |node| node.lsn >= end).await?;
    old.kill_all()?;
    for standby in &standbys {
        standby.start_keeper()?;
    }
    cluster.wait_for_node(old.name(), "dead", |node| node.health == HealthLevel::Bad).await?;
    let says = |it: &GroupStatus| it.summary.as_ref().is_some_and(|it| it.text.contains(LAGS));
    cluster.wait_until("the lag as the reason", says).await?;

    let newest = cluster.monitor().newest_event().await?;
    set("64MB").await?;
    cluster.wait_until("another primary", |it| it.writable).await?;
    let events = cluster.monitor().events(newest).await?;
    let elected = events.iter().find(|event| event.rule == "elected").context("no election")?;
    ensure!(elected.evidence["lost_bytes"].as_u64() > Some(1 << 20), "{elected:?}");
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(old.sql().await?.value::<bool>("select to_regclass('lost') is null", &[]).await?);

    let workload = cluster.workload().await?;
    cluster.perform(&["switchover"]).await?;
    workload.goes_on().await?;
    let checked = cluster.pgtandem(&["check"]).await?;
    ensure!(!checked.stdout.contains("no standby"), "{checked:?}");
    set("none").await?;
    cluster.wait_until("synchronous commits", |it| it.writable && it.sync.required == 1).await?;
    cluster.verdict(workload).await.map(drop)
}

async fn limit_loss(cluster: &TestCluster, size: &str) -> Result<()> {
    cluster.perform(&["set", "formation", "max-data-loss", size]).await?;
    let is_asynchronous = |status: &GroupStatus| status.writable && status.sync.required == 0;
    cluster.wait_until("asynchronous commits", is_asynchronous).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_holds_while_the_keeper_gets_no_answers() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    limit_loss(&cluster, "64kB").await?;
    let old = cluster.primary().await?;
    cluster.standbys_catch_up().await?;
    old.hold_wal_back(None).await?;
    let sql = old.sql().await?;
    sql.run("begin; lock pg_class; select pg_terminate_backend(pid, 10000) from pg_stat_activity where usename = 'pgtandem_keeper' and pid <> pg_backend_pid()").await?;
    // More than the WAL buffers hold.
    sql.run("select pg_logical_emit_message(false, '', repeat('x', 1000000)) from generate_series(1, 20)").await?;
    let lags = |node: &shared::api::NodeStatus| node.lag_bytes > Some(1 << 20);
    cluster.wait_until("the position in its files", |status| status.nodes.iter().any(lags)).await?;
    old.kill_all()?;
    let is_refused = |status: &GroupStatus| {
        let text = status.summary.as_ref().map_or("", |summary| &summary.text);
        text.contains("is not replaced") && text.contains("max-data-loss")
    };
    cluster.wait_until("no failover", is_refused).await?;
    cluster.checks().logs_only()
}

async fn commits(node: &ClusterNode) -> bool {
    let Ok(sql) = node.sql().await else { return false };
    sql.run("select pg_current_xact_id()").await.is_ok()
}

async fn until_commits(node: &ClusterNode, wanted: bool) -> Result<()> {
    eventually("a change of its role", DEADLINE, async || {
        Ok(if commits(node).await == wanted { Ok(()) } else { Err(node.name().to_owned()) })
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_that_starts_without_a_monitor_takes_no_new_lease() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    cluster.perform(&["set", "formation", "report-interval", "500ms"]).await?;
    cluster.perform(&["set", "formation", "node-timeout", "10min"]).await?;
    limit_loss(&cluster, "64MB").await?;
    let primary = cluster.primary().await?;
    let standbys = cluster.standbys().await?;
    cluster.monitor().kill()?;
    // It would give its promise.
    standbys[0].kill_keeper()?;
    primary.kill_keeper()?;
    primary.start_keeper()?;
    until_commits(primary, false).await?;
    ensure!(primary.keeper_tool("detach")?.arg("--force").output()?.status.success());
    eventually("sessions from a load balancer", DEADLINE, async || {
        let status = primary.ask_keeper("/primary").await?.0;
        Ok(if status == 200 { Ok(()) } else { Err(status.to_string()) })
    })
    .await?;
    cluster.monitor().start()?;
    standbys[0].start_keeper()?;
    let url = cluster.monitor().url();
    ensure!(primary.keeper_tool("attach")?.args(["--monitor", &url]).output()?.status.success());
    cluster.settled().await?;
    until_commits(primary, true).await?;
    cluster.checks().expecting("the lease has expired", "it fences itself").logs_only()
}

/// Two nodes whose standby is down.
async fn lone_primary() -> Result<TestCluster> {
    let cluster = TestCluster::start(2).await?;
    cluster.perform(&["set", "formation", "node-timeout", "10s"]).await?;
    cluster.standbys().await?.first().context("no standby")?.stop_keeper().await?;
    cluster.wait_until("asynchronous commits", |it| it.writable && it.sync.required == 0).await?;
    Ok(cluster)
}

async fn freeze_monitor_for_a_lease(cluster: &TestCluster, primary: &ClusterNode) -> Result<()> {
    let logged = primary.keeper_log()?.len();
    cluster.monitor().freeze()?;
    eventually("the end of its lease", DEADLINE, async || {
        let log = primary.keeper_log()?.split_off(logged);
        Ok(if log.contains("the lease has expired") { Ok(()) } else { Err(log) })
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_stall_of_the_monitor_costs_no_session() -> Result<()> {
    let cluster = lone_primary().await?;
    let primary = cluster.primary().await?;
    let session = primary.sql().await?;
    freeze_monitor_for_a_lease(&cluster, primary).await?;
    let mut commit = std::pin::pin!(session.run("create table same_session ()"));
    let early = timeout(Duration::from_millis(500), &mut commit).await;
    ensure!(early.is_err(), "it has answered: {early:?}");
    cluster.monitor().thaw()?;
    commit.await?;
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_keeper_resumes_no_primary_that_commits_alone() -> Result<()> {
    let cluster = lone_primary().await?;
    let primary = cluster.primary().await?;
    let session = primary.sql().await?;
    freeze_monitor_for_a_lease(&cluster, primary).await?;
    primary.kill_keeper()?;
    cluster.monitor().thaw()?;
    primary.start_keeper()?;
    ensure!(session.run("create table late ()").await.is_err(), "it has committed");
    until_commits(primary, true).await?;
    cluster.checks().expecting("the lease has expired", "it was left suspended").logs_only()
}

/// Returns when the new keeper has suspended PostgreSQL.
async fn restart_keeper_beside_frozen_monitor(
    cluster: &TestCluster,
    primary: &ClusterNode,
) -> Result<()> {
    let status = format!("/proc/{}/status", primary.postmaster()?);
    primary.kill_keeper()?;
    cluster.monitor().freeze()?;
    primary.start_keeper()?;
    eventually("its suspension", DEADLINE, async || {
        let status = std::fs::read_to_string(&status)?;
        Ok(if status.contains("State:\tT") { Ok(()) } else { Err(status) })
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_is_suspended_while_its_new_keeper_waits_for_the_monitor() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    limit_loss(&cluster, "64MB").await?;
    let primary = cluster.primary().await?;
    let session = primary.sql().await?;
    restart_keeper_beside_frozen_monitor(&cluster, primary).await?;
    cluster.monitor().thaw()?;
    cluster.settled().await?;
    session.run("create table same_session ()").await?;
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_primary_ends_if_its_keeper_stays_dead() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    cluster.perform(&["set", "formation", "report-interval", "500ms"]).await?;
    cluster.perform(&["set", "formation", "node-timeout", "10s"]).await?;
    limit_loss(&cluster, "64MB").await?;
    let primary = cluster.primary().await?;
    let session = primary.sql().await?;
    // It would give its promise.
    cluster.standbys().await?[0].kill_keeper()?;
    restart_keeper_beside_frozen_monitor(&cluster, primary).await?;
    let mut commit = std::pin::pin!(session.run("select pg_sleep(0.5); create table late ()"));
    ensure!(timeout(Duration::from_secs(1), &mut commit).await.is_err(), "it has answered");
    let process = format!("/proc/{}/cwd", primary.postmaster()?);
    primary.kill_keeper()?;
    ensure!(commit.await.is_err(), "it has committed");
    eventually("its end", DEADLINE, async || {
        Ok(if std::fs::read_link(&process).is_err() { Ok(()) } else { Err(process.clone()) })
    })
    .await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_during_a_late_join_is_a_planned_one() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    limit_loss(&cluster, "64MB").await?;
    let old = cluster.primary().await?;
    let new = *cluster.standbys().await?.first().context("no standby")?;
    restart_keeper_beside_frozen_monitor(&cluster, old).await?;
    old.signal_keeper(Signal::TERM)?;
    cluster.monitor().thaw()?;
    let status = old.keeper_ends().await?;
    ensure!(status.success(), "{status}");
    until_commits(new, true).await?;
    ensure!(!commits(old).await, "both commit");
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_whose_disk_has_failed_is_replaced() -> Result<()> {
    let add = |builder: ClusterBuilder| builder.nodes(1).on_volume(512);
    let cluster = add(add(TestCluster::timed())).start().await?;
    limit_loss(&cluster, "64MB").await?;
    let old = cluster.primary().await?;
    let new = *cluster.standbys().await?.first().context("no standby")?;
    old.volume()?.fail()?;
    until_commits(new, true).await?;
    ensure!(!commits(old).await, "both commit");
    let mut checks = cluster.checks().expecting("the lease has expired", "it fences itself");
    for text in ["cannot write the keeper's state", "Read-only file system", "Input/output error"] {
        checks = checks.expecting_damage(text, "its disk has failed");
    }
    checks.expecting("this node cannot serve", "it says so").logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_keeper_stops_a_replaced_primary_at_its_join() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    limit_loss(&cluster, "64MB").await?;
    let old = cluster.primary().await?;
    old.kill_keeper()?;
    cluster.wait_for_node(old.name(), "silent", |node| node.health != HealthLevel::Ok).await?;
    cluster.perform(&["failover", "--allow-data-loss", "--fenced"]).await?;
    let names_it = |status: &GroupStatus| {
        status.summary.as_ref().is_some_and(|summary| summary.text.contains("the former primary"))
    };
    cluster.wait_until("the second primary in the first line", names_it).await?;
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(old.keeper_log()?.contains("the lease has expired with the last keeper"));
    cluster.checks().expecting("the lease has expired", "it fences itself").logs_only()
}

#[test]
fn a_primary_behind_a_rejecting_firewall_is_no_second_writer() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, TestCluster::builder(), 2, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        limit_loss(cluster, "64MB").await?;
        let old = cluster.primary().await?;
        let new = *cluster.standbys().await?.first().context("no standby")?;
        for other in [site.monitor_host(), host_of(new)?] {
            network.break_link(other, host_of(old)?, LinkFault::Reject)?;
        }
        until_commits(new, true).await?;
        ensure!(!commits(old).await, "both commit");

        // The command runs outside the firewall.
        cluster.monitor().kill()?;
        let refused = old.keeper_tool("detach")?.output()?;
        let why = String::from_utf8_lossy(&refused.stderr);
        ensure!(refused.status.code() == Some(3) && why.contains("max-data-loss"), "{refused:?}");
        ensure!(old.keeper_tool("detach")?.arg("--force").output()?.status.success());
        until_commits(old, true).await?;
        site.join(host_of(old)?)?;
        until_commits(old, false).await?;

        cluster.monitor().start()?;
        let url = cluster.monitor().url();
        ensure!(old.keeper_tool("attach")?.args(["--monitor", &url]).output()?.status.success());
        cluster.settled().await?;
        cluster.checks().expecting("the lease has expired", "each fences itself").logs_only()
    })
}

/// The monitor cannot tell this from a primary that was detached, and has written all night.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_replaces_a_primary_that_a_power_cut_has_taken() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    limit_loss(&cluster, "64MB").await?;
    let standby = cluster.standbys().await?[0];
    cluster.monitor().kill()?;
    cluster.nodes().iter().try_for_each(ClusterNode::kill_all)?;
    cluster.monitor().start()?;
    standby.start_keeper()?;
    let advice = "`pgtandem failover --allow-data-loss --fenced`";
    cluster
        .wait_until(advice, |it| it.summary.as_ref().is_some_and(|it| it.text.contains(advice)))
        .await?;
    cluster.perform(&["failover", "--allow-data-loss", "--fenced"]).await?;
    until_commits(standby, true).await?;
    cluster.pass()
}
