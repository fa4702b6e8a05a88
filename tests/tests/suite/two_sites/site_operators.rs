//! What operators do with two sites besides changing the active one.

use crate::archive::complete_archive::fill;
use crate::two_sites::site_turns::{change, two_sites, write};
use crate::two_sites::sites::have_rows;
use anyhow::{Result, ensure};
use shared::api::GroupStatus;
use tests::harness::pair::{SharedArchive, SitePair, follow, following, monitor_of, start_keepers};
use tests::harness::repository::{ArchiveDirectory, BackupRepository};
use tests::harness::versions::programs_of;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClientWorkload, TestCluster};

pub async fn small_sites() -> Result<(SitePair, ClientWorkload)> {
    two_sites(SharedArchive::Directory(ArchiveDirectory::new()?), 1).await
}

/// Each site has read the archive before the other one declares its turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sites_are_promoted_at_the_same_moment() -> Result<()> {
    let (sites, workload) = small_sites().await?;
    let (tokyo, osaka, archive) = (&sites.tokyo, &sites.osaka, sites.archive.directory()?);
    tokyo.perform(&["site", "demote"]).await?;
    archive.hold(r"push pgtandem\.term")?;
    let collide = async {
        eventually("two declarations", DEADLINE, async || {
            let calls = archive.calls("push pgtandem.term.3")?;
            Ok(if calls >= 2 { Ok(()) } else { Err(format!("{calls}")) })
        })
        .await?;
        archive.hold(r"get pgtandem\.term")?;
        let both = [0, 1].map(|site| format!("pgtandem.term.3.{site}"));
        crate::archive::complete_archive::has_all("both declarations", || archive.files(), &both)
            .await?;
        archive.release()
    };
    let request = ["site", "promote"];
    let (first, second, ()) =
        tokio::try_join!(tokyo.pgtandem(&request), osaka.pgtandem(&request), collide)?;
    for answer in [first, second] {
        ensure!(answer.code != 0 && answer.text("reason").contains("is void"), "{answer:?}");
    }
    osaka.perform(&request).await?;
    have_rows(osaka, 10).await?;
    following(tokyo).await?;
    sites.verdict(osaka, workload).await
}

/// If it wrote beats, they would hide the loss of the second site.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_third_site_only_reads() -> Result<()> {
    let (sites, workload) = small_sites().await?;
    let (tokyo, osaka, archive) = (&sites.tokyo, &sites.osaka, sites.archive.directory()?);
    let nara = monitor_of(TestCluster::builder(), |_| archive.options_with_backups(), 1).await?;
    follow(&nara, tokyo.primary().await?, &["nara", "--read-only"]).await?;
    let leader = nara.node(&following(&nara).await?)?;
    let refused = nara.refused(&["site", "promote", "--allow-data-loss", "--fenced"]).await?;
    ensure!(refused == "site_is_read_only", "{refused}");
    change(tokyo, osaka, 10).await?;
    have_rows(&nara, 20).await?;
    ensure!(archive.calls(&format!("{} push", leader.pgdata().display()))? == 0, "it wrote");
    nara.pass()?;
    sites.verdict(osaka, workload).await
}

