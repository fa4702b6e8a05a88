//! How fast monitors store decisions.

use crate::{in_short, megabytes, say};
use anyhow::{Context as _, Result, ensure};
use client::{ClientCredentials, ClientOptions, MonitorClient, idempotency_key};
use shared::api::OperatorAction;
use std::time::{Duration, Instant};
use tests::harness::distribution::TimeDistribution;
use tests::harness::monitor::ClusterMonitor;
use tests::harness::wait::DEADLINE;
use tests::harness::{ProcessPlace, TestCluster};
use tests::network::{FaultyProxy, ProxyFlow};
use tokio::time::sleep;

const SPAN: Duration = Duration::from_secs(5);

fn client(monitor: &ClusterMonitor) -> Result<MonitorClient> {
    let options = ClientOptions { answer_margin: DEADLINE, ..ClientOptions::default() };
    Ok(MonitorClient::new(vec![monitor.url().parse()?], options, ClientCredentials::default())?)
}

/// The times of operators' requests, each of which is one decision.
async fn decide_for(span: Duration, pause: Duration, client: &MonitorClient) -> Result<String> {
    let (mut times, end) = (TimeDistribution::default(), Instant::now() + span);
    while Instant::now() < end {
        for action in [OperatorAction::Pause, OperatorAction::Resume] {
            let begun = Instant::now();
            client.action(&"default".parse()?, &action, &idempotency_key()).await?;
            times.0.push(begun.elapsed());
            sleep(pause).await;
        }
    }
    Ok(in_short(&times))
}

#[tokio::main]
pub async fn single() -> Result<()> {
    let cluster = TestCluster::timed().plain().untraced().start().await?;
    let (client, dir) = (client(cluster.monitor())?, cluster.monitor().data_dir());
    say(&format!("one monitor with its PostgreSQL, empty: {} MB", megabytes(&dir)))?;
    say(&format!("  a decision: {}", decide_for(SPAN, Duration::ZERO, &client).await?))?;
    cluster.pass()
}

/// The leader reaches its followers through proxies that delay each direction by a millisecond.
#[tokio::main]
pub async fn commits() -> Result<()> {
    let mut cluster = TestCluster::timed().plain().untraced().start().await?;
    let mut proxies = Vec::new();
    for name in ["mon2", "mon3"] {
        cluster.add_monitor(ProcessPlace::Loopback)?;
        let monitor = cluster.monitor_named(name)?;
        let proxy = FaultyProxy::start(&ProcessPlace::Loopback, 0, monitor.address(), 1).await?;
        proxy.delay(Duration::from_millis(1));
        cluster
            .start_joining(monitor, &["--advertise", &format!("http://{}", proxy.address())])
            .await?;
        proxies.push(proxy);
    }
    let (term, client) = (cluster.monitors_settled().await?.term, client(cluster.monitor())?);
    let times = decide_for(SPAN * 2, Duration::ZERO, &client).await?;
    say(&format!("a decision of three monitors, 2 ms round trip or more: {times}"))?;
    let (proxy, pause) = (proxies.first().context("no proxy")?, Duration::from_millis(100));
    proxy.flow(ProxyFlow::Stalled);
    let times = decide_for(Duration::from_mins(1), pause, &client).await?;
    say(&format!("  while a follower is cut off for a minute: {times}"))?;
    proxy.flow(ProxyFlow::default());
    say(&format!("  when it returns: {}", decide_for(SPAN, Duration::ZERO, &client).await?))?;
    ensure!(cluster.monitors_settled().await?.term == term, "there was an election");
    cluster.same_on_monitors().await?;
    cluster.pass()?;
    say("  same term, same tables")
}
