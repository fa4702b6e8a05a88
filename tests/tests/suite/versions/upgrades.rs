//! Programs are replaced by those of another release under load.

use crate::two_sites::site_turns::write;
use crate::two_sites::sites::have_rows;
use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;
use shared::PROTOCOL;
use shared::api::GroupStatus;
use std::time::{Duration, Instant};
use tests::harness::binaries::{self, ProgramBuild};
use tests::harness::pair::{SharedArchive, SitePair, fill_segment, following};
use tests::harness::process::command;
use tests::harness::repository::BackupRepository;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

/// The time limit for a rejection; a program that keeps trying does not count.
const LIMIT: Duration = Duration::from_secs(30);

async fn started_at(node: &ClusterNode) -> Result<String> {
    node.sql().await?.value("select pg_postmaster_start_time()::text", &[]).await
}

/// Replaces a keeper after it has ended in the given way, while its PostgreSQL continues.
async fn replace(
    cluster: &TestCluster,
    node: &ClusterNode,
    build: ProgramBuild,
    end: impl AsyncFnOnce(&ClusterNode) -> Result<()>,
) -> Result<()> {
    let before = (node.postmaster()?, started_at(node).await?);
    end(node).await?;
    node.install(build);
    node.start_keeper()?;
    has_taken_over(node).await?;
    cluster.settled().await?;
    let after = (node.postmaster()?, started_at(node).await?);
    ensure!(after == before, "the Postgres of {} was {before:?} and is {after:?}", node.name());
    Ok(())
}

/// Waits until the keeper has reached the monitor and no longer depends on the one lease that it may claim at its
/// start (docs/internals/safety.md, rule 13): the next process may then claim another.
async fn has_taken_over(node: &ClusterNode) -> Result<()> {
    eventually("a keeper that has taken over", DEADLINE, async || {
        let mut show = command(&binaries::ours("pgtandem-keeper")?);
        show.args(["status", "--json", "--pgdata"]).arg(node.pgdata());
        show.arg("--state-dir").arg(node.state_dir());
        show.args(["--rest-listen", &format!("127.0.0.1:{}", node.rest_port())]);
        let shown = String::from_utf8(show.output()?.stdout)?;
        let status: Value = serde_json::from_str(&shown).with_context(|| shown.clone())?;
        let state = std::fs::read_to_string(node.state_dir().join("keeper.json"))?;
        let state: Value = serde_json::from_str(&state)?;
        let reaches = status.pointer("/monitor/reachable") == Some(&true.into());
        // A former primary keeps its claim until it gets a lease again.
        let is_standby: bool = node.sql().await?.value("select pg_is_in_recovery()", &[]).await?;
        let lives_on_claim =
            !is_standby && state.pointer("/right/lease") != Some(&"confirmed".into());
        Ok(if reaches && !lives_on_claim { Ok(()) } else { Err(shown) })
    })
    .await
}

async fn by_usr2(node: &ClusterNode) -> Result<()> {
    node.signal_keeper(Signal::USR2)?;
    let status = node.keeper_ends().await?;
    ensure!(status.success(), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keepers_are_replaced_under_their_postgres() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let begin = Instant::now();
    for node in cluster.nodes() {
        replace(&cluster, node, ProgramBuild::Other(PROTOCOL), by_usr2).await?;
        workload.goes_on().await?;
        replace(&cluster, node, ProgramBuild::Ours, async |node| node.kill_keeper()).await?;
        workload.goes_on().await?;
    }
    workload.so_far().none_failed_between(begin, Instant::now())?;
    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch && after.primary == before.primary, "{after:?}");
    cluster.verdict(workload).await?;
    Ok(())
}

/// The standby site goes first, and each site is active once beside the other release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_sites_of_the_last_release_one_after_the_other() -> Result<()> {
    let released = || TestCluster::builder().released(ProgramBuild::LAST_RELEASE);
    let archive = SharedArchive::Repository(BackupRepository::new()?);
    let sites = SitePair::start_as(released, archive, 2).await?;
    let (tokyo, osaka) = (&sites.tokyo, &sites.osaka);
    tokyo.primary().await?.sql().await?.run("create table t1 (id int)").await?;
    let workload = sites.workload().await?;
    for (active, standby, rows) in [(tokyo, osaka, 10), (osaka, tokyo, 20)] {
        ensure!(standby.monitor().stop().await?.success());
        standby.monitor().install(ProgramBuild::Ours);
        standby.monitor().start()?;
        for node in standby.nodes() {
            by_usr2(node).await?;
            node.install(ProgramBuild::Ours);
            node.start_keeper()?;
            has_taken_over(node).await?;
        }
        following(standby).await?;
        write(active, rows - 9).await?;
        fill_segment(active.primary().await?).await?;
        have_rows(standby, rows.into()).await?;
        active.perform(&["site", "demote"]).await?;
        standby.perform(&["site", "promote"]).await?;
        standby.settled().await?;
        following(active).await?;
        workload.goes_on().await?;
    }
    sites.verdict(tokyo, workload).await
}

