//! Each process is killed at each step of a major upgrade, under load. The group then serves with one of the two
//! versions, without an operator.

use crate::versions::major_upgrades::start;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use shared::api::{GroupStatus, HealthLevel};
use shared::upgrade::UpgradeStage;
use std::time::Duration;
use tests::harness::process::signal;
use tests::harness::versions::{PromotionHold, programs_of};
use tests::harness::wait::{DEADLINE, eventually_every};
use tests::harness::{ClusterNode, TestCluster};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KilledAt {
    Rehearsal,
    Drain,
    Conversion,
    Assembly,
    Switch,
    Promotion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KilledProcess {
    Keeper,
    /// Also pg_upgrade and its servers.
    Postgres,
    Both,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KillTarget {
    Primary(KilledProcess),
    Standby(KilledProcess),
    Kept(KilledProcess),
    Monitor,
}

impl KilledAt {
    fn has_come(self, status: &GroupStatus, primary: &ClusterNode, before: &GroupStatus) -> bool {
        let stage = status.upgrade.as_ref().map(|upgrade| upgrade.stage);
        let converts_in = |dir: &str| primary.dir().join(dir).join("postmaster.pid").exists();
        match self {
            Self::Rehearsal => converts_in("data.pgtandem-rehearsal/new"),
            Self::Drain => stage >= Some(UpgradeStage::Converting),
            Self::Conversion => converts_in("data.pgtandem-upgrade"),
            Self::Assembly => stage >= Some(UpgradeStage::Assembling),
            Self::Switch => stage >= Some(UpgradeStage::Decided),
            Self::Promotion => status.epoch > before.epoch.next(),
        }
    }
}

/// The processes that are not children of a postmaster in the data directory.
fn kill_programs_of_upgrade(node: &ClusterNode) -> Result<()> {
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let works_in = std::fs::read_link(entry.path().join("cwd")).unwrap_or_default();
        if let Ok(pid) = entry.file_name().to_string_lossy().parse()
            && works_in.starts_with(node.dir())
            && works_in.strip_prefix(node.dir())?.iter().any(|part| {
                part.to_str().is_some_and(|it| it.ends_with("upgrade") || it.ends_with("rehearsal"))
            })
        {
            // It may have ended.
            drop(signal(pid, Signal::KILL));
        }
    }
    Ok(())
}

fn kill_and_start(node: &ClusterNode, process: KilledProcess) -> Result<()> {
    if process != KilledProcess::Postgres {
        node.kill_keeper()?;
    }
    if process != KilledProcess::Keeper {
        kill_programs_of_upgrade(node)?;
        // It is stopped in some steps.
        drop(node.kill_postmaster());
    }
    if process == KilledProcess::Postgres { Ok(()) } else { node.start_keeper() }
}

async fn kill_at(
    cluster: &TestCluster,
    target: KillTarget,
    step: KilledAt,
    kept: &ClusterNode,
) -> Result<()> {
    let (before, primary) = (cluster.monitor().status().await?, cluster.primary().await?);
    eventually_every(Duration::from_millis(10), &format!("{step:?}"), 3 * DEADLINE, async || {
        let status = cluster.monitor().status().await?;
        Ok(step
            .has_come(&status, primary, &before)
            .then_some(())
            .ok_or(format!("{:?}", status.upgrade)))
    })
    .await?;
    match target {
        KillTarget::Primary(process) => kill_and_start(primary, process),
        KillTarget::Kept(process) => kill_and_start(kept, process),
        KillTarget::Standby(process) => {
            let others = cluster
                .nodes()
                .iter()
                .filter(|node| ![primary.name(), kept.name()].contains(&node.name()));
            others.into_iter().try_for_each(|node| kill_and_start(node, process))
        }
        KillTarget::Monitor => {
            cluster.monitor().kill()?;
            cluster.monitor().start()?;
            cluster.monitor().ready().await
        }
    }
}

/// Each upgrade that succeeds uses up a version.
async fn kill_in_turn(target: KillTarget, steps: &[KilledAt]) -> Result<()> {
    let majors: Vec<_> = (15..=18).filter(|major| programs_of(*major).exists()).collect();
    let is_drain_killed =
        target == KillTarget::Primary(KilledProcess::Keeper) && steps.contains(&KilledAt::Drain);
    let (hold, mut steps) = (PromotionHold::new()?, steps.iter().peekable());
    while steps.peek().is_some() {
        let cluster = start(&hold, 3, &majors).await?;
        let (workload, mut versions) = (cluster.workload().await?, majors.as_slice());
        while let [from, to, ..] = *versions
            && let Some(step) = steps.next()
        {
            let Some(kept) = cluster.standbys().await?.pop() else { anyhow::bail!("no standby") };
            let keep = ["--keep", kept.name()];
            let ((answer, content), ()) = tokio::try_join!(
                hold.upgrade(&cluster, to, &keep),
                kill_at(&cluster, target, *step, kept)
            )?;
            ensure!(answer.code == if content.is_some() { 0 } else { 3 }, "{step:?}: {answer:?}");
            workload.goes_on().await?;
            if content.is_some() {
                cluster
                    .wait_for_node(kept.name(), "reports", |it| it.health == HealthLevel::Ok)
                    .await?;
                cluster.perform(&["upgrade", "finish"]).await?;
                versions = versions.get(1..).unwrap_or_default();
            }
            cluster.has_version(if content.is_some() { to } else { from }).await?;
        }
        let mut checks = cluster.checks();
        if is_drain_killed {
            checks = checks.expecting("the lease has expired", "a new keeper gets none in a drain");
        }
        checks.of(workload).await?;
    }
    Ok(())
}

macro_rules! kills {
    ($($name:ident: $target:expr,)*) => {$(
        mod $name {
            use super::{KillTarget::*, KilledAt::*, *};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn before_the_package() -> Result<()> {
                kill_in_turn($target, &[Rehearsal, Drain, Conversion]).await
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn after_the_package() -> Result<()> {
                kill_in_turn($target, &[Assembly, Switch, Promotion]).await
            }
        }
    )*};
}

kills! {
    keeper_of_the_primary: Primary(KilledProcess::Keeper),
    postgres_of_the_primary: Primary(KilledProcess::Postgres),
    all_of_the_primary: Primary(KilledProcess::Both),
    keeper_of_a_standby: Standby(KilledProcess::Keeper),
    postgres_of_a_standby: Standby(KilledProcess::Postgres),
    all_of_a_standby: Standby(KilledProcess::Both),
    all_of_the_kept_node: Kept(KilledProcess::Both),
    the_monitor: Monitor,
}
