//! Rule 34: a commit whose wait for a standby is interrupted neither succeeds nor shows its rows.

use super::neighbours::configure;
use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use tests::harness::process::{command, signal};
use tests::harness::sql::SqlSession;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster, binaries};
use tokio::task::JoinHandle;
use tokio_postgres::error::SqlState;

pub const CANCEL: &str = "pg_cancel_backend";
pub const TERMINATE: &str = "pg_terminate_backend";
const ROWS: &str = "select count(*) from orders";
const IS_ON: &str = "select current_setting('session_preload_libraries') ~ 'pgtandem.hold'";

/// A statement whose commit waits for a standby.
pub struct WaitingCommit {
    pid: i32,
    answer: JoinHandle<Result<(), tokio_postgres::Error>>,
}

impl WaitingCommit {
    pub async fn begin(node: &ClusterNode, statement: impl Into<String>) -> Result<Self> {
        let (session, statement) = (node.sql().await?, statement.into());
        let pid: i32 = session.value("select pg_backend_pid()", &[]).await?;
        let answer = tokio::spawn(async move { session.batch_execute(&statement).await });
        node.sql().await?.wait_until(&waits(pid)).await?;
        Ok(Self { pid, answer })
    }

    /// Calls the function that interrupts it. Returns the code of the error that its client gets.
    async fn interrupt(self, by: &SqlSession, function: &str) -> Result<Option<SqlState>> {
        by.run(&format!("select {function}({})", self.pid)).await?;
        let answer = tokio::time::timeout(DEADLINE, self.answer).await.context("no answer")??;
        answer.err().map(|error| error.code().cloned().context(error)).transpose()
    }
}

pub fn waits(pid: i32) -> String {
    format!(
        "select exists (select from pg_stat_activity where pid = {pid} and wait_event = 'SyncRep')"
    )
}

/// Two nodes, whose commits always wait for the standby.
pub async fn pair(parameters: &[&str]) -> Result<TestCluster> {
    let cluster = TestCluster::start(2).await?;
    cluster.settled().await?;
    cluster.perform(&["set", "formation", "number-sync-standbys", "1"]).await?;
    if !parameters.is_empty() {
        configure(&cluster, parameters).await?;
    }
    cluster.settled().await?;
    cluster.primary().await?.sql().await?.run("create table orders (key int primary key)").await?;
    Ok(cluster)
}

pub async fn roles(cluster: &TestCluster) -> Result<(&ClusterNode, &ClusterNode)> {
    Ok((cluster.primary().await?, cluster.standbys().await?.first().context("no standby")?))
}

fn library(dir: &Path) -> Result<PathBuf> {
    let mut paths = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    paths.find(|path| path.to_string_lossy().contains("/pgtandem.hold-")).context("no library")
}

/// Returns whether it has succeeded.
pub fn pg_ctl(node: &ClusterNode, action: &str) -> Result<bool> {
    let mut pg_ctl = command("setpriv".as_ref());
    pg_ctl.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
    pg_ctl.arg(binaries::postgres("pg_ctl")?).args([action, "--silent", "-l", "/dev/null", "-D"]);
    Ok(pg_ctl.arg(node.pgdata()).status()?.success())
}

