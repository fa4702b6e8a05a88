//! Major upgrades of groups with an archive: restores from before and after, and two sites.

use crate::archive::backup_commands::fails;
use crate::archive::restores::{restore_to, rows_and_time};
use crate::two_sites::site_turns::{change, write};
use crate::two_sites::sites::have_rows;
use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, NodeStatus};
use tests::harness::pair::{
    SharedArchive, SitePair, copy_key, fill_segment, following, is_standby, monitor_of, set_lease,
};
use tests::harness::repository::{ArchiveDirectory, BackupRepository};
use tests::harness::versions::{PATH_WITH_LATER_PGBACKREST, programs_of};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

const MAJORS: [u32; 2] = [15, 16];

fn upgradable(options: NodeOptions) -> Result<NodeOptions> {
    NodeOptions { path: Some(PATH_WITH_LATER_PGBACKREST.to_owned()), ..options }
        .with_versions(&MAJORS)
}

async fn with_backup(
    options: impl Fn(usize) -> Result<NodeOptions>,
    nodes: usize,
) -> Result<TestCluster> {
    let cluster = monitor_of(TestCluster::builder(), options, nodes).await?;
    cluster.start_nodes().await?;
    cluster.backed_up().await?;
    Ok(cluster)
}

/// Whether the sites are told to get the same version.
fn warns(status: &GroupStatus) -> bool {
    status.site.iter().flat_map(|site| &site.warnings).any(|it| it.contains("--key FILE"))
}

