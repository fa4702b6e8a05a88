//! Further faults while the monitor is down (docs/internals/safety.md, rule 33).

use anyhow::{Context as _, Result, ensure};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

/// Waits until `pgtandem-keeper status` has this text.
async fn says(node: &ClusterNode, text: &str) -> Result<()> {
    eventually(text, DEADLINE, async || {
        let with_json = node.keeper_tool("status")?;
        let mut status = tokio::process::Command::new(with_json.get_program());
        status.args(with_json.get_args().filter(|it| *it != "--json"));
        let said = String::from_utf8(status.output().await?.stdout)?;
        Ok(if said.contains(text) { Ok(()) } else { Err(said) })
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_after_a_pause_of_the_standby_and_after_a_power_cut() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    let epoch = cluster.settled().await?.epoch;
    let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
    let standby = cluster.standbys().await?.pop().context("no standby")?;
    cluster.monitor().kill()?;

    standby.freeze()?;
    says(primary, "start a monitor, or the keepers of all standbys").await?;
    standby.thaw()?;
    workload.goes_on().await?;

    primary.kill_all()?;
    standby.kill_all()?;
    standby.start_keeper()?;
    eventually("reads", DEADLINE, async || {
        let answer = standby.ask_keeper("/replica?stale").await;
        Ok(if matches!(answer, Ok((200, _))) { Ok(()) } else { Err(format!("{answer:?}")) })
    })
    .await?;
    let upstream: String = standby.sql().await?.value("show primary_conninfo", &[]).await?;
    ensure!(upstream.is_empty(), "it follows an assignment that is not confirmed");
    primary.start_keeper()?;
    workload.goes_on().await?;

    cluster.monitor().start()?;
    ensure!(cluster.settled().await?.epoch == epoch);
    cluster.checks().expecting("the lease has expired", "it was alone").of(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_names_the_command_that_starts_it() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    cluster.settled().await?;
    let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
    cluster.standbys().await?.pop().context("no standby")?.stop_keeper().await?;
    cluster.wait_until("asynchronous commits", |it| it.sync.required == 0).await?;
    cluster.monitor().kill()?;
    says(primary, "`pgtandem-keeper detach` continues").await?;
    ensure!(primary.run_keeper_tool("detach", &[]).await?.success());
    workload.goes_on().await?;
    cluster.pass()
}
