//! The archive of two sites loses files, rejects them, or is out of reach while an operator has to act.

use crate::archive::complete_archive::{backed_up, fill};
use crate::data::set_back::warns;
use crate::two_sites::site_operators::small_sites;
use crate::two_sites::site_turns::{change, nodes_wait, two_sites_with_a_lease, write};
use crate::two_sites::sites::have_rows;
use anyhow::{Result, ensure};
use shared::api::GroupStatus;
use std::time::{Duration, Instant};
use tests::harness::TestCluster;
use tests::harness::pair::{SharedArchive, SitePair, follow, following, set_lease, start_keepers};
use tests::harness::process::{TestDaemon, command};
use tests::harness::repository::{ArchiveDirectory, BackupRepository};
use tests::harness::wait::{DEADLINE, eventually};

const TAKE_OVER: [&str; 4] = ["site", "promote", "--allow-data-loss", "--fenced"];

pub async fn is_not_promoted(site: &TestCluster, why: &str) -> Result<()> {
    let answer = site.pgtandem(&TAKE_OVER).await?;
    let reason = answer.text("reason");
    ensure!(answer.code != 0 && reason.contains(why) && reason.contains("reinit"), "{answer:?}");
    Ok(())
}

/// C45. Then the operator wants the commits of the former site back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_site_returns_after_the_declarations_have_expired() -> Result<()> {
    let (sites, workload) = small_sites().await?;
    let (tokyo, osaka, archive) = (&sites.tokyo, &sites.osaka, sites.archive.directory()?);
    let old = tokyo.primary().await?;
    fill(old, 1).await?;
    have_rows(osaka, 10).await?;
    write(tokyo, 11).await?;
    old.kill_all()?;
    osaka.perform(&TAKE_OVER).await?;
    eventually("a beat with the takeover", DEADLINE, async || {
        let beat = std::fs::read_to_string(archive.path().join("pgtandem.beat.1"))?;
        Ok(if beat.contains(r#""second""#) { Ok(()) } else { Err(beat) })
    })
    .await?;
    archive.expire("pgtandem.term.")?;
    old.start_keeper()?;
    nodes_wait(tokyo).await?;
    is_not_promoted(tokyo, "has given up").await?;
    sites.checks(osaka, &workload).await?.accepting_loss().of(workload).await.map(drop)
}

/// The keeper is first restarted without its archive options, and then finds an archive without the files of the sites.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_operator_ends_a_lease_without_the_archive() -> Result<()> {
    let (sites, workload) = small_sites().await?;
    let (tokyo, osaka, archive) = (&sites.tokyo, &sites.osaka, sites.archive.directory()?);
    let primary = tokyo.primary().await?;
    set_lease(tokyo, osaka, 10).await?;
    primary.kill_keeper()?;
    let usual = primary.keeper_command()?;
    let mut without = command(usual.get_program().as_ref());
    without.args(usual.get_args().take_while(|it| *it != "--archive-push"));
    without.envs(usual.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut keeper = TestDaemon::start("a keeper", without, &tokyo.sandbox().root().join("out"))?;
    let names_way_out = |status: &GroupStatus| {
        let mut steps = status.nodes.iter().filter_map(|node| node.step.as_ref());
        !status.writable && steps.any(|step| step.name.contains("--lease none --fenced"))
    };
    tokyo.wait_until("no writes", names_way_out).await?;
    keeper.kill()?;

    archive.answer(r"get pgtandem\.", 1)?;
    primary.start_keeper()?;
    warns(tokyo.monitor(), "not the one that the sites share").await?;
    tokyo.wait_until("no writes", names_way_out).await?;
    archive.answer(".", 7)?;
    tokyo.perform(&["site", "promote", "--lease", "none", "--fenced"]).await?;
    write(tokyo, 11).await?;
    archive.mend()?;
    fill(primary, 1).await?;
    have_rows(osaka, 20).await?;
    let checks = sites.checks(tokyo, &workload).await?;
    checks
        .expecting("within the lease of this site", "it was out of reach")
        .of(workload)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_that_began_without_the_archive_leaves_a_living_one_alone() -> Result<()> {
    let (sites, all) = small_sites().await?;
    let (tokyo, osaka, archive) = (&sites.tokyo, &sites.osaka, sites.archive.directory()?);
    sites.verdict(tokyo, all).await?;
    let drilled = osaka.node(&following(osaka).await?)?;
    archive.answer(&drilled.pgdata().display().to_string(), 7)?;
    osaka.perform(&[&TAKE_OVER[..], &["--new-archive"]].concat()).await?;
    let pushes = || archive.calls(&format!("{} push", drilled.pgdata().display()));
    let before = pushes()?;
    fill(drilled, 1).await?;
    archive.mend()?;
    warns(osaka.monitor(), "site tokyo is active in this archive").await?;
    ensure!(pushes()? == before, "the drill has written to the archive");
    write(tokyo, 11).await?;
    sites.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_that_reject_or_keep_the_files_of_sites_are_named() -> Result<()> {
    let archive = ArchiveDirectory::new()?;
    let tokyo = TestCluster::builder().node(archive.options()).untraced().start().await?;
    archive.answer(r" pgtandem\.", 3)?;
    let answer = tokyo.pgtandem(&["site", "init", "tokyo"]).await?;
    ensure!(answer.code != 0 && answer.text("reason").contains("answered with 3"), "{answer:?}");
    archive.mend()?;
    tokyo.perform(&["restart", "node1"]).await?;
    tokyo.perform(&["site", "init", "tokyo", "--lease", "10s"]).await?;
    crate::archive::complete_archive::has_all(
        "a beat",
        || archive.files(),
        &["pgtandem.beat.0".to_owned()],
    )
    .await?;
    archive.answer(r"push pgtandem\.beat", 0)?;
    warns(tokyo.monitor(), "does not replace pgtandem.beat.0").await?;
    tokyo.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repository_without_a_stanza_does_not_end_the_lease() -> Result<()> {
    let archive = SharedArchive::Repository(BackupRepository::new()?);
    let (sites, workload) = two_sites_with_a_lease(archive, 1).await?;
    let (tokyo, begin) = (&sites.tokyo, Instant::now());
    sites.archive.repository()?.add_empty("node1")?;
    let is_calm = |status: &GroupStatus| status.operation.is_none();
    sites.osaka.stays("without a takeover", Duration::from_secs(20), is_calm).await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    sites.verdict(tokyo, workload).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_that_was_created_after_a_switchover_takes_over() -> Result<()> {
    let archive = SharedArchive::Repository(BackupRepository::new()?);
    let sites = SitePair::monitors(TestCluster::builder, archive, 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    start_keepers(tokyo)?;
    tokyo.settled().await?;
    sites.archive.has_backup(tokyo.primary().await?).await?;
    tokyo.perform(&["switchover"]).await?;
    let primary = tokyo.primary().await?;
    backed_up(sites.archive.repository()?, primary, 2).await?;
    primary.sql().await?.run("create table t1 (id int)").await?;
    tokyo.perform(&["site", "init", "tokyo"]).await?;
    follow(osaka, primary, &["osaka"]).await?;
    following(osaka).await?;
    let workload = sites.workload().await?;
    change(tokyo, osaka, 0).await?;
    sites.verdict(osaka, workload).await
}

/// Both sites have the same path for the tablespace, so the first one is gone before the second one starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_restored_again_with_its_tablespace_and_its_settings() -> Result<()> {
    let archive = SharedArchive::Repository(BackupRepository::new()?);
    let sites = SitePair::monitors(TestCluster::builder, archive, 1).await?;
    let (tokyo, osaka, place) = (&sites.tokyo, &sites.osaka, sites.tokyo.sandbox().dir("space")?);
    start_keepers(tokyo)?;
    tokyo.backed_up().await?;
    let old = tokyo.primary().await?;
    let sql = old.sql().await?;
    sql.run(&format!("create tablespace there location '{}'", place.display())).await?;
    sql.run("create table t1 tablespace there as select generate_series(1, 10)").await?;
    sql.run("alter system set work_mem = '7MB'").await?;
    tokyo.perform(&["backup", "now"]).await?;
    old.stop_keeper().await?;
    std::fs::read_dir(place)?.try_for_each(|entry| std::fs::remove_dir_all(entry?.path()))?;
    follow(osaka, old, &["osaka"]).await?;
    let leader = osaka.node(&following(osaka).await?)?;
    osaka.perform(&["reinit", leader.name()]).await?;
    have_rows(osaka, 10).await?;
    ensure!(leader.sql().await?.value::<String>("show work_mem", &[]).await? == "7MB");
    sites.pass()
}

/// A power failure has also hit the archive. The lost site returns after a history file has expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_leaves_an_empty_beat_and_returns_late() -> Result<()> {
    let (sites, workload) =
        two_sites_with_a_lease(SharedArchive::Directory(ArchiveDirectory::new()?), 1).await?;
    let (tokyo, osaka, archive) = (&sites.tokyo, &sites.osaka, sites.archive.directory()?);
    let old = tokyo.primary().await?;
    old.kill_all()?;
    std::fs::write(archive.path().join("pgtandem.beat.0"), "")?;
    tests::harness::pair::has_taken_over(osaka).await?;
    write(osaka, 11).await?;
    fill(osaka.primary().await?, 1).await?;
    osaka.backed_up().await?;
    archive.expire("00000002.history")?;
    old.start_keeper()?;
    warns(tokyo.monitor(), "`pgtandem reinit node1`").await?;
    tokyo.perform(&["reinit", "node1"]).await?;
    have_rows(tokyo, 20).await?;
    sites.checks(osaka, &workload).await?.accepting_loss().of(workload).await.map(drop)
}
