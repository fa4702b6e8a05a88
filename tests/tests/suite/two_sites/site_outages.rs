//! Two sites with a lease and an automatic failover lose their archive, or a node.

use crate::archive::complete_archive::{backed_up, fill};
use crate::two_sites::site_archives::is_not_promoted;
use crate::two_sites::site_turns::{
    nodes_wait, two_equal_sites, two_sites, two_sites_with_a_lease, write,
};
use crate::two_sites::sites::{answers, have_rows};
use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, HealthLevel, NodeStatus};
use shared::ids::SiteTerm;
use shared::site::SiteNumber;
use std::time::{Duration, Instant};
use tests::harness::TestCluster;
use tests::harness::pair::{SharedArchive, following, has_taken_over, is_standby};
use tests::harness::repository::{ArchiveDirectory, BackupRepository};
use tests::harness::verdict::reigns::ReignOrder;

/// A site that can read the archive would take over within this time if the other one wrote nothing.
const LONG_ENOUGH: Duration = Duration::from_secs(20);

async fn term(site: &TestCluster) -> Result<SiteTerm> {
    Ok(site.monitor().status().await?.site.context("no site")?.terms.newest())
}

/// Only a site that has read the archive all the time takes over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_fails_for_one_site_or_for_both() -> Result<()> {
    let (sites, workload) =
        two_sites_with_a_lease(SharedArchive::Repository(BackupRepository::new()?), 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    let first = term(tokyo).await?;

    sites.set_broken(SiteNumber::Second, true)?;
    let primary = tokyo.primary().await?;
    let postmaster = primary.postmaster()?;
    let begin = Instant::now();
    tokyo.stays("writable", LONG_ENOUGH, |status| status.writable).await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    ensure!(primary.postmaster()? == postmaster, "PostgreSQL was stopped");
    sites.set_broken(SiteNumber::First, true)?;
    let waits = |node: &NodeStatus| {
        !node.pg_running && node.step.as_ref().is_some_and(|step| step.name.contains("archive"))
    };
    tokyo.wait_for_node(primary.name(), "stopped for the archive", waits).await?;
    osaka.stays("a standby cluster", LONG_ENOUGH, is_standby).await?;
    sites.set_broken(SiteNumber::First, false)?;
    tokyo.wait_until("writes after the outage", |status| status.writable).await?;
    sites.set_broken(SiteNumber::Second, false)?;
    write(tokyo, 11).await?;
    fill(tokyo.primary().await?, 1).await?;
    have_rows(osaka, 20).await?;
    ensure!(term(tokyo).await? == first && term(osaka).await? == first, "a new turn");

    sites.set_broken(SiteNumber::First, true)?;
    has_taken_over(osaka).await?;
    ensure!(!tokyo.monitor().status().await?.writable, "both sites accept writes");
    workload.goes_on().await?;
    write(osaka, 21).await?;
    sites.set_broken(SiteNumber::First, false)?;
    tokyo.wait_until("a standby cluster", is_standby).await?;
    sites.checks(osaka, &workload).await?.accepting_loss().of(workload).await.map(drop)
}

/// The new primary continues the lease of its site, and the other site follows it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_within_the_active_site_keeps_its_turn() -> Result<()> {
    let (sites, workload) =
        two_sites_with_a_lease(SharedArchive::Repository(BackupRepository::new()?), 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    let first = term(tokyo).await?;
    let old = tokyo.primary().await?;
    old.kill_all()?;
    tokyo.wait_until("another primary", |status| status.writable && status.epoch.0 > 1).await?;
    old.start_keeper()?;
    write(tokyo, 11).await?;
    fill(tokyo.primary().await?, 1).await?;
    following(osaka).await?;
    have_rows(osaka, 20).await?;
    ensure!(term(osaka).await? == first, "a new turn");

    // Another keeper process continues the lease, although the archive does not answer it.
    tokyo.perform(&["site", "promote", "--lease", "60s"]).await?;
    let primary = tokyo.primary().await?;
    let postmaster = primary.postmaster()?;
    sites.set_broken(SiteNumber::First, true)?;
    primary.kill_keeper()?;
    primary.start_keeper()?;
    answers(primary, "primary", true).await?;
    ensure!(primary.postmaster()? == postmaster, "PostgreSQL was stopped");
    sites.verdict(tokyo, workload).await
}

/// Commits reach the other site over the link, and then the first one loses them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_linked_site_has_commits_that_the_other_one_gave_up() -> Result<()> {
    let (sites, workload) = two_equal_sites().await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    sites.link().await?;
    let old = tokyo.primary().await?;
    let new = tokyo.standbys().await?.into_iter().next().context("no standby")?;
    new.kill_all()?;
    let alone = |status: &GroupStatus| status.writable && status.sync.members.is_empty();
    tokyo.wait_until("commits without a standby", alone).await?;
    old.sql().await?.run("insert into t1 select generate_series(11, 15)").await?;
    have_rows(osaka, 15).await?;

    old.kill_all()?;
    new.start_keeper()?;
    tokyo.wait_for_node(new.name(), "heard", |node| node.health == HealthLevel::Ok).await?;
    let accepted = tokyo.pgtandem(&["failover", "--allow-data-loss", "--fenced", "--no-wait"]);
    ensure!(accepted.await?.code == 0, "refused");
    write(tokyo, 11).await?;
    fill(new, 1).await?;

    nodes_wait(osaka).await?;
    for node in osaka.nodes() {
        osaka.perform(&["reinit", node.name()]).await?;
    }
    following(osaka).await?;
    have_rows(osaka, 20).await?;
    old.start_keeper()?;
    sites.checks(tokyo, &workload).await?.accepting_loss().of(workload).await.map(drop)
}

