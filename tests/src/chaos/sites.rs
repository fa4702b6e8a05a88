//! Faults of the archive and of whole sites, with clients at both: `make test-chaos-sites`. Both sites have a lease and take
//! over by themselves.
//!
//! What must hold: two sites never acknowledge at once, no archived commit is lost, and without a takeover no commit is.

use crate::harness::pair::{
    SharedArchive, SitePair, fill_segment, following, has_diverged, has_taken_over, is_standby,
    set_lease,
};
use crate::harness::repository::ArchiveDirectory;
use crate::harness::verdict::read_rows;
use crate::harness::wait::{DEADLINE, eventually};
use crate::harness::{ClientWorkload, ClusterNode, TestCluster};
use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use shared::api::GroupStatus;
use std::time::{Duration, Instant};

const LEASE_S: u64 = 10;

/// What happens to two sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteFault {
    /// A lifecycle rule removes all declarations.
    TermsExpire,
    /// The files of the sites are missing for a while, and appear again.
    SiteFilesVanish,
    /// The same for WAL.
    WalVanishes,
    /// A copy of the cluster stores the history file of the next timeline.
    TimelineAppears,
    /// All calls fail.
    ArchiveFails,
    /// All calls hang.
    ArchiveHangs,
    /// The calls of the standby site fail.
    StandbyIsCutOff,
    /// The calls of the active site fail until the other one has taken over.
    ActiveIsCutOff,
    /// All nodes of the active site are killed.
    ActiveIsLost,
    /// Its primary is killed.
    PrimaryIsLost,
    /// `pgtandem site switchover`.
    Switchover,
}

const FAULTS: [SiteFault; 11] = [
    SiteFault::TermsExpire,
    SiteFault::SiteFilesVanish,
    SiteFault::WalVanishes,
    SiteFault::TimelineAppears,
    SiteFault::ArchiveFails,
    SiteFault::ArchiveHangs,
    SiteFault::StandbyIsCutOff,
    SiteFault::ActiveIsCutOff,
    SiteFault::ActiveIsLost,
    SiteFault::PrimaryIsLost,
    SiteFault::Switchover,
];

/// Each fault once, in the order of this seed.
pub fn shuffled(seed: u64) -> Vec<SiteFault> {
    let mut faults = FAULTS.to_vec();
    faults.shuffle(&mut StdRng::seed_from_u64(seed));
    faults
}

/// Injects the faults into two new sites, each followed by recovery. Returns a summary.
pub async fn episode(seed: u64, faults: &[SiteFault]) -> Result<String> {
    let sites = SitePair::start(SharedArchive::Directory(ArchiveDirectory::new()?), 2).await?;
    let (mut active, mut standby) = (&sites.tokyo, &sites.osaka);
    set_lease(active, standby, LEASE_S).await?;
    for site in [active, standby] {
        site.perform(&["site", "failover", "automatic"]).await?;
    }
    active.sees_other_site().await?;
    let (workload, mut random) = (sites.workload().await?, StdRng::seed_from_u64(seed));
    for fault in faults {
        let span = Duration::from_secs(random.random_range(2..=2 * LEASE_S));
        let step =
            FaultStep { active, standby, archive: sites.archive.directory()?, workload: &workload };
        (active, standby) =
            Box::pin(step.run(*fault, span)).await.with_context(|| format!("{fault:?}"))?;
    }
    let checks = sites.checks(active, &workload).await?.accepting_loss();
    let checks = checks.expecting("within the lease of this site", "the archive has failed");
    let checks = checks.expecting("taken over", "a lost site has returned");
    Ok(checks.of(workload).await?.summary())
}

struct FaultStep<'a, 'w> {
    active: &'a TestCluster,
    standby: &'a TestCluster,
    archive: &'a ArchiveDirectory,
    workload: &'w ClientWorkload,
}

