//! Nodes with different WAL: an old primary with more than the others, and a candidate with less.

use anyhow::{Context as _, Result, ensure};
use postgres::children::{ChildRole, ServerChild};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tests::harness::cluster::node_of;
use tests::harness::process::{is_alive, signal, working_in};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};
use tokio::task::JoinHandle;

const EXTRA: &str =
    "set synchronous_commit = local; insert into extra select generate_series(1, 1000)";

/// Writes rows that only this primary has, and kills it.
pub async fn die_with_extra_rows(primary: &ClusterNode) -> Result<()> {
    let sql = primary.sql().await?;
    sql.run("create table extra (id int)").await?;
    primary.hold_wal_back(None).await?;
    sql.run(EXTRA).await?;
    primary.kill_all()
}

/// The same, and removes all WAL that the primary does not need to start, including the segment of the fork.
async fn die_without_the_wal_for_a_rewind(primary: &ClusterNode) -> Result<()> {
    let sql = primary.sql().await?;
    sql.run("create table extra (id int)").await?;
    primary.hold_wal_back(None).await?;
    sql.run(EXTRA).await?;
    sql.run("select pg_switch_wal(); checkpoint").await?;
    let oldest: String =
        sql.value("select redo_wal_file from pg_control_checkpoint()", &[]).await?;
    primary.kill_all()?;
    primary.remove_wal_before(&oldest)
}

async fn extra_rows(node: &ClusterNode) -> Result<i64> {
    node.sql().await?.value("select count(*) from extra", &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_primary_with_extra_rows_is_rewound() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    let log = old.log_in_pgdata("why it died")?;
    die_with_extra_rows(old).await?;
    cluster.settled().await?;
    workload.goes_on().await?;
    let directory = old.pgdata_inode()?;
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(old.pgdata_inode()? == directory, "it was copied, not rewound");
    ensure!(fs::read_to_string(log)? == "why it died");
    ensure!(extra_rows(old).await? == 0, "unacknowledged rows were kept");
    crate::operations::in_force::has_event(&cluster, "its files are kept in").await?;
    let discarded = old.pgdata().with_extension("pgtandem-discarded");
    let kept = fs::read_dir(discarded)?.next().context("no WAL is kept")??.path();
    let segment = fs::read_dir(kept)?.next().context("no segment is kept")??;
    let dump = tests::harness::scratch::as_postgres("pg_waldump")?.arg(segment.path()).output()?;
    ensure!(String::from_utf8_lossy(&dump.stdout).contains("COMMIT"), "{dump:?}");
    cluster.verdict(workload).await?;
    Ok(())
}

/// The verdict rejects a rewind that fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_dies_before_its_first_checkpoint_returns() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let brief = *cluster.standbys().await?.first().context("no standby")?;
    let children = ServerChild::all(brief.postmaster()?).await;
    let checkpointer = children.iter().find(|child| child.role == ChildRole::Checkpointer);
    signal(checkpointer.context("no checkpointer")?.pid, Signal::STOP)?;
    cluster.perform(&["switchover", brief.name()]).await?;
    cluster.settled().await?;
    die_with_extra_rows(brief).await?;
    cluster.settled().await?;
    brief.start_keeper()?;
    cluster.settled().await?;
    ensure!(extra_rows(brief).await? == 0, "unacknowledged rows were kept");
    cluster.verdict(workload).await.map(drop)
}

