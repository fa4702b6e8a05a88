//! PostgreSQL cannot run because of its configuration, libraries, directory, disk or processes. The group continues
//! without the node if that is safe, status shows PostgreSQL's own error message, and the node returns automatically
//! once the cause is fixed.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use shared::api::{GroupStatus, NodeStatus};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use tests::harness::cluster::node_of;
use tests::harness::process::{is_alive, signal};
use tests::harness::wait::{DEADLINE, eventually, eventually_every};
use tests::harness::{ClientWorkload, ClusterNode, TestCluster};

/// A volume for a cluster and everything that a test writes: even with a few segments of WAL, there is enough free
/// space for an election.
const ROOMY: u32 = 420;

/// Several report intervals, and several attempts to start.
const A_WHILE: Duration = Duration::from_secs(8);

/// Another node is the primary and accepts writes.
fn another(old: &ClusterNode) -> impl Fn(&GroupStatus) -> bool {
    let old = old.name().to_owned();
    move |status| {
        status.writable && status.primary.as_ref().is_some_and(|name| name.as_str() != old)
    }
}

/// A warning of a node contains all of these words.
fn warns(words: &[&str]) -> impl Fn(&NodeStatus) -> bool {
    let words: Vec<_> = words.iter().map(|word| (*word).to_owned()).collect();
    move |node| {
        let has_all = |text: &String| words.iter().all(|word| text.contains(word));
        node.warnings.iter().any(has_all)
    }
}

async fn is_explained(cluster: &TestCluster, words: &[&str]) -> Result<()> {
    let sentences = cluster.monitor().explain().await?.sentences;
    let has_all = |text: &String| words.iter().all(|word| text.contains(word));
    ensure!(sentences.iter().any(has_all), "{words:?} is not explained: {sentences:#?}");
    Ok(())
}

/// Removes a data directory, even while a running server creates files in it.
fn remove(dir: &Path) -> Result<()> {
    for _ in 0..100 {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            outcome => outcome?,
        }
    }
    ensure!(!dir.exists(), "{} cannot be removed", dir.display());
    Ok(())
}

/// Adds a line at the beginning of the operator's part of postgresql.conf.
fn configure(node: &ClusterNode, line: &str) -> Result<()> {
    let path = node.pgdata().join("postgresql.conf");
    let text = fs::read_to_string(&path)?;
    Ok(fs::write(&path, format!("{line}\n{text}"))?)
}

/// Removes that line.
fn mend_configuration(node: &ClusterNode) -> Result<()> {
    let path = node.pgdata().join("postgresql.conf");
    let text = fs::read_to_string(&path)?;
    let (_, rest) = text.split_once('\n').context("an empty file")?;
    Ok(fs::write(&path, rest)?)
}

/// The primary is broken and its postmaster killed. Another node takes over, and status shows the reason. Once the
/// cause is fixed, the node returns with its data.
async fn comes_back_when_mended(
    (cluster, workload): (&TestCluster, &ClientWorkload),
    spoil: impl Fn(&ClusterNode) -> Result<()>,
    mend: impl Fn(&ClusterNode) -> Result<()>,
    words: &[&str],
) -> Result<()> {
    let old = cluster.primary().await?;
    let directory = old.pgdata_inode()?;
    let postmaster = old.postmaster()?;
    spoil(old)?;
    signal(postmaster, Signal::KILL)?;
    cluster.wait_until("another primary", another(old)).await?;
    workload.goes_on().await?;
    cluster.wait_for_node(old.name(), "says why", warns(words)).await?;
    is_explained(cluster, words).await?;
    // Longer than the time after which the node counts as broken.
    let down =
        |status: &GroupStatus| node_of(status, old.name()).is_some_and(|node| !node.pg_running);
    cluster.stays("down", A_WHILE, down).await?;
    mend(old)?;
    cluster.settled().await?;
    ensure!(old.pgdata_inode()? == directory, "it was copied although nothing ailed its data");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_primary_comes_back_when_it_is_mended() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).start().await?;
    let workload = cluster.workload().await?;
    let both = (&cluster, &workload);
    let library = "shared_preload_libraries = 'no_such_library'";
    for (name, line, words) in [
        ("a syntax error", "work_mem = = 4MB", &["postgresql.conf\"", "line 1"][..]),
        ("a library that is missing", library, &["no_such_library"]),
    ] {
        let spoil = |node: &ClusterNode| configure(node, line);
        let scenario = comes_back_when_mended(both, spoil, mend_configuration, words);
        cluster.phase(name, &workload, scenario).await?;
    }
    let set_mode = |mode| {
        move |node: &ClusterNode| {
            Ok(fs::set_permissions(node.pgdata(), fs::Permissions::from_mode(mode))?)
        }
    };
    let scenario =
        comes_back_when_mended(both, set_mode(0), set_mode(0o700), &["Permission denied"]);
    cluster.phase("a directory without access rights", &workload, scenario).await?;
    let why = "it is what the test has done";
    let checks = cluster.checks().expecting("postgresql.conf\"", why);
    let checks =
        checks.expecting("no_such_library", why).expecting_damage("Permission denied", why);
    checks.of(workload).await.map(drop)
}

