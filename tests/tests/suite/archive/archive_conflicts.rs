//! Conflicts in the archive, with the real pgBackRest: a different file of the same name, a repository that cannot be
//! read, and a running backup. Archiving continues, and no file is replaced.

use crate::archive::complete_archive::{backed_up, fill, gate, has_all, warns};
use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, HealthLevel, PhaseKind};
use std::fs;
use tests::harness::programs::with_script;
use tests::harness::repository::{ArchiveDirectory, BackupRepository, is_segment};
use tests::harness::sandbox::give_to_postgres;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster, binaries};

async fn archived_by(repository: &BackupRepository, nodes: usize) -> Result<TestCluster> {
    let mut builder = TestCluster::builder();
    for number in 1..=nodes {
        builder = builder.node(repository.options(number)?);
    }
    let order: Vec<_> = (1..=nodes).collect();
    let cluster = builder.starting(&order).start().await?;
    backed_up(repository, cluster.primary().await?, 1).await?;
    Ok(cluster)
}

fn is_primary(status: &GroupStatus, node: &ClusterNode) -> bool {
    let is_named = status.primary.as_ref().is_some_and(|name| name.as_str() == node.name());
    is_named && status.phase == PhaseKind::Serving
}

/// Writes a record that reaches all standbys; returns its segment.
async fn write_everywhere(primary: &ClusterNode) -> Result<String> {
    let sql = primary.sql().await?;
    sql.run("select pg_logical_emit_message(true, 'test', 'a record')").await?;
    eventually("standbys that have all", DEADLINE, async || {
        let behind =
            "select count(*) from pg_stat_replication where flush_lsn < pg_current_wal_lsn()";
        let behind: i64 = sql.value(behind, &[]).await?;
        Ok(if behind == 0 { Ok(()) } else { Err(format!("{behind} are behind")) })
    })
    .await?;
    sql.value("select pg_walfile_name(pg_current_wal_lsn())", &[]).await
}

/// Two promotions leave a timeline within the same segment, the second with accepted loss. Each has a partial segment
/// with different content: the first one stays, and archiving continues.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_partial_segment_does_not_stop_the_archive() -> Result<()> {
    let repository = BackupRepository::new()?;
    let cluster = archived_by(&repository, 3).await?;
    cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
    cluster.settled().await?;
    let first = cluster.primary().await?;
    let partial = format!("{}.partial", write_everywhere(first).await?);
    let last = cluster.standbys().await?.into_iter().next_back().context("no standby")?;
    last.kill_all()?;
    cluster.settled().await?;
    write_everywhere(first).await?;
    first.kill_all()?;
    let another = |status: &GroupStatus| status.writable && !is_primary(status, first);
    cluster.wait_until("another primary", another).await?;
    let second = cluster.primary().await?;
    has_all("the partial segment", || repository.files(), std::slice::from_ref(&partial)).await?;
    second.kill_all()?;
    last.start_keeper()?;
    cluster.wait_for_node(last.name(), "heard", |node| node.health == HealthLevel::Ok).await?;
    let accepted = cluster.pgtandem(&["failover", "--allow-data-loss", "--fenced", "--no-wait"]);
    ensure!(accepted.await?.code == 0, "refused");
    cluster.wait_until("a third primary", |status| is_primary(status, last)).await?;
    let own = last.dir().join(&partial);
    fs::copy(last.pgdata().join("pg_wal").join(&partial), &own)?;
    give_to_postgres(&own)?;
    has_all("the next segments", || repository.files(), &fill(last, 2).await?).await?;
    // PostgreSQL may have tried before, while the node was not confirmed yet.
    gate(last, &["wal-push", &own.display().to_string()], 0).await?;
    eventually("a line in the keeper's log", DEADLINE, async || {
        let is_logged = last.keeper_log()?.contains(".partial was not archived and is skipped");
        Ok(if is_logged { Ok(()) } else { Err(String::new()) })
    })
    .await?;
    cluster.checks().accepting_loss().logs_only()
}

/// The WAL stream of a slow clone runs past the end of its backup, into a segment that the primary still writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_segment_of_a_clone_is_archived_as_partial() -> Result<()> {
    let real = binaries::postgres("pg_basebackup")?;
    let script = format!(
        r#"#!/bin/sh
'{}' "$@" || exit
while [ $# -gt 1 ] && [ "$1" != -D ]; do shift; done
[ "$1" = -D ] && cd "$2/pg_wal" || exit 0
last=$(ls | grep -E '^[0-9A-F]{{24}}$' | tail -n 1)
truncate --reference "$last" "$(printf 0000000100000000%08X $((0x${{last#0000000100000000}} + 1)))"
"#,
        real.display()
    );
    let bin_dir = Some(with_script(&real.with_file_name(""), "pg_basebackup", &script)?);
    let archive = ArchiveDirectory::new()?;
    let builder = TestCluster::builder().node(archive.options());
    let builder = builder.node(NodeOptions { bin_dir, ..archive.options() });
    let cluster = builder.starting(&[1, 2]).start().await?;
    let first = cluster.primary().await?;
    let partial = format!("{}.partial", write_everywhere(first).await?);
    first.kill_all()?;
    has_all("the partial segment", || archive.files(), &[partial]).await?;
    cluster.checks().logs_only()
}

