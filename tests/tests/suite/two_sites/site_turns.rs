//! Two sites take turns as the active one. They share an archive, and have no other connection.

use crate::archive::complete_archive::{backed_up, fill, has_all, nothing_waits, warns};
use crate::two_sites::sites::have_rows;
use anyhow::{Result, ensure};
use shared::api::GroupStatus;
use shared::site::SiteNumber;
use std::fs;
use std::time::Duration;
use tests::harness::pair::{
    SharedArchive, SitePair, following, has_diverged, has_taken_over, is_standby, set_lease,
    start_keepers,
};
use tests::harness::repository::{ArchiveDirectory, BackupRepository, holes, is_segment};
use tests::harness::verdict::reigns::ReignOrder;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClientWorkload, ClusterNode, TestCluster};

/// Two clusters of two nodes, of which `osaka` follows `tokyo`, with a table of ten rows, and clients of both.
pub async fn two_sites(archive: SharedArchive, nodes: usize) -> Result<(SitePair, ClientWorkload)> {
    let sites = SitePair::start(archive, nodes).await?;
    let tokyo = &sites.tokyo;
    tokyo.primary().await?.sql().await?.run("create table t1 (id int)").await?;
    write(tokyo, 1).await?;
    let workload = sites.workload().await?;
    Ok((sites, workload))
}

/// The same with two nodes each, after the second site has got the rows.
pub async fn two_equal_sites() -> Result<(SitePair, ClientWorkload)> {
    let archive = SharedArchive::Repository(BackupRepository::new()?);
    let (sites, workload) = two_sites(archive, 2).await?;
    fill(sites.tokyo.primary().await?, 1).await?;
    have_rows(&sites.osaka, 10).await?;
    Ok((sites, workload))
}

/// Inserts ten rows. Without a full segment after them, only the end of a turn stores them.
pub async fn write(site: &TestCluster, from: i32) -> Result<()> {
    site.settled().await?;
    let rows = format!("insert into t1 select generate_series({from}, {from} + 9)");
    site.primary().await?.sql().await?.run(&rows).await
}

/// Hands over, and checks that the old site follows the new one without a new copy.
pub async fn change(from: &TestCluster, to: &TestCluster, rows: i64) -> Result<()> {
    from.perform(&["site", "demote"]).await?;
    to.perform(&["site", "promote"]).await?;
    write(to, i32::try_from(rows)? + 1).await?;
    fill(to.primary().await?, 1).await?;
    have_rows(to, rows + 10).await?;
    following(from).await?;
    have_rows(from, rows + 10).await
}

fn copies(site: &TestCluster) -> Result<usize> {
    let logs: Result<Vec<_>> = site.nodes().iter().map(ClusterNode::keeper_log).collect();
    let is_copy = |line: &&str| {
        ["restore", "clone", "rewind"].iter().any(|it| line.contains(&format!("{it} from")))
    };
    Ok(logs?.iter().map(|log| log.lines().filter(is_copy).count()).sum())
}