/// A keeper of a registered node waits, and reports the reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_starts_without_access_rights() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let standbys = cluster.standbys().await?;
    let standby = standbys.first().context("no standby")?;
    let set_mode = |mode| fs::set_permissions(standby.pgdata(), fs::Permissions::from_mode(mode));
    let directory = standby.pgdata_inode()?;
    ensure!(standby.stop_keeper().await?.success());
    set_mode(0)?;
    standby.start_keeper()?;
    cluster.wait_for_node(standby.name(), "says why", warns(&["Permission denied"])).await?;
    ensure!(standby.unexpected_end()?.is_none(), "its keeper has ended");
    set_mode(0o700)?;
    cluster.settled().await?;
    ensure!(standby.pgdata_inode()? == directory, "it was copied although nothing ailed its data");
    cluster
        .checks()
        .expecting_damage("Permission denied", "it is what the test has done")
        .logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_primary_is_removed() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    for (name, runs) in [("while it is stopped", false), ("while it runs", true)] {
        let old = cluster.primary().await?;
        let scenario = async {
            let postmaster = old.postmaster()?;
            if runs {
                remove(&old.pgdata())?;
            } else {
                old.kill_both()?;
                // Until then it has the port, and without its data no keeper knows whose that is.
                eventually("the end of the postmaster", DEADLINE, async || {
                    Ok(if is_alive(postmaster) { Err("it runs".to_owned()) } else { Ok(()) })
                })
                .await?;
                remove(&old.pgdata())?;
                old.start_keeper()?;
            }
            cluster.wait_until("another primary", another(old)).await?;
            workload.goes_on().await?;
            cluster.settled().await?;
            ensure!(!is_alive(postmaster), "the old server still runs");
            Ok(())
        };
        cluster.phase(name, &workload, scenario).await?;
    }
    cluster
        .checks()
        .expecting_damage("No such file or directory", "its files are gone")
        .expecting_damage("could not open file", "its files are gone")
        .expecting("is not a valid data directory", "its files are gone")
        .of(workload)
        .await?;
    Ok(())
}

