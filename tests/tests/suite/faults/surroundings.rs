//! Hosts whose limits and kernel parameters are not ours.

use anyhow::{Context as _, Result, ensure};
use program::interfaces;
use rustix::thread::{CapabilitySet, capabilities, set_capabilities, set_no_new_privs};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tests::harness::process::limit_processes;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::{ClusterBuilder, TestCluster};
use tests::network::{PacketMatch, TestNetwork};

/// The next node would have the same limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_cannot_fork_keeps_its_role_and_its_sessions() -> Result<()> {
    let cluster = TestCluster::timed().nodes(2).start().await?;
    let primary = cluster.primary().await?;
    let sql = primary.sql().await?;
    limit_processes(primary.postmaster()?, Some(1))?;
    ensure!(primary.sql().await.is_err(), "the limit has no effect");
    let serves = |status: &shared::api::GroupStatus| {
        status.writable && status.primary.as_ref().is_some_and(|it| it.as_str() == primary.name())
    };
    // The keeper renews its session after 10 s, and a failure counts after the node timeout.
    cluster.stays("served by the same primary", Duration::from_secs(18), serves).await?;
    sql.run("create table kept ()").await?;
    limit_processes(primary.postmaster()?, None)?;
    cluster.checks().without_workload().await
}

#[test]
fn a_closed_port_of_a_keeper_is_named_if_commits_are_asynchronous() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, TestCluster::builder(), 2, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        cluster.perform(&["set", "formation", "max-data-loss", "16MB"]).await?;
        let standby = cluster.standbys().await?[0];
        let (to, port) = (Some(host_of(standby)?.address()), Some(standby.rest_port()));
        network.drop_packets(&[PacketMatch { to, port, ..PacketMatch::default() }])?;
        let warns = |status: &shared::api::GroupStatus| {
            let mut warnings = status.nodes.iter().flat_map(|node| &node.warnings);
            warnings.any(|text| text.contains("cannot connect to its keeper"))
        };
        cluster.wait_until("a warning", warns).await?;
        network.drop_packets(&[])?;
        cluster.wait_until("its end", |status| !warns(status)).await?;
        cluster.pass()
    })
}

#[test]
fn a_foreign_address_is_not_own_although_it_can_be_bound() -> Result<()> {
    TestNetwork::new()?.block_on(async {
        for family in ["ipv4", "ipv6"] {
            std::fs::write(format!("/proc/sys/net/{family}/ip_nonlocal_bind"), "1")?;
        }
        add_interface(&["192.0.2.1/24", "192.0.2.2/24", "2001:db8::1/64"])?;
        let is_own = |address: &str| address.parse::<IpAddr>().map(interfaces::is_own);
        for own in ["192.0.2.1", "192.0.2.2", "::ffff:192.0.2.1", "127.0.1.1", "2001:db8::1"] {
            ensure!(is_own(own)?, "{own}");
        }
        for foreign in ["192.0.2.3", "198.51.100.1", "2001:db8::2"] {
            ensure!(!is_own(foreign)?, "{foreign}");
        }
        Ok(())
    })
}

/// After a restart of the network, the keeper may add its address first.
#[test]
fn the_address_of_the_host_outlasts_an_earlier_virtual_ip() -> Result<()> {
    TestNetwork::new()?.block_on(async {
        add_interface(&["192.0.2.100/24", "192.0.2.1/24"])?;
        for device in ["all", "near"] {
            std::fs::write(format!("/proc/sys/net/ipv4/conf/{device}/promote_secondaries"), "0")?;
        }
        let all = interfaces::addresses().map_err(anyhow::Error::msg)?;
        let first = all.iter().find(|it| it.device == "near").context("no address")?;
        interfaces::remove(&all, first).map_err(anyhow::Error::msg)?;
        let left = interfaces::addresses().map_err(anyhow::Error::msg)?;
        let left: Vec<_> = left
            .iter()
            .filter(|it| it.device == "near" && it.address.is_ipv4())
            .map(|it| it.address)
            .collect();
        ensure!(left == [Ipv4Addr::new(192, 0, 2, 1)], "{left:?}");
        Ok(())
    })
}

/// Capabilities belong to a thread, and its programs inherit them.
#[test]
fn an_arping_that_cannot_send_is_noticed() -> Result<()> {
    TestNetwork::new()?.block_on(async {
        ensure!(interfaces::check_announcements(Ipv4Addr::new(192, 0, 2, 1).into()) == Ok(()));
        let mut sets = capabilities(None)?;
        sets.effective.remove(CapabilitySet::NET_RAW);
        sets.permitted.remove(CapabilitySet::NET_RAW);
        set_capabilities(None, sets)?;
        set_no_new_privs(true)?;
        let checked = interfaces::check_announcements(Ipv4Addr::new(192, 0, 2, 1).into());
        ensure!(checked.as_ref().is_err_and(|why| why.contains("CAP_NET_RAW")), "{checked:?}");
        Ok(())
    })
}

/// Creates the interface `near` in the namespace of the test.
fn add_interface(addresses: &[&str]) -> Result<()> {
    let ip = |line: &str| {
        interfaces::ip(&line.split(' ').collect::<Vec<_>>()).map_err(anyhow::Error::msg)
    };
    ip("link add near type veth peer name far")?;
    ip("link set near up")?;
    ip("link set far up")?;
    for address in addresses {
        let at_once = if address.contains(':') { " nodad" } else { "" };
        ip(&format!("address add {address} dev near{at_once}"))?;
    }
    Ok(())
}
