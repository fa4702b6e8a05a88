//! Processes are killed while the active site changes. The change ends, or the site stays active; no commit is lost.

use crate::archive::complete_archive::fill;
use crate::two_sites::site_turns::{two_sites, write};
use crate::two_sites::sites::have_rows;
use anyhow::{Context as _, Result, ensure};
use shared::api::GroupStatus;
use shared::ids::NodeName;
use std::fs;
use std::io::{Write as _, stdout};
use std::time::Duration;
use tests::harness::pair::{SharedArchive, following, is_standby};
use tests::harness::repository::ArchiveDirectory;
use tests::harness::wait::{DEADLINE, eventually, eventually_every};
use tests::harness::{ClusterNode, TestCluster};

/// What is killed.
#[derive(Clone, Copy, Debug)]
enum Victim {
    Monitor,
    Keeper,
    Postmaster,
    KeeperAndPostmaster,
    /// Keeper and PostgreSQL of the node that is neither primary nor leader.
    OtherNode,
}

impl Victim {
    const ALL: [Self; 5] =
        [Self::Monitor, Self::Keeper, Self::Postmaster, Self::KeeperAndPostmaster, Self::OtherNode];

    /// Kills it with SIGKILL, and starts again what is not restarted by a keeper.
    fn kill(self, site: &TestCluster, node: &ClusterNode) -> Result<()> {
        match self {
            Self::Monitor => {
                site.monitor().kill()?;
                site.monitor().start()
            }
            Self::Keeper => {
                node.kill_keeper()?;
                node.start_keeper()
            }
            Self::Postmaster => {
                // It may have been stopped for the handover, also a moment ago.
                drop(node.kill_postmaster());
                Ok(())
            }
            Self::OtherNode => {
                let other = site.nodes().iter().find(|other| other.name() != node.name());
                Self::KeeperAndPostmaster.kill(site, other.context("no other node")?)
            }
            Self::KeeperAndPostmaster => {
                node.kill_all()?;
                node.start_keeper()
            }
        }
    }
}

/// When it is killed.
#[derive(Clone, Copy, Debug)]
enum ChangeStep {
    /// The monitor has recorded an event of this rule.
    After(&'static str),
    /// The primary or the leader is in this call of the archive.
    During(&'static str),
}

const DEMOTION: [ChangeStep; 5] = [
    ChangeStep::After("operator"),
    ChangeStep::During("push [0-9A-F]{24}$"),
    ChangeStep::After("site-ended"),
    ChangeStep::During(r"push pgtandem\.term"),
    ChangeStep::After("site-declared"),
];
const PROMOTION: [ChangeStep; 5] = [
    ChangeStep::During(r"get pgtandem\.term"),
    ChangeStep::During(r"push pgtandem\.term"),
    ChangeStep::After("site-declared"),
    ChangeStep::After("site-promoted"),
    ChangeStep::After("elected"),
];

/// The kill of one process at one step.
struct PlannedKill<'a> {
    archive: &'a ArchiveDirectory,
    step: ChangeStep,
    victim: Victim,
}

impl PlannedKill<'_> {
    /// Runs a command that changes the site's role, and kills the process meanwhile. If the change was given up, it is
    /// requested again, as an operator would.
    async fn during(
        &self,
        site: &TestCluster,
        command: &str,
        is_done: impl Fn(&GroupStatus) -> bool,
    ) -> Result<()> {
        writeln!(stdout(), "site {command}: {:?} is killed {:?}", self.victim, self.step)?;
        let before = site.monitor().status().await?;
        let leader = before.standby_cluster.as_ref().and_then(|it| it.leader.as_deref());
        let primary = before.primary.as_ref().map(NodeName::as_str);
        let node = site.node(primary.or(leader).context("no leader")?)?;
        let known = site.monitor().newest_event().await?;
        if let ChangeStep::During(call) = self.step {
            self.archive.hold(&format!("{} {call}", node.pgdata().display()))?;
        }
        let request = ["site", command, "--no-wait"];
        let accepted = site.pgtandem(&request).await?;
        ensure!(accepted.code == 0, "{accepted:?}");
        match self.step {
            ChangeStep::After(rule) => {
                has_fired(site, rule, known).await?;
                self.victim.kill(site, node)?;
            }
            ChangeStep::During(_) => {
                self.archive.holds_a_call().await?;
                self.victim.kill(site, node)?;
                self.archive.release()?;
            }
        }
        eventually("the change", DEADLINE, async || {
            Ok(match site.monitor().status().await {
                Err(error) => Err(format!("{error:#}")),
                Ok(GroupStatus { operation: Some(running), .. }) => Err(format!("{running:?}")),
                Ok(status) if is_done(&status) => Ok(()),
                Ok(_) => Err(format!("{:?}", site.pgtandem(&request).await?)),
            })
        })
        .await
    }
}