/// The read-only site runs when the restore begins its timeline. The second site is created after its backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_site_follows_a_restore_by_hand() -> Result<()> {
    let archive = SharedArchive::Repository(BackupRepository::new()?);
    let sites = SitePair::monitors(TestCluster::builder, archive, 1).await?;
    let (tokyo, osaka, repository) = (&sites.tokyo, &sites.osaka, sites.archive.repository()?);
    start_keepers(tokyo)?;
    tokyo.settled().await?;
    let primary = tokyo.primary().await?;
    sites.archive.has_backup(primary).await?;
    tokyo.perform(&["site", "init", "tokyo"]).await?;
    let nara = monitor_of(TestCluster::builder(), |it| repository.options(20 + it), 1).await?;
    follow(&nara, primary, &["nara", "--read-only"]).await?;
    primary.sql().await?.run("create table t1 (id int)").await?;
    write(tokyo, 1).await?;
    fill(primary, 1).await?;
    have_rows(&nara, 10).await?;
    nara.sees_other_site().await?;

    repository.add_foreign_backup(primary, "insert into t1 values (-1)").await?;
    eventually("the mark of timeline 2", DEADLINE, async || {
        tokyo.pgtandem(&["check"]).await?;
        let marks = repository.find(1, "pgtandem.beat.foreign.2")?;
        Ok(if marks.is_empty() { Err("none".to_owned()) } else { Ok(()) })
    })
    .await?;
    follow(osaka, primary, &["osaka"]).await?;
    have_rows(osaka, 10).await?;
    write(tokyo, 11).await?;
    fill(primary, 1).await?;
    tokio::try_join!(have_rows(osaka, 20), have_rows(&nara, 20))?;
    nara.pass()?;
    sites.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_takeover_with_loss_ends_subscriptions() -> Result<()> {
    let sites = SitePair::start(SharedArchive::Directory(ArchiveDirectory::new()?), 1).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    let is_enabled = async |site: &TestCluster| {
        let sql = site.primary().await?.sql().await?;
        sql.value::<bool>("select subenabled from pg_subscription", &[]).await
    };
    let subscribe = "create table t1 (id int); \
        create subscription s connection 'dbname=none' publication p with (connect = false); \
        alter subscription s enable";
    tokyo.primary().await?.sql().await?.run(subscribe).await?;
    change(tokyo, osaka, 0).await?;
    ensure!(is_enabled(osaka).await?);
    osaka.primary().await?.kill_all()?;
    tokyo.perform(&["site", "promote", "--allow-data-loss", "--fenced"]).await?;
    ensure!(!is_enabled(tokyo).await?);
    sites.pass()
}

/// A standby with a lower `max_connections` than its primary stops replaying.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_of_the_active_site_change() -> Result<()> {
    let (sites, workload) = small_sites().await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    let warns = |status: &GroupStatus| {
        status.site.iter().flat_map(|site| &site.warnings).any(|it| it.contains("archive_timeout"))
    };
    let sql = tokyo.primary().await?.sql().await?;
    sql.wait_until("select current_setting('archive_timeout') = '1min'").await?;
    ensure!(tokyo.pgtandem(&["config", "set", "archive_timeout=0"]).await?.code == 0);
    tokyo.wait_until("a warning", warns).await?;
    let set = ["config", "set", "max_connections=140", "archive_timeout=60s"];
    for arguments in [&set[..], &["restart", "--all"]] {
        let answer = tokyo.pgtandem(arguments).await?;
        ensure!(answer.code == 0, "{answer:?}");
    }
    tokyo.wait_until("no warning", |status| !warns(status)).await?;
    write(tokyo, 11).await?;
    fill(tokyo.primary().await?, 1).await?;
    have_rows(osaka, 20).await?;
    sites.verdict(tokyo, workload).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_major_upgrade_begins_a_new_archive() -> Result<()> {
    let (old_bin_dir, bin_dir) = (&programs_of(15), &programs_of(18));
    let archive = SharedArchive::Directory(ArchiveDirectory::of_version(old_bin_dir)?);
    let (old, workload) = two_sites(archive, 1).await?;
    let primary = old.tokyo.primary().await?;
    old.verdict(&old.tokyo, workload).await?;
    primary.sql().await?.run("drop table ledger").await?;
    for node in old.nodes() {
        node.stop_keeper().await?;
    }
    let archive = SharedArchive::Directory(ArchiveDirectory::of_version(bin_dir)?);
    let new = SitePair::monitors(TestCluster::builder, archive, 1).await?;
    new.tokyo.node(primary.name())?.upgrade_by_hand(primary, old_bin_dir, bin_dir)?;
    new.start_nodes().await?;
    let workload = new.workload().await?;
    change(&new.tokyo, &new.osaka, 10).await?;
    new.verdict(&new.osaka, workload).await
}
