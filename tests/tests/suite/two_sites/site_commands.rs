//! Drills, restores and shutdowns with two sites.

use crate::archive::backup_commands::fails;
use crate::archive::complete_archive::fill;
use crate::archive::restores::{restore_to, rows_and_time};
use crate::two_sites::site_operators::small_sites;
use crate::two_sites::site_turns::{two_sites, write};
use crate::two_sites::sites::have_rows;
use anyhow::{Result, ensure};
use std::time::Instant;
use tests::chaos::sites::{SiteFault, episode};
use tests::harness::pair::{SharedArchive, following, is_standby};
use tests::harness::ports::TestPort;
use tests::harness::repository::BackupRepository;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_a_cancelled_takeover_and_a_shutdown() -> Result<()> {
    let (sites, workload) = small_sites().await?;
    let (tokyo, osaka, archive) = (&sites.tokyo, &sites.osaka, sites.archive.directory()?);
    let (primary, leader, port) = (tokyo.primary().await?, osaka.node("node1")?, TestPort::take()?);
    fill(primary, 1).await?;
    have_rows(osaka, 10).await?;
    let metrics = osaka.monitor().metrics().await?;
    ensure!(
        metrics
            .sum("group_site_lag_bytes", "")
            .and(metrics.sum("group_site_silent_seconds", ""))
            .is_some()
    );
    let began = Instant::now();
    osaka.perform(&["site", "drill", "--port", &port.number().to_string()]).await?;
    let drill = leader.sql_at(port.number()).await?;
    ensure!(drill.column::<i32>("delete from t1 returning id").await?.len() == 10);
    drill.run("select pg_switch_wal()").await?;
    write(tokyo, 11).await?;
    fill(primary, 1).await?;
    have_rows(osaka, 20).await?;
    osaka.perform(&["site", "drill", "--end"]).await?;
    let copy = leader.pgdata().with_extension("pgtandem-drill");
    osaka.wait_until("the removal of the copy", |_| !copy.exists()).await?;
    ensure!(archive.calls("drill push")? == 0);

    archive.answer(&leader.pgdata().display().to_string(), 7)?;
    osaka.pgtandem(&["site", "promote", "--allow-data-loss", "--fenced", "--no-wait"]).await?;
    osaka.perform(&["cancel"]).await?;
    archive.mend()?;
    osaka.perform(&["reinit", "--all"]).await?;
    workload.so_far().none_failed_between(began, Instant::now())?;

    let answer = tokyo.pgtandem(&["site", "shutdown"]).await?;
    ensure!(answer.code == 0 && !primary.pgdata().join("postmaster.pid").exists(), "{answer:?}");
    fails(tokyo, &["site", "promote"], "site start").await?;
    osaka.perform(&["site", "promote"]).await?;
    tokyo.perform(&["site", "start"]).await?;
    following(tokyo).await?;
    sites.verdict(osaka, workload).await
}

/// Then the nodes of the active site are stopped one after the other, as by their service manager.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_other_site_follows_a_restore() -> Result<()> {
    let (sites, workload) =
        two_sites(SharedArchive::Repository(BackupRepository::new()?), 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    let time = rows_and_time(tokyo, 11).await?;
    write(tokyo, 21).await?;
    fill(tokyo.primary().await?, 1).await?;
    have_rows(osaka, 30).await?;
    restore_to(tokyo, &time).await?;
    have_rows(osaka, 20).await?;
    following(osaka).await?;
    write(tokyo, 31).await?;
    for node in tokyo.nodes() {
        node.stop_keeper().await?;
    }
    osaka.perform(&["site", "promote", "--allow-data-loss", "--fenced"]).await?;
    have_rows(osaka, 30).await?;
    sites.checks(osaka, &workload).await?.accepting_loss().of(workload).await.map(drop)
}

/// C47 (P1): a copy without a keeper stores its timeline. The standby site follows it, and later takes over without the
/// commits since the fork. Prevented by the archive: declared timelines.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timeline_of_a_copy_is_not_followed() -> Result<()> {
    episode(1, &[SiteFault::TimelineAppears, SiteFault::Switchover]).await.map(drop)
}

/// The active site reads the beat that says so only after it has ended its turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_to_a_site_that_is_shut_down_is_taken_back() -> Result<()> {
    let (sites, workload) = small_sites().await?;
    let (tokyo, osaka, archive) = (&sites.tokyo, &sites.osaka, sites.archive.directory()?);
    tokyo.sees_other_site().await?;
    archive.hold(r"push pgtandem\.beat\.1")?;
    ensure!(osaka.pgtandem(&["site", "shutdown"]).await?.code == 0);
    let release = async {
        tokyo.wait_until("the end of the turn", is_standby).await?;
        archive.release()
    };
    tokio::try_join!(fails(tokyo, &["site", "switchover"], "becomes active again"), release)?;
    tokyo.settled().await?;
    fails(tokyo, &["site", "switchover"], "it is shut down").await?;
    osaka.perform(&["site", "start"]).await?;
    following(osaka).await?;
    sites.verdict(tokyo, workload).await
}
