//! Counts the new connections that fail behind HAProxy while the primary changes under load: `make bench-balancer`.

use anyhow::{Result, ensure};
use clap::Parser;
use std::io::{Write as _, stdout};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tests::harness::haproxy::{RunningHaproxy, reaches_primary};
use tests::harness::load::{BackgroundLoad, CATCH_UP, RepeatedWork, transfer};
use tests::harness::{ClientWorkload, TestCluster};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_postgres::config::TargetSessionAttrs;

const CLIENTS: usize = 8;
/// Between two new connections, and between two transactions of each client.
const INTERVAL: Duration = Duration::from_millis(40);

#[derive(Parser)]
struct BalancerOptions {
    /// The scale of pgbench's tables
    #[arg(long, default_value_t = 100)]
    scale: u64,
    #[arg(long, default_value_t = 50)]
    switchovers: usize,
    #[arg(long, default_value_t = 20)]
    failovers: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PrimaryChange {
    Switchover,
    Failover,
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = BalancerOptions::parse();
    let direct = [(PrimaryChange::Switchover, options.switchovers.div_ceil(3))];
    let balanced = [
        (PrimaryChange::Switchover, options.switchovers),
        (PrimaryChange::Failover, options.failovers),
    ];
    on_new_cluster(options.scale, false, &direct).await?;
    on_new_cluster(options.scale, true, &balanced).await
}

async fn on_new_cluster(
    scale: u64,
    has_balancer: bool,
    changes: &[(PrimaryChange, usize)],
) -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).untraced().start().await?;
    cluster.create_pgbench_tables(scale).await?;
    let mut load = BackgroundLoad::default();
    for _ in 0..CLIENTS {
        let work = RepeatedWork {
            nodes: cluster.addresses(),
            role: TargetSessionAttrs::ReadWrite,
            every: INTERVAL,
            open_for: None,
        };
        load.start(work, move || transfer(scale));
    }
    let haproxy =
        if has_balancer { Some(RunningHaproxy::start(&cluster, &[]).await?) } else { None };
    let balancer = haproxy.as_ref().map(RunningHaproxy::rw);
    let addresses = balancer.map_or_else(|| cluster.addresses(), |address| vec![address]);
    let workload = ClientWorkload::start(cluster.primary().await?.address(), &addresses).await?;
    let mut failed = 0;
    for (change, rounds) in changes {
        failed += measure(&cluster, &workload, balancer, *change, *rounds).await?;
    }
    drop(load);
    cluster.verdict(workload).await?;
    ensure!(failed == 0, "{failed} connections failed");
    Ok(())
}

/// Returns the number of failed connections. They begin before a switchover, and right after a kill.
async fn measure(
    cluster: &TestCluster,
    workload: &ClientWorkload,
    balancer: Option<SocketAddr>,
    change: PrimaryChange,
    rounds: usize,
) -> Result<usize> {
    let (mut connections, mut outages, mut waits) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        workload.goes_on().await?;
        let (old, began, mut opened) = (cluster.primary().await?, Instant::now(), JoinSet::new());
        if change == PrimaryChange::Failover {
            old.kill_all()?;
        }
        let changed = async {
            if change == PrimaryChange::Failover {
                cluster.settled_within(CATCH_UP).await?;
                old.start_keeper()?;
            } else {
                cluster.perform(&["switchover"]).await?;
            }
            cluster.settled_within(CATCH_UP).await?;
            workload.goes_on().await
        };
        let opening = async {
            loop {
                let began = Instant::now();
                if let Some(address) = balancer {
                    opened.spawn(
                        async move { reaches_primary(address).await.map(|_| began.elapsed()) },
                    );
                }
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            result = changed => result?,
            () = opening => {}
        }
        let ended = opened.join_all().await;
        waits.extend(ended.iter().flatten().max().copied());
        connections.extend(ended);
        outages.push(workload.so_far().outage_since(began));
    }
    let failures: Vec<_> = connections
        .iter()
        .filter_map(|it| it.as_ref().err())
        .map(|error| format!("{error:#}"))
        .collect();
    let way = if balancer.is_some() { "through HAProxy" } else { "directly" };
    writeln!(
        stdout(),
        "{change:?} {way}, {rounds} rounds: median outage {:.2?}, median of the longest wait for a connection {:.2?}; {} of {} connections failed {failures:#?}",
        median(outages),
        median(waits),
        failures.len(),
        connections.len()
    )?;
    Ok(failures.len())
}

fn median(mut all: Vec<Duration>) -> Duration {
    all.sort();
    all.get(all.len() / 2).copied().unwrap_or_default()
}