/// Between two turns, the leaders wait for the next timeline, and look for it every 3 seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_turn_is_restored_once() -> Result<()> {
    let (sites, workload) =
        two_sites(SharedArchive::Directory(ArchiveDirectory::new()?), 1).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    tokyo.perform(&["site", "demote"]).await?;
    have_rows(osaka, 10).await?;
    let leader = osaka.node(&following(osaka).await?)?;
    let (archive, gets) =
        (sites.archive.directory()?, format!("{} get", leader.pgdata().display()));
    let before = archive.calls(&gets)?;
    osaka.stays("a standby cluster", Duration::from_secs(8), is_standby).await?;
    let calls = archive.calls(&gets)? - before;
    ensure!((1..40).contains(&calls), "the leader called the archive {calls} times");
    let log = fs::read_to_string(leader.state_dir().join("postgres.log"))?;
    let restored: Vec<_> = log.split("restored log file ").skip(1).collect();
    let segments = restored.iter().filter_map(|line| line.get(1..25));
    let mut segments: Vec<_> = segments.filter(|name| is_segment(name)).collect();
    segments.sort_unstable();
    let all = segments.len();
    segments.dedup();
    ensure!(all > 0 && segments.len() == all, "some were restored again: {restored:?}");
    osaka.perform(&["site", "promote"]).await?;
    sites.verdict(osaka, workload).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sites_take_turns_without_losing_a_commit() -> Result<()> {
    let (sites, workload) =
        two_sites(SharedArchive::Repository(BackupRepository::new()?), 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    let before = (copies(tokyo)?, copies(osaka)?);
    let repository = sites.archive.repository()?;
    change(tokyo, osaka, 10).await?;
    // pgBackRest refuses a backup before the first checkpoint after a promotion.
    backed_up(repository, osaka.primary().await?, 2).await?;
    change(osaka, tokyo, 20).await?;
    // A standby cluster that kept what it has restored would fill its disks.
    nothing_waits(osaka).await?;
    ensure!((copies(tokyo)?, copies(osaka)?) == before, "no data is copied");
    for node in sites.nodes() {
        ensure!(!node.keeper_log()?.contains("has a gap"), "{} reports a gap", node.name());
    }
    let files = repository.files()?;
    ensure!(holes(&files)?.is_empty(), "the archive has gaps: {files:?}");
    sites.verdict(tokyo, workload).await
}

/// With a link, commits arrive before their segment is archived. Then the first site is lost together with the archive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_linked_site_loses_nothing_with_the_archive() -> Result<()> {
    let (sites, workload) =
        two_sites(SharedArchive::Repository(BackupRepository::new()?), 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    sites.link().await?;
    have_rows(osaka, 10).await?;
    write(tokyo, 11).await?;
    have_rows(osaka, 20).await?;
    // The log that came over the link is compared before it is continued.
    osaka.node(&following(osaka).await?)?.kill_postmaster()?;
    write(tokyo, 21).await?;
    have_rows(osaka, 30).await?;
    for node in tokyo.nodes() {
        node.kill_all()?;
    }
    sites.set_broken(SiteNumber::Second, true)?;
    let refused = osaka.refused(&["site", "promote", "--new-archive"]).await?;
    ensure!(refused == "site_is_active", "{refused}");
    let flags = ["site", "promote", "--new-archive", "--allow-data-loss", "--fenced"];
    osaka.perform(&flags).await?;
    have_rows(osaka, 30).await?;
    write(osaka, 31).await?;
    sites.set_broken(SiteNumber::Second, false)?;
    sites.checks(osaka, &workload).await?.accepting_loss().of(workload).await.map(drop)
}

/// With a link, the second site has WAL that the first one never archived. After the promotion the archive needs it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_linked_site_completes_the_archive() -> Result<()> {
    let (sites, workload) =
        two_sites(SharedArchive::Repository(BackupRepository::new()?), 2).await?;
    let repository = sites.archive.repository()?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    sites.link().await?;
    have_rows(osaka, 10).await?;
    sites.set_broken(SiteNumber::First, true)?;
    let names = fill(tokyo.primary().await?, 3).await?;
    write(tokyo, 11).await?;
    have_rows(osaka, 20).await?;
    warns(tokyo, tokyo.primary().await?, "archiving").await?;
    let refused = tokyo.refused(&["site", "demote"]).await?;
    ensure!(refused == "no_archive", "{refused}");
    for node in tokyo.nodes() {
        node.kill_all()?;
    }
    osaka.perform(&["site", "promote", "--allow-data-loss", "--fenced"]).await?;
    let files = has_all("what came over the link", || repository.files(), &names).await?;
    ensure!(holes(&files)?.is_empty(), "the archive has gaps: {files:?}");
    have_rows(osaka, 20).await?;
    sites.checks(osaka, &workload).await?.accepting_loss().of(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sites_take_turns_over_a_bucket() -> Result<()> {
    let (sites, workload) =
        two_sites(SharedArchive::Repository(BackupRepository::on_s3()?), 1).await?;
    change(&sites.tokyo, &sites.osaka, 10).await?;
    sites.verdict(&sites.osaka, workload).await
}

/// Waits until all nodes have WAL that the other site lacks, and wait for an operator.
pub async fn nodes_wait(site: &TestCluster) -> Result<()> {
    let stands = |status: &GroupStatus| {
        status.standby_cluster.is_some() && status.nodes.iter().all(has_diverged)
    };
    site.wait_until("nodes that wait for an operator", stands).await.map(drop)
}

/// The first site is lost with commits that it had not archived. When its nodes return, they do not serve, and give up
/// these commits only by command.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_site_returns_and_follows() -> Result<()> {
    let (sites, workload) = two_equal_sites().await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    // Its timelines get higher numbers than that of the other site, and are not archived either.
    sites.set_broken(SiteNumber::First, true)?;
    for _ in 0..4 {
        tokyo.settled().await?;
        tokyo.perform(&["switchover"]).await?;
    }
    write(tokyo, 11).await?;
    tokyo.nodes().iter().try_for_each(ClusterNode::kill_all)?;
    sites.set_broken(SiteNumber::First, false)?;
    let refused = osaka.refused(&["site", "promote"]).await?;
    ensure!(refused.contains("tokyo is active (term 1)"), "{refused}");
    osaka.perform(&["site", "promote", "--allow-data-loss", "--fenced"]).await?;
    have_rows(osaka, 10).await?;
    write(osaka, 21).await?;
    fill(osaka.primary().await?, 1).await?;

    for node in tokyo.nodes() {
        node.start_keeper()?;
    }
    nodes_wait(tokyo).await?;
    for node in tokyo.nodes() {
        tokyo.perform(&["reinit", node.name()]).await?;
    }
    following(tokyo).await?;
    have_rows(tokyo, 20).await?;
    change(osaka, tokyo, 20).await?;
    sites.checks(tokyo, &workload).await?.accepting_loss().of(workload).await.map(drop)
}

/// Both sites are healthy, and an operator cuts the first one off from its clients. It stops as soon as it reads the
/// archive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_stops_when_the_other_one_has_taken_over() -> Result<()> {
    let (sites, workload) = two_equal_sites().await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    write(tokyo, 11).await?;
    // Without its monitor, the primary obeys the archive too.
    tokyo.monitor().stop().await?;
    osaka.perform(&["site", "promote", "--allow-data-loss", "--fenced"]).await?;
    eventually("a stopped primary", DEADLINE, async || {
        let mut primaries = Vec::new();
        for node in tokyo.nodes() {
            let Ok(sql) = node.sql().await else { continue };
            if !sql.value::<bool>("select pg_is_in_recovery()", &[]).await.unwrap_or(true) {
                primaries.push(node.name());
            }
        }
        Ok(if primaries.is_empty() { Ok(()) } else { Err(format!("{primaries:?} writes")) })
    })
    .await?;
    tokyo.monitor().start()?;
    nodes_wait(tokyo).await?;
    sites
        .checks(osaka, &workload)
        .await?
        .accepting_loss()
        .in_order(ReignOrder::Overlapping)
        .of(workload)
        .await
        .map(drop)
}