/// Without another node to copy from, the lost data is not replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_the_only_node_is_removed() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let node = cluster.primary().await?;
    node.stop_keeper().await?;
    remove(&node.pgdata())?;
    node.start_keeper()?;
    let waits = |node: &NodeStatus| {
        node.step.as_ref().is_some_and(|step| step.name.contains("the data of this one is lost"))
    };
    cluster.wait_for_node(node.name(), "waits", waits).await?;
    let down =
        |status: &GroupStatus| node_of(status, node.name()).is_some_and(|node| !node.pg_running);
    cluster.stays("without a cluster", A_WHILE, down).await?;
    ensure!(!node.pgdata().join("PG_VERSION").exists(), "an empty cluster was created");
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_read_only() -> Result<()> {
    let cluster = on_volumes(3).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    old.volume()?.read_only()?;
    cluster.wait_until("another primary", another(old)).await?;
    workload.goes_on().await?;
    cluster.wait_for_node(old.name(), "says why", warns(&["Read-only file system"])).await?;
    // A keeper that starts there reports it too.
    old.stop_keeper().await?;
    old.start_keeper()?;
    cluster.wait_for_node(old.name(), "says why", warns(&["Read-only file system"])).await?;
    // Not even a keeper may access the volume during the repair.
    old.stop_keeper().await?;
    old.volume()?.read_write()?;
    old.start_keeper()?;
    cluster.settled().await?;
    cluster
        .checks()
        .expecting_damage("Read-only file system", "its disk takes no writes")
        .expecting_damage("Input/output error", "its disk takes no writes")
        .expecting("this node cannot serve: its storage", "it says so")
        .of(workload)
        .await?;
    Ok(())
}

/// Kills a server process, like the kernel when memory is short. Returns when the server has ended.
async fn kill_a_backend(node: &ClusterNode) -> Result<()> {
    let postmaster = node.postmaster()?;
    let sql = node.sql().await?;
    signal(sql.value("select pg_backend_pid()", &[]).await?, Signal::KILL)?;
    eventually("its end", DEADLINE, async || {
        let ended = node.postmaster().ok() != Some(postmaster);
        Ok(if ended { Ok(()) } else { Err("it goes on".to_owned()) })
    })
    .await
}

/// The server restarts after each crash, but only a limited number of times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backend_of_the_primary_is_killed_again_and_again() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    // The number of crashes counts here, not the time of a restart on a busy machine.
    // The times add up if the next crash comes before the keeper has seen the server run.
    cluster.perform(&["set", "formation", "restart-budget", "120s"]).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    let directory = old.pgdata_inode()?;
    let mut kills = 0;
    while cluster.primary().await.is_ok_and(|primary| primary.name() == old.name()) {
        ensure!(kills < 6, "{kills} crashes in a row, and it still is the primary");
        kill_a_backend(old).await?;
        kills += 1;
        workload.goes_on().await?;
    }
    ensure!(kills > 3, "it was given up after {kills} crashes");
    cluster.settled().await?;
    ensure!(old.pgdata_inode()? == directory, "it was copied although nothing ails its data");
    cluster.verdict(workload).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backend_of_the_only_node_is_killed_again_and_again() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let node = cluster.primary().await?;
    for _ in 0..fsm::node::crashes::RESTARTS + 2 {
        kill_a_backend(node).await?;
        workload.goes_on().await?;
    }
    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch, "no node could be elected");
    cluster.verdict(workload).await?;
    Ok(())
}

/// No other node can take over, so the only node retries without a limit, and runs once its configuration is fixed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_syntax_error_on_the_only_node() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let workload = cluster.workload().await?;
    let node = cluster.primary().await?;
    configure(node, "work_mem = = 4MB")?;
    node.kill_postmaster()?;
    cluster.wait_for_node(node.name(), "says why", warns(&["postgresql.conf\"", "line 1"])).await?;
    let down = |status: &GroupStatus| !status.writable;
    cluster.stays("down", A_WHILE, down).await?;
    // Meanwhile the attempts are not too frequent.
    let starts = node.keeper_log()?.matches("started in").count();
    ensure!(starts < 20, "{starts} starts in {A_WHILE:?}");
    mend_configuration(node)?;
    workload.goes_on().await?;
    cluster
        .checks()
        .expecting("postgresql.conf\"", "it is what the test has done")
        .of(workload)
        .await?;
    Ok(())
}