pub async fn check_says(cluster: &TestCluster, text: &str) -> Result<()> {
    eventually(text, DEADLINE, async || {
        let answer = cluster.pgtandem_as_text(&["check"]).await?;
        let is_said = answer.code != 0 && answer.stdout.contains(text);
        Ok(if is_said { Ok(()) } else { Err(format!("{answer:?}")) })
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_commit_is_held() -> Result<()> {
    let parameters = [
        "max_prepared_transactions=5",
        "session_preload_libraries=auto_explain",
        "log_min_messages=fatal",
        "client_min_messages=error",
    ];
    let cluster = pair(&parameters).await?;
    let (primary, standby) = roles(&cluster).await?;
    let sql = primary.sql().await?;
    sql.run("show auto_explain.log_min_duration").await?;
    sql.run("begin; insert into orders values (1); prepare transaction 'one'").await?;
    sql.run("begin; insert into orders values (-1); prepare transaction 'none'").await?;
    standby.kill_all()?;
    let mut held = Vec::new();
    for (statement, function) in [
        ("commit prepared 'one'", CANCEL),
        ("rollback prepared 'none'", TERMINATE),
        ("insert into orders values (2)", CANCEL),
        ("begin; insert into orders values (3); commit", TERMINATE),
        (
            "do $$ begin insert into orders values (4); commit; insert into orders values (-2); end $$",
            CANCEL,
        ),
        ("begin; insert into orders values (-3); prepare transaction 'later'", CANCEL),
    ] {
        let commit = WaitingCommit::begin(primary, statement).await?;
        held.push(commit.pid);
        let code = commit.interrupt(&sql, function).await.context(statement)?;
        ensure!(code == Some(SqlState::TRANSACTION_RESOLUTION_UNKNOWN), "{statement}: {code:?}");
    }
    for pid in &held {
        sql.run(&format!("select {CANCEL}({pid}), {TERMINATE}({pid})")).await?;
        sql.wait_until(&waits(*pid)).await?;
    }
    ensure!(sql.value::<i64>(ROWS, &[]).await? == 0, "rows are visible");
    sql.run("set lock_timeout = '100ms'").await?;
    let retry = sql.run("insert into orders values (2) on conflict do nothing").await;
    ensure!(retry.is_err(), "a retry has found its row");

    standby.start_keeper()?;
    for pid in held {
        sql.wait_until(&format!(
            "select not exists (select from pg_stat_activity where pid = {pid})"
        ))
        .await?;
    }
    ensure!(sql.column::<i32>("select key from orders order by 1").await? == [1, 2, 3, 4]);
    ensure!(sql.value::<String>("show log_min_messages", &[]).await? == "fatal");
    sql.run("rollback prepared 'later'").await?;
    cluster.checks().without_workload().await
}

/// Without the library the commit ends when the postmaster does, and a session that only computes outlives both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_death_of_the_postmaster_shows_no_row() -> Result<()> {
    let cluster = pair(&[]).await?;
    let (primary, standby) = roles(&cluster).await?;
    standby.kill_all()?;
    let commit = WaitingCommit::begin(primary, "insert into orders values (1)").await?;
    let (reader, seen) = (primary.sql().await?, primary.pgdata().join("seen"));
    let read = format!(
        "do $$ begin while not exists (select from orders) loop end loop; copy orders to '{}'; end $$",
        seen.display()
    );
    let reader = tokio::spawn(async move { reader.run(&read).await });
    let reads = "select exists (select from pg_stat_activity where query ^@ 'do $$ begin while')";
    primary.sql().await?.wait_until(reads).await?;
    primary.kill_both()?;
    ensure!(commit.answer.await?.is_err());
    ensure!(reader.await?.is_err() && !seen.exists(), "a session has read the row");
    eventually("the end of all sessions", DEADLINE, async || {
        Ok(if primary.has_postgres() { Err("some are left".to_owned()) } else { Ok(()) })
    })
    .await?;
    cluster.pass()
}

/// The standby gets a new admission, for which its keeper has to log in at the primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_commits_do_not_keep_their_standby_out() -> Result<()> {
    let cluster = pair(&["superuser_reserved_connections=88"]).await?;
    let (primary, standby) = roles(&cluster).await?;
    let sql = primary.sql().await?;
    standby.kill_all()?;
    for key in 0..12 {
        let commit = WaitingCommit::begin(primary, format!("insert into orders values ({key})"));
        commit.await?.interrupt(&sql, CANCEL).await?;
    }
    let drop_slots = "select pg_drop_replication_slot(slot_name) from pg_replication_slots \
                      where slot_name !~ 'keep'";
    sql.run(drop_slots).await?;
    standby.start_keeper()?;
    cluster.settled().await?;
    ensure!(primary.keeper_log()?.contains("the keeper restarts PostgreSQL"));
    let sql = cluster.primary().await?.sql().await?;
    sql.run("insert into orders values (12)").await?;
    ensure!(sql.value::<i64>(ROWS, &[]).await? == 13);
    cluster.checks().without_workload().await
}

/// An application that logs in as a superuser also takes the connections that are reserved for the keeper.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_commits_do_not_keep_the_sync_set_from_changing() -> Result<()> {
    let cluster = pair(&[]).await?;
    let (primary, standby) = roles(&cluster).await?;
    standby.kill_all()?;
    let mut commits = tokio::task::JoinSet::new();
    // The keeper's checks of health take a connection now and then.
    eventually("a full server", DEADLINE, async || {
        let Ok(session) = primary.sql().await else { return Ok(Ok(())) };
        let insert = format!("insert into orders values ({})", commits.len());
        commits.spawn(async move { session.run(&insert).await });
        Ok(Err(format!("{} sessions", commits.len())))
    })
    .await?;
    cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
    eventually("a commit", DEADLINE, async || {
        let commit = async { primary.sql().await?.run("select pg_current_xact_id()").await };
        let is_writable = cluster.monitor().status().await?.writable;
        Ok(if is_writable {
            commit.await.map_err(|error| error.to_string())
        } else {
            Err("not writable".to_owned())
        })
    })
    .await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_library_fails_no_login() -> Result<()> {
    let cluster = pair(&[]).await?;
    let (primary, standby) = roles(&cluster).await?;
    let sql = primary.sql().await?;
    sql.wait_until(IS_ON).await?;

    let file = library(&primary.pgdata())?;
    fs::remove_file(&file)?;
    eventually("the library", DEADLINE, async || {
        Ok(primary.sql().await.map(drop).map_err(|error| format!("{error:#}")))
    })
    .await?;

    sql.run("create role app; alter role app set session_preload_libraries = auto_explain").await?;
    check_says(&cluster, "ALTER ROLE app RESET session_preload_libraries").await?;
    sql.run("drop role app").await?;
    sql.run("alter system set session_preload_libraries = auto_explain").await?;
    sql.run("select pg_reload_conf()").await?;
    sql.wait_until(&format!("select not ({IS_ON})")).await?;
    check_says(&cluster, "ALTER SYSTEM RESET session_preload_libraries").await?;
    // Until a reload the value stays in force.
    sql.run("alter system reset session_preload_libraries").await?;
    let is_ready = cluster.pgtandem(&["check"]).await?.code == 0;
    ensure!(!is_ready || sql.value::<bool>(IS_ON, &[]).await?, "ready without the library");

    cluster.perform(&["set", "formation", "hold-commits", "false"]).await?;
    sql.wait_until(&format!("select not ({IS_ON})")).await?;
    let (older, walsender) = (primary.sql().await?, "select pid from pg_stat_replication");
    let walsender: i32 = sql.value(walsender, &[]).await?;
    signal(walsender, Signal::STOP)?;
    let commit = WaitingCommit::begin(primary, "insert into orders values (1)").await?;
    ensure!(commit.interrupt(&sql, CANCEL).await?.is_none(), "the commit is held");
    // This is the retry that the manual advises: it waits although it finds the row.
    let retry = "insert into orders values (1) on conflict (key) do update set key = excluded.key";
    let retry = WaitingCommit::begin(primary, retry).await?;
    signal(walsender, Signal::CONT)?;
    retry.answer.await??;
    cluster.perform(&["set", "formation", "hold-commits", "default"]).await?;
    let warns = |node: &shared::api::NodeStatus| {
        node.warnings.iter().any(|warning| warning.contains("sessions from before the library"))
    };
    cluster.wait_for_node(primary.name(), "a warning", warns).await?;
    drop(older);

    // All of pgtandem is removed beneath a running server.
    standby.sql().await?.wait_until(IS_ON).await?;
    standby.kill_keeper()?;
    fs::remove_file(library(&standby.state_dir())?)?;
    standby.sql().await?.run("select 1").await?;
    // The data are started by hand on another architecture.
    tests::harness::process::kill_all_in(standby.dir());
    fs::write(library(&standby.pgdata())?, "no library")?;
    // The killed postmaster may not be reaped yet.
    fs::remove_file(standby.pgdata().join("postmaster.pid"))?;
    fs::remove_file(standby.socket_dir().join(format!(".s.PGSQL.{}.lock", standby.port())))?;
    ensure!(pg_ctl(standby, "start")?);
    standby.sql().await?.run("select 1").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mount_with_noexec_is_named() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).on_volume(256).start().await?;
    let [node] = cluster.nodes() else { bail!("not one node") };
    cluster.settled().await?;
    node.stop_keeper().await?;
    let mut remount = command("mount".as_ref());
    ensure!(remount.args(["-o", "remount,noexec"]).arg(node.volume()?.dir()).status()?.success());
    node.start_keeper()?;
    cluster.settled().await?;
    ensure!(!node.sql().await?.value::<bool>(IS_ON, &[]).await?);
    check_says(&cluster, "mounted with noexec").await?;
    cluster.checks().without_workload().await
}
