//! What a database does all day: reports that hold up replay, locks on catalogs, consumers of WAL, queries that are
//! killed for their memory, settings that are raised on the primary, long checkpoints.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use shared::api::{GroupStatus, PhaseKind};
use shared::settings::GroupSettings;
use std::io::Write as _;
use std::time::Duration;
use tests::harness::process::{self, TestDaemon};
use tests::harness::sql;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClientWorkload, ClusterNode, NodeOptions, TestCluster, binaries};
use tokio_postgres::NoTls;

/// More than two segments of WAL.
const BATCH: &str = "select pg_logical_emit_message(true, '', repeat('x', 20000000)) \
                     from generate_series(1, 2)";

pub async fn becomes_primary(cluster: &TestCluster, node: &ClusterNode) -> Result<()> {
    let leads = |status: &GroupStatus| {
        status.writable && status.primary.as_ref().is_some_and(|it| it.as_str() == node.name())
    };
    cluster.wait_until(&format!("{} as the primary", node.name()), leads).await.map(drop)
}

async fn ends_with_failover_to(
    standby: &ClusterNode,
    cluster: &TestCluster,
    workload: ClientWorkload,
) -> Result<()> {
    let primary = cluster.primary().await?;
    primary.kill_both()?;
    becomes_primary(cluster, standby).await?;
    workload.goes_on().await?;
    primary.start_keeper()?;
    cluster.verdict(workload).await.map(drop)
}

async fn warns(cluster: &TestCluster, node: &ClusterNode, text: &str) -> Result<()> {
    cluster
        .wait_for_node(node.name(), text, |it| it.warnings.iter().any(|w| w.contains(text)))
        .await?;
    Ok(())
}

/// A report holds up the replay of one standby, and an operator has paused that of the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standbys_with_a_backlog_elect_a_primary_and_keep_what_they_have_replayed() -> Result<()> {
    let reporting = NodeOptions { candidate_priority: Some(0), ..NodeOptions::default() };
    let cluster = TestCluster::builder().nodes(2).node(reporting).start().await?;
    cluster.settled().await?;
    cluster.perform(&["config", "set", "max_standby_streaming_delay=-1"]).await?;
    let (primary, reporting) = (cluster.primary().await?, cluster.node("node3")?);
    let standbys = cluster.standbys().await?;
    let paused = *standbys.iter().find(|node| node.name() != "node3").context("no candidate")?;
    let workload = cluster.workload().await?;
    primary.sql().await?.run("create table report ()").await?;
    reporting.catches_up_with(primary).await?;
    let report = reporting.sql().await?;
    report.run("begin; select from report").await?;
    paused.sql().await?.run("select pg_wal_replay_pause()").await?;
    primary.sql().await?.run(&format!("truncate report; {BATCH}")).await?;
    warns(&cluster, paused, "replay is paused").await?;
    let servers = (paused.postmaster()?, reporting.postmaster()?);

    primary.kill_both()?;
    becomes_primary(&cluster, paused).await?;
    workload.goes_on().await?;
    ensure!((paused.postmaster()?, reporting.postmaster()?) == servers, "one was restarted");
    ensure!(report.run("select 1").await.is_err(), "the report was in the way");
    let delay: String = paused.sql().await?.value("show max_standby_streaming_delay", &[]).await?;
    ensure!(delay == "-1", "the operator's setting is {delay} afterwards");
    primary.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await.map(drop)
}

