//! Zones that fail as a whole.

use anyhow::{Context as _, Result, ensure};
use shared::api::GroupStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tests::harness::load::{BackgroundLoad, RepeatedWork, transfer};
use tests::harness::{ClientWorkload, NodeOptions, ProcessPlace, TestCluster};
use tests::network::TestNetwork;
use tokio_postgres::config::TargetSessionAttrs;

/// The zone of each node. The first node of a zone shares its host with a monitor.
const ZONES: [&str; 5] = ["a", "b", "c", "a", "b"];

/// Of pgbench: 75 MB.
const SCALE: u64 = 5;

async fn start(network: &TestNetwork) -> Result<TestCluster> {
    let mut builder = TestCluster::timed().untraced();
    for (number, zone) in ZONES.into_iter().enumerate() {
        let host = network.host(&format!("node{}", number + 1))?;
        let place = ProcessPlace::Host(Arc::clone(&host));
        builder = match number {
            0 => builder.monitor_on(&host),
            1 | 2 => builder.further_monitor(place.clone()),
            _ => builder,
        };
        let arguments = vec!["--zone".to_owned(), zone.to_owned()];
        builder = builder.node(NodeOptions { arguments, place, ..NodeOptions::default() });
    }
    builder.start().await
}

async fn outcome_without(cluster: &TestCluster, zone: &str) -> Result<String> {
    let answer = cluster.pgtandem(&["explain", "--if-dies", &format!("zone:{zone}")]).await?;
    Ok(answer.text("outcome").to_owned())
}

#[test]
fn each_is_switched_off_in_turn() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let cluster = start(&network).await?;
        ensure!(outcome_without(&cluster, "a").await? == "would_stand_still");
        cluster.perform(&["set", "formation", "cross-zone-sync", "true"]).await?;
        cluster.wait_until("a sync set of other zones", |it| it.sync.members.len() == 3).await?;
        cluster.create_pgbench_tables(SCALE).await?;
        let (workload, mut load) = (cluster.workload().await?, BackgroundLoad::default());
        let (nodes, role) = (cluster.addresses(), TargetSessionAttrs::ReadWrite);
        let work = RepeatedWork { nodes, role, every: Duration::from_millis(20), open_for: None };
        load.start(work, || transfer(SCALE));
        // The primary is in the first zone, and moves to the next one each time.
        for (zone, next) in [("a", "b"), ("b", "c"), ("c", "a")] {
            cluster.perform(&["set", "formation", "primary-zone", next]).await?;
            cluster.phase(zone, &workload, switch_off(&cluster, &workload, zone)).await?;
            cluster.monitors_settled().await?;
        }
        ensure!(load.completed() > 0);
        drop(load);

        cluster.perform(&["set", "node", "node2", "zone", "a"]).await?;
        let check = cluster.pgtandem(&["check", "--no-wait"]).await?;
        ensure!(check.stdout.contains("zone a has 2 of 3 monitors"), "{check:?}");
        ensure!(outcome_without(&cluster, "a").await? == "would_stand_still");
        let unknown = cluster.pgtandem(&["explain", "--if-dies", "zone:d"]).await?;
        ensure!(unknown.code == 1 && unknown.stdout.contains("a, b, c"), "{unknown:?}");
        cluster.verdict(workload).await.map(drop)
    })
}

#[expect(clippy::print_stdout, reason = "what was measured")]
async fn switch_off(cluster: &TestCluster, workload: &ClientWorkload, zone: &str) -> Result<()> {
    cluster.settled().await?;
    ensure!(outcome_without(cluster, zone).await? == "would_take_writes");
    let nodes = cluster.nodes().iter().zip(ZONES).filter(|(_, own)| *own == zone);
    let nodes: Vec<_> = nodes.map(|(node, _)| node).collect();
    let position = ZONES.iter().position(|own| *own == zone).context("no such zone")?;
    let monitor = cluster.monitors().nth(position).context("no monitor")?;
    let began = Instant::now();
    nodes.iter().try_for_each(|node| node.power_off())?;
    monitor.ends().await?;
    let serves = |it: &GroupStatus| it.writable && it.sync.outside_zone.as_deref() != Some(zone);
    cluster.wait_until("a primary in another zone", serves).await?;
    workload.goes_on().await?;
    println!("zone {zone}: writes paused for {:?}", workload.so_far().outage_since(began));
    nodes.iter().try_for_each(|node| node.power_on())?;
    monitor.start()?;
    nodes.iter().try_for_each(|node| node.start_keeper())
}
