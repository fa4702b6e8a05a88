//! Three monitors lose a process, a disk or a database.

use anyhow::{Context as _, Result, ensure};
use client::{ClientCredentials, ClientOptions, MonitorClient};
use shared::api::{MonitorState, OperatorAction};
use std::collections::BTreeSet;
use std::time::Duration;
use tests::harness::interruption::{LeaderFault, PrimaryChange};
use tests::harness::monitor::ClusterMonitor;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ProcessPlace, TestCluster};

/// Longer than the lease of a generous cluster.
pub const PAST_THE_LEASE: Duration = Duration::from_millis(4200);

fn client(monitor: &ClusterMonitor) -> Result<MonitorClient> {
    let urls = vec![monitor.url().parse()?];
    Ok(MonitorClient::new(urls, ClientOptions::default(), ClientCredentials::default())?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_leader_is_not_noticed() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).three_monitors().with_clocks().start().await?;
    cluster.make_asynchronous().await?;
    let workload = cluster.workload().await?;
    let calm = cluster.calm().await?;
    cluster.follower().await?.clock()?.set(-7200)?;

    // The keepers were given only this one.
    let first = cluster.monitor_named("mon1")?;
    cluster.make_leader(first).await?;
    first.kill_all()?;
    workload.goes_on_for(PAST_THE_LEASE).await?;
    let is_missed = |text: &String| text.starts_with("monitor mon1 is not connected");
    cluster.wait_until("a warning", |status| status.warnings.iter().any(is_missed)).await?;
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    standby.kill_keeper()?;
    standby.start_keeper()?;
    cluster.settled().await?;
    first.start()?;
    cluster.monitors_settled().await?;

    let paused = cluster.leader().await?;
    paused.freeze()?;
    workload.goes_on_for(PAST_THE_LEASE).await?;
    paused.thaw()?;
    cluster.monitors_settled().await?;
    cluster.leader().await?.kill_storage().await?;
    cluster.monitors_settled().await?;
    calm.check(&cluster, &workload).await?;
    cluster.verdict(workload).await.map(drop)
}

/// `make bench-monitors` has all steps.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_is_lost_while_the_primary_changes() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).three_monitors().start().await?;
    let workload = cluster.workload().await?;
    cluster.interrupt(PrimaryChange::Failover, LeaderFault::Killed, 1).await?;
    cluster.interrupt(PrimaryChange::Switchover, LeaderFault::Paused, 2).await?;
    cluster.interrupt(PrimaryChange::Switchover, LeaderFault::Killed, 5).await?;
    cluster.checks().after_interruptions().of(workload).await.map(drop)
}