/// The steps of docs/guides/upgrade.md, with failovers while the versions are mixed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_the_programs_of_the_last_release() -> Result<()> {
    let release = ProgramBuild::LAST_RELEASE;
    let cluster =
        TestCluster::builder().released(release).nodes(3).three_monitors().start().await?;
    cluster.perform(&["set", "formation", "node-timeout", "10s"]).await?;
    cluster.perform(&["config", "set", "work_mem=7MB"]).await?;
    cluster.perform(&["switchover"]).await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let begin = Instant::now();
    let leader = cluster.leader().await?.name();
    let (leaders, followers): (Vec<_>, Vec<_>) =
        cluster.monitors().partition(|monitor| monitor.name() == leader);
    for monitor in followers.into_iter().chain(leaders) {
        ensure!(monitor.stop().await?.success());
        monitor.install(ProgramBuild::Ours);
        monitor.start()?;
        cluster.monitors_settled().await?;
        workload.goes_on().await?;
    }
    let [first, second] = cluster.standbys().await?[..] else { anyhow::bail!("not two standbys") };
    let old = cluster.primary().await?;
    replace(&cluster, first, ProgramBuild::Ours, by_usr2).await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    ensure!(cluster.settled().await?.epoch == before.epoch, "the upgrade changed the primary");

    // An old keeper's node takes over with a new witness, and then the other way round.
    for (failing, next, priority) in [(old, second, "60"), (second, first, "70")] {
        cluster.perform(&["set", "node", next.name(), "candidate-priority", priority]).await?;
        failing.kill_both()?;
        ensure!(cluster.settled().await?.primary.is_some_and(|it| it.as_str() == next.name()));
        workload.goes_on().await?;
        failing.start_keeper()?;
        cluster.settled().await?;
    }
    replace(&cluster, old, ProgramBuild::Ours, by_usr2).await?;
    // The last one is upgraded while its PostgreSQL is down.
    second.kill_all()?;
    second.install(ProgramBuild::Ours);
    second.start_keeper()?;
    cluster.settled().await?;

    let mut switchover = release.command("pgtandem")?;
    cluster.monitor().access().of_operator(&mut switchover);
    switchover.args(["--monitor", &cluster.monitor().url(), "switchover", "--to", second.name()]);
    let output = tokio::process::Command::from(switchover).output().await?;
    ensure!(output.status.success(), "the old command fails: {output:?}");
    let kept: String = second.sql().await?.value("show work_mem", &[]).await?;
    ensure!(kept == "7MB", "work_mem is {kept}");
    cluster.verdict(workload).await.map(drop)
}

/// The package is installed, and a keeper restarts before the monitor does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_that_is_upgraded_too_early_waits_for_its_monitor() -> Result<()> {
    let cluster =
        TestCluster::builder().released(ProgramBuild::LAST_RELEASE).nodes(3).start().await?;
    let workload = cluster.workload().await?;
    let early = *cluster.standbys().await?.first().context("no standby")?;
    let postmaster = early.postmaster()?;
    by_usr2(early).await?;
    early.install(ProgramBuild::Ours);
    early.start_keeper()?;
    let names_the_step = |status: &GroupStatus| {
        let of_nodes = status.nodes.iter().flat_map(|node| &node.warnings);
        status
            .warnings
            .iter()
            .chain(of_nodes)
            .any(|text| text.contains("upgrade the monitor first"))
    };
    cluster.wait_until("the advice to upgrade the monitor", names_the_step).await?;
    workload.goes_on().await?;
    ensure!(cluster.monitor().stop().await?.success());
    cluster.monitor().install(ProgramBuild::Ours);
    cluster.monitor().start()?;
    has_taken_over(early).await?;
    ensure!(early.postmaster()? == postmaster, "its PostgreSQL was restarted");
    cluster.verdict(workload).await.map(drop)
}

/// The program exits with code 3, and its error names the program to upgrade.
async fn is_refused(cluster: &mut TestCluster, build: ProgramBuild, what: &str) -> Result<()> {
    let name = cluster.add_node(NodeOptions { build, ..NodeOptions::default() })?.name().to_owned();
    let mut command = tokio::process::Command::from(cluster.node(&name)?.keeper_command()?);
    command.kill_on_drop(true).process_group(0);
    let output = tokio::time::timeout(LIMIT, command.output()).await;
    let output = output.with_context(|| format!("the keeper of {name} is not refused"))??;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(3), "{:?}: {errors}", output.status);
    let lines: Vec<_> = errors.lines().filter(|line| line.contains("protocol")).collect();
    ensure!(lines.len() == 1 && errors.contains(&format!("upgrade the {what} first")), "{errors}");
    ensure!(!cluster.node(&name)?.has_postgres(), "its Postgres is running");
    Ok(())
}

/// First the monitor is upgraded, then one keeper after the other; in between, both protocol versions are in use.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_one_protocol_to_the_next() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let workload = cluster.workload().await?;
    let next = ProgramBuild::Other(PROTOCOL + 1);
    is_refused(&mut cluster, next, "monitor").await?;
    ensure!(cluster.monitor().stop().await?.success());
    cluster.monitor().install(next);
    cluster.monitor().start()?;
    cluster.settled().await?;
    workload.goes_on().await?;
    is_refused(&mut cluster, ProgramBuild::Other(PROTOCOL - 1), "keeper").await?;

    let new = cluster.node("node3")?;
    replace(&cluster, new, next, by_usr2).await?;
    cluster.perform(&["switchover", "--to", "node3"]).await?;
    workload.goes_on().await?;
    // The new keeper's node fails, and one with an old keeper takes over; then vice versa.
    new.kill_both()?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() != "node3"));
    workload.goes_on().await?;
    new.start_keeper()?;
    cluster.settled().await?;
    let old = cluster.primary().await?;
    let other = cluster.standbys().await?.into_iter().find(|node| node.name() != "node3");
    let other = other.context("there is no third node")?;
    cluster.perform(&["set", "node", other.name(), "candidate-priority", "10"]).await?;
    old.kill_both()?;
    let status = cluster.settled().await?;
    ensure!(status.primary.is_some_and(|name| name.as_str() == "node3"));
    workload.goes_on().await?;
    old.install(next);
    old.start_keeper()?;
    cluster.settled().await?;
    replace(&cluster, other, next, by_usr2).await?;
    workload.goes_on().await?;
    cluster.verdict(workload).await?;
    Ok(())
}
