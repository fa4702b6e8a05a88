//! The monitor is moved by a copy of its directory, and the old one is started again before all nodes are attached to
//! the new one.

use anyhow::{Context as _, Result, ensure};
use shared::api::GroupStatus;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tests::harness::access::client;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

/// Longer than the node timeout.
const A_WHILE: Duration = Duration::from_secs(5);
/// The time limit for every command.
const LIMIT: Duration = Duration::from_mins(1);

/// The old monitor, beside the one that was moved. It is killed with the test.
#[derive(Debug)]
struct OldMonitor {
    url: String,
    process: tokio::process::Child,
}

impl OldMonitor {
    /// Starts it with its options from before the move.
    fn start(command: Command, url: String, log: &Path) -> Result<Self> {
        let mut command = tokio::process::Command::from(command);
        let log = std::fs::File::create(log)?;
        let process = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self { url, process })
    }

    async fn status(&self) -> Result<GroupStatus> {
        let url = format!("{}/v1/formations/default/status", self.url);
        Ok(client()?.build()?.get(url).send().await?.error_for_status()?.json().await?)
    }

    /// Waits until its status satisfies a condition.
    async fn wait_until(
        &self,
        what: &str,
        so: impl Fn(&GroupStatus) -> bool,
    ) -> Result<GroupStatus> {
        eventually(what, DEADLINE, async || {
            Ok(match self.status().await {
                Ok(status) if so(&status) => Ok(status),
                Ok(status) => Err(format!("{status:?}")),
                Err(error) => Err(format!("{error:#}")),
            })
        })
        .await
    }

    /// Checks that its status satisfies a condition for a while.
    async fn stays(
        &self,
        what: &str,
        span: Duration,
        so: impl Fn(&GroupStatus) -> bool,
    ) -> Result<()> {
        let until = Instant::now() + span;
        eventually(what, span + DEADLINE, async || {
            let status = self.status().await?;
            ensure!(so(&status), "not {what} any more: {status:?}");
            Ok(if Instant::now() >= until { Ok(()) } else { Err(String::new()) })
        })
        .await
    }

    async fn stop(mut self) -> Result<()> {
        let id = self.process.id().context("it has ended")?;
        let id = rustix::process::Pid::from_raw(i32::try_from(id)?).context("no process")?;
        rustix::process::kill_process(id, rustix::process::Signal::TERM)?;
        tokio::time::timeout(LIMIT, self.process.wait()).await??;
        Ok(())
    }
}

async fn run(command: Command) -> Result<()> {
    let mut command = tokio::process::Command::from(command);
    let output = tokio::time::timeout(LIMIT, command.kill_on_drop(true).output()).await??;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(())
}

async fn attach(node: &ClusterNode, monitor: &str) -> Result<()> {
    let mut command = node.keeper_tool("attach")?;
    command.args(["--monitor", monitor]);
    run(command).await
}

fn speaks_of(status: &GroupStatus, words: &[&str]) -> bool {
    status.warnings.iter().any(|warning| words.iter().all(|word| warning.contains(word)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_monitor_is_started_again_in_the_middle_of_a_move() -> Result<()> {
    let cluster = TestCluster::timed().plain().nodes(2).untraced().start().await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let primary = cluster.primary().await?;
    let standby = cluster.standbys().await?.into_iter().next().context("no standby")?;
    let monitor = cluster.monitor();

    // The move: the monitor is stopped, copied and started elsewhere; one node is attached.
    monitor.stop().await?;
    let old_dir = monitor.data_dir().with_extension("old");
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(monitor.data_dir()).arg(&old_dir);
    run(copy).await?;
    let (command, url) = (monitor.command_in(&old_dir)?, monitor.url());
    monitor.moves()?;
    monitor.start()?;
    monitor.ready().await?;
    attach(standby, &monitor.url()).await?;
    let old = OldMonitor::start(command, url, &old_dir.with_extension("log"))?;

    // Each monitor names the right one, and the remaining steps.
    let finish = [old.url.as_str(), "pgtandem-keeper attach", primary.name()];
    cluster.wait_until("the other monitor", |status| speaks_of(status, &finish)).await?;
    let stop = [&monitor.url(), "stop this monitor", standby.name()].map(str::to_owned);
    let stop: Vec<_> = stop.iter().map(String::as_str).collect();
    old.wait_until("the new monitor", |status| speaks_of(status, &stop)).await?;
    workload.goes_on().await?;

    // The host of the primary restarts: there is no failover, and the primary acknowledges nothing alone.
    primary.kill_both()?;
    let waits =
        |status: &GroupStatus| status.epoch == before.epoch && status.primary == before.primary;
    cluster.stays("without an election", A_WHILE, waits).await?;
    primary.start_keeper()?;
    workload.goes_on().await?;
    standby.kill_both()?;
    let waits = |status: &GroupStatus| status.sync.required == 1 && status.sync.pending.is_none();
    old.stays("with commits that wait for the standby", A_WHILE, waits).await?;
    standby.start_keeper()?;
    workload.goes_on().await?;

    // The operator completes the move.
    let postmaster = primary.postmaster()?;
    attach(primary, &monitor.url()).await?;
    cluster.settled().await?;
    cluster.wait_until("one monitor again", |status| status.warnings.is_empty()).await?;
    ensure!(primary.postmaster()? == postmaster, "its Postgres was restarted");
    old.wait_until("both gone", |status| speaks_of(status, &[primary.name(), standby.name()]))
        .await?;
    primary.kill_both()?;
    let after = cluster.settled().await?;
    ensure!(after.primary.is_some_and(|name| name.as_str() == standby.name()));
    primary.start_keeper()?;
    cluster.settled().await?;
    workload.goes_on().await?;
    old.stop().await?;
    cluster.verdict(workload).await?;
    Ok(())
}