/// PostgreSQL connects to a restarted primary only after its replay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_report_is_ended_only_if_commits_wait_for_its_standby() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    cluster.perform(&["config", "set", "max_standby_streaming_delay=-1"]).await?;
    let (primary, standbys) = (cluster.primary().await?, cluster.standbys().await?);
    let [reporting, other] = standbys[..] else { anyhow::bail!("not two standbys") };
    let workload = cluster.workload().await?;
    primary.sql().await?.run("create table report ()").await?;
    reporting.catches_up_with(primary).await?;
    let report = reporting.sql().await?;
    report.run("begin; select from report").await?;
    primary.sql().await?.run("truncate report").await?;
    let waits = "select exists (select from pg_locks where not granted)";
    reporting.sql().await?.wait_until(waits).await?;

    primary.sql().await?.run("select pg_terminate_backend(pid) from pg_stat_replication").await?;
    cluster.wait_for_node(reporting.name(), "no stream", |it| it.step.is_some()).await?;
    workload.goes_on_for(Duration::from_secs(2)).await?;
    report.run("select 1").await.context("the other standby was enough")?;

    other.kill_all()?;
    workload.goes_on().await?;
    ensure!(report.run("select 1").await.is_err(), "the report was in the way");
    other.start_keeper()?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_catalog_is_no_hang_and_blocks_no_election() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    let epoch = cluster.settled().await?.epoch;
    let primary = cluster.primary().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let workload = cluster.workload().await?;
    let holder = primary.sql().await?;
    // Only those of pgtandem's roles: the writers connect again when their attempts time out.
    let is_ours = |pid: &i32| {
        let title = std::fs::read_to_string(format!("/proc/{pid}/cmdline"));
        title.is_ok_and(|title| title.contains(" pgtandem_"))
    };
    let sessions = || process::servers_in(&primary.pgdata()).into_iter().filter(is_ours).count();
    let before = sessions();
    // A primary without a keeper and without logins is replaced, so a slow start of the keeper must not count.
    cluster.perform(&["pause"]).await?;
    holder.run("begin; lock pg_class, pg_authid, pg_proc").await?;
    // The lock is replayed, and the keepers have to log in again.
    for node in [primary, standby] {
        node.kill_keeper()?;
        node.start_keeper()?;
    }
    warns(&cluster, primary, "wait for a lock").await?;
    warns(&cluster, standby, "wait for a lock").await?;
    cluster.perform(&["resume"]).await?;
    let serves = |status: &GroupStatus| status.epoch == epoch && status.phase == PhaseKind::Serving;
    cluster.stays("without an election", Duration::from_secs(7), serves).await?;
    ensure!(primary.ask_keeper("/primary").await?.0 == 200);
    ensure!(before > 0, "no session of pgtandem was found");
    // The keeper ends waiting logins in rounds. Without that, their number would only grow.
    eventually("few waiting logins", DEADLINE, async || {
        let now = sessions();
        Ok(if now < before + 10 { Ok(()) } else { Err(format!("{now}, {before} before the lock")) })
    })
    .await?;
    ends_with_failover_to(standby, &cluster, workload).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_follows_a_setting_that_was_raised_on_the_primary() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    cluster.settled().await?;
    let primary = cluster.primary().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let workload = cluster.workload().await?;
    standby.sql().await?.run("alter system set max_connections = 100").await?;
    primary.sql().await?.run("alter system set max_connections = 130").await?;
    cluster.perform(&["restart", primary.name()]).await?;
    warns(&cluster, standby, "max_connections=130").await?;
    cluster.settled().await?;
    standby.catches_up_with(primary).await?;
    ends_with_failover_to(standby, &cluster, workload).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_serves_during_its_checkpoint_and_ends_consumers_of_wal() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    cluster.settled().await?;
    let primary = cluster.primary().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let workload = cluster.workload().await?;
    let session = primary.sql().await?;
    let mut command = process::command(&binaries::postgres("pg_receivewal")?);
    command.args(["-h", "127.0.0.1", "-U", "postgres", "-p", &primary.port().to_string(), "-D"]);
    command.arg(cluster.sandbox().dir("consumer")?);
    let consumer =
        TestDaemon::start("consumer", command, &cluster.sandbox().root().join("wal.out"))?;
    let streams = "select exists (select from pg_stat_replication \
                   where application_name = 'pg_receivewal' and state = 'streaming')";
    session.wait_until(streams).await?;
    let checkpointer = "select pid from pg_stat_activity where backend_type = 'checkpointer'";
    let checkpointer: i32 = session.value(checkpointer, &[]).await?;
    process::signal(checkpointer, Signal::STOP)?;

    ensure!(cluster.pgtandem(&["switchover", "--no-wait"]).await?.code == 0);
    let waits = "select exists (select from pg_stat_activity where query = 'CHECKPOINT')";
    session.wait_until(waits).await?;
    workload.goes_on().await?;
    ensure!(primary.ask_keeper("/primary").await?.0 == 200, "balancers would send no clients");
    consumer.signal(Signal::STOP)?;
    process::signal(checkpointer, Signal::CONT)?;
    becomes_primary(&cluster, standby).await?;
    ensure!(primary.keeper_log()?.contains("of another program delays the shutdown"));
    drop(consumer);
    cluster.settled().await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_queries_are_named_and_cause_no_new_copy() -> Result<()> {
    let reporting = NodeOptions { candidate_priority: Some(0), ..NodeOptions::default() };
    let cluster = TestCluster::builder().nodes(2).node(reporting).start().await?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    let standby = cluster.node("node3")?;
    let data = standby.pgdata_inode()?;
    for _ in 0..=fsm::node::crashes::RESTARTS {
        let connect = async || Ok(standby.sql().await.map_err(|error| error.to_string()));
        let session = eventually("a session", DEADLINE, connect).await?;
        let pid: i32 = session.value("select pg_backend_pid()", &[]).await?;
        process::signal(pid, Signal::KILL)?;
        let cause = format!("(PID {pid}) was terminated by signal 9");
        eventually("the cause", DEADLINE, async || {
            Ok(if standby.keeper_log()?.contains(&cause) { Ok(()) } else { Err(cause.clone()) })
        })
        .await?;
    }
    warns(&cluster, standby, "has crashed within the last").await?;
    // A node that is down when its log has to be proved again is copied if its crashes are blamed on the data.
    cluster.settled().await?;
    standby.freeze_keeper()?;
    standby.kill_backend()?;
    cluster.perform(&["switchover"]).await?;
    standby.thaw_keeper()?;
    cluster.settled().await?;
    ensure!(standby.pgdata_inode()? == data, "the data were copied again");
    cluster.verdict(workload).await.map(drop)
}

