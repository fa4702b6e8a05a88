//! A small part of `make bench-scale`, without its times.

use anyhow::{Result, ensure};
use client::{ClientCredentials, ClientOptions, MonitorClient};
use shared::Span;
use shared::api::{CreateFormation, GroupStatus, HealthLevel, JoinRequest};
use shared::settings::GroupSettings;
use tests::fleet::KeeperFleet;
use tests::harness::TestCluster;
use tests::harness::ports::TestPort;

#[tokio::test]
async fn many_groups_pass_a_restart_and_lose_their_primaries_at_once() -> Result<()> {
    let cluster = TestCluster::builder().plain().untraced().start().await?;
    let monitor = cluster.monitor();
    let mut fleet = KeeperFleet::new(&monitor.url(), None)?;
    fleet.grow(150, &GroupSettings { node_timeout_ms: 9000, ..GroupSettings::default() }).await?;
    let before = fleet.tickets();
    monitor.kill()?;
    monitor.start()?;
    fleet.all_answered(before).await?;
    fleet.kill_primaries().await?;
    let metrics = monitor.metrics().await?;
    ensure!(metrics.sum("primary_changes_total", "new_primary") == Some(50.0), "{metrics:?}");
    ensure!(metrics.sum("group_epoch", "") == Some(100.0), "{metrics:?}");
    cluster.pass()
}

/// Nodes that never report, with the shortest interval, count as a large load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn real_standbys_are_stretched_and_take_over() -> Result<()> {
    let cluster = TestCluster::builder().plain().nodes(3).untraced().start().await?;
    let (monitor, port) = (cluster.monitor(), TestPort::take()?);
    let client = MonitorClient::new(
        vec![monitor.url().parse()?],
        ClientOptions::default(),
        ClientCredentials::default(),
    )?;
    let settings = GroupSettings {
        report_interval_ms: Some(50),
        node_timeout_ms: 600_000,
        ..GroupSettings::default()
    };
    for number in 0..std::thread::available_parallelism()?.get() * 3 {
        let wanted =
            CreateFormation { name: format!("f{number}").parse()?, settings: settings.clone() };
        client.create_formation(&wanted).await?;
        for node in 1..=50 {
            let new = JoinRequest::of_new_node(wanted.name.clone(), format!("n{node}").parse()?);
            let (host, port) = (format!("127.0.0.{node}"), port.number());
            client.join(&JoinRequest { rest: format!("{host}:{port}"), host, port, ..new }).await?;
        }
    }
    let is_stretched = |status: &GroupStatus| {
        let long_ago = status.taken_at.map(|now| now - Span::milliseconds(1200));
        let rests = status
            .nodes
            .iter()
            .any(|node| node.health == HealthLevel::Ok && node.last_report_at < long_ago);
        rests && status.warnings.iter().any(|text| text.contains("report less often"))
    };
    cluster.wait_until("a stretched standby", is_stretched).await?;
    let (old, workload) = (cluster.primary().await?, cluster.workload().await?);
    old.kill_both()?;
    ensure!(cluster.settled().await?.epoch.0 == 2);
    old.start_keeper()?;
    cluster.verdict(workload).await.map(drop)
}
