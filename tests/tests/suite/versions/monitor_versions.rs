//! The monitor's own PostgreSQL changes its major version.

use crate::control::monitor_members::ends_with;
use anyhow::{Result, ensure};
use shared::api::GroupStatus;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;
use tests::harness::TestCluster;
use tests::harness::binaries;
use tests::harness::monitor::ClusterMonitor;
use tests::harness::process::{command, servers_in};
use tests::harness::versions::programs_of;
use tests::harness::wait::{DEADLINE, eventually_every};

const NEW: &str = "/opt/pgtandem-test/18/bin";

/// What a restart does not change. `$1` is the last event that counts.
const CONTENT: &str =
    "SELECT count(*) || ' rows, ' || md5(string_agg(line, '' ORDER BY line)) FROM (
    SELECT e::text FROM pgtandem.event AS e WHERE id <= $1
    UNION ALL SELECT (id, role, token_hash, created_at, revoked_at)::text FROM pgtandem.access_token
    UNION ALL SELECT (node_id, node_name, host, port)::text FROM pgtandem.node
    UNION ALL SELECT a::text FROM pgtandem.authority AS a
    UNION ALL SELECT s::text FROM pgtandem.formation_secret AS s
    UNION ALL SELECT identity::text FROM pgtandem.raft_meta) AS content (line)";

async fn content(monitor: &ClusterMonitor, last_event: u64) -> Result<String> {
    let query = sqlx::query_scalar(CONTENT).bind(i64::try_from(last_event)?);
    Ok(query.fetch_one(&mut monitor.database().await?).await?)
}

fn major(monitor: &ClusterMonitor, dir: &str) -> Result<String> {
    Ok(fs::read_to_string(monitor.data_dir().join(dir).join("PG_VERSION"))?.trim().to_owned())
}

fn start_with(monitor: &ClusterMonitor, programs: &str) -> Result<()> {
    ensure!(fs::exists(programs)?, "{programs} is missing: `make setup` installs it");
    monitor.takes_only(&["--bin-dir", programs]);
    monitor.start()
}

async fn restart_with(monitor: &ClusterMonitor, programs: &str) -> Result<()> {
    ensure!(monitor.stop().await?.success());
    start_with(monitor, programs)?;
    monitor.ready().await
}

/// `make test-on` starts a cluster with another version.
async fn begin_with_old(monitor: &ClusterMonitor) -> Result<()> {
    if major(monitor, "pgdata")? == "15" {
        Ok(())
    } else {
        restart_with(monitor, &programs_of(15).to_string_lossy()).await
    }
}