/// pgBackRest ends with "not there" if the second repository lacks a file and the first cannot be read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absence_is_not_believed_while_a_repository_cannot_be_read() -> Result<()> {
    let repository = BackupRepository::double()?;
    let cluster = archived_by(&repository, 1).await?;
    let node = cluster.primary().await?;
    let stored = has_all("a segment", || repository.files(), &fill(node, 1).await?).await?;
    let stored = stored.iter().find(|name| is_segment(name)).context("no segment")?;
    let absent = "0000000100000000000000FF";
    let path = node.dir().join("fetched").display().to_string();
    gate(node, &["wal-get", absent, &path], 1).await?;
    repository.break_for(node.name())?;
    gate(node, &["wal-get", absent, &path], 7).await?;
    gate(node, &["wal-get", stored, &path], 0).await?;
    repository.mend(node.name())?;
    gate(node, &["wal-get", absent, &path], 1).await?;
    cluster.checks().logs_only()
}

/// A backup may take hours, but a restore must find the newest timeline meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_files_do_not_wait_for_a_backup() -> Result<()> {
    let repository = BackupRepository::new()?;
    let cluster = archived_by(&repository, 2).await?;
    let new = cluster.standbys().await?.into_iter().next().context("no standby")?;
    let lock = repository.backup_lock(new.name())?;
    let workload = cluster.workload().await?;
    cluster.perform(&["switchover"]).await?;
    cluster.settled().await?;
    warns(&cluster, new, "the backup after the promotion").await?;
    let histories = [2, 3].map(|timeline| format!("{timeline:08X}.history"));
    has_all("the history files", || repository.files(), &histories).await?;
    ensure!(repository.backups(new)?.len() == 1, "the backup was not held up");
    drop(lock);
    backed_up(&repository, new, 2).await?;
    cluster.verdict(workload).await.map(drop)
}

/// pgBackRest itself would replace the file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_history_file_is_replaced() -> Result<()> {
    let repository = BackupRepository::new()?;
    let cluster = archived_by(&repository, 2).await?;
    // A promotion avoids the number of a file that a keeper has seen, so the other one appears afterwards.
    repository.break_for("node2")?;
    let workload = cluster.workload().await?;
    cluster.perform(&["switchover", "node2"]).await?;
    cluster.settled().await?;
    let new = cluster.primary().await?;
    let other = repository.history_file(3)?;
    fs::write(&other, "1\t0/1\tanother history\n")?;
    repository.mend("node2")?;
    warns(&cluster, new, "different contents").await?;
    ensure!(fs::read_to_string(&other)?.contains("another"), "it was replaced");
    fs::remove_file(&other)?;
    has_all("the next segment", || repository.files(), &fill(new, 1).await?).await?;
    let own = fs::read_to_string(new.pgdata().join("pg_wal/00000003.history"))?;
    ensure!(fs::read_to_string(&other)? == own, "not its own history");
    cluster.verdict(workload).await.map(drop)
}

/// PostgreSQL does not archive history files from before archiving was enabled. A restore to a later time needs them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_that_begins_late_has_all_history_files() -> Result<()> {
    let repository = BackupRepository::new()?;
    let file = tempfile::NamedTempFile::new()?;
    let arguments = vec!["--config".to_owned(), file.path().display().to_string()];
    let options = NodeOptions { arguments, ..NodeOptions::default() };
    let builder = TestCluster::builder().node(options.clone()).node(options);
    let cluster = builder.starting(&[1, 2]).start().await?;
    let workload = cluster.workload().await?;
    cluster.perform(&["switchover"]).await?;
    cluster.settled().await?;

    for node in cluster.nodes() {
        repository.mend(node.name())?;
    }
    let archive = repository.options(1)?.arguments;
    let settings = archive.chunks(2).filter_map(|pair| match pair {
        [key, value] => Some(format!("{} = \"{value}\"\n", key.trim_start_matches('-'))),
        _ => None,
    });
    fs::write(file.path(), settings.collect::<String>())?;
    for node in cluster.nodes() {
        node.stop_keeper().await?;
    }
    for node in cluster.nodes() {
        node.start_keeper()?;
    }
    cluster.settled().await?;
    backed_up(&repository, cluster.primary().await?, 1).await?;
    let histories = [2, 3].map(|timeline| format!("{timeline:08X}.history"));
    has_all("the history files", || repository.files(), &histories).await?;
    let third = repository.history_file(3)?;
    for node in cluster.nodes() {
        let own = fs::read(node.pgdata().join("pg_wal/00000003.history"))?;
        ensure!(fs::read(&third)? == own, "{} has another history of timeline 3", node.name());
    }
    cluster.verdict(workload).await.map(drop)
}