/// Its walsender blocks on the full socket, also while it reports its own end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_logical_consumer_that_does_not_read_holds_up_no_switchover() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    cluster.perform(&["config", "set", "wal_level=logical"]).await?;
    ensure!(cluster.pgtandem(&["restart", "--all"]).await?.code == 0);
    let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
    let mut command = process::command(&binaries::postgres("pg_recvlogical")?);
    command.args(["-d", "postgres", "-U", "postgres", "-p", &primary.port().to_string(), "-h"]);
    command.arg(primary.socket_dir()).args(["--slot=cdc", "--create-slot", "--start", "--file=-"]);
    let consumer =
        TestDaemon::start("consumer", command, &cluster.sandbox().root().join("cdc.out"))?;
    let session = primary.sql().await?;
    let sender = "select exists (select from pg_stat_activity where query like 'START%LOGICAL%'";
    session.wait_until(&format!("{sender})")).await?;
    consumer.signal(Signal::STOP)?;
    session.run("create table batch as select generate_series(1, 50000)").await?;
    session.wait_until(&format!("{sender} and wait_event = 'WalSenderWriteData')")).await?;
    cluster.perform(&["switchover"]).await?;
    ensure!(
        !primary.keeper_log()?.contains("has not stopped in time"),
        "the fast shutdown was given up"
    );
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_admitted_although_clients_hold_all_connections() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
    // The job would take the last of the connections that are reserved for superusers.
    workload.hurry();
    primary.sql().await?.run("create role app login").await?;
    let mut pool = Vec::new();
    for standby in cluster.standbys().await? {
        standby.catches_up_with(primary).await?;
        let mut login = sql::config(&[standby.address()]);
        while let Ok((client, connection)) = login.user("app").connect(NoTls).await {
            pool.push((client, tokio::spawn(connection)));
        }
    }
    ensure!(pool.len() > 150, "only {} sessions", pool.len());
    primary.kill_both()?;
    cluster.settled().await?;
    drop(pool);
    workload.goes_on().await?;
    primary.start_keeper()?;
    cluster.verdict(workload).await.map(drop)
}

