//! How fast monitors store decisions and answer scripted keepers, which have no PostgreSQL.

use crate::{in_short, megabytes, say};
use anyhow::{Context as _, Result, ensure};
use ctl::client::{
    ClientCredentials, ClientOptions, MonitorClient, MonitorUrl, ReportCopy, idempotency_key,
};
use futures::StreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shared::api::{CreateFormation, JoinRequest, NodeIdentity, OperatorAction};
use shared::ids::{FormationId, Ticket};
use shared::report::NodeReport;
use shared::settings::GroupSettings;
use std::time::{Duration, Instant};
use tests::harness::distribution::TimeDistribution;
use tests::harness::monitor::ClusterMonitor;
use tests::harness::ports::TestPort;
use tests::harness::wait::DEADLINE;
use tests::harness::{ProcessPlace, TestCluster};
use tests::network::{FaultyProxy, ProxyFlow};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const SPAN: Duration = Duration::from_secs(5);
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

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
pub async fn single(keepers: usize) -> Result<()> {
    let cluster = TestCluster::builder().untraced().start().await?;
    let (client, dir) = (client(cluster.monitor())?, cluster.monitor().data_dir());
    say(&format!("one monitor with its PostgreSQL, empty: {} MB", megabytes(&dir)))?;
    say(&format!("  a decision: {}", decide_for(SPAN, Duration::ZERO, &client).await?))?;
    let mut fleet = KeeperFleet::new(&cluster)?;
    let (mut hurried, end) = (Vec::new(), || Instant::now() + SPAN);
    for number in 0..4 {
        hurried.extend(fleet.join(&format!("short{number}")).await?);
    }
    let counts = try_join_all(hurried.iter_mut().map(|keeper| keeper.hurry(end()))).await?;
    say(&format!("  short reports a second: {}", counts.iter().sum::<u64>() / SPAN.as_secs()))?;
    fleet.start(keepers).await?;
    say(&format!("  with {keepers} keepers: {} MB", megabytes(&dir)))?;
    cluster.pass();
    Ok(())
}

/// The leader reaches its followers through proxies that delay each direction by a millisecond.
#[tokio::main]
pub async fn commits() -> Result<()> {
    let mut cluster = TestCluster::builder().untraced().start().await?;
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
    cluster.pass();
    say("  same term, same tables")
}

#[tokio::main]
pub async fn take_over(keepers: usize) -> Result<()> {
    let cluster = TestCluster::builder().three_monitors().untraced().start().await?;
    let mut fleet = KeeperFleet::new(&cluster)?;
    fleet.start(keepers).await?;
    let before: Vec<_> = fleet.tickets.iter().map(|ticket| *ticket.borrow()).collect();
    cluster.leader().await?.kill()?;
    let killed = Instant::now();
    for (ticket, before) in fleet.tickets.iter_mut().zip(before) {
        timeout(DEADLINE, ticket.wait_for(|ticket| *ticket > before)).await??;
    }
    cluster.pass();
    say(&format!(
        "{keepers} keepers, from the kill of the leader to the last answer: {:.2?}",
        killed.elapsed()
    ))
}

/// Keepers in groups of three.
struct KeeperFleet<'a> {
    cluster: &'a TestCluster,
    /// Nothing listens there.
    ports: [TestPort; 3],
    running: JoinSet<()>,
    /// Of the last answer to each keeper.
    tickets: Vec<watch::Receiver<Ticket>>,
}

impl<'a> KeeperFleet<'a> {
    fn new(cluster: &'a TestCluster) -> Result<Self> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        let ports = [TestPort::take()?, TestPort::take()?, TestPort::take()?];
        Ok(Self { cluster, ports, running: JoinSet::new(), tickets: Vec::new() })
    }

    async fn join(&self, formation: &str) -> Result<Vec<ScriptedKeeper>> {
        let name: FormationId = formation.parse()?;
        let wanted = CreateFormation { name: name.clone(), settings: GroupSettings::default() };
        client(self.cluster.monitor())?.create_formation(&wanted).await?;
        try_join_all(self.ports.iter().map(async |port| {
            let (port, client) = (port.number(), client(self.cluster.monitor())?);
            let new = JoinRequest::of_new_node(name.clone(), format!("node{port}").parse()?);
            let (host, rest) = ("127.0.0.1".to_owned(), format!("127.0.0.1:{port}"));
            let identity = client.join(&JoinRequest { host, port, rest, ..new }).await?.identity;
            Ok(ScriptedKeeper { client, identity, report: NodeReport::of_new_node("scripted") })
        }))
        .await
    }

    /// Starts keepers, and lets them report for a while.
    async fn start(&mut self, keepers: usize) -> Result<()> {
        let urls: Result<Vec<MonitorUrl>, _> =
            self.cluster.monitors().map(|it| it.url().parse()).collect();
        let (urls, names) =
            (urls?, (0..keepers / 3).map(|it| format!("f{it}")).collect::<Vec<_>>());
        for names in names.chunks(20) {
            let groups = try_join_all(names.iter().map(|name| self.join(name))).await?;
            for keeper in groups.into_iter().flatten() {
                let (answered, ticket) = watch::channel(Ticket(0));
                self.running.spawn(keeper.run(urls.clone(), answered));
                self.tickets.push(ticket);
            }
        }
        sleep(SPAN).await;
        Ok(())
    }
}

struct ScriptedKeeper {
    client: MonitorClient,
    identity: NodeIdentity,
    report: NodeReport,
}

impl ScriptedKeeper {
    /// Reports without a pause; returns how often.
    async fn hurry(&mut self, end: Instant) -> Result<u64> {
        while Instant::now() < end {
            self.report.seq += 1;
            self.report.revision =
                self.client.report(&self.identity, &self.report, 0, DEADLINE).await?.revision;
        }
        Ok(self.report.seq)
    }

    /// Sends a report to all monitors, and the next one after an answer or after two intervals.
    async fn run(self, monitors: Vec<MonitorUrl>, answered: watch::Sender<Ticket>) {
        let Self { client, identity, mut report } = self;
        let call = async |to: MonitorUrl, report: NodeReport| {
            let copy = ReportCopy { to, wait: REPORT_INTERVAL, follower: SPAN };
            client.report_copy(&identity, &report, &copy).await
        };
        let mut calls = FuturesUnordered::new();
        loop {
            report.seq += 1;
            report.nonce += 1;
            for to in &monitors {
                calls.push(call(to.clone(), report.clone()));
            }
            let due = tokio::time::Instant::now() + REPORT_INTERVAL * 2;
            loop {
                tokio::select! {
                    Some(answer) = calls.next() => {
                        let Ok(answer) = answer else { continue };
                        report.revision = report.revision.max(answer.revision);
                        answered.send_replace(answer.assignment.order.ticket);
                        if answer.nonce == report.nonce {
                            break;
                        }
                    }
                    () = tokio::time::sleep_until(due) => break,
                }
            }
        }
    }
}
