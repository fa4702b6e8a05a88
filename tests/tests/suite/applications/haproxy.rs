//! Clients behind a real HAProxy with the generated configuration. They always reach the right servers during changes
//! of the primary, and there are never two primaries.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tests::harness::haproxy::{RunningHaproxy, reaches_primary};
use tests::harness::roles::RoleWatch;
use tests::harness::site::NetworkSite;
use tests::harness::sql::SqlSession;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClientWorkload, ClusterBuilder, ClusterNode, TestCluster};
use tests::network::TestNetwork;

/// A low limit, so that a standby exceeds it soon.
const LIMITS: [&str; 2] = ["--max-lag", "64kB"];
/// Writes more WAL than that.
const MUCH: &str = "select pg_logical_emit_message(false, 'much', repeat('x', 1000000))";
/// The number of sessions, which are distributed over the standbys.
const SESSIONS: usize = 6;

/// The server of a new session.
async fn lands_on(address: SocketAddr) -> Result<u16> {
    let port: i32 =
        SqlSession::connect(address).await?.value("select inet_server_port()", &[]).await?;
    Ok(u16::try_from(port)?)
}

/// Waits until new sessions reach exactly these servers, several times in a row.
async fn lead_to(what: &str, address: SocketAddr, nodes: &[&ClusterNode]) -> Result<()> {
    let wanted: BTreeSet<_> = nodes.iter().map(|node| node.port()).collect();
    eventually(what, DEADLINE, async || {
        let mut found = BTreeSet::new();
        for _ in 0..SESSIONS {
            match lands_on(address).await {
                Ok(port) => found.insert(port),
                // No server is available at this moment.
                Err(error) => return Ok(Err(format!("{error:#}"))),
            };
        }
        Ok(if found == wanted { Ok(()) } else { Err(format!("{found:?}, not {wanted:?}")) })
    })
    .await
}

/// Waits until HAProxy has closed a session; returns the duration.
async fn is_cut(session: &SqlSession) -> Result<Duration> {
    let began = Instant::now();
    eventually("the end of a session", DEADLINE, async || {
        Ok(if session.is_closed() { Ok(began.elapsed()) } else { Err("it is open".to_owned()) })
    })
    .await
}

/// A session with the old primary is closed, even if the primary is frozen. Then measures for how long clients had no
/// server that accepts writes.
async fn changes<'a>(
    what: &str,
    cluster: &'a TestCluster,
    (haproxy, workload): (&RunningHaproxy, &ClientWorkload),
    change: impl AsyncFnOnce(&ClusterNode) -> Result<()>,
) -> Result<&'a ClusterNode> {
    let old = cluster.primary().await?;
    lead_to("the primary", haproxy.rw(), &[old]).await?;
    let session = SqlSession::connect(haproxy.rw()).await?;
    let began = Instant::now();
    let (changed, cut) = tokio::join!(change(old), is_cut(&session));
    changed?;
    let cut = cut?;
    workload.goes_on().await?;
    let outage = workload.so_far().outage_since(began);
    let new = cluster.primary().await?;
    ensure!(new.name() != old.name(), "{what}: {} is the primary still", new.name());
    lead_to("the new primary", haproxy.rw(), &[new]).await?;
    RunningHaproxy::measured(what, cut, outage);
    Ok(old)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leads_clients_through_every_change() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let haproxy = RunningHaproxy::start(&cluster, &LIMITS).await?;
    let roles = RoleWatch::watch(&cluster).await?;
    lead_to("the primary", haproxy.rw(), &[cluster.primary().await?]).await?;
    reads_go_to_standbys_that_are_near(&cluster, &haproxy).await?;
    a_new_keeper_cuts_no_session(&cluster, &haproxy).await?;
    let workload = ClientWorkload::start(haproxy.rw(), &[haproxy.rw()]).await?;
    let both = (&haproxy, &workload);
    changes("switchover", &cluster, both, async |_| {
        cluster.perform(&["switchover"]).await.map(drop)
    })
    .await?;
    cluster.settled().await?;
    let killed = changes("killed", &cluster, both, async |old| {
        a_connection_waits(&cluster, &haproxy, old).await
    })
    .await?;
    killed.start_keeper()?;
    cluster.settled().await?;
    let frozen = changes("frozen", &cluster, both, async |old| old.freeze()).await?;
    frozen.thaw()?;
    cluster.settled().await?;
    lead_to("the standbys", haproxy.ro(), &cluster.standbys().await?).await?;
    haproxy.is_up_to_date(&cluster, &LIMITS).await?;
    roles.verdict(4).await?;
    cluster
        .checks()
        .expecting("the lease has expired", "the frozen one fences itself")
        .of(workload)
        .await?;
    Ok(())
}

/// The pause makes the failover outlast the moment at which HAProxy closes the sessions of the lost host.
#[test]
fn a_connection_waits_while_the_host_of_the_primary_is_silent() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, ClusterBuilder::default(), 2, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        let haproxy = RunningHaproxy::start(cluster, &[]).await?;
        let (old, workload) = (cluster.primary().await?, cluster.workload().await?);
        eventually("HAProxy", DEADLINE, async || {
            let ready = reaches_primary(haproxy.rw()).await;
            Ok(ready.map_err(|error| format!("{error:#}")))
        })
        .await?;
        let session = SqlSession::connect(haproxy.rw()).await?;
        cluster.perform(&["pause"]).await?;
        old.power_off()?;
        tokio::try_join!(reaches_primary(haproxy.rw()), async {
            is_cut(&session).await?;
            cluster.perform(&["resume"]).await
        })?;
        old.power_on()?;
        old.start_keeper()?;
        cluster.settled().await?;
        cluster.verdict(workload).await.map(drop)
    })
}

