//! What waits for the archive, and `pgtandem accept gap`.

use crate::archive::backup_commands::{fails, listed, with_backup};
use crate::archive::complete_archive::{fill, has_all, nothing_waits};
use crate::archive::restores::{restore_to, rows_and_time};
use crate::data::set_back::warns;
use anyhow::{Result, ensure};
use shared::api::{BackupStatus, GroupStatus};
use tests::harness::TestCluster;
use tests::harness::repository::{ArchiveDirectory, BackupRepository};

async fn shows(
    cluster: &TestCluster,
    what: &str,
    holds: impl Fn(&BackupStatus) -> bool,
) -> Result<()> {
    cluster
        .wait_until(what, |it: &GroupStatus| it.backups.as_deref().is_some_and(&holds))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accepted_gap_frees_the_disks_and_ends_with_a_backup() -> Result<()> {
    let repository = BackupRepository::new()?.compact("");
    let cluster = with_backup(&repository, 2).await?;
    let primary = cluster.primary().await?;
    let sql = primary.sql().await?;
    ensure!(sql.value::<String>("show archive_timeout", &[]).await? == "1min");
    cluster.perform(&["accept", "gap"]).await?;
    ensure!(listed(&cluster).await?.status.gap.is_none(), "archiving works");
    repository.unmount()?;
    fill(primary, 3).await?;
    shows(&cluster, "a waiting commit", |it| it.unarchived_commit_ms > Some(1000)).await?;
    ensure!(
        cluster.monitor().metrics().await?.sum("node_unarchived_commit_seconds", "") > Some(0.0)
    );
    warns(cluster.monitor(), "fills the disk in about").await?;
    cluster.perform(&["accept", "gap"]).await?;
    nothing_waits(&cluster).await?;
    sql.run("select 'no restart'").await?;
    cluster.perform(&["switchover"]).await?;
    fill(cluster.primary().await?, 2).await?;
    warns(cluster.monitor(), "WAL is discarded since").await?;
    let back = Some(chrono::Utc::now());
    repository.mount()?;
    shows(&cluster, "a span after the gap", |it| {
        it.restorable_from > back && it.gap.is_some_and(|gap| gap.ended_at > back)
    })
    .await?;
    shows(&cluster, "no waiting commit", |it| it.unarchived_commit_ms.is_none()).await?;
    cluster.perform(&["backup", "verify"]).await?;
    nothing_waits(&cluster).await?;
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_repository_is_replaced_by_the_operator() -> Result<()> {
    let repository = BackupRepository::new()?.compact("");
    let cluster = with_backup(&repository, 1).await?;
    repository.unmount()?;
    let names = fill(cluster.primary().await?, 12).await?;
    cluster.pgtandem(&["check"]).await?;
    shows(&cluster, "no span", |it| it.spans.is_empty()).await?;
    cluster.perform(&["accept", "archive"]).await?;
    shows(&cluster, "a span", |it| !it.spans.is_empty()).await?;
    has_all("the backlog", || repository.files(), &names).await?;
    let (node, command) = (cluster.primary().await?, "alter system set archive_command = ''");
    let (sql, log) = (node.sql().await?, node.state_dir().join("postgres.log"));
    let before = std::fs::read_to_string(&log)?.matches("cannot push several").count();
    sql.run(command).await?;
    sql.run("select pg_reload_conf()").await?;
    let names = fill(node, 6).await?;
    sql.run("alter system reset archive_command").await?;
    sql.run("select pg_reload_conf()").await?;
    has_all("a batch", || repository.files(), &names).await?;
    ensure!(std::fs::read_to_string(&log)?.matches("cannot push several").count() == before);
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_history_files_are_not_stored_again() -> Result<()> {
    let archive = ArchiveDirectory::new()?;
    let cluster =
        TestCluster::builder().node(archive.options()).node(archive.options()).start().await?;
    let mut calls = Vec::new();
    for timeline in [2, 4, 6, 8] {
        cluster.perform(&["switchover"]).await?;
        cluster.settled().await?;
        has_all("the last history file", || archive.files(), &[format!("{timeline:08X}.history")])
            .await?;
        fill(cluster.primary().await?, 1).await?;
        nothing_waits(&cluster).await?;
        calls.push(archive.calls("00000002.history")?);
    }
    ensure!(calls[1] == calls[3], "{calls:?}");
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_that_a_verification_finds_ends_the_span() -> Result<()> {
    let repository = BackupRepository::new()?.compact("");
    let cluster = with_backup(&repository, 1).await?;
    cluster.perform(&["backup", "now"]).await?;
    let file = &repository.find(1, "F/bundle/")?[0];
    std::fs::write(file, vec![0; std::fs::read(file)?.len()])?;
    let before = listed(&cluster).await?.status.last_backup_at;
    fails(&cluster, &["backup", "verify"], "cannot restore").await?;
    shows(&cluster, "a span from a new backup", |it| it.restorable_from > before).await?;
    cluster.perform(&["backup", "verify"]).await?;
    repository.add_empty("node1")?;
    fails(&cluster, &["check"], "repo2 has no stanza yet").await?;
    cluster.perform(&["backup", "now"]).await?;
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_that_a_restore_finds_ends_the_span() -> Result<()> {
    let repository = BackupRepository::double()?.compact("");
    let cluster = with_backup(&repository, 1).await?;
    let time = rows_and_time(&cluster, 1).await?;
    // It has the newer backup, which is tried first.
    let file = &repository.find(2, "F/bundle/")?[0];
    std::fs::write(file, vec![0; std::fs::read(file)?.len()])?;
    let end = listed(&cluster).await?.status.last_backup_at.unwrap_or_default();
    restore_to(&cluster, &time).await?;
    shows(&cluster, "the time in the first repository only", |it| {
        let has_time = it.repositories.iter().map(|it| it.spans.iter().any(|it| it.contains(end)));
        has_time.eq([true, false])
    })
    .await?;
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repository_is_listed_while_another_is_not_mounted() -> Result<()> {
    let repository = BackupRepository::double()?.compact("");
    let cluster = with_backup(&repository, 1).await?;
    shows(&cluster, "a span", |it| it.restorable_from.is_some()).await?;
    repository.unmount()?;
    std::fs::remove_file(&repository.find(2, "F/bundle/")?[0])?;
    fails(&cluster, &["check"], "repo1").await?;
    shows(&cluster, "no span", |it| it.restorable_from.is_none()).await?;
    repository.mount()?;
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gap_is_accepted_when_the_disk_is_already_full() -> Result<()> {
    let repository = BackupRepository::new()?.compact("");
    let builder = TestCluster::builder().untraced().node(repository.options(1)?).on_volume(600);
    let cluster = builder.start().await?;
    cluster.backed_up().await?;
    let node = cluster.primary().await?;
    repository.unmount()?;
    fill(node, 8).await?;
    let sql = node.sql().await?;
    sql.run("select pg_create_physical_replication_slot('neighbour', true)").await?;
    sql.run("checkpoint").await?;
    sql.run("select pg_replication_slot_advance('neighbour', pg_current_wal_lsn())").await?;
    let retained = fill(node, 3).await?;
    sql.run("checkpoint").await?;
    node.volume()?.fill()?;
    ensure!(fill(node, 20).await.is_err(), "the disk is not full");
    cluster.wait_until("a stopped server", |it| !it.writable).await?;
    cluster.perform(&["accept", "gap"]).await?;
    cluster.wait_until("writes", |it| it.writable).await?;
    fill(node, 1).await?;
    ensure!(retained.iter().all(|name| node.pgdata().join("pg_wal").join(name).exists()));
    cluster.checks().expecting_damage("No space left", "the disk is full").logs_only()
}