/// A standby refuses serializable transactions, and WAL brings the setting to all nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_defaults_of_a_database_do_not_lock_out_the_keepers() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let defaults = "\
        alter role postgres set default_transaction_isolation = 'read committed'; \
        alter role postgres set default_transaction_read_only = off; \
        alter database postgres set default_transaction_isolation = serializable; \
        alter database postgres set default_transaction_read_only = on";
    primary.sql().await?.run(defaults).await?;
    standby.catches_up_with(primary).await?;
    cluster.perform(&["restart", standby.name()]).await?;
    cluster.settled().await?;
    ends_with_failover_to(standby, &cluster, workload).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_recovery_outlasts_the_lease_without_a_monitor() -> Result<()> {
    let (cluster, workload) =
        restart_outlasts_the_lease("pg_logical/replorigin_checkpoint").await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_outlasts_the_lease_before_its_recovery_begins() -> Result<()> {
    let (cluster, workload) = restart_outlasts_the_lease("pg_ident.conf").await?;
    let checks = cluster.checks().expecting("has not accepted a new connection", "it was held");
    checks.of(workload).await.map(drop)
}

/// Holds the restart of a crashed primary where it reads `file`, by making that a pipe without a writer.
async fn restart_outlasts_the_lease(file: &str) -> Result<(TestCluster, ClientWorkload)> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
    cluster.monitor().kill()?;
    let path = primary.pgdata().join(file);
    let saved = primary.dir().join("saved");
    std::fs::rename(&path, &saved)?;
    ensure!(process::command("mkfifo".as_ref()).arg("--mode=666").arg(&path).status()?.success());
    let killed = primary.postmaster()?;
    primary.kill_postmaster()?;
    let started =
        async || Ok(primary.postmaster().ok().filter(|pid| *pid != killed).ok_or_else(String::new));
    let recovering = eventually("another postmaster", DEADLINE, started).await?;
    let lease = Duration::from_millis(GroupSettings::default().timers().lease_ms);
    // Nothing may happen when the lease would end, so there is no condition to await.
    tokio::time::sleep(lease * 2).await;
    ensure!(process::is_alive(recovering), "the recovery was ended");
    let mut pipe = std::fs::OpenOptions::new().write(true).open(&path)?;
    std::fs::rename(&saved, &path)?;
    pipe.write_all(&std::fs::read(&path)?)?;
    drop(pipe);
    workload.goes_on().await?;
    cluster.monitor().start()?;
    Ok((cluster, workload))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_waits_for_its_checkpoint_however_long_that_takes() -> Result<()> {
    let arguments = ["--create-replica-timeout", "1"].map(str::to_owned).to_vec();
    let impatient = NodeOptions { arguments, ..NodeOptions::default() };
    let cluster = TestCluster::builder().nodes(1).node(impatient).starting(&[1]).start().await?;
    let (session, joining) = (cluster.primary().await?.sql().await?, cluster.node("node2")?);
    let checkpointer = "select pid from pg_stat_activity where backend_type = 'checkpointer'";
    let checkpointer: i32 = session.value(checkpointer, &[]).await?;
    process::signal(checkpointer, Signal::STOP)?;
    joining.start_keeper()?;
    let waits = "select exists (select from pg_stat_activity \
                 where wait_event like 'Checkpoint%' and backend_type = 'walsender' \
                 and backend_start < clock_timestamp() - interval '4 s')";
    session.wait_until(waits).await?;
    ensure!(!joining.keeper_log()?.contains("no progress"), "the copy was given up");
    process::signal(checkpointer, Signal::CONT)?;
    cluster.checks().without_workload().await
}

/// The crash of a large server may stall its host until the lease has ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_that_is_noticed_after_the_end_of_the_lease_is_a_crash() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    // More than the keeper expects to recover within `restart-budget`.
    primary.sql().await?.run(&[BATCH; 4].join(";")).await?;
    standby.catches_up_with(primary).await?;
    cluster.monitor().freeze()?;
    primary.freeze_keeper()?;
    primary.kill_postmaster()?;
    // A frozen keeper shows nothing that could be awaited.
    tokio::time::sleep(Duration::from_millis(GroupSettings::default().timers().lease_ms)).await;
    primary.thaw_keeper()?;
    eventually("a crash", DEADLINE, async || {
        let is_noticed = primary.keeper_log()?.contains("exited by itself");
        Ok(if is_noticed { Ok(()) } else { Err("none in its log".to_owned()) })
    })
    .await?;
    cluster.monitor().thaw()?;
    becomes_primary(&cluster, standby).await?;
    cluster.verdict(workload).await.map(drop)
}
