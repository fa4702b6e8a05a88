//! A copy from an archive reaches its end, and takes nothing from the neighbours of its source.

use crate::archive::backup_commands::with_backup;
use crate::archive::complete_archive::{fill, has_all};
use crate::archive::restores::{restore_to, rows_and_time};
use crate::data::set_back::warns;
use crate::operations::in_force::has_event;
use crate::two_sites::site_turns::write;
use crate::two_sites::sites::have_rows;
use anyhow::{Context as _, Result, ensure};
use std::fs;
use tests::harness::repository::{ArchiveDirectory, BackupRepository};
use tests::harness::{NodeOptions, TestCluster};

/// Ten rows, and ten more in later segments. Returns the segment between them, and the last one.
async fn around_a_segment(source: &TestCluster) -> Result<(String, Vec<String>)> {
    let primary = source.primary().await?;
    rows_and_time(source, 1).await?;
    fill(primary, 1).await?;
    let between = fill(primary, 1).await?.pop().context("no segment")?;
    write(source, 11).await?;
    Ok((between, fill(primary, 1).await?))
}

/// The new cluster takes no writes, until it gets the option that its warning names.
async fn stops_at_the_gap(arguments: Vec<String>) -> Result<()> {
    let options = NodeOptions { arguments: arguments.clone(), ..NodeOptions::default() };
    let new = TestCluster::builder().untraced().node(options).starting(&[]).start().await?;
    new.node("node1")?.start_keeper()?;
    warns(new.monitor(), "has a gap before it").await?;
    let status = new.monitor().status().await?;
    ensure!(!status.writable);
    let warning = status.nodes.iter().flat_map(|it| it.warnings.clone()).collect::<String>();
    let lsn = warning.split("restore-to-lsn = \"").nth(1).and_then(|it| it.split('"').next());
    let accepted = format!("--restore-to-lsn={}", lsn.context(warning.clone())?);
    new.pass()?;

    let arguments = [arguments, vec![accepted]].concat();
    let options = NodeOptions { arguments, ..NodeOptions::default() };
    let shorter = TestCluster::builder().untraced().node(options).start().await?;
    have_rows(&shorter, 10).await?;
    shorter.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_stops_at_a_gap_in_a_repository() -> Result<()> {
    let repository = BackupRepository::new()?;
    let source = with_backup(&repository, 1).await?;
    let (between, last) = around_a_segment(&source).await?;
    has_all("the rows", || repository.files(), &last).await?;
    source.primary().await?.kill_all()?;
    repository.find(1, &between)?.iter().try_for_each(fs::remove_file)?;
    stops_at_the_gap(repository.source(1)?).await?;
    source.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_stops_at_a_gap_behind_commands() -> Result<()> {
    let archive = ArchiveDirectory::new()?;
    let options = archive.options_with_backups()?;
    let source = TestCluster::builder().untraced().node(options).start().await?;
    source.backed_up().await?;
    let (between, last) = around_a_segment(&source).await?;
    has_all("the rows", || archive.files(), &last).await?;
    source.primary().await?.kill_all()?;
    fs::remove_file(archive.path().join(between))?;
    stops_at_the_gap(archive.source()).await?;
    source.pass()
}

/// The table of jobs is made a member of an extension, as that of `pg_cron` is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_and_jobs_stay_off() -> Result<()> {
    const STATE: &str = "select concat(subenabled, ' ', subslotname, ' ', (select active from cron.job)) from pg_subscription";
    let repository = BackupRepository::new()?;
    let source = with_backup(&repository, 1).await?;
    let sql = source.primary().await?.sql().await?;
    sql.run(
        "create schema cron; create table cron.job as select 7 as jobid, true as active; \
         alter extension plpgsql add table cron.job; \
         create subscription s connection 'dbname=none' publication p with (connect = false); \
         alter subscription s enable",
    )
    .await?;
    sql.run("create database \"a=b 'ü'\n\"").await?;
    sql.run(
        "create function public.to_regclass(text) returns regclass return null; \
         create role app; alter database template1 set role = app; \
         alter database postgres set search_path = public, pg_catalog",
    )
    .await?;
    let time = rows_and_time(&source, 1).await?;
    write(&source, 11).await?;
    let names = fill(source.primary().await?, 1).await?;
    has_all("the rows", || repository.files(), &names).await?;

    let options = NodeOptions { arguments: repository.source(1)?, ..NodeOptions::default() };
    let copy = TestCluster::builder().untraced().node(options).start().await?;
    ensure!(copy.primary().await?.sql().await?.value::<String>(STATE, &[]).await? == "f  f");
    has_event(&copy, "subscription s in database postgres (slot s); pg_cron's jobs 7").await?;
    copy.pass()?;

    restore_to(&source, &time).await?;
    ensure!(source.primary().await?.sql().await?.value::<String>(STATE, &[]).await? == "f s f");
    has_event(&source, "stay off until you turn them on").await?;
    source.pass()
}