/// Two sites of which the first one has a lease of 10 seconds, and the other one takes over by itself.
pub async fn two_sites_with_a_lease(
    archive: SharedArchive,
    nodes: usize,
) -> Result<(SitePair, ClientWorkload)> {
    let (sites, workload) = two_sites(archive, nodes).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    fill(tokyo.primary().await?, 1).await?;
    set_lease(tokyo, osaka, 10).await?;
    osaka.perform(&["site", "failover", "automatic"]).await?;
    have_rows(osaka, 10).await?;
    Ok((sites, workload))
}

/// The site that takes over is itself down for a while, and continues. The lost site does not serve when it returns,
/// although the other one has ended its turn by then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_site_is_replaced_automatically() -> Result<()> {
    let (sites, workload) =
        two_sites_with_a_lease(SharedArchive::Directory(ArchiveDirectory::new()?), 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    let uri = osaka.pgtandem(&["uri", "--all-sites"]).await?;
    for node in sites.nodes() {
        ensure!(uri.text("uri").contains(&format!(":{}", node.port())), "{uri:?}");
    }
    write(tokyo, 11).await?;
    tokyo.nodes().iter().try_for_each(ClusterNode::kill_all)?;
    let awaits_lease = |status: &GroupStatus| {
        status.operation.iter().flat_map(|it| &it.blocked_by).any(|it| it.code == "site_lease")
    };
    osaka.wait_until("a takeover", awaits_lease).await?;
    osaka.monitor().kill()?;
    osaka.nodes().iter().try_for_each(ClusterNode::kill_all)?;
    osaka.monitor().start()?;
    start_keepers(osaka)?;
    has_taken_over(osaka).await?;
    write(osaka, 21).await?;
    let shown = osaka.pgtandem(&["site", "status"]).await?;
    ensure!(shown.stdout.matches("\"active\"").count() == 1, "{shown:?}");

    osaka.perform(&["site", "demote"]).await?;
    start_keepers(tokyo)?;
    nodes_wait(tokyo).await?;
    osaka.perform(&["site", "promote"]).await?;
    have_rows(osaka, 20).await?;
    sites.checks(osaka, &workload).await?.accepting_loss().of(workload).await.map(drop)
}