async fn restores_a_later_time(cluster: &TestCluster) -> Result<()> {
    cluster.backed_up().await?;
    let time = rows_and_time(cluster, 11).await?;
    write(cluster, 21).await?;
    restore_to(cluster, &time).await?;
    have_rows(cluster, 20).await?;
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restores_from_before_and_after() -> Result<()> {
    let repository = BackupRepository::new()?;
    let cluster = with_backup(|number| upgradable(repository.options(number)?), 2).await?;
    let before = rows_and_time(&cluster, 1).await?;
    write(&cluster, 11).await?;
    cluster.perform(&["upgrade", "--to", "16"]).await?;
    cluster.has_version(16).await?;
    cluster.backed_up().await?;
    let after = rows_and_time(&cluster, 21).await?;
    write(&cluster, 31).await?;
    fails(&cluster, &["restore", "--to-time", &before, "--yes"], "only a new cluster").await?;
    restore_to(&cluster, &after).await?;
    have_rows(&cluster, 30).await?;
    cluster.perform(&["backup", "verify"]).await?;

    let mut options = upgradable(NodeOptions::default())?;
    let restores = repository.options(1)?.arguments.into_iter();
    options.arguments.extend(restores.map(|word| word.replace("--pgbackrest", "--restore")));
    options.arguments.extend(["--restore-to-time".to_owned(), before]);
    let copy = TestCluster::builder().untraced().node(options).start().await?;
    have_rows(&copy, 10).await?;
    copy.has_version(15).await?;
    copy.pass()?;
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_continue_after_a_rollback() -> Result<()> {
    let repository = BackupRepository::new()?;
    let cluster = with_backup(|number| upgradable(repository.options(number)?), 3).await?;
    rows_and_time(&cluster, 1).await?;
    cluster.perform(&["upgrade", "--to", "16"]).await?;
    cluster.backed_up().await?;
    let checked = cluster.pgtandem(&["check"]).await?;
    ensure!(!checked.stdout.contains("ArchiveMismatchError"), "{checked:?}");
    cluster.primary().await?.sql().await?.run("drop table t1").await?;
    cluster.perform(&["upgrade", "rollback", "--allow-data-loss"]).await?;
    cluster.has_version(15).await?;
    restores_a_later_time(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_of_commands_continues_in_its_directory() -> Result<()> {
    let archive = ArchiveDirectory::of_version(&programs_of(16))?;
    let cluster =
        with_backup(|_| archive.options_with_backups()?.with_versions(&MAJORS), 2).await?;
    rows_and_time(&cluster, 1).await?;
    let partitioned = "create table whole (a int, b int) partition by range (a); create table part partition of whole default; \
                       insert into whole select i, i % 7 from generate_series(1, 1000) i; create statistics s on a, b from whole";
    cluster.primary().await?.sql().await?.run(partitioned).await?;
    cluster.perform(&["upgrade", "--to", "16"]).await?;
    cluster.has_version(16).await?;
    let statistics = "select count(*) from pg_stats join pg_stats_ext using (tablename) where tablename = 'whole'";
    ensure!(cluster.primary().await?.sql().await?.value::<i64>(statistics, &[]).await? == 2);
    restores_a_later_time(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pgbackrest_that_is_too_old_is_found_in_the_rehearsal() -> Result<()> {
    let repository = BackupRepository::new()?;
    let cluster =
        with_backup(|number| repository.options(number)?.with_versions(&[15, 18]), 1).await?;
    fails(&cluster, &["upgrade", "--to", "18"], "install a later pgBackRest").await?;
    cluster.has_version(15).await?;
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_site_after_the_other() -> Result<()> {
    let archive = SharedArchive::Repository(BackupRepository::new()?);
    let tokyo = monitor_of(TestCluster::builder(), |_| upgradable(archive.options(1)?), 1).await?;
    let osaka =
        monitor_of(TestCluster::builder(), |number| upgradable(archive.options(10 + number)?), 2)
            .await?;
    let sites = SitePair { archive, tokyo, osaka };
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    tokyo.start_nodes().await?;
    tokyo.backed_up().await?;
    tokyo.perform(&["site", "init", "tokyo"]).await?;
    tests::harness::pair::follow(osaka, tokyo.primary().await?, &["osaka"]).await?;
    following(osaka).await?;
    rows_and_time(tokyo, 1).await?;
    fails(osaka, &["upgrade", "--to", "16"], "upgrade tokyo first").await?;
    set_lease(tokyo, osaka, 120).await?;
    fails(tokyo, &["upgrade", "--to", "16"], "--lease none").await?;
    tokyo.perform(&["site", "promote", "--lease", "none"]).await?;
    tokyo.settled().await?;
    tokyo.perform(&["upgrade", "--to", "16"]).await?;
    tokyo.backed_up().await?;
    write(tokyo, 11).await?;
    tokyo.wait_until("a warning", warns).await?;
    osaka.wait_until("a warning", warns).await?;
    let key = copy_key(tokyo.primary().await?, osaka)?;
    osaka.perform(&["upgrade", "--to", "16", "--key", &key]).await?;
    tokyo.wait_until("no warning", |status| !warns(status)).await?;
    // A site follows a new timeline after a beat has named it, and the lease sets the interval of beats.
    set_lease(tokyo, osaka, 20).await?;
    fill_segment(tokyo.primary().await?).await?;
    have_rows(osaka, 20).await?;
    change(tokyo, osaka, 20).await?;
    ensure!(osaka.primary().await?.major().await? == 16);
    sites.pass()
}

/// The standby site begins after the upgrade, with the old version first in `--bin-dir`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_that_is_replaced_upgrades_its_kept_node() -> Result<()> {
    let archive = SharedArchive::Repository(BackupRepository::new()?);
    let tokyo = with_backup(|number| upgradable(archive.options(number)?), 3).await?;
    let osaka = monitor_of(TestCluster::builder(), |_| upgradable(archive.options(11)?), 1).await?;
    let sites = SitePair { archive, tokyo, osaka };
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    tokyo.perform(&["site", "init", "tokyo"]).await?;
    let kept = tokyo.standbys().await?.pop().context("no standby")?.name();
    tokyo.perform(&["upgrade", "--to", "16", "--keep", kept]).await?;
    tokyo.backed_up().await?;
    rows_and_time(tokyo, 1).await?;
    tests::harness::pair::follow(osaka, tokyo.primary().await?, &["osaka"]).await?;
    following(osaka).await?;
    fails(tokyo, &["site", "demote"], "upgrade finish").await?;
    fill_segment(tokyo.primary().await?).await?;
    have_rows(osaka, 10).await?;
    tokyo.nodes().iter().try_for_each(ClusterNode::kill_all)?;
    osaka.perform(&["site", "promote", "--allow-data-loss", "--fenced"]).await?;
    tokyo.nodes().iter().try_for_each(ClusterNode::start_keeper)?;
    tokyo.wait_until("the end of its turn", is_standby).await?;
    fails(tokyo, &["upgrade", "rollback", "--allow-data-loss"], "no node has an old version")
        .await?;
    let is_new = |it: &NodeStatus| it.pg_version.as_ref().is_some_and(|it| it.starts_with("16"));
    tokyo.wait_for_node(kept, "has the new version", is_new).await?;
    sites.pass()
}

/// The only method of a copy is a command that restores the newest backup, and the standby site misses the upgrade.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_of_the_other_version_hold_nothing_up() -> Result<()> {
    let archive = ArchiveDirectory::of_version(&programs_of(16))?;
    let options = || archive.options_with_backups()?.with_versions(&MAJORS);
    let tokyo = monitor_of(TestCluster::builder(), |_| options(), 3).await?;
    tokyo.start_nodes().await?;
    tokyo.backed_up().await?;
    tokyo.perform(&["site", "init", "tokyo"]).await?;
    let osaka = monitor_of(TestCluster::builder(), |_| options(), 1).await?;
    tests::harness::pair::follow(&osaka, tokyo.primary().await?, &["osaka"]).await?;
    following(&osaka).await?;
    let restarted = osaka.pgtandem(&["restart", "--all"]).await?;
    ensure!(restarted.code == 0, "{restarted:?}");
    tokyo.perform(&["upgrade", "--to", "16"]).await?;
    tokyo.backed_up().await?;
    osaka.wait_until("a warning", warns).await?;
    tokyo.perform(&["upgrade", "rollback", "--allow-data-loss"]).await?;
    tokyo.has_version(15).await?;
    osaka.pass()?;
    tokyo.checks().without_workload().await
}