/// The kernel of such a host still accepts connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_waits_while_the_primary_is_frozen() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let haproxy = RunningHaproxy::start(&cluster, &[]).await?;
    let (old, workload) = (cluster.primary().await?, cluster.workload().await?);
    eventually("HAProxy", DEADLINE, async || {
        Ok(reaches_primary(haproxy.rw()).await.map_err(|error| format!("{error:#}")))
    })
    .await?;
    let drain = format!("default:primary/{} enters drain", old.name());
    let before = haproxy.log()?.matches(&drain).count();
    old.freeze()?;
    eventually(&drain, DEADLINE, async || {
        let log = haproxy.log()?;
        Ok(if log.matches(&drain).count() > before { Ok(()) } else { Err(log) })
    })
    .await?;
    ensure!(reaches_primary(haproxy.rw()).await? != old.address().port());
    old.thaw()?;
    cluster.settled().await?;
    cluster
        .checks()
        .expecting("the lease has expired", "the frozen one fences itself")
        .of(workload)
        .await
        .map(drop)
}

/// The pause stands for a keeper that gets no processor time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_primary_without_a_successor_keeps_its_sessions() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    cluster.perform(&["set", "formation", "node-timeout", "3s"]).await?;
    let haproxy = RunningHaproxy::start(&cluster, &[]).await?;
    let primary = cluster.primary().await?;
    lead_to("the primary", haproxy.rw(), &[primary]).await?;
    let session = SqlSession::connect(haproxy.rw()).await?;
    primary.freeze_keeper()?;
    let query = session.run("select pg_sleep(8)").await;
    primary.thaw_keeper()?;
    query
}

/// Replay is paused on one standby, then on both, and resumed.
async fn reads_go_to_standbys_that_are_near(
    cluster: &TestCluster,
    haproxy: &RunningHaproxy,
) -> Result<()> {
    let (primary, standbys) = (cluster.primary().await?, cluster.standbys().await?);
    lead_to("the standbys", haproxy.ro(), &standbys).await?;
    let [first, second] = standbys.as_slice() else { anyhow::bail!("no two standbys") };
    let reader = session_with(haproxy.ro(), first).await?;
    let pause = "select pg_wal_replay_pause()";
    first.sql().await?.run(pause).await?;
    primary.sql().await?.run(MUCH).await?;
    lead_to("the other standby", haproxy.ro(), &[second]).await?;
    second.sql().await?.run(pause).await?;
    primary.sql().await?.run(MUCH).await?;
    lead_to("the primary, as no standby is close", haproxy.ro(), &[primary]).await?;
    let plan = cluster.pgtandem(&["haproxy"]).await?.json;
    let checks = plan.get("check_ms").and_then(|it| it.as_object()).context("no checks")?;
    let longest_ms =
        checks.values().filter_map(serde_json::Value::as_u64).max().context("no times")?;
    reader
        .run(&format!("select pg_sleep({longest_ms} / 1000.0 + 1)"))
        .await
        .context("lag has ended a report")?;
    for standby in &standbys {
        standby.sql().await?.run("select pg_wal_replay_resume()").await?;
    }
    lead_to("the standbys again", haproxy.ro(), &standbys).await?;
    let (status, body) = first.ask_keeper("/replica?lag=64kB").await?;
    ensure!(status == 200, "{body}");
    Ok(())
}

/// A session with this server.
async fn session_with(address: SocketAddr, node: &ClusterNode) -> Result<SqlSession> {
    let limit = Instant::now() + Duration::from_secs(30);
    while Instant::now() < limit {
        let session = SqlSession::connect(address).await?;
        let port: i32 = session.value("select inet_server_port()", &[]).await?;
        if port == i32::from(node.port()) {
            return Ok(session);
        }
    }
    None.with_context(|| format!("no session gets to {}", node.name()))
}

/// HAProxy's checks fail meanwhile.
async fn a_new_keeper_cuts_no_session(
    cluster: &TestCluster,
    haproxy: &RunningHaproxy,
) -> Result<()> {
    let (primary, session) = (cluster.primary().await?, SqlSession::connect(haproxy.rw()).await?);
    let plan = cluster.pgtandem(&["haproxy"]).await?.json;
    let interval_ms = plan
        .pointer("/check_ms/interval")
        .and_then(serde_json::Value::as_f64)
        .context("no interval")?;
    primary.signal_keeper(Signal::USR2)?;
    primary.keeper_ends().await?;
    session.run(&format!("select pg_sleep({})", interval_ms * 1.6 / 1000.0)).await?;
    ensure!(reaches_primary(haproxy.rw()).await? == primary.port());
    primary.start_keeper()?;
    cluster.settled().await?;
    session.run("select").await
}

/// The pause makes sure that it begins while there is no primary.
async fn a_connection_waits(
    cluster: &TestCluster,
    haproxy: &RunningHaproxy,
    old: &ClusterNode,
) -> Result<()> {
    cluster.perform(&["pause"]).await?;
    old.kill_both()?;
    cluster
        .wait_until("a failed primary", |status| {
            status.summary.as_ref().is_some_and(|it| it.text.contains("has failed"))
        })
        .await?;
    eventually("reads without a primary", DEADLINE, async || {
        Ok(lands_on(haproxy.ro()).await.map_err(|error| format!("{error:#}")))
    })
    .await?;
    let (reached, _) =
        tokio::try_join!(reaches_primary(haproxy.rw()), cluster.perform(&["resume"]))?;
    ensure!(reached != old.port());
    Ok(())
}
