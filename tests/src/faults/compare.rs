//! pgtandem beside PostgreSQL left alone: `make test-compare`.
//!
//! Both clusters get the same application and the same passing fault at the same time. Outside the exceptions of the
//! manual, pgtandem's clients may wait two `node-timeout` longer than the others.
//!
//! An act also fails if the primary changes needlessly, or if an application without a fault loses a session.

mod application;
mod plain;
mod plan;
mod twins;

pub use plan::ComparePlan;

use super::cell::no_commit_is_lost;
use super::clients::{ClientRoute, LedgerClient};
use super::lab::until_ok;
use crate::network::TestNetwork;
use anyhow::{Context as _, Result, anyhow, ensure};
use application::{ApplicationAddress, RudeApplication};
use plan::CompareAct;
use std::time::{Duration, Instant};
use twins::TwinClusters;

/// Twice the default `node-timeout`.
const MARGIN: Duration = Duration::from_secs(6);
/// The application is at work before the fault begins.
const HEAD_START: Duration = Duration::from_secs(2);
/// So long the clients are watched after the end of a fault, since a cure may come late.
const AFTERMATH: Duration = Duration::from_secs(4);

/// The polite clients of one cluster. There is a reader for each node, so that each standby has one.
struct PoliteClients {
    writer: LedgerClient,
    readers: Vec<LedgerClient>,
}

/// Prints the outages of each act, and ends at the first one that fails.
pub fn play(plan: &ComparePlan) -> Result<()> {
    let in_network = || {
        let network = TestNetwork::new()?;
        network.block_on(Box::pin(play_in(&network, plan)))
    };
    // A thread stays in the network that it has entered.
    std::thread::scope(|scope| scope.spawn(in_network).join()).map_err(|_| anyhow!("a panic"))?
}

async fn play_in(network: &TestNetwork, plan: &ComparePlan) -> Result<()> {
    let mut twins = TwinClusters::start(network, plan).await?;
    let clients = twins.addresses().map(|address| PoliteClients::start(address, plan.nodes));
    for act in &plan.acts {
        Box::pin(play_act(&mut twins, &clients, *act)).await.with_context(|| act.to_string())?;
    }
    twins.start_monitors().await?;
    let [ours, _] = clients;
    if !plan.is_asynchronous {
        no_commit_is_lost(&twins.lab, twins.lab.layout.desk(), &[ours.writer]).await?;
    }
    twins.lab.has_passed = true;
    Ok(())
}

async fn play_act(
    twins: &mut TwinClusters<'_>,
    clients: &[PoliteClients; 2],
    act: CompareAct,
) -> Result<()> {
    let before = twins.settled().await?;
    are_served(clients).await?;
    let began = Instant::now();
    let shares_core = act.application == RudeApplication::Overload;
    twins.confine(shares_core)?;
    let [ours, plain] = twins.addresses().map(|address| act.application.run(address));
    let fault = async {
        let Some(fault) = act.fault else { return Ok(()) };
        tokio::time::sleep(HEAD_START).await;
        twins.suffer(fault, before.primary).await?;
        tokio::time::sleep(AFTERMATH).await;
        anyhow::Ok(())
    };
    let (ours, plain, fault) = tokio::join!(ours, plain, fault);
    fault?;
    twins.confine(false)?;
    are_served(clients).await?;
    let changes = twins.settled().await?.epoch - before.epoch;
    let [[writes, reads], [plain_writes, plain_reads]] =
        clients.each_ref().map(|it| it.outages(began));
    eprintln!(
        "  {act}: no commits for {writes:.1?} (plain {plain_writes:.1?}), no reads for {reads:.1?} (plain {plain_reads:.1?}), changes {changes}"
    );
    ensure!(changes == 0 || twins.plan.may_change_primary(act), "a needless change of the primary");
    let excused = twins.plan.excused_outage(act);
    ensure!(writes <= plain_writes.max(excused) + MARGIN, "writes were back too late");
    ensure!(reads <= plain_reads.max(excused) + MARGIN, "reads were back too late");
    if act.fault.is_none() {
        plain.context("the application has failed on plain PostgreSQL")?;
        ours.context("the application has failed only with pgtandem")?;
    }
    Ok(())
}

async fn are_served(clients: &[PoliteClients; 2]) -> Result<()> {
    let since = Instant::now();
    until_ok("service", async || {
        for (clients, name) in clients.iter().zip(["pgtandem", "plain PostgreSQL"]) {
            ensure!(clients.writer.has_committed_since(since), "no commits with {name}");
            let mut readers = clients.readers.iter();
            ensure!(readers.all(|it| it.has_committed_since(since)), "no reads with {name}");
        }
        Ok(())
    })
    .await
}

impl PoliteClients {
    fn start(address: ApplicationAddress, nodes: u8) -> Self {
        let reader = |_| LedgerClient::start(ClientRoute::ReadPort(address.reads()));
        let writer = LedgerClient::start(ClientRoute::Balancer(address.writes()));
        Self { writer, readers: (0..nodes).map(reader).collect() }
    }

    /// The longest wait of the writer, and that of any reader.
    fn outages(&self, since: Instant) -> [Duration; 2] {
        let reads = self.readers.iter().map(|reader| reader.outage_since(since)).max();
        [self.writer.outage_since(since), reads.unwrap_or_default()]
    }
}
