//! `pgtandem restore`, and new groups from an archive.

use crate::archive::backup_commands::{fails, listed, with_backup};
use crate::archive::complete_archive::{fill, has_all};
use crate::data::set_back::warns;
use crate::two_sites::site_turns::write;
use crate::two_sites::sites::have_rows;
use anyhow::{Result, ensure};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Instant;
use tests::harness::repository::{ArchiveDirectory, BackupRepository};
use tests::harness::scratch::run;
use tests::harness::verdict::read_rows;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{NodeOptions, TestCluster};

/// Writes ten rows, and returns a time after them that the first backup can reach.
pub async fn rows_and_time(cluster: &TestCluster, from: i32) -> Result<String> {
    let sql = cluster.primary().await?.sql().await?;
    sql.run("create table if not exists t1 (id int)").await?;
    write(cluster, from).await?;
    let earliest = listed(cluster).await?.status.restorable_from.unwrap_or_default();
    sql.wait_until(&format!("select clock_timestamp() > '{earliest}'")).await?;
    sql.value("select clock_timestamp()::text", &[]).await
}

pub async fn restore_to(cluster: &TestCluster, time: &str) -> Result<()> {
    cluster.perform(&["restore", "--to-time", time, "--yes"]).await?;
    cluster.settled().await.map(drop)
}

/// The target is on an earlier timeline, and before a rotation of the passwords.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn to_a_time_under_load() -> Result<()> {
    let repository = BackupRepository::new()?;
    let cluster = with_backup(&repository, 2).await?;
    let workload = cluster.workload().await?;
    rows_and_time(&cluster, 1).await?;
    workload.acknowledges(20).await?;
    let sql = cluster.primary().await?.sql().await?;
    sql.run("begin; lock ledger").await?;
    let (expected, time) =
        (read_rows(&sql).await?, sql.value::<String>("select clock_timestamp()::text", &[]).await?);
    sql.run("commit; drop table t1").await?;
    cluster.perform(&["switchover"]).await?;
    ensure!(cluster.pgtandem(&["passwords", "rotate"]).await?.code == 0);

    let began = Instant::now();
    ensure!(cluster.refused(&["restore", "--to-time", &time]).await? == "not_confirmed");
    fails(&cluster, &["restore", "--to-time", "2020-01-01 00:00Z", "--dry-run"], "no_backup")
        .await?;
    cluster.perform(&["restore", "--to-time", &time, "--dry-run"]).await?;
    let before = cluster
        .perform(&["restore", "--to-time", &time, "--yes"])
        .await?
        .timeline
        .unwrap_or_default();
    have_rows(&cluster, 10).await?;
    let events = cluster.monitor().events(0).await?;
    ensure!(events.iter().any(|event| event.reason.contains("gives up all later commits")));
    workload.goes_on().await?;
    let history = cluster.checks().accepting_loss().of(workload).await?;
    let mut found = read_rows(&cluster.primary().await?.sql().await?).await?;
    for attempt in history.attempts().iter().filter(|attempt| attempt.ended > began) {
        if attempt.acknowledged_by().is_none_or(|reign| reign.timeline >= before.0) {
            found.remove(&(attempt.writer, attempt.id));
        }
    }
    ensure!(found == expected, "{} rows in place of {}", found.len(), expected.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forth_and_back_with_a_tablespace() -> Result<()> {
    let repository = BackupRepository::new()?;
    let builder = TestCluster::builder().untraced().node(repository.options(1)?);
    let cluster = builder.wal_on_volume(600).start().await?;
    cluster.backed_up().await?;
    let (node, place) = (cluster.primary().await?, cluster.sandbox().dir("space")?);
    let sql = node.sql().await?;
    sql.run(&format!("create tablespace there location '{}'", place.display())).await?;
    sql.run("create table t1 (id int) tablespace there").await?;
    fails(&cluster, &["backup", "verify"], "take a new backup").await?;
    cluster.perform(&["backup", "now"]).await?;
    write(&cluster, 1).await?;
    sql.run("select pg_create_restore_point('ten rows')").await?;
    sql.wait_until(&format!(
        "select now() > '{}'",
        listed(&cluster).await?.status.last_backup_at.unwrap_or_default()
    ))
    .await?;
    let twenty = rows_and_time(&cluster, 11).await?;
    fails(&cluster, &["restore", "--to-lsn", "FF/0", "--yes"], "has not found FF/0").await?;
    write(&cluster, 21).await?;
    have_rows(&cluster, 30).await?;

    cluster.perform(&["restore", "--to-name", "ten rows", "--yes"]).await?;
    have_rows(&cluster, 10).await?;
    restore_to(&cluster, &twenty).await?;
    have_rows(&cluster, 20).await?;
    cluster.backed_up().await?;

    node.kill_all()?;
    fs::remove_dir_all(node.pgdata())?;
    node.start_keeper()?;
    cluster
        .wait_until("the loss", |it| it.nodes.iter().all(|node| node.system_identifier.is_none()))
        .await?;
    let warnings = cluster.monitor().status().await?.warnings;
    ensure!(warnings.iter().any(|text| text.contains("--to-latest")), "{warnings:?}");
    cluster.perform(&["restore", "--to-latest", "--yes"]).await?;
    have_rows(&cluster, 20).await?;
    ensure!(fs::read_dir(place)?.count() == 1 && node.pgdata().join("pg_wal").is_symlink());
    cluster.checks().without_workload().await
}

/// The keeper waits for the archive between the stop of the primary and the exchange of its data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_is_lost_before_its_copy_is_elected() -> Result<()> {
    let archive = ArchiveDirectory::new()?;
    let options = archive.options_with_backups()?;
    let cluster =
        TestCluster::builder().untraced().node(options.clone()).node(options).start().await?;
    cluster.backed_up().await?;
    let (time, primary) = (rows_and_time(&cluster, 1).await?, cluster.primary().await?);
    let workload = cluster.workload().await?;
    archive.hold("restore get")?;
    let interrupt = async {
        archive.holds_a_call().await?;
        archive.hold("push 0")?;
        cluster
            .wait_for_node(primary.name(), "the drained primary", |it| {
                it.goal_state == shared::state::NodeState::Demoted
            })
            .await?;
        fails(&cluster, &["cancel"], "too_late").await?;
        primary.kill_all()?;
        archive.release()
    };
    let arguments = ["restore", "--to-time", &time, "--yes"];
    tokio::try_join!(fails(&cluster, &arguments, "with the data as before"), interrupt)?;
    primary.start_keeper()?;
    let copy = primary.pgdata().with_extension("pgtandem-restore");
    cluster.wait_until("the removal of the copy", |_| !copy.exists()).await?;
    ensure!(!primary.keeper_log()?.contains("install the restored copy"));
    cluster.verdict(workload).await.map(drop)
}

