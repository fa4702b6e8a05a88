//! Monitors return from snapshots, empty, or after they were given up, alone or together with their nodes (rules 14 and
//! 18 to 20 of docs/internals/safety.md).

use crate::control::monitor_members::ends_with;
use crate::faults::busy::becomes_primary;
use anyhow::{Context as _, Result, ensure};
use shared::api::GroupStatus;
use shared::lsn::Lsn;
use std::path::PathBuf;
use tests::harness::access::MonitorAccess;
use tests::harness::faults::DiskSnapshot;
use tests::harness::monitor::{ClusterMonitor, SOCKET};
use tests::harness::process::{command, kill_all_in};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, ProcessPlace, TestCluster, binaries};

pub async fn warns(monitor: &ClusterMonitor, text: &str) -> Result<()> {
    eventually(&format!("a warning with '{text}'"), DEADLINE, async || {
        let warnings = monitor.status().await.map(|status| {
            let of_nodes = status.nodes.into_iter().flat_map(|node| node.warnings);
            of_nodes.chain(status.warnings).collect::<Vec<_>>()
        });
        let is_there = warnings.as_ref().is_ok_and(|all| all.iter().any(|it| it.contains(text)));
        Ok(if is_there { Ok(()) } else { Err(format!("{warnings:?}")) })
    })
    .await
}

/// A node whose data are kept restarts, and shows them only to their owner.
async fn rows(node: &ClusterNode) -> Result<String> {
    let query = "select coalesce(string_agg(x, ',' order by x), '') from t";
    let read = async || Ok(node.ask_as_owner(query).await.map_err(|error| error.to_string()));
    eventually("its rows", DEADLINE, read).await
}

/// The keepers have its URL in their options, and call it first after each start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keepers_stay_with_the_majority_and_go_on_without_one() -> Result<()> {
    let mut cluster = TestCluster::builder().nodes(2).untraced().start().await?;
    (0..2).try_for_each(|_| cluster.add_monitor(ProcessPlace::Loopback))?;
    let (first, workload) = (cluster.monitor_named("mon1")?, cluster.workload().await?);
    first.stop().await?;
    let snapshot = DiskSnapshot::take(&first.data_dir())?;
    first.start()?;
    first.ready().await?;
    cluster.join_further().await?;
    cluster.make_leader(cluster.monitor_named("mon2")?).await?;
    cluster.settled().await?;

    first.kill_all()?;
    first.avoid(true);
    snapshot.restore()?;
    first.start()?;
    warns(first, "has reported to later monitors").await?;
    for node in cluster.nodes() {
        node.kill_both()?;
        node.start_keeper()?;
        cluster.settled().await?;
    }
    first.kill_all()?;

    let (primary, last) = (cluster.primary().await?, cluster.monitor_named("mon3")?);
    last.kill()?;
    cluster.wait_for_monitors("no leader", |list| list.leader.is_none()).await?;
    primary.kill_both()?;
    primary.start_keeper()?;
    workload.acknowledges(50).await?;
    last.start()?;
    cluster.verdict(workload).await.map(drop)
}

/// Two hosts lose power, and return after the operator has gone on with the third.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_rescue_has_replaced_ends() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).three_monitors().untraced().start().await?;
    let workload = cluster.workload().await?;
    let (rescued, kept) = (cluster.monitor_named("mon3")?, cluster.node("node3")?);
    let former = [cluster.monitor_named("mon1")?, cluster.monitor_named("mon2")?];
    let lost = [cluster.node("node1")?, cluster.node("node2")?];
    lost.iter().try_for_each(|node| node.kill_all())?;
    former.iter().try_for_each(|monitor| monitor.kill_all())?;
    rescued.stop().await?;
    let mut rescue = command(&binaries::ours("pgtandem-monitor")?);
    let output = rescue.args(["rescue", "--yes", "--data-dir"]).arg(rescued.data_dir()).output()?;
    ensure!(output.status.success(), "{output:?}");
    rescued.start()?;
    warns(rescued, "--force --fenced").await?;
    for node in lost {
        ensure!(cluster.refused(&["drop", "node", node.name(), "--force"]).await? == "quarantine");
        cluster.perform(&["drop", "node", node.name(), "--force", "--fenced"]).await?;
    }
    cluster.wait_until("writes on the last node", |status| status.writable).await?;
    workload.acknowledges(20).await?;

    former.iter().try_for_each(|monitor| monitor.start())?;
    for monitor in former {
        ends_with(monitor, 3, "replaced by a rescue").await?;
    }
    for node in lost {
        node.start_keeper()?;
        ensure!(node.keeper_ends().await?.code() == Some(3) && !node.has_postgres());
    }
    ensure!(cluster.primary().await?.name() == kept.name());
    let why = "a primary without monitors and standbys fences itself";
    let checks = cluster.checks().accepting_loss().expecting("the lease has expired", why);
    checks.of(workload).await.map(drop)
}

