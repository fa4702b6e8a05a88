//! Restores that need more than the newest backup and the first matching record.

use crate::archive::backup_commands::{fails, listed, with_backup};
use crate::archive::complete_archive::fill;
use crate::archive::restores::{restore_to, rows_and_time};
use crate::two_sites::site_turns::write;
use crate::two_sites::sites::have_rows;
use anyhow::{Result, ensure};
use tests::harness::repository::BackupRepository;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_incremental_backup_is_passed_over_and_the_standby_is_rewound() -> Result<()> {
    let repository = BackupRepository::new()?.compact("archive-check=n");
    let cluster = with_backup(&repository, 2).await?;
    cluster.perform(&["backup", "now"]).await?;
    let (primary, end) = (
        cluster.primary().await?,
        listed(&cluster).await?.status.last_backup_at.unwrap_or_default(),
    );
    primary.sql().await?.wait_until(&format!("select now() > '{end}'")).await?;
    let (time, copies) = (rows_and_time(&cluster, 1).await?, cluster.copies()?);
    write(&cluster, 11).await?;
    let first = fill(primary, 10).await?.remove(0);
    tests::harness::wait::eventually(
        "WAL that only the archive has",
        tests::harness::wait::DEADLINE,
        async || {
            fill(primary, 1).await?;
            for node in cluster.nodes() {
                node.sql().await?.run("checkpoint").await?;
            }
            let has =
                cluster.nodes().iter().find(|it| it.pgdata().join("pg_wal").join(&first).exists());
            Ok(has.map_or(Ok(()), |node| Err(node.name().to_owned())))
        },
    )
    .await?;
    std::fs::remove_file(&repository.find(1, "I/bundle/")?[0])?;
    restore_to(&cluster, &time).await?;
    have_rows(&cluster, 10).await?;
    ensure!(cluster.copies()? == copies);
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_exists_twice_is_refused() -> Result<()> {
    let repository = BackupRepository::new()?.compact("");
    let cluster = with_backup(&repository, 1).await?;
    for from in [1, 11] {
        rows_and_time(&cluster, from).await?;
        cluster
            .primary()
            .await?
            .sql()
            .await?
            .run("select pg_create_restore_point('deploy')")
            .await?;
    }
    write(&cluster, 21).await?;
    fails(&cluster, &["restore", "--to-name", "deploy", "--yes"], "2 restore points").await?;
    let advice = cluster.pgtandem(&["restore", "--to-name", "deploy", "--dry-run"]).await?.stdout;
    let newest = advice.split(' ').skip_while(|it| *it != "--to-lsn").nth(1).unwrap_or_default();
    cluster.perform(&["restore", "--to-lsn", newest, "--yes"]).await?;
    have_rows(&cluster, 20).await?;
    cluster.checks().without_workload().await
}