/// C46 (A1): a restored copy gets a monitor of its own, and the archive options of its source. It stores its timeline
/// and a backup. The next restore has the copy's rows. Prevented by the archive's owner.
///
/// The second group reaches the archive of the first one through another configuration file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_does_not_write_to_the_archive_of_its_source() -> Result<()> {
    let repository = BackupRepository::new()?;
    let source = with_backup(&repository, 1).await?;
    ensure!(source.pgtandem(&["config", "set", "work_mem=7MB"]).await?.code == 0);
    source.perform(&["backup", "now"]).await?;
    rows_and_time(&source, 1).await?;
    let names = fill(source.primary().await?, 1).await?;
    let before = has_all("the rows", || repository.files(), &names).await?;

    let mut options = repository.options(2)?;
    let restores = repository.options(1)?.arguments.into_iter();
    options.arguments.extend(restores.map(|word| word.replace("--pgbackrest", "--restore")));
    let copy = TestCluster::builder().untraced().node(options).start().await?;
    have_rows(&copy, 10).await?;
    let primary = copy.primary().await?;
    ensure!(primary.sql().await?.value::<String>("show work_mem", &[]).await? == "7MB");
    let names = fill(primary, 1).await?;
    warns(copy.monitor(), "belongs to another cluster").await?;
    fails(&copy, &["backup", "now"], "belongs to another cluster").await?;
    ensure!(repository.files()? == before);

    source.primary().await?.stop_keeper().await?;
    let lock = repository.backup_lock("node2")?;
    let another_process = async {
        let waits = || {
            Ok::<_, anyhow::Error>(
                primary.keeper_log()?.matches("waits for another process").count(),
            )
        };
        let before = waits()?;
        eventually("further attempts", DEADLINE, async || {
            Ok((waits()? > before + 2).then_some(()).ok_or_else(|| "fewer".to_owned()))
        })
        .await?;
        drop(lock);
        Ok(())
    };
    tokio::try_join!(copy.perform(&["accept", "archive"]), another_process)?;
    has_all("the WAL of the new owner", || repository.files(), &names).await?;
    source.pass()?;
    copy.checks().without_workload().await
}