/// The new primary no longer has the WAL that was written during that checkpoint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_whose_last_checkpoint_spans_segments_is_rewound() -> Result<()> {
    const SWITCH: &str = "select pg_logical_emit_message(true, '', ''), pg_switch_wal()";
    // With this option, a small database is not copied because that would be faster.
    let arguments = vec!["--max-rate=1000M".to_owned()];
    let node = NodeOptions { arguments, ..NodeOptions::default() };
    let cluster = TestCluster::builder().node(node.clone()).node(node).start().await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    let (sql, backup) = (old.sql().await?, old.sql().await?);
    sql.run("create table dirty as select generate_series(1, 100000)").await?;
    let meanwhile = async {
        let spreads = "select exists (select from pg_stat_activity \
                       where wait_event = 'CheckpointWriteDelay')";
        sql.wait_until(spreads).await?;
        sql.run(&[SWITCH; 2].join(";")).await?;
        sql.run("alter system set checkpoint_completion_target = 0").await?;
        sql.run("select pg_reload_conf()").await
    };
    tokio::try_join!(backup.run("select pg_backup_start('spread')"), meanwhile)?;
    drop(backup);
    let first: String = sql.value("select redo_wal_file from pg_control_checkpoint()", &[]).await?;
    sql.run(&[SWITCH; 5].join(";")).await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let kept = "select restart_lsn from pg_replication_slots";
    let end = cluster.wal_end().await?;
    standby.sql().await?.wait_until(&format!("select '{end}' <= all ({kept})")).await?;
    die_with_extra_rows(old).await?;
    cluster.settled().await?;
    let new = cluster.primary().await?;
    eventually("the removal of the segment", DEADLINE, async || {
        new.sql().await?.run("checkpoint").await?;
        Ok(if new.pgdata().join("pg_wal").join(&first).exists() {
            Err(first.clone())
        } else {
            Ok(())
        })
    })
    .await?;
    let directory = old.pgdata_inode()?;
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(old.pgdata_inode()? == directory, "it was copied, not rewound");
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_cannot_be_rewound_is_copied_and_kept_until_then() -> Result<()> {
    let die = async |old: &ClusterNode| die_without_the_wal_for_a_rewind(old).await;
    is_copied_after("rewind failed: a checkpoint after the fork", die).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_cannot_even_start_is_copied_and_kept_until_then() -> Result<()> {
    is_copied_after("rewind failed", async |old| {
        die_with_extra_rows(old).await?;
        // Higher than all names of WAL files.
        old.remove_wal_before("F")
    })
    .await
}

async fn is_copied_after(
    warning: &'static str,
    die: impl AsyncFn(&ClusterNode) -> Result<()>,
) -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    die(old).await?;
    cluster.settled().await?;
    workload.goes_on().await?;
    let directory = old.pgdata_inode()?;
    let watch = CopyWatch::start(old)?;
    old.start_keeper()?;
    cluster.settled().await?;
    watch.finish().await?;
    ensure!(old.pgdata_inode()? != directory, "it was not copied");
    ensure!(extra_rows(old).await? == 0, "unacknowledged rows were kept");
    let checks = cluster.checks();
    let checks =
        checks.expecting_damage("could not locate a valid checkpoint", "the test removed its WAL");
    checks.expecting(warning, "the test removed its WAL").of(workload).await?;
    Ok(())
}

/// Makes the primary remove WAL that a standby still needs, by its slot and its settings.
pub async fn forget_wal(primary: &ClusterNode) -> Result<()> {
    let sql = primary.sql().await?;
    // Separate statements, since ALTER SYSTEM cannot run in a transaction.
    sql.run("alter system set wal_keep_size = 0").await?;
    sql.run("alter system set max_slot_wal_keep_size = 0").await?;
    sql.run("select pg_reload_conf()").await?;
    eventually("slots that are lost", DEADLINE, async || {
        sql.run("select pg_switch_wal()").await?;
        sql.run("checkpoint").await?;
        let kept: i64 = sql.value(KEPT, &[]).await?;
        Ok(if kept == 0 { Ok(()) } else { Err(format!("{kept} slots keep WAL")) })
    })
    .await
}

/// Admission slots of unavailable standbys.
const KEPT: &str = "select count(*) from pg_replication_slots \
    where not active and wal_status <> 'lost' and slot_name ~ '^pgtandem_[0-9]+_[0-9]+$'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_for_which_no_wal_was_kept_is_copied() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let directory = standby.pgdata_inode()?;
    standby.kill_all()?;
    workload.goes_on().await?;
    forget_wal(cluster.primary().await?).await?;
    standby.start_keeper()?;
    cluster.settled().await?;
    ensure!(standby.pgdata_inode()? != directory, "it was not copied");
    cluster.verdict(workload).await?;
    Ok(())
}

/// Checks continually that the old copy exists until the new one is complete and in its place.
struct CopyWatch {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Result<()>>,
}