/// C39, C41: two of three hosts return from last night's snapshots and take writes, then the third one returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_operator_chooses_one_of_two_histories() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).three_monitors().untraced().start().await?;
    let (monitors, nodes) = (cluster.monitors().collect::<Vec<_>>(), cluster.nodes());
    let power_off = || {
        monitors.iter().try_for_each(|monitor| monitor.kill_all())?;
        nodes.iter().try_for_each(ClusterNode::kill_all)
    };
    let power_on = |hosts: std::ops::Range<usize>| {
        monitors[hosts.clone()].iter().try_for_each(|monitor| monitor.start())?;
        nodes[hosts].iter().try_for_each(ClusterNode::start_keeper)
    };
    // An election after a restore would give an epoch of the same number, which the simulator covers.
    cluster.perform(&["promote", "node1"]).await?;
    cluster.perform(&["pause"]).await?;
    cluster.primary().await?.sql().await?.run("create table t (x text)").await?;
    power_off()?;
    let restored = (0..2).flat_map(|host| [monitors[host].data_dir(), nodes[host].dir().into()]);
    let snapshots = restored.map(|dir: PathBuf| DiskSnapshot::take(&dir));
    let snapshots: Vec<_> = snapshots.collect::<Result<_>>()?;
    power_on(0..3)?;
    cluster.settled().await?;
    cluster.perform(&["promote", "node3"]).await?;
    cluster.settled().await?;
    nodes[2].sql().await?.run("insert into t values ('day')").await?;
    cluster.same_on_monitors().await?;

    power_off()?;
    snapshots.iter().try_for_each(DiskSnapshot::restore)?;
    power_on(0..2)?;
    cluster.settled().await?;
    let restored = cluster.primary().await?;
    restored.sql().await?.run("insert into t values ('restored')").await?;
    power_on(2..3)?;
    warns(monitors[0], "the data of mon3 differ").await?;
    warns(monitors[2], "replace each monitor other than").await?;
    warns(monitors[0], "there are two histories").await?;
    ensure!(rows(restored).await? == "restored");

    cluster.perform(&["drop", "node", "node1", "--force"]).await?;
    for node in &nodes[..2] {
        node.keeper_ends().await?;
        ensure!(node.pgdata().join("PG_VERSION").exists());
    }
    let goes_on = |status: &GroupStatus| status.writable && status.nodes.len() == 1;
    cluster.wait_until("writes on node3", goes_on).await?;
    ensure!(rows(&nodes[2]).await? == "day");
    cluster.checks().logs_only()
}

/// The procedure of docs/guides/troubleshooting.md, after the unit has started the monitor on the empty directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_monitor_warns_and_is_rebuilt_with_https() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).untraced().start().await?;
    let (monitor, workload) = (cluster.monitor(), cluster.workload().await?);
    let calm = cluster.calm().await?;
    monitor.lose()?;
    monitor.start()?;
    warns(monitor, "of another CA keep calling").await?;

    monitor.lose()?;
    monitor.start_adopting()?;
    monitor.ready().await?;
    let access = MonitorAccess::new(true);
    access.open(&monitor.data_dir().join(SOCKET)).await?;
    for node in cluster.nodes() {
        let mut attach = node.keeper_tool("attach")?;
        access.of_keeper(attach.args(["--monitor", &monitor.url()]));
        let output = attach.output().context("attach")?;
        ensure!(output.status.success(), "{output:?}");
        ensure!(String::from_utf8_lossy(&output.stderr).contains("root.crt"), "{output:?}");
    }
    ensure!(monitor.log()?.contains("before you attach a keeper"));
    cluster.settled().await?;
    calm.check(&cluster, &workload).await?;
    cluster.verdict(workload).await.map(drop)
}

/// C40: the primary and the monitor return from snapshots, and the standby only after they have taken writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_of_another_history_keeps_its_data() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).untraced().start().await?;
    let (monitor, primary) = (cluster.monitor(), cluster.primary().await?);
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    cluster.perform(&["pause"]).await?;
    primary.sql().await?.run("create table t (x text)").await?;
    let power_off = || monitor.kill_all().and_then(|()| primary.kill_all());
    let power_on = || monitor.start().and_then(|()| primary.start_keeper());
    power_off()?;
    let snapshots = [DiskSnapshot::take(&monitor.data_dir())?, DiskSnapshot::take(primary.dir())?];
    power_on()?;
    cluster.settled().await?;
    primary.sql().await?.run("insert into t values ('day')").await?;
    standby.catches_up_with(primary).await?;

    power_off()?;
    standby.kill_all()?;
    for snapshot in snapshots {
        snapshot.restore()?;
    }
    power_on()?;
    cluster.settled().await?;
    primary.sql().await?.run("insert into t values ('restored')").await?;
    standby.start_keeper()?;
    warns(monitor, "may have the only copy").await?;
    ensure!(rows(standby).await? == "day");
    cluster.perform(&["reinit", standby.name()]).await?;
    cluster.settled().await?;
    ensure!(rows(standby).await? == "restored");
    cluster.checks().without_workload().await
}