/// Promises P6 and P7.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_and_events_outlive_their_leader() -> Result<()> {
    let cluster = TestCluster::builder().plain().three_monitors().start().await?;
    let file = cluster.sandbox().root().join("delivered");
    let hook = format!("any=sh -c 'cat >> {0}; echo >> {0}'", file.display());
    for monitor in cluster.monitors() {
        ensure!(monitor.stop().await?.success());
        monitor.takes(&["--hook".to_owned(), hook.clone()]);
        monitor.start()?;
        cluster.monitors_settled().await?;
        let differs = monitor.name() != "mon3";
        cluster
            .wait_for_monitors("a warning, or its end", |it| {
                it.warnings.concat().contains("--hook") == differs
            })
            .await?;
    }
    let (formation, client) = ("default".parse()?, client(cluster.follower().await?)?);
    let first = cluster.monitor().newest_event().await? + 1;
    let paused = client.action(&formation, &OperatorAction::Pause, "once").await?;
    cluster.perform(&["resume"]).await?;
    let mut stream = client.stream(&formation, None).await?;
    stream.next().await?;
    cluster.leader().await?.kill()?;
    cluster.leader().await?;
    let again = client.action(&formation, &OperatorAction::Pause, "once").await?;
    ensure!(again == paused && !cluster.monitor().status().await?.paused, "{again:?}");
    cluster.perform(&["pause"]).await?;

    let events = cluster.monitor().events(0).await?;
    ensure!(events.iter().zip(1..).all(|(event, id)| event.id == id), "{events:?}");
    ensure!(events.iter().any(|event| event.reason.ends_with("became the leader")), "{events:?}");
    let wanted: BTreeSet<_> = events.iter().map(|it| it.id).filter(|id| *id >= first).collect();
    eventually("all events at the hook", DEADLINE, async || {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let has_all = wanted.iter().all(|id| text.contains(&format!("\"default-{id}\"")));
        Ok(if has_all { Ok(()) } else { Err(text) })
    })
    .await?;
    cluster.same_on_monitors().await?;
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_nothing_is_decided() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).three_monitors().start().await?;
    let workload = cluster.workload().await?;
    let (calm, leader) = (cluster.calm().await?, cluster.leader().await?);
    let lost: Vec<_> = cluster.monitors().filter(|it| it.name() != leader.name()).collect();
    lost.iter().try_for_each(|monitor| monitor.kill())?;
    cluster.wait_for_monitors("no leader", |list| list.leader.is_none()).await?;
    let refused = cluster.pgtandem(&["switchover"]).await?;
    ensure!(refused.code == 6 && refused.text("reason") == "no_quorum", "{refused:?}");
    let explained = cluster.pgtandem(&["explain"]).await?;
    ensure!(
        explained.code == 0 && explained.stderr.contains("may be out of date"),
        "{explained:?}"
    );
    for monitor in &lost {
        let missing = format!("monitor {} is not connected", monitor.name());
        ensure!(explained.stdout.contains(&missing), "{explained:?}");
    }
    ensure!(!explained.stdout.contains("monitors remove"), "it needs a leader: {explained:?}");
    cluster.wait_for_monitors("one warning for one cause", |list| list.warnings.len() == 1).await?;
    workload.goes_on_for(PAST_THE_LEASE).await?;
    lost.first().context("no monitor")?.start()?;
    cluster.leader().await?;
    calm.check(&cluster, &workload).await?;
    cluster.perform(&["switchover"]).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_disk_of_the_leader_stalls_or_is_full() -> Result<()> {
    let mut cluster = TestCluster::start(2).await?;
    cluster.add_monitor(ProcessPlace::Loopback)?;
    cluster.add_monitor(ProcessPlace::Loopback)?;
    let monitor = cluster.monitor_named("mon3")?;
    let volume = monitor.use_volume(200)?;
    cluster.join_further().await?;
    cluster.make_asynchronous().await?;
    let workload = cluster.workload().await?;
    let calm = cluster.calm().await?;
    let is_replaced = async || {
        monitor.avoid(true);
        cluster.leader().await?;
        monitor.avoid(false);
        cluster.wait_for_state(monitor, MonitorState::StoreUnavailable).await
    };

    cluster.make_leader(monitor).await?;
    // A request is answered only after the new leader has stored its first decision.
    cluster.perform(&["set", "formation", "node-timeout", "6s"]).await?;
    volume.freeze()?;
    is_replaced().await?;
    cluster.perform(&["pause"]).await?;
    volume.thaw()?;
    cluster.monitors_settled().await?;

    cluster.make_leader(monitor).await?;
    volume.fill_but(15 << 20)?;
    let warning = "the disk of monitor mon3 is nearly full";
    cluster.wait_until(warning, |it| it.warnings.iter().any(|it| it.contains(warning))).await?;
    let checked = format!("{:?}", cluster.pgtandem(&["check"]).await?);
    ensure!(checked.contains(warning), "{checked}");
    volume.free()?;
    let mut database = monitor.database().await?;
    volume.fill()?;
    // The next segment of WAL has no room, which may end this session.
    drop(sqlx::query("SELECT pg_switch_wal()").execute(&mut database).await);
    is_replaced().await?;
    cluster.perform(&["resume"]).await?;
    volume.free()?;
    cluster.monitors_settled().await?;
    calm.check(&cluster, &workload).await?;
    let checks = cluster.checks().expecting_damage("No space left", "the disk is full");
    checks.expecting("monitor's own PostgreSQL", "it cannot run").of(workload).await.map(drop)
}