impl CopyWatch {
    fn start(node: &ClusterNode) -> Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, old) = (Arc::clone(&stop), node.pgdata_inode()?);
        let (dir, pgdata) = (node.dir().to_owned(), node.pgdata());
        // The keeper renames the directory.
        let held = fs::File::open(&pgdata)?;
        let task = tokio::task::spawn_blocking(move || {
            while !stopped.load(Ordering::Relaxed) {
                // The order matters: the old copy may be removed once the new one is in its place.
                let copying = working_in(&dir).into_iter().any(|pid| {
                    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
                    name.trim_end() == "pg_basebackup" && is_alive(pid)
                });
                let kept = held.metadata()?.nlink() > 0;
                let replaced = fs::metadata(&pgdata).is_ok_and(|meta| meta.ino() != old);
                ensure!(kept || replaced, "the old copy was removed before there was a new one");
                ensure!(kept || !copying, "the old copy was removed while the new one was made");
                std::thread::sleep(Duration::from_millis(2));
            }
            Ok(())
        });
        Ok(Self { stop, task })
    }

    async fn finish(mut self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        (&mut self.task).await?
    }
}

impl Drop for CopyWatch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// The candidate lacks WAL that the other standby, which has priority 0, has acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_that_is_behind_fetches_from_a_peer() -> Result<()> {
    let zero = NodeOptions { candidate_priority: Some(0), ..NodeOptions::default() };
    let builder = TestCluster::builder().nodes(2).node(zero).starting(&[1]);
    let cluster = builder.start().await?;
    cluster.start_keepers(&["node2", "node3"])?;
    let status = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let candidate = node_of(&status, "node2").map(|node| node.application_name.clone());
    let newest = cluster.monitor().newest_event().await?;
    let old = cluster.node("node1")?;
    old.hold_wal_back(candidate.as_deref()).await?;
    workload.acknowledges(50).await?;
    old.kill_all()?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() == "node2"));
    let events = cluster.monitor().events(newest).await?;
    let fetched = |event: &shared::event::GroupEvent| event.to.as_deref() == Some("forwarding");
    ensure!(events.iter().any(fetched), "node2 was not behind: {events:?}");
    workload.goes_on().await?;
    old.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// Each candidate has only the history file of a lost primary. The first fetches WAL beyond that fork, and the log of the
/// second ends before it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_gives_up_a_timeline_that_it_has_not_reached() -> Result<()> {
    let zero = NodeOptions { candidate_priority: Some(0), ..NodeOptions::default() };
    let cluster = TestCluster::builder().nodes(2).node(zero).starting(&[1]).start().await?;
    cluster.start_keepers(&["node2", "node3"])?;
    let status = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let [first, second, _] = cluster.nodes() else { anyhow::bail!("not three nodes") };
    let history =
        |node: &ClusterNode, id: u32| node.pgdata().join(format!("pg_wal/{id:08X}.history"));
    let candidate = node_of(&status, "node2").map(|node| node.application_name.clone());
    first.hold_wal_back(candidate.as_deref()).await?;
    workload.goes_on().await?;
    let fork: String =
        first.sql().await?.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
    fs::write(history(second, 2), format!("1\t{fork}\tlost\n"))?;
    workload.goes_on().await?;
    first.kill_all()?;
    cluster.settled().await?;
    let third = fs::read_to_string(history(second, 3))?;
    ensure!(!third.contains("lost"), "{third}");

    first.start_keeper()?;
    cluster.settled().await?;
    fs::write(history(first, 4), format!("{third}3\tFF/0\tlost\n"))?;
    cluster.perform(&["switchover", "node1"]).await?;
    let fifth = fs::read_to_string(history(first, 5))?;
    ensure!(!fifth.contains("lost"), "{fifth}");
    cluster.settled().await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_database_with_much_wal_is_copied_instead() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let old = cluster.primary().await?;
    die_with_extra_rows(old).await?;
    cluster.settled().await?;
    let sql = cluster.primary().await?.sql().await?;
    for _ in 0..10 {
        sql.run("select pg_logical_emit_message(true, '', ''), pg_switch_wal()").await?;
    }
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(old.keeper_log()?.contains("a new copy is faster") && extra_rows(old).await? == 0);
    cluster.verdict(workload).await.map(drop)
}