/// C43: the standby and the monitor return from snapshots, and replace the primary. The operator keeps its history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_a_restored_standby_has_replaced_keeps_its_data() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).untraced().start().await?;
    let (monitor, primary) = (cluster.monitor(), cluster.primary().await?);
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let session = primary.sql().await?;
    session.run("create table t (x text)").await?;
    let power_off = || monitor.kill_all().and_then(|()| standby.kill_all());
    let power_on = || monitor.start().and_then(|()| standby.start_keeper());
    let snapshots =
        [DiskSnapshot::of_running(&monitor.data_dir())?, DiskSnapshot::of_running(standby.dir())?];
    session.run("insert into t values ('day')").await?;
    let written: String = session.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
    let written: Lsn = written.parse()?;
    eventually("the stored position", DEADLINE, async || {
        let state = std::fs::read(primary.state_dir().join("keeper.json"))?;
        let state: serde_json::Value = serde_json::from_slice(&state)?;
        let stored: Option<Lsn> =
            serde_json::from_value(state["persisted"]["acknowledged"]["lsn"].clone())?;
        Ok(if stored >= Some(written) { Ok(()) } else { Err(format!("{stored:?}")) })
    })
    .await?;

    power_off()?;
    primary.kill_all()?;
    snapshots.iter().try_for_each(DiskSnapshot::restore)?;
    power_on()?;
    becomes_primary(&cluster, standby).await?;
    standby.sql().await?.run("insert into t values ('restored')").await?;
    primary.start_keeper()?;
    warns(monitor, "may have the only copy").await?;
    ensure!(rows(primary).await? == "day");

    ensure!(
        cluster.pgtandem(&["drop", "node", standby.name(), "--force", "--no-wait"]).await?.code
            == 0
    );
    standby.keeper_ends().await?;
    cluster.perform(&["failover", "--allow-data-loss", "--fenced"]).await?;
    becomes_primary(&cluster, primary).await?;
    ensure!(rows(primary).await? == "day");
    cluster.checks().logs_only()
}

/// C44: the host of the primary and the monitor is restored, and starts a moment before that of the standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_monitor_hears_the_standby_before_the_primary_starts() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).untraced().start().await?;
    let (monitor, primary) = (cluster.monitor(), cluster.primary().await?);
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    cluster.perform(&["set", "formation", "node-timeout", "30s"]).await?;
    let snapshots =
        [DiskSnapshot::of_running(&monitor.data_dir())?, DiskSnapshot::of_running(primary.dir())?];
    let workload = cluster.workload().await?;
    workload.acknowledges(20).await?;
    monitor.kill_all()?;
    cluster.nodes().iter().try_for_each(ClusterNode::kill_all)?;
    snapshots.iter().try_for_each(DiskSnapshot::restore)?;
    monitor.start()?;
    primary.start_keeper()?;
    eventually("an answer of the monitor", DEADLINE, async || {
        let said = primary.ask_keeper("/node").await;
        let is_answered = said.as_ref().is_ok_and(|(_, node)| node.contains(r#""reachable":true"#));
        Ok(if is_answered { Ok(()) } else { Err(format!("{said:?}")) })
    })
    .await?;
    standby.start_keeper()?;
    becomes_primary(&cluster, standby).await?;
    cluster.verdict(workload).await.map(drop)
}

/// C79: only the primary's reports show what the standby has confirmed, and it has not replayed that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_lost_what_it_had_only_flushed_is_not_promoted() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).untraced().start().await?;
    cluster.perform(&["set", "formation", "number-sync-standbys", "1"]).await?;
    let primary = cluster.primary().await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let (session, replay) = (primary.sql().await?, standby.sql().await?);
    session.run("create table t (x text)").await?;
    standby.kill_keeper()?;
    replay.run("select pg_wal_replay_pause()").await?;
    replay.wait_until("select pg_get_wal_replay_pause_state() = 'paused'").await?;
    let snapshot = DiskSnapshot::of_running(standby.dir())?;
    // The end of one commit may be that of a page.
    for _ in 0..2 {
        session.run("insert into t values ('day')").await?;
        let written: String = session.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
        let written = Some(written.parse::<Lsn>()?);
        cluster.wait_for_node(primary.name(), "its report", |it| it.lsn >= written).await?;
    }
    primary.kill_all()?;
    kill_all_in(standby.dir());
    snapshot.restore()?;
    standby.start_keeper()?;
    eventually("the verdict", DEADLINE, async || {
        let status = cluster.monitor().status().await?;
        let is_promoted = status.primary.is_some_and(|it| it.as_str() == standby.name());
        ensure!(!is_promoted, "it was promoted without its commits");
        let explained = cluster.pgtandem(&["explain"]).await?.stdout;
        Ok(explained.contains("set back to an older state").then_some(()).ok_or(explained))
    })
    .await?;
    primary.start_keeper()?;
    cluster.settled().await?;
    ensure!(rows(cluster.primary().await?).await? == "day,day");
    cluster.checks().logs_only()
}
