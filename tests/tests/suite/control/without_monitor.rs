//! Further faults while the monitor is down (docs/internals/safety.md, rule 33).

use anyhow::{Context as _, Result, ensure};
use tests::harness::faults::DiskSnapshot;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};
use tests::network::TestNetwork;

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

async fn serves_reads(node: &ClusterNode) -> Result<()> {
    eventually("reads", DEADLINE, async || {
        let answer = node.ask_keeper("/replica?stale").await;
        Ok(if matches!(answer, Ok((200, _))) { Ok(()) } else { Err(format!("{answer:?}")) })
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_after_a_pause_of_the_standby_and_after_a_power_cut() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    let epoch = cluster.settled().await?.epoch;
    let primary = cluster.primary().await?;
    let workload = cluster.workload().await?;
    let standby = cluster.standbys().await?.pop().context("no standby")?;
    cluster.monitor().kill()?;

    standby.freeze()?;
    says(primary, "start a monitor, or the keepers of all standbys").await?;
    standby.thaw()?;
    workload.goes_on().await?;

    primary.kill_all()?;
    standby.kill_all()?;
    standby.start_keeper()?;
    serves_reads(standby).await?;
    let upstream: String = standby.sql().await?.value("show primary_conninfo", &[]).await?;
    ensure!(upstream.is_empty(), "it follows an assignment that is not confirmed");
    primary.start_keeper()?;
    workload.goes_on().await?;

    cluster.monitor().start()?;
    ensure!(cluster.settled().await?.epoch == epoch);
    cluster.checks().expecting("the lease has expired", "it was alone").of(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_serves_reads_and_names_the_command_that_starts_it() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    cluster.settled().await?;
    let primary = cluster.primary().await?;
    let workload = cluster.workload().await?;
    cluster.standbys().await?.pop().context("no standby")?.stop_keeper().await?;
    cluster.wait_until("asynchronous commits", |it| it.sync.required == 0).await?;
    cluster.monitor().kill()?;
    serves_reads(primary).await?;
    says(primary, "`pgtandem-keeper detach` continues").await?;
    ensure!(primary.run_keeper_tool("detach", &[]).await?.success());
    workload.goes_on().await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_of_an_asynchronous_primary_continue_through_a_restart_of_its_keeper() -> Result<()>
{
    let cluster = TestCluster::start(2).await?;
    cluster.perform(&["set", "formation", "max-data-loss", "16MB"]).await?;
    cluster.wait_until("asynchronous commits", |it| it.sync.required == 0).await?;
    let primary = cluster.primary().await?;
    let session = primary.sql().await?;
    let workload = cluster.workload().await?;
    cluster.monitor().kill()?;
    primary.kill_keeper()?;
    primary.start_keeper()?;
    // Longer than the lease.
    workload.goes_on_for(std::time::Duration::from_secs(6)).await?;
    session.run("select 'no restart'").await?;
    ensure!(primary.ask_keeper("/primary").await?.0 == 200);
    cluster.monitor().start()?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_starts_two_of_three_nodes() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let primary = cluster.primary().await?;
    let standby = cluster.standbys().await?.pop().context("no standby")?;
    let workload = cluster.workload().await?;
    cluster.monitor().kill()?;
    cluster.nodes().iter().try_for_each(ClusterNode::kill_all)?;
    primary.start_keeper()?;
    standby.start_keeper()?;
    says(primary, "`pgtandem-keeper detach --fenced` starts").await?;
    ensure!(!standby.run_keeper_tool("detach", &["--fenced"]).await?.success());
    ensure!(primary.run_keeper_tool("detach", &["--fenced"]).await?.success());
    workload.goes_on().await?;
    // The statement ends with the first proof by streaming. Then only that of a plain `detach` is left.
    says(primary, "this primary serves because its standbys reply").await?;
    standby.kill_all()?;
    says(primary, "PostgreSQL not running").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_warns_of_a_primary_that_would_need_the_monitor() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let said = format!("{:?}", cluster.pgtandem(&["check"]).await?);
    ensure!(said.contains("while a monitor is down, the only node"), "{said}");
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_starts_a_snapshot_of_the_primary_beside_a_standby_that_has_more() -> Result<()>
{
    let cluster = TestCluster::start(2).await?;
    let primary = cluster.primary().await?;
    let workload = cluster.workload().await?;
    cluster.monitor().kill()?;
    primary.kill_all()?;
    let snapshot = DiskSnapshot::take(primary.dir())?;
    primary.start_keeper()?;
    workload.goes_on().await?;
    primary.sql().await?.run("create table later as select generate_series(1, 100000)").await?;
    primary.kill_all()?;
    snapshot.restore()?;
    primary.start_keeper()?;
    says(primary, "the keeper waits for").await?;
    primary.run_keeper_tool("detach", &["--fenced"]).await?;
    let starts = tokio::time::timeout(std::time::Duration::from_secs(5), workload.goes_on());
    ensure!(starts.await.is_err(), "it commits without the table");
    cluster.pass()
}

#[test]
fn check_warns_of_the_only_monitor_on_the_host_of_the_only_standby() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let shared = network.host("node2")?;
        let builder = TestCluster::builder().monitor_on(&shared).on(&network.host("node1")?);
        let cluster = builder.on(&shared).start().await?;
        if cluster.primary().await?.name() == "node2" {
            cluster.perform(&["switchover"]).await?;
            cluster.settled().await?;
        }
        let said = format!("{:?}", cluster.pgtandem(&["check"]).await?);
        ensure!(said.contains("the primary would stop too"), "{said}");
        cluster.pass()
    })
}

/// With such a hook, the end of a lease stops PostgreSQL at once.
async fn with_fencing_hook(nodes: usize) -> Result<TestCluster> {
    let arguments = vec!["--hook=on_fence=true".to_owned()];
    let options = || NodeOptions { arguments: arguments.clone(), ..NodeOptions::default() };
    (0..nodes).fold(TestCluster::timed(), |builder, _| builder.node(options())).start().await
}

/// Restarts the keeper, and waits until it has logged this.
async fn restart_until(node: &ClusterNode, text: &str) -> Result<()> {
    node.kill_keeper()?;
    let before = node.keeper_log()?.matches(text).count();
    node.start_keeper()?;
    eventually(text, DEADLINE, async || {
        Ok((node.keeper_log()?.matches(text).count() > before).then_some(()).ok_or(String::new()))
    })
    .await
}

/// Longer than the lease.
const PAUSE: std::time::Duration = std::time::Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_only_node_outlasts_a_pause_of_its_restarted_keeper() -> Result<()> {
    let cluster = with_fencing_hook(1).await?;
    let primary = cluster.primary().await?;
    let session = primary.sql().await?;
    let workload = cluster.workload().await?;
    cluster.monitor().kill()?;
    restart_until(primary, "wait for the barrier done").await?;
    primary.freeze_keeper()?;
    workload.goes_on_for(PAUSE).await?;
    primary.thaw_keeper()?;
    workload.goes_on_for(PAUSE).await?;
    session.run("select 'no restart'").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_first_observation_does_not_use_up_the_claim() -> Result<()> {
    let cluster = with_fencing_hook(2).await?;
    let primary = cluster.primary().await?;
    let session = primary.sql().await?;
    let workload = cluster.workload().await?;
    let delay_logins = async |seconds: u32| {
        session.run(&format!("alter system set pre_auth_delay = {seconds}")).await?;
        session.run("select pg_reload_conf()").await
    };
    workload.goes_on().await?;
    cluster.monitor().kill()?;
    delay_logins(2).await?;
    restart_until(primary, "found the running postmaster").await?;
    // The first observation waits a second for its login.
    workload.goes_on_for(std::time::Duration::from_millis(200)).await?;
    primary.freeze_keeper()?;
    delay_logins(0).await?;
    workload.goes_on_for(PAUSE).await?;
    primary.thaw_keeper()?;
    workload.goes_on_for(PAUSE).await?;
    session.run("select 'no restart'").await?;
    cluster.pass()
}
