//! Measures what real clients see of a failover, and how soon they can write again: `make bench-clients ROUNDS=10`.
//!
//! All clients of `tests::clients` write concurrently, each every 50 ms. In each round the primary is killed, hands
//! over, and is powered off with its host. A client has recovered with the first row that another primary
//! acknowledges. The time counts from the fault, or from the operator's command. At the end every acknowledged row
//! must exist exactly once. The output is a table for docs/reference/performance.md.

mod table;

use anyhow::{Context as _, Result, bail, ensure};
use std::io::Write as _;
use std::time::Duration;
use table::{PrimaryFault, RecoveryTable};
use tests::chaos::{FaultKind, FaultOnNode};
use tests::clients::account::now;
use tests::clients::{ClientFleet, rows};
use tests::harness::site::NetworkSite;
use tests::harness::{ClusterBuilder, TestCluster};
use tests::network::TestNetwork;

/// How often a keeper reports, by default.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Enough space for the WAL of all rounds.
const MEGABYTES: u32 = 2048;

fn main() -> Result<()> {
    let rounds = rounds()?;
    let mut table = RecoveryTable::default();
    on_loopback(rounds, &mut table)?;
    on_hosts(rounds, &mut table)?;
    say(&format!("\nin {rounds} rounds each:\n\n{table}"))?;
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    say(&format!("load averages of the machine, which has {cores} cores: {}", load.trim()))
}

fn rounds() -> Result<usize> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => Ok(10),
        [option, rounds] if option == "--rounds" => {
            rounds.parse().context("--rounds takes a number")
        }
        other => bail!("bench_clients [--rounds N], not {other:?}"),
    }
}

/// Three nodes on one host.
#[tokio::main]
async fn on_loopback(rounds: usize, table: &mut RecoveryTable) -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).untraced().start().await?;
    let clients = ClientFleet::start(&cluster).await?;
    for round in 1..=rounds {
        let old = cluster.primary().await?;
        let killing = async || old.kill_both();
        befalls(&cluster, &clients, PrimaryFault::Killed, table, killing).await?;
        old.start_keeper()?;
        cluster.settled().await?;
        let handing_over = async || cluster.perform(&["switchover"]).await.map(drop);
        befalls(&cluster, &clients, PrimaryFault::Switchover, table, handing_over).await?;
        say(&format!("killed and switched over {round:3}"))?;
    }
    conclude(&cluster, clients).await
}

/// Three nodes on separate hosts.
fn on_hosts(rounds: usize, table: &mut RecoveryTable) -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let add = |builder: ClusterBuilder, host: &_| builder.on(host).on_volume(MEGABYTES);
        let site =
            NetworkSite::start(&network, ClusterBuilder::default().untraced(), 3, add).await?;
        let clients = ClientFleet::start(site.cluster()).await?;
        for round in 1..=rounds {
            let befallen = FaultOnNode::of(FaultKind::PowerOff, site.cluster().primary().await?);
            let happening = async || befallen.happen(&site).await;
            befalls(site.cluster(), &clients, PrimaryFault::PoweredOff, table, happening).await?;
            befallen.heal(&site)?;
            say(&format!("powered off {round:3}"))?;
        }
        conclude(site.cluster(), clients).await
    })
}

/// Causes a fault of the primary while all clients write, and waits until each writes to another primary.
async fn befalls(
    cluster: &TestCluster,
    clients: &ClientFleet,
    what: PrimaryFault,
    table: &mut RecoveryTable,
    happen: impl AsyncFnOnce() -> Result<()>,
) -> Result<()> {
    cluster.settled().await?;
    clients.go_on().await?;
    let old = cluster.primary().await?.port();
    // The fault must not be synchronized with the keepers' reports, so it comes after a random delay.
    tokio::time::sleep(REPORT_INTERVAL.mul_f64(rand::random())).await;
    let fault = now()?;
    happen().await?;
    let is_another = |status: &shared::api::GroupStatus| {
        let primary = status.primary.as_ref().and_then(|name| cluster.node(name.as_str()).ok());
        status.writable && primary.is_some_and(|node| node.port() != old)
    };
    cluster.wait_until("another primary", is_another).await?;
    clients.go_on().await?;
    let there = rows(cluster.primary().await?).await?;
    for (client, account) in clients.accounts()? {
        let recovery = account.recovery(client.name(), &there, fault, old);
        let recovery = recovery.with_context(|| format!("{} has not gone on", client.name()))?;
        table.add(what, client, recovery);
    }
    Ok(())
}

async fn conclude(cluster: &TestCluster, clients: ClientFleet) -> Result<()> {
    cluster.settled().await?;
    let accounts = clients.finish().await?;
    let there = rows(cluster.primary().await?).await?;
    let wrong = accounts.iter().flat_map(|(client, account)| account.wrong(client.name(), &there));
    let wrong: Vec<_> = wrong.collect();
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    let acknowledged: usize =
        accounts.iter().map(|(_, account)| account.acknowledged().count()).sum();
    say(&format!("{acknowledged} rows were acknowledged, and each is there once"))?;
    cluster.pass()
}

fn say(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}