async fn was_never_rebuilt(monitor: &ClusterMonitor) -> Result<()> {
    let events = monitor.events(0).await?;
    ensure!(events.iter().all(|event| event.rule != "adopted"), "{events:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_monitor_moves_to_a_newer_version_and_back() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let (monitor, workload) = (cluster.monitor(), cluster.workload().await?);
    begin_with_old(monitor).await?;
    let last = monitor.newest_event().await?;
    let before = content(monitor, last).await?;
    restart_with(monitor, NEW).await?;
    ensure!(major(monitor, "pgdata")? == "18" && major(monitor, "pgdata.old")? == "15");
    ensure!(content(monitor, last).await? == before);
    let mode = fs::metadata(monitor.data_dir().join("tables.export"))?.permissions().mode();
    ensure!(mode & 0o777 == 0o600, "{mode:o}");
    cluster.settled().await?;
    cluster.perform(&["switchover"]).await?;
    workload.goes_on().await?;

    // `pgdata.old` fits the old programs, but lacks the switchover.
    let last = monitor.newest_event().await?;
    let before = content(monitor, last).await?;
    restart_with(monitor, &programs_of(15).to_string_lossy()).await?;
    ensure!(major(monitor, "pgdata")? == "15" && major(monitor, "pgdata.old")? == "18");
    ensure!(content(monitor, last).await? == before);
    cluster.settled().await?;
    was_never_rebuilt(monitor).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_three_keeps_its_identity_and_vote() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).three_monitors().start().await?;
    let (workload, monitor) = (cluster.workload().await?, cluster.leader().await?);
    begin_with_old(monitor).await?;
    let before = content(monitor, 0).await?;
    ensure!(monitor.stop().await?.success());
    cluster.leader().await?;
    cluster.perform(&["pause"]).await?;
    start_with(monitor, NEW)?;
    ensure!(cluster.monitors_settled().await?.tolerates == 1);
    ensure!(major(monitor, "pgdata")? == "18" && content(monitor, 0).await? == before);
    cluster.perform(&["resume"]).await?;
    cluster.same_on_monitors().await?;

    // Now each decision needs its vote.
    cluster.make_leader(monitor).await?;
    ensure!(cluster.follower().await?.stop().await?.success());
    cluster.settled().await?;
    cluster.perform(&["switchover"]).await?;
    was_never_rebuilt(monitor).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_that_is_not_current_needs_an_operator() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).untraced().start().await?;
    let (monitor, workload) = (cluster.monitor(), cluster.workload().await?);
    let export = monitor.data_dir().join("tables.export");
    let is_refused = async |text: &str| {
        start_with(monitor, NEW)?;
        ends_with(monitor, 2, text).await?;
        ensure!(major(monitor, "pgdata")? == "15");
        Ok(())
    };
    restart_with(monitor, &programs_of(15).to_string_lossy()).await?;
    cluster.settled().await?;
    cluster.perform(&["switchover"]).await?;
    let primary = cluster.settled().await?.primary;

    // The old server has survived its monitor, and has the last state.
    monitor.kill()?;
    start_with(monitor, NEW)?;
    monitor.ready().await?;
    ensure!(major(monitor, "pgdata")? == "15");

    monitor.kill_all()?;
    let whole = fs::read(&export)?;
    fs::remove_file(&export)?;
    is_refused("is missing: start the monitor with PostgreSQL 15").await?;
    fs::write(&export, &whole[..whole.len() / 2])?;
    is_refused("is damaged: start the monitor with PostgreSQL 15").await?;
    fs::write(&export, whole)?;
    is_refused("as an old copy with `pgtandem-monitor rescue`").await?;

    let mut rescue = command(&binaries::ours("pgtandem-monitor")?);
    rescue.args(["rescue", "--yes", "--bin-dir", NEW, "--data-dir"]).arg(monitor.data_dir());
    let output = rescue.output()?;
    ensure!(output.status.success() && major(monitor, "pgdata")? == "18", "{output:?}");
    monitor.start()?;
    monitor.ready().await?;
    let is_rebuilt = |status: &GroupStatus| status.writable && status.primary == primary;
    cluster.wait_until("the present primary", is_rebuilt).await?;
    ensure!(monitor.events(0).await?.iter().any(|event| event.rule == "monitor-rescued"));
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_during_the_export_and_the_load_are_harmless() -> Result<()> {
    const MANY_EVENTS: &str = "INSERT INTO pgtandem.event (formation, id, at, group_id, epoch, kind, rule, reason, evidence)
        SELECT 'dropped', n, at, group_id, epoch, kind, rule, E'\\\\.\\n\\\\.\\n\\t' || reason, evidence
        FROM generate_series(1, 100000) AS n, (TABLE pgtandem.event LIMIT 1) AS first";
    let cluster = TestCluster::builder().nodes(1).untraced().start().await?;
    let (monitor, dir) = (cluster.monitor(), cluster.monitor().data_dir());
    let kill_at = async |file: &str| {
        eventually_every(Duration::from_millis(1), file, DEADLINE, async || {
            Ok(if dir.join(file).exists() { Ok(()) } else { Err("it is missing".to_owned()) })
        })
        .await?;
        monitor.kill()
    };
    begin_with_old(monitor).await?;
    sqlx::raw_sql(MANY_EVENTS).execute(&mut monitor.database().await?).await?;
    let last = monitor.newest_event().await?;
    let before = content(monitor, last).await?;
    monitor.signal(rustix::process::Signal::TERM)?;
    kill_at("tables.export.new").await?;
    start_with(monitor, &programs_of(15).to_string_lossy())?;
    monitor.ready().await?;
    ensure!(monitor.stop().await?.success());

    // In initdb, at the start of the server, and among the events.
    for file in [
        "loading/pgdata.new/PG_VERSION",
        "loading/socket/.s.PGSQL.5432",
        "loading/pgdata/pg_wal/000000010000000000000002",
    ] {
        start_with(monitor, NEW)?;
        kill_at(file).await?;
        ensure!(major(monitor, "pgdata")? == "15");
    }
    start_with(monitor, NEW)?;
    monitor.ready().await?;
    ensure!(servers_in(&dir.join("loading")).is_empty() && !dir.join("loading").exists());

    // The moments between the renames are too short for a kill: after the second, then after the first.
    ensure!(monitor.stop().await?.success());
    fs::rename(dir.join("pgdata"), dir.join("pgdata.loaded"))?;
    monitor.start()?;
    monitor.ready().await?;
    ensure!(monitor.stop().await?.success());
    fs::rename(dir.join("pgdata.old"), dir.join("pgdata.loaded"))?;
    monitor.start()?;
    monitor.ready().await?;
    ensure!(major(monitor, "pgdata")? == "18" && !dir.join("pgdata.loaded").exists());
    ensure!(content(monitor, last).await? == before);
    let count =
        sqlx::query_scalar("SELECT count(*) FROM pgtandem.event WHERE formation = 'dropped'");
    let count: i64 = count.fetch_one(&mut monitor.database().await?).await?;
    ensure!(count == 100_000, "{count}");
    cluster.checks().logs_only()
}