async fn has_fired(site: &TestCluster, rule: &str, after: u64) -> Result<()> {
    eventually_every(Duration::from_millis(5), rule, DEADLINE, async || {
        let events = site.monitor().events(after).await?;
        let has_fired = events.iter().any(|event| event.rule == rule);
        Ok(if has_fired { Ok(()) } else { Err(format!("{:?}", events.last())) })
    })
    .await
}

/// One change of the site for each step, each with another victim. The first step gets the victim with this index.
async fn changes_with_kills(first_victim: usize) -> Result<()> {
    let (sites, workload) =
        two_sites(SharedArchive::Directory(ArchiveDirectory::new()?), 2).await?;
    let archive = sites.archive.directory()?;
    let (mut active, mut other) = (&sites.tokyo, &sites.osaka);
    let mut rows = 10;
    let victims = Victim::ALL.into_iter().cycle().skip(first_victim);
    for ((demotion, promotion), victim) in DEMOTION.into_iter().zip(PROMOTION).zip(victims) {
        let kill = |step| PlannedKill { archive, step, victim };
        kill(demotion).during(active, "demote", is_standby).await?;
        kill(promotion).during(other, "promote", |status| status.writable).await?;
        (active, other) = (other, active);
        have_rows(active, rows).await?;
        write(active, i32::try_from(rows)? + 1).await?;
        fill(active.primary().await?, 1).await?;
        following(other).await?;
        have_rows(other, rows + 10).await?;
        // Only the handover archives these.
        write(active, i32::try_from(rows)? + 11).await?;
        rows += 20;
    }
    // Only a confirmed primary may claim a lease (rule 13).
    let why =
        "a keeper that is killed before it has confirmed the promotion starts without a lease";
    let checks = sites.checks(active, &workload).await?.expecting("the lease has expired", why);
    checks.of(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_is_killed_at_each_step() -> Result<()> {
    changes_with_kills(2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes several minutes: make test-site-kills"]
async fn each_process_is_killed_at_each_step() -> Result<()> {
    for first_victim in 0..Victim::ALL.len() {
        changes_with_kills(first_victim).await?;
    }
    Ok(())
}

/// A fast stop waits for the standbys. The server that is killed meanwhile has all commits, and is started as a standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_is_killed_while_it_stops_hands_over() -> Result<()> {
    let (sites, workload) =
        two_sites(SharedArchive::Directory(ArchiveDirectory::new()?), 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    let primary = tokyo.primary().await?;
    primary.hold_wal_back(None).await?;
    let kill = async {
        eventually("a primary that stops", DEADLINE, async || {
            let status = fs::read_to_string(primary.pgdata().join("postmaster.pid"))?;
            Ok(if status.contains("stopping") { Ok(()) } else { Err(status) })
        })
        .await?;
        primary.kill_postmaster()
    };
    let (demoted, killed) = tokio::join!(tokyo.perform(&["site", "demote"]), kill);
    killed?;
    demoted?;
    osaka.perform(&["site", "promote"]).await?;
    have_rows(osaka, 10).await?;
    following(tokyo).await?;
    sites.verdict(osaka, workload).await
}
