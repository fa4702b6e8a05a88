//! The address that follows the primary.

use anyhow::{Result, bail, ensure};
use program::interfaces;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tests::clients::{ClientKind, uris};
use tests::harness::place::ProcessPlace;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::sql::SqlSession;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterBuilder, NodeOptions, TestCluster};
use tests::network::{TestNetwork, VIRTUAL_IP};
use tokio::time::timeout;

#[test]
fn follows_a_switchover_and_a_lost_host() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = NetworkSite::start(
            &network,
            TestCluster::builder(),
            3,
            ClusterBuilder::with_virtual_ip_on,
        )
        .await?;
        let cluster = site.cluster();
        let workload = cluster.workload().await?;
        commits_there().await?;
        cluster.perform(&["switchover"]).await?;
        commits_there().await?;
        cluster.settled().await?;
        let printed = uris(cluster, ClientKind::Sqlx, &[]).await?;
        ensure!(
            printed == [format!("postgres://postgres@{VIRTUAL_IP}:5432/postgres?sslmode=require")],
            "{printed:?}"
        );
        check_says(cluster, &format!("set formation certificate-names {VIRTUAL_IP}`")).await?;
        cluster
            .perform(&["set", "formation", "certificate-names", &VIRTUAL_IP.to_string()])
            .await?;
        check_says(cluster, r#""ready":true"#).await?;
        let old = cluster.primary().await?;
        old.power_off()?;
        commits_there().await?;
        check_says(cluster, &format!("{} may still have the virtual IP", old.name())).await?;
        old.power_on()?;
        old.start_keeper()?;
        cluster.settled().await?;
        commits_there().await?;
        cluster.verdict(workload).await.map(drop)
    })
}

/// Without an announcement, the client would send to the former host until its entry for that neighbour has expired.
#[test]
fn one_of_ipv6_is_announced() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let address = "fd77::100".parse()?;
        let site = NetworkSite::start(&network, TestCluster::builder(), 2, |builder, host| {
            builder.node(NodeOptions {
                place: ProcessPlace::Host(Arc::clone(host)),
                port: Some(5432),
                arguments: vec![
                    format!("--virtual-ip={address}/64"),
                    "--virtual-ip-device=eth0".to_owned(),
                ],
                ..NodeOptions::default()
            })
        })
        .await?;
        let cluster = site.cluster();
        let ip = |line: &str| {
            interfaces::ip(&line.split(' ').collect::<Vec<_>>()).map_err(anyhow::Error::msg)
        };
        ip("address add fd77::1/64 dev br0 nodad")?;
        ip("ntable change name ndisc_cache dev br0 base_reachable 3600000")?;
        cluster.perform(&["hba", "add", "host all postgres fd77::/64 trust"]).await?;
        commits_at(address).await?;
        ensure!(interfaces::other_holder(address, "br0").is_some(), "it seems to be free");
        commits_at(address).await?;
        cluster.perform(&["switchover"]).await?;
        commits_at(address).await?;
        cluster.settled().await?;
        let printed = uris(cluster, ClientKind::Sqlx, &[]).await?;
        ensure!(printed.concat().contains("@[fd77::100]:5432/"), "{printed:?}");
        cluster.pass()
    })
}

#[test]
fn a_fenced_primary_ends_its_sessions_before_the_address_goes() -> Result<()> {
    time_until_fenced(false).map(drop)
}

#[test]
fn an_overloaded_primary_keeps_sessions_and_address_for_a_whole_suspension() -> Result<()> {
    let lasted = time_until_fenced(true)?;
    // The lease has up to 4 s left. A whole suspension takes 6 s, and a brief one 3 s.
    ensure!(lasted > Duration::from_secs(8), "the session ended after {lasted:?}");
    Ok(())
}

/// No successor takes the address, so only this host can tell the client.
fn time_until_fenced(is_overloaded: bool) -> Result<Duration> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = NetworkSite::start(
            &network,
            TestCluster::builder(),
            2,
            ClusterBuilder::with_virtual_ip_on,
        )
        .await?;
        let cluster = site.cluster();
        cluster.perform(&["pause"]).await?;
        commits_there().await?;
        let session = SqlSession::connect((VIRTUAL_IP, 5432).into()).await?;
        let primary = cluster.primary().await?;
        let standbys = cluster.standbys().await?;
        if is_overloaded {
            super::rude::overload(primary).await?;
        }
        let cut_at = Instant::now();
        site.cut_between(primary, &standbys)?;
        site.cut_from_monitor(primary)?;
        let ended = timeout(DEADLINE, session.run("select pg_sleep(3600)")).await;
        ensure!(matches!(ended, Ok(Err(_))), "the client was not told: {ended:?}");
        let lasted = cut_at.elapsed();
        cluster.checks().expecting("the lease has expired", "it fences itself").logs_only()?;
        Ok(lasted)
    })
}

/// The members still reach each other, so only the keepers can see this.
#[test]
fn only_a_node_with_a_link_for_the_address_is_the_primary() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = NetworkSite::start(&network, TestCluster::builder(), 3, |builder, host| {
            builder.node(NodeOptions {
                place: ProcessPlace::Host(Arc::clone(host)),
                port: Some(5432),
                arguments: vec![
                    format!("--virtual-ip={VIRTUAL_IP}"),
                    "--virtual-ip-device=eth1".to_owned(),
                ],
                ..NodeOptions::default()
            })
        })
        .await?;
        let cluster = site.cluster();
        cluster.nodes().iter().try_for_each(|node| host_of(node)?.add_second_card())?;
        let workload = cluster.workload().await?;
        commits_there().await?;
        let old = cluster.primary().await?;
        let [unplugged, sound] = cluster.standbys().await?[..] else { bail!("not two standbys") };
        cluster.perform(&["set", "node", unplugged.name(), "candidate-priority", "90"]).await?;
        host_of(unplugged)?.unplug_second_card()?;
        check_says(cluster, "has no link").await?;
        cluster.refused(&["switchover", unplugged.name()]).await?;
        host_of(old)?.unplug_second_card()?;
        commits_there().await?;
        cluster.settled().await?;
        ensure!(cluster.primary().await?.name() == sound.name());
        cluster.verdict(workload).await.map(drop)
    })
}

async fn check_says(cluster: &TestCluster, text: &str) -> Result<()> {
    eventually(text, DEADLINE, async || {
        let said = cluster.pgtandem(&["check"]).await?.stdout;
        Ok(if said.contains(text) { Ok(()) } else { Err(said) })
    })
    .await
}

async fn commits_there() -> Result<()> {
    commits_at(VIRTUAL_IP.into()).await
}

async fn commits_at(address: IpAddr) -> Result<()> {
    eventually("a commit at the virtual IP", DEADLINE, async || {
        let commit = async {
            let session = SqlSession::connect((address, 5432).into()).await?;
            session.run("select pg_logical_emit_message(true, '', '')").await
        };
        Ok(commit.await.map_err(|error| format!("{error:#}")))
    })
    .await
}
