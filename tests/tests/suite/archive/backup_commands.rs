//! `pgtandem backup`, its schedule, and the archive in `pgtandem check`.

use crate::archive::complete_archive::fill;
use crate::operations::readdressing::port_of;
use anyhow::{Context as _, Result, ensure};
use shared::api::{BackupList, GroupStatus};
use shared::backup::BackupKind;
use tests::harness::TestCluster;
use tests::harness::ports::TestPort;
use tests::harness::repository::{ArchiveDirectory, BackupRepository};
use tests::harness::wait::DEADLINE;

/// A cluster with its first backup.
pub async fn with_backup(repository: &BackupRepository, nodes: usize) -> Result<TestCluster> {
    let mut builder = TestCluster::builder().untraced();
    for number in 1..=nodes {
        builder = builder.node(repository.options(number)?);
    }
    let cluster = builder.start().await?;
    cluster.backed_up().await?;
    Ok(cluster)
}

pub async fn listed(cluster: &TestCluster) -> Result<BackupList> {
    Ok(serde_json::from_value(cluster.pgtandem(&["backup", "list"]).await?.json)?)
}

pub async fn fails(cluster: &TestCluster, arguments: &[&str], why: &str) -> Result<()> {
    let answer = cluster.pgtandem(arguments).await?;
    ensure!(answer.code == 3 && answer.stdout.contains(why), "{arguments:?}: {answer:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_follows_a_new_port() -> Result<()> {
    let repository = BackupRepository::new()?;
    let cluster = with_backup(&repository, 1).await?;
    let port = TestPort::take()?;
    cluster.perform(&["set", "node", "node1", "port", &port.number().to_string()]).await?;
    let node = cluster.node("node1")?;
    port_of(node, port.number()).await?;
    cluster.wait_until("writes", |it| it.writable).await?;
    cluster.perform(&["backup", "now"]).await?;
    ensure!(listed(&cluster).await?.backups.len() == 2);
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schedule_follows_the_primary_and_old_backups_expire() -> Result<()> {
    let repository = BackupRepository::new()?;
    let cluster = with_backup(&repository, 2).await?;
    cluster.perform(&["backup", "now"]).await?;
    let before = listed(&cluster).await?;
    let kinds: Vec<_> = before.backups.iter().filter_map(|it| it.backup.kind).collect();
    ensure!(kinds == [BackupKind::Full, BackupKind::Incremental], "{before:?}");
    let workload = cluster.workload().await?;
    cluster.perform(&["set", "formation", "backup-retention", "1"]).await?;
    cluster.perform(&["switchover"]).await?;
    cluster.perform(&["set", "formation", "backup-full", "* * * * *"]).await?;

    let standby = cluster.standbys().await?.first().context("no standby")?.name();
    repository.break_for(standby)?;
    fails(&cluster, &["check"], r#""rule":"archive""#).await?;
    repository.mend(standby)?;
    let checked = cluster.pgtandem(&["check"]).await?;
    ensure!(!checked.stdout.contains(r#""rule":"archive""#), "{checked:?}");
    cluster.verdict(workload).await?;

    let has_expired = |status: &GroupStatus| match &status.backups {
        Some(now) if now.restorable_from > before.status.last_backup_at => Ok(()),
        other => Err(format!("{other:?}")),
    };
    cluster.wait_within("a scheduled backup", 3 * DEADLINE, has_expired).await?;
    let page = cluster.monitor().dashboard().await?;
    ensure!(page.contains("Last backup") && page.contains("Restorable"), "{page}");
    let metrics = cluster.monitor().metrics().await?;
    ensure!(metrics.sum("group_backup_timestamp_seconds", "") > Some(0.0));
    ensure!(metrics.sum("group_backup_next_timestamp_seconds", "") > Some(0.0));
    ensure!(metrics.sum("group_restorable_from_timestamp_seconds", "") > Some(0.0));
    ensure!(metrics.sum("group_backup_failed", "") == Some(0.0));
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verification_finds_missing_wal_and_can_be_cancelled() -> Result<()> {
    let archive = ArchiveDirectory::new()?;
    let cluster =
        TestCluster::builder().node(archive.options_with_backups()?).untraced().start().await?;
    cluster.backed_up().await?;
    let node = cluster.primary().await?;
    let names = fill(node, 2).await?;
    cluster.perform(&["backup", "verify"]).await?;
    ensure!(listed(&cluster).await?.status.verification.is_some_and(|it| it.succeeded));

    archive.hold("verify get")?;
    cluster.pgtandem(&["backup", "verify", "--no-wait"]).await?;
    archive.holds_a_call().await?;
    cluster.perform(&["restart", node.name()]).await?;
    cluster.perform(&["cancel"]).await?;
    let copy = node.pgdata().with_extension("pgtandem-verify");
    cluster.wait_until("the removal of the copy", |_| !copy.exists()).await?;
    archive.release()?;

    archive.expire(&names[1])?;
    fails(&cluster, &["backup", "verify"], "has a gap").await?;
    ensure!(cluster.monitor().metrics().await?.sum("group_backup_verify_failed", "") == Some(1.0));
    let status = cluster.monitor().status().await?;
    ensure!(status.warnings.iter().any(|it| it.contains("has a gap")), "{status:?}");
    cluster.perform(&["backup", "now"]).await?;
    cluster.perform(&["backup", "verify"]).await?;
    cluster.checks().without_workload().await
}
