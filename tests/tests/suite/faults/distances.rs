//! A node behind a slow link.

use anyhow::{Result, ensure};
use shared::api::NodeStatus;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterBuilder, TestCluster};
use tests::network::{TestNetwork, WireQuality};

#[test]
fn a_distant_node_is_cloned_gently_and_is_the_last_choice() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let builder = TestCluster::builder().starting(&[1, 2]);
        let site = NetworkSite::start(&network, builder, 3, ClusterBuilder::on).await?;
        let (cluster, far) = (site.cluster(), site.cluster().node("node3")?);
        // A measurement may be slightly below the delay.
        let link = WireQuality { delay_ms: 11, rate_kbit: Some(80_000) };
        let _wire = network.slow_link(host_of(far)?, link)?;
        let workload = cluster.workload().await?;
        far.start_keeper()?;
        let is_far = |node: &NodeStatus| {
            node.round_trips_us.values().filter(|us| **us >= 20_000).count() == 2
        };
        cluster.wait_for_node("node3", "its round trips", is_far).await?;
        cluster.settled().await?;
        ensure!(far.keeper_log()?.contains("the clone is compressed, and limited to"));
        let shown = cluster.pgtandem_as_text(&["status"]).await?.stdout;
        ensure!(shown.contains("node1 to node3 "), "{shown}");
        let checked = cluster.pgtandem_as_text(&["check", "--no-wait"]).await?.stdout;
        ensure!(checked.contains("with node3 as the primary, each commit would wait"), "{checked}");
        for _ in 0..2 {
            let new = cluster.perform(&["switchover"]).await?.new_primary;
            ensure!(new.is_some_and(|name| name.as_str() != "node3"));
            cluster.settled().await?;
        }
        cluster.verdict(workload).await.map(drop)
    })
}

#[test]
fn a_clone_does_not_keep_the_limit_of_a_bad_moment() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let builder = TestCluster::builder().starting(&[1]);
        let site = NetworkSite::start(&network, builder, 2, ClusterBuilder::on).await?;
        let (cluster, new) = (site.cluster(), site.cluster().node("node2")?);
        let link = WireQuality { delay_ms: 1, rate_kbit: Some(1000) };
        let wire = network.slow_link(host_of(new)?, link)?;
        new.start_keeper()?;
        eventually("the limit", DEADLINE, async || {
            let log = new.keeper_log()?;
            Ok(if log.contains("and limited to") { Ok(()) } else { Err(log) })
        })
        .await?;
        drop(wire);
        cluster.settled().await?;
        ensure!(new.keeper_log()?.contains("the clone begins again"));
        cluster.checks().without_workload().await
    })
}