impl<'a> FaultStep<'a, '_> {
    /// Returns the active site and the other one.
    async fn run(
        &self,
        fault: SiteFault,
        span: Duration,
    ) -> Result<(&'a TestCluster, &'a TestCluster)> {
        let (began, primary) = (Instant::now(), self.active.primary().await?);
        let mut needed: Vec<_> = read_rows(&primary.sql().await?).await?.into_keys().collect();
        self.archive_all(primary).await?;
        self.inject(fault, span, primary).await?;
        if matches!(fault, SiteFault::ArchiveFails | SiteFault::ArchiveHangs) {
            // The lease may still end before the next reading, and the primary then restarts.
            tokio::time::sleep(Duration::from_secs(LEASE_S)).await;
        }
        let loses = matches!(fault, SiteFault::ActiveIsCutOff | SiteFault::ActiveIsLost);
        let changes = loses || fault == SiteFault::Switchover;
        let (active, standby) =
            if changes { (self.standby, self.active) } else { (self.active, self.standby) };
        recover(active, standby).await?;
        self.workload.goes_on().await?;
        if !loses {
            let history = self.workload.so_far();
            let since = history.acknowledged().filter(|(attempt, _)| attempt.started >= began);
            needed.extend(since.map(|(attempt, _)| (attempt.writer, attempt.id)));
        }
        let rows = read_rows(&active.primary().await?.sql().await?).await?;
        needed.retain(|row| !rows.contains_key(row));
        ensure!(needed.is_empty(), "{} rows are lost, such as {:?}", needed.len(), needed.first());
        Ok((active, standby))
    }

    async fn archive_all(&self, primary: &ClusterNode) -> Result<()> {
        let name = fill_segment(primary).await?;
        eventually("the archived segment", 2 * DEADLINE, async || {
            Ok(if self.archive.path().join(&name).exists() { Ok(()) } else { Err(name.clone()) })
        })
        .await
    }

    async fn inject(&self, fault: SiteFault, span: Duration, primary: &ClusterNode) -> Result<()> {
        let (archive, calls_of) =
            (self.archive, |site: &TestCluster| site.sandbox().root().display().to_string());
        let answer = async |calls: &str, code| {
            archive.answer(calls, code)?;
            fill_segment(primary).await?;
            tokio::time::sleep(span).await;
            archive.mend()
        };
        match fault {
            SiteFault::TermsExpire => archive.expire("pgtandem.term."),
            SiteFault::SiteFilesVanish => answer(r"get pgtandem\.", 1).await,
            SiteFault::WalVanishes => answer("get 0", 1).await,
            SiteFault::ArchiveFails => answer(".", 7).await,
            SiteFault::StandbyIsCutOff => answer(&calls_of(self.standby), 7).await,
            SiteFault::TimelineAppears => self.add_timeline(primary).await,
            SiteFault::ArchiveHangs => {
                archive.hold(".")?;
                tokio::time::sleep(span).await;
                archive.release()
            }
            SiteFault::ActiveIsCutOff => {
                archive.answer(&calls_of(self.active), 7)?;
                has_taken_over(self.standby).await?;
                archive.mend()
            }
            SiteFault::ActiveIsLost => {
                self.active.nodes().iter().try_for_each(ClusterNode::kill_all)?;
                has_taken_over(self.standby).await?;
                self.active.nodes().iter().try_for_each(ClusterNode::start_keeper)
            }
            SiteFault::PrimaryIsLost => {
                let before = self.active.monitor().status().await?.epoch;
                primary.kill_all()?;
                self.active
                    .wait_until("another primary", |it| it.epoch > before && it.writable)
                    .await?;
                primary.start_keeper()
            }
            SiteFault::Switchover => self.active.perform(&["site", "switchover"]).await.map(drop),
        }
    }

    /// It begins beyond the log of the standby site, so PostgreSQL there would follow it. The active site then continues
    /// until a beat shows that.
    async fn add_timeline(&self, primary: &ClusterNode) -> Result<()> {
        let sql = primary.sql().await?;
        let name: String =
            sql.value("select pg_walfile_name(pg_current_wal_insert_lsn())", &[]).await?;
        let fork: String = sql.value("select pg_current_wal_insert_lsn()::text", &[]).await?;
        let own = u32::from_str_radix(name.get(..8).context("no timeline")?, 16)?;
        let path = |timeline: u32| self.archive.path().join(format!("{timeline:08X}.history"));
        let before = std::fs::read_to_string(path(own)).unwrap_or_default();
        std::fs::write(path(own + 1), format!("{before}{own}\t{fork}\tof a copy\n"))?;
        let epoch = self.standby.monitor().status().await?.epoch;
        self.standby
            .stays("its timeline", Duration::from_secs(LEASE_S / 2), |it| it.epoch == epoch)
            .await?;
        self.archive_all(primary).await?;
        let fork = fork.parse()?;
        let has_passed = |status: &GroupStatus| {
            let archived = status.site.as_ref().and_then(|site| site.other.as_ref()?.beat.archived);
            archived.is_some_and(|end| end.lsn > fork)
        };
        self.standby.wait_until("a later beat", has_passed).await.map(drop)
    }
}

/// Waits until one site serves and the other one follows it. Like an operator, it gives up WAL that only that one has.
async fn recover(active: &TestCluster, standby: &TestCluster) -> Result<()> {
    has_taken_over(active).await?;
    active.settled().await?;
    active.backed_up().await?;
    standby.wait_until("a standby cluster", is_standby).await?;
    let primary = active.primary().await?;
    let status = active.monitor().status().await?;
    let wanted = status.nodes.iter().map(|node| (node.timeline, node.lsn)).max();
    fill_segment(primary).await?;
    eventually("a site that has caught up", 2 * DEADLINE, async || {
        let status = standby.monitor().status().await?;
        if let Some(node) = status.nodes.iter().find(|node| has_diverged(node)) {
            standby.perform(&["reinit", node.name.as_str()]).await?;
        }
        let timeline = wanted.and_then(|(timeline, _)| timeline);
        let has_all = status
            .nodes
            .iter()
            .all(|node| node.timeline == timeline && Some((timeline, node.lsn)) >= wanted);
        Ok(if has_all { Ok(()) } else { Err(crate::harness::cluster::summary(&status)) })
    })
    .await?;
    following(standby).await?;
    active.sees_other_site().await
}
