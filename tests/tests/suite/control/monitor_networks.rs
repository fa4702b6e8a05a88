//! Three monitors on hosts that are powered off or cut off.

use crate::control::monitors::PAST_THE_LEASE;
use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, MonitorState};
use tests::harness::ClusterBuilder;
use tests::harness::roles::RoleWatch;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::wait::{DEADLINE, eventually};
use tests::network::TestNetwork;

#[test]
fn leader_and_primary_lose_their_host() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::beside_keepers(&network, ClusterBuilder::default(), ClusterBuilder::on)
                .await?;
        let (cluster, workload) = (site.cluster(), site.workload().await?);
        let (before, old) = (cluster.settled().await?, cluster.primary().await?);
        let leader = site.monitor_beside(old).context("no monitor")?;
        cluster.make_leader(leader).await?;
        old.power_off()?;
        leader.ends().await?;
        cluster.wait_until("another primary", |it| it.writable && it.epoch > before.epoch).await?;
        workload.goes_on().await?;
        old.power_on()?;
        old.start_keeper()?;
        leader.start()?;
        cluster.monitors_settled().await?;
        cluster.verdict(workload).await.map(drop)
    })
}

/// Counterexample C22: the old leader must not renew the lease of the primary beside it.
#[test]
fn leader_and_primary_are_cut_off_together() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::beside_keepers(&network, ClusterBuilder::default(), ClusterBuilder::on)
                .await?;
        let cluster = site.cluster();
        let (before, old) = (cluster.settled().await?, cluster.primary().await?);
        let leader = site.monitor_beside(old).context("no monitor")?;
        cluster.make_leader(leader).await?;
        let (workload, roles) = (site.workload().await?, RoleWatch::watch(cluster).await?);
        workload.callers_go_on().await?;
        leader.avoid(true);
        site.isolate(host_of(old)?)?;
        eventually("a primary that stops", DEADLINE, async || {
            Ok(if old.postmaster().is_ok() { Err("it runs".to_owned()) } else { Ok(()) })
        })
        .await?;
        let is_replaced = |status: &GroupStatus| status.writable && status.epoch > before.epoch;
        cluster.wait_until("another primary", is_replaced).await?;
        workload.callers_go_on().await?;
        site.join(host_of(old)?)?;
        cluster.monitors_settled().await?;
        roles.verdict(2).await?;
        cluster
            .checks()
            .expecting("the lease has expired", "it fences itself")
            .of(workload)
            .await
            .map(drop)
    })
}

#[test]
fn cut_links_are_not_noticed() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let builder = ClusterBuilder::default().three_monitors_in(&network)?;
        let site = NetworkSite::start(&network, builder, 2, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        cluster.make_asynchronous().await?;
        let workload = cluster.workload().await?;
        let calm = cluster.calm().await?;

        // A follower that is cut off does not start an election.
        let follower = cluster.follower().await?;
        follower.avoid(true);
        site.isolate(follower.host()?)?;
        cluster.wait_for_state(follower, MonitorState::Unreachable).await?;
        let own = eventually("a follower without a leader", DEADLINE, async || {
            let list = follower.list().await.ok().filter(|list| list.leader.is_none());
            Ok(list.ok_or_else(|| "it has one".to_owned()))
        });
        ensure!(own.await?.term <= cluster.monitor().list().await?.term);
        site.join(follower.host()?)?;
        follower.avoid(false);
        cluster.monitors_settled().await?;

        // Reports reach the leader through the followers, until it hands over.
        let leader = cluster.leader().await?;
        site.cut_from(cluster.primary().await?, leader)?;
        workload.goes_on_for(PAST_THE_LEASE).await?;
        cluster.nodes().iter().try_for_each(|node| site.cut_from(node, leader))?;
        leader.avoid(true);
        cluster.leader().await?;
        site.join(leader.host()?)?;
        leader.avoid(false);
        cluster.monitors_settled().await?;

        // The keepers still reach the old leader.
        let leader = cluster.leader().await?;
        leader.avoid(true);
        for other in cluster.monitors().filter(|monitor| monitor.is_usable()) {
            network.cut(leader.host()?, other.host()?)?;
        }
        workload.goes_on_for(PAST_THE_LEASE).await?;
        site.join(leader.host()?)?;
        cluster.monitors_settled().await?;
        calm.check(cluster, &workload).await?;
        cluster.verdict(workload).await.map(drop)
    })
}