/// Writes WAL until the server has ended, or until more was written than fits.
async fn write_wal(node: &ClusterNode) -> Result<()> {
    const SEGMENT: &str = "set synchronous_commit = local; \
        select pg_logical_emit_message(false, 'test', 'x'); select pg_switch_wal()";
    let Ok(sql) = node.sql().await else { return Ok(()) };
    for _ in 0..60 {
        if sql.run(SEGMENT).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

async fn on_volumes(nodes: usize) -> Result<TestCluster> {
    let mut builder = TestCluster::timed();
    for _ in 0..nodes {
        builder = builder.nodes(1).on_volume(ROOMY);
    }
    builder.start().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_disk_of_the_primary_is_full() -> Result<()> {
    let cluster = on_volumes(3).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    let directory = old.pgdata_inode()?;
    old.volume()?.fill()?;
    let full = warns(&["is full", "MB of", "MB free"]);
    cluster.wait_for_node(old.name(), "says what is the matter", &full).await?;
    write_wal(old).await?;
    cluster.wait_until("another primary", another(old)).await?;
    workload.goes_on().await?;
    cluster.wait_for_node(old.name(), "says what is the matter", &full).await?;
    old.volume()?.free()?;
    cluster.settled().await?;
    ensure!(old.pgdata_inode()? == directory, "it was copied although nothing ails its data");
    checks_when_full(&cluster)
        .expecting("retrying: a rewind needs", "it waits for space, and no clone follows")
        .of(workload)
        .await?;
    Ok(())
}

fn checks_when_full(cluster: &TestCluster) -> tests::harness::verdict::ClusterVerdict<'_> {
    cluster
        .checks()
        .expecting_damage("No space left on device", "the disk is full")
        .expecting_damage("could not write", "the disk is full")
}

/// No other node has more space, so the primary stays, and continues when there is space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_disks_are_full() -> Result<()> {
    let cluster = on_volumes(3).await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    for node in cluster.nodes() {
        node.volume()?.fill()?;
    }
    let full = warns(&["is full", "MB of", "MB free"]);
    let all_say = |status: &GroupStatus| status.nodes.iter().all(&full);
    cluster.wait_until("all say what is the matter", all_say).await?;
    write_wal(old).await?;
    eventually("a diagnosis", DEADLINE, async || {
        let blocked = cluster.monitor().explain().await?.blocked_by;
        let named = blocked.iter().any(|b| b.code == "disk_full" && b.nodes.len() == 3);
        Ok(if named { Ok(()) } else { Err(format!("{blocked:?}")) })
    })
    .await?;
    cluster.stays("calm", A_WHILE, |status| status.epoch == before.epoch).await?;
    for node in cluster.nodes() {
        node.volume()?.free()?;
    }
    workload.goes_on().await?;
    let after = cluster.settled().await?;
    ensure!(after.epoch.0 <= before.epoch.0 + 1, "the role went round: {:?}", after.epoch);
    checks_when_full(&cluster).of(workload).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_disk_of_a_standby_is_full() -> Result<()> {
    let cluster = on_volumes(3).await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let primary = cluster.primary().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    standby.volume()?.fill()?;
    // The remaining space is sufficient for a while.
    let left = |status: &GroupStatus| {
        status.sync.pending.is_none()
            && status.sync.members.iter().all(|member| member.as_str() != standby.name())
    };
    let mut out = false;
    for _ in 0..8 {
        let sql = primary.sql().await?;
        sql.run("select pg_logical_emit_message(false, 'test', repeat('x', 1 << 24))").await?;
        if cluster.monitor().status().await.is_ok_and(|status| left(&status)) {
            out = true;
            break;
        }
    }
    if !out {
        cluster.wait_until("a sync set without it", left).await?;
    }
    workload.goes_on().await?;
    let full = warns(&["is full", "MB of", "MB free"]);
    cluster.wait_for_node(standby.name(), "says what is the matter", full).await?;
    standby.volume()?.free()?;
    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch, "the primary was changed");
    checks_when_full(&cluster).of(workload).await?;
    Ok(())
}

/// A copy must fit: until it does, it is not started, and status shows how much space is missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn there_is_no_room_for_a_copy() -> Result<()> {
    let cluster = on_volumes(2).await?;
    let workload = cluster.workload().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let volume = standby.volume()?;
    standby.stop_keeper().await?;
    remove(&standby.pgdata())?;
    volume.fill_but(50 << 20)?;
    standby.start_keeper()?;
    let waits = |node: &NodeStatus| {
        warns(&["a copy needs", "MB are free"])(node)
            && node.step.as_ref().is_some_and(|step| step.name == "room on the disk for the clone")
    };
    cluster.wait_for_node(standby.name(), "waits for room", waits).await?;
    ensure!(!standby.pgdata().join("PG_VERSION").exists(), "a copy was begun");
    volume.free()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// Kills the keeper of a node without data while it copies.
async fn interrupt_a_copy(node: &ClusterNode) -> Result<()> {
    node.stop_keeper().await?;
    remove(&node.pgdata())?;
    node.start_keeper()?;
    let begun = node.pgdata().join("base");
    eventually_every(Duration::from_millis(1), "a copy", DEADLINE, async || {
        Ok(if begun.exists() { Ok(()) } else { Err("nothing".to_owned()) })
    })
    .await?;
    node.kill_keeper()
}

/// A separate WAL directory blocks a new copy. It belongs to the node and is removed, whether the data directory is
/// complete, incomplete or missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_wal_elsewhere() -> Result<()> {
    let cluster =
        TestCluster::builder().nodes(1).wal_on_volume(ROOMY).nodes(1).wal_on_volume(ROOMY);
    let cluster = cluster.start().await?;
    let workload = cluster.workload().await?;
    for lost in ["everything", "a keeper", "data"] {
        let node = match lost {
            "data" => cluster.primary().await?,
            _ => *cluster.standbys().await?.first().context("no standby")?,
        };
        match lost {
            "everything" => {
                node.stop_keeper().await?;
                remove(&node.pgdata())?;
            }
            "a keeper" => interrupt_a_copy(node).await?,
            _ => {
                node.kill_both()?;
                fs::write(node.pgdata().join("backup_label"), "nonsense")?;
            }
        }
        let directory = node.pgdata_inode().ok();
        node.start_keeper()?;
        let what = format!("a new copy, since {lost} was lost");
        eventually(&what, DEADLINE, async || {
            let copied = node.pgdata_inode().ok().filter(|inode| Some(*inode) != directory);
            Ok(copied.map(drop).ok_or_else(|| "none yet".to_owned()))
        })
        .await?;
        cluster.settled().await?;
        let (link, wal) = (node.pgdata().join("pg_wal"), node.volume()?.dir().join("wal"));
        ensure!(fs::canonicalize(link)? == wal, "its WAL is elsewhere");
    }
    cluster.checks().expecting("backup_label", "it is damaged").of(workload).await?;
    Ok(())
}

/// The start has already removed the lock file, by which the keeper recognizes its crashed server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_start_after_a_crash_keeps_the_log_proved() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let failures = |log: &str| log.matches("start as a standby failed").count();
    for is_watched in [false, true] {
        let before = failures(&standby.keeper_log()?);
        standby.freeze_keeper()?;
        let obstacle = standby.pgdata().join("standby.signal");
        fs::remove_file(&obstacle)?;
        fs::create_dir(&obstacle)?;
        if is_watched {
            // The children outlive their postmaster.
            standby.freeze_postgres()?;
            standby.kill_postmaster()?;
            standby.thaw_keeper()?;
        } else {
            standby.kill_all()?;
            standby.start_keeper()?;
        }
        eventually("a failed start", DEADLINE, async || {
            let log = standby.keeper_log()?;
            Ok(if failures(&log) > before { Ok(()) } else { Err(log) })
        })
        .await?;
        standby.kill_keeper()?;
        fs::remove_dir(&obstacle)?;
        standby.start_keeper()?;
        cluster.settled().await?;
    }
    ensure!(!standby.keeper_log()?.contains("ran here without the keeper"));
    cluster.checks().logs_only()
}