/// With archive commands. The random histories do the same with pgBackRest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_gets_the_rows_of_a_time_that_was_given_up() -> Result<()> {
    let archive = ArchiveDirectory::new()?;
    let options = archive.options_with_backups()?;
    let source = TestCluster::builder().untraced().node(options).start().await?;
    source.backed_up().await?;
    // The backup after the restore replaces this one.
    let mut copy = Command::new("cp");
    copy.arg("-a").args(["base", "first"].map(|name| archive.path().join(name)));
    run(copy)?;
    let early = rows_and_time(&source, 1).await?;
    let late = rows_and_time(&source, 11).await?;
    write(&source, 21).await?;
    restore_to(&source, &early).await?;
    source.backed_up().await?;
    has_all("the restores", || archive.files(), &["pgtandem.beat.restores".to_owned()]).await?;
    source.pass()?;

    fs::remove_dir_all(archive.path().join("base"))?;
    fs::rename(archive.path().join("first"), archive.path().join("base"))?;
    let arguments = [archive.source(), vec![format!("--restore-to-time={late}")]].concat();
    let options = NodeOptions { arguments, ..NodeOptions::default() };
    let new = TestCluster::builder().untraced().node(options).prepare()?;
    new.monitor().start()?;
    new.monitor().ready().await?;
    // An error of the archive does not mean that there was no restore.
    let (node, restores) = (new.node("node1")?, archive.path().join("pgtandem.beat.restores"));
    let readable = fs::metadata(&restores)?.permissions();
    fs::set_permissions(&restores, fs::Permissions::from_mode(0o000))?;
    node.start_keeper()?;
    let has_failed = |_: &_| {
        node.keeper_log().is_ok_and(|it| it.contains("cannot fetch pgtandem.beat.restores"))
    };
    new.wait_until("the failed attempt", has_failed).await?;
    node.stop_keeper().await?;
    fs::set_permissions(&restores, readable)?;
    new.start_nodes().await?;
    have_rows(&new, 20).await?;
    new.pass()
}

/// The last segment is archived by the stop of the only node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_was_restored_by_hand_is_adopted() -> Result<()> {
    let repository = BackupRepository::new()?;
    let source = with_backup(&repository, 1).await?;
    rows_and_time(&source, 1).await?;
    let old = source.primary().await?;
    old.stop_keeper().await?;
    fs::rename(old.state_dir(), old.dir().join("lost"))?;
    let restored = repository.restored(old)?;
    let sql = restored.sql().await?;
    sql.wait_until("select not pg_is_in_recovery()").await?;
    let dir: String = sql.value("show data_directory", &[]).await?;
    drop(restored);

    let new = TestCluster::builder()
        .untraced()
        .node(NodeOptions::default())
        .starting(&[])
        .start()
        .await?;
    fs::rename(dir, new.node("node1")?.pgdata())?;
    new.start_keepers(&["node1"])?;
    write(&new, 11).await?;
    have_rows(&new, 20).await?;
    source.pass()?;
    new.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wal_that_the_archive_rejects_is_kept() -> Result<()> {
    let archive = ArchiveDirectory::new()?;
    let builder = TestCluster::builder().untraced().node(archive.options_with_backups()?);
    let cluster = builder.start().await?;
    cluster.backed_up().await?;
    let (time, node) = (rows_and_time(&cluster, 1).await?, cluster.primary().await?);
    ensure!(cluster.pgtandem(&["config", "set", "max_connections=60"]).await?.code == 0);
    archive.hold("restore get")?;
    let reject = async {
        archive.holds_a_call().await?;
        archive.answer("push 0", 7)?;
        archive.release()
    };
    tokio::try_join!(restore_to(&cluster, &time), reject)?;
    ensure!(fs::read_dir(node.pgdata().with_extension("pgtandem-unarchived"))?.count() == 1);
    ensure!(node.sql().await?.value::<String>("show max_connections", &[]).await? == "60");
    cluster.checks().logs_only()
}