/// The other site was down for longer than the archive keeps WAL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wal_has_expired_that_a_site_needs() -> Result<()> {
    let (sites, workload) = two_equal_sites().await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    for node in osaka.nodes() {
        node.kill_all()?;
    }
    write(tokyo, 11).await?;
    let old = tokyo.primary().await?;
    fill(old, 2).await?;
    // A switchover is refused while the standby lacks more than a segment.
    let end: String =
        old.sql().await?.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
    let end = Some(end.parse()?);
    let is_close = |node: &NodeStatus| node.lsn >= end && node.lag_bytes < Some(1 << 20);
    tokyo.wait_until("a standby with that WAL", |status| status.nodes.iter().all(is_close)).await?;
    tokyo.perform(&["switchover"]).await?;
    let new = tokyo.primary().await?;
    let repository = sites.archive.repository()?;
    backed_up(repository, new, 2).await?;
    // The keeper's pgBackRest holds its lock a little longer.
    let has_ended = |status: &GroupStatus| {
        let mut archives = status.nodes.iter().filter_map(|node| node.archive.as_ref());
        archives.any(|archive| archive.backed_up_epoch == Some(status.epoch))
    };
    tokyo.wait_until("the end of the backup", has_ended).await?;
    // The backup after a promotion needs the one before.
    let server = [
        format!("--pg1-path={}", new.pgdata().display()),
        format!("--pg1-socket-path={}", new.socket_dir().display()),
        format!("--pg1-port={}", new.port()),
    ];
    let mut arguments: Vec<_> = server.iter().map(String::as_str).collect();
    arguments.extend(["--repo1-retention-full=1", "--no-archive-mode-check"]);
    arguments.extend(["--start-fast", "--type=full", "backup"]);
    repository.pgbackrest(new, &arguments)?;
    ensure!(repository.files()?.contains("pgtandem.term.1.0"), "a declaration has expired");

    for node in osaka.nodes() {
        node.start_keeper()?;
        osaka.wait_for_node(node.name(), "heard", |node| node.health == HealthLevel::Ok).await?;
    }
    let says = |node: &NodeStatus| node.warnings.iter().any(|it| it.contains("`pgtandem reinit"));
    following(osaka).await?;
    is_not_promoted(osaka, "has expired").await?;
    osaka.wait_until("a warning", |status| status.nodes.iter().any(says)).await?;
    for node in osaka.nodes() {
        osaka.perform(&["reinit", node.name()]).await?;
    }
    following(osaka).await?;
    have_rows(osaka, 20).await?;
    osaka.wait_until("no warning", |status| !status.nodes.iter().any(says)).await?;
    sites.verdict(tokyo, workload).await
}

/// A declaration counts only if it is in both repositories. The other site may be unable to read one of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_takes_over_only_with_both_repositories() -> Result<()> {
    let archive = SharedArchive::Repository(BackupRepository::double()?);
    let (sites, workload) = two_sites(archive, 1).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    fill(tokyo.primary().await?, 1).await?;
    have_rows(osaka, 10).await?;
    sites.set_broken(SiteNumber::Second, true)?;
    let request = ["site", "promote", "--allow-data-loss", "--fenced"];
    let mend = async {
        osaka.wait_until("the request", |status| status.operation.is_some()).await?;
        let waits = |status: &GroupStatus| !status.writable;
        osaka.stays("without writes", Duration::from_secs(5), waits).await?;
        sites.set_broken(SiteNumber::Second, false)
    };
    let (promoted, mended) = tokio::join!(osaka.perform(&request), mend);
    mended?;
    promoted?;
    tokyo.wait_until("a site that stops", |status| !status.writable).await?;
    sites
        .checks(osaka, &workload)
        .await?
        .accepting_loss()
        .in_order(ReignOrder::Overlapping)
        .of(workload)
        .await
        .map(drop)
}

/// An object store that is down lets its clients retry for a long time, so no call fails. Later the active site's host
/// sleeps past its lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_hangs_and_then_the_active_host() -> Result<()> {
    let (sites, workload) =
        two_sites_with_a_lease(SharedArchive::Directory(ArchiveDirectory::new()?), 1).await?;
    let (tokyo, osaka, archive) = (&sites.tokyo, &sites.osaka, sites.archive.directory()?);
    let (first, primary) = (term(tokyo).await?, tokyo.primary().await?);
    // The answers about WAL continue, so only the readings of the beat show the outage.
    archive.hold(r" pgtandem\.")?;
    osaka.stays("without a takeover", LONG_ENOUGH, |status| status.operation.is_none()).await?;
    tokyo.wait_for_node(primary.name(), "stopped", |node| !node.pg_running).await?;
    archive.release()?;
    write(tokyo, 11).await?;
    ensure!(term(osaka).await? == first, "a new turn");

    primary.freeze()?;
    has_taken_over(osaka).await?;
    primary.thaw()?;
    nodes_wait(tokyo).await?;
    sites.checks(osaka, &workload).await?.accepting_loss().of(workload).await.map(drop)
}
