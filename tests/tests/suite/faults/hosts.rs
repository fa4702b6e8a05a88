//! Hosts that are powered off, cut off, and frozen.

use anyhow::{Context as _, Result, bail, ensure};
use shared::api::{GroupStatus, NodeStatus};
use shared::state::NodeState;
use std::sync::Arc;
use tests::harness::place::ProcessPlace;
use tests::harness::roles::RoleWatch;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterBuilder, ClusterNode, NodeOptions};
use tests::network::TestNetwork;
use tests::network::host::NetworkHost;

async fn site(network: &TestNetwork, nodes: usize) -> Result<NetworkSite<'_>> {
    NetworkSite::start(network, ClusterBuilder::default(), nodes, ClusterBuilder::on).await
}

/// The primary and some clients are on one side, all other nodes on the other. Clients that reach both sides write to
/// every server that accepts writes.
#[test]
fn the_primary_is_cut_off() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let on_host = |builder: ClusterBuilder, host: &Arc<NetworkHost>| {
            let place = ProcessPlace::Host(Arc::clone(host));
            let arguments =
                ["--hook", "on_fence=echo the fence hook ran"].map(str::to_owned).into();
            builder.node(NodeOptions { place, arguments, ..NodeOptions::default() })
        };
        let site = NetworkSite::start(&network, ClusterBuilder::default(), 3, on_host).await?;
        let cluster = site.cluster();
        let old = cluster.primary().await?;
        let host = host_of(old)?;
        let mut workload = cluster.workload().await?;
        workload.start_writer_on(host, old.address())?;
        workload.start_caller_on(host, old.address())?;
        workload.start_callers(2);
        workload.callers_go_on().await?;
        // Clients that reach both sides never see two primaries.
        let roles = RoleWatch::watch(cluster).await?;
        let logged = old.keeper_log()?.len();
        site.isolate(host)?;
        let another = |status: &GroupStatus| {
            status.writable
                && status.primary.as_ref().is_some_and(|name| name.as_str() != old.name())
        };
        cluster.wait_until("another primary", another).await?;
        workload.callers_go_on().await?;
        eventually("the hook", DEADLINE, async || {
            let on_host = old.keeper_log()?.contains("the fence hook ran");
            Ok(if on_host { Ok(()) } else { Err("it has not been told".to_owned()) })
        })
        .await?;
        // The keeper must recognize its own stop; otherwise it would claim a lease and serve once more.
        ensure!(
            !old.keeper_log()?.contains("stopped or restarted outside pgtandem"),
            "it has served once more"
        );
        site.join(host)?;
        cluster.settled().await?;
        ensure!(!old.keeper_log()?.split_off(logged).contains("start as the primary"));
        roles.verdict(2).await?;
        workload.goes_on().await?;
        cluster
            .checks()
            .expecting("the lease has expired", "it fences itself")
            .of(workload)
            .await?;
        Ok(())
    })
}

/// Only the monitor does not reach the primary. Its standbys prove that it is the primary, and clients reach all
/// nodes. An operator starts a failover: the primary is not notified, but its standbys disconnect when they are
/// sealed.
#[test]
fn a_primary_that_the_monitor_does_not_hear_is_replaced() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, ClusterBuilder::default(), 3, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        cluster.perform(&["set", "formation", "drain-timeout", "3s"]).await?;
        let old = cluster.primary().await?;
        let workload = cluster.workload().await?;
        let roles = RoleWatch::watch(cluster).await?;
        site.cut_from_monitor(old)?;
        cluster.perform(&["failover"]).await?;
        workload.goes_on().await?;
        site.join(host_of(old)?)?;
        cluster.settled().await?;
        roles.verdict(2).await?;
        workload.goes_on().await?;
        cluster
            .checks()
            .expecting("the lease has expired", "it fences itself")
            .of(workload)
            .await?;
        Ok(())
    })
}

#[test]
fn a_long_loss_of_the_network_keeps_the_unlogged_tables() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = site(&network, 3).await?;
        let cluster = site.cluster();
        let primary = cluster.primary().await?;
        primary.sql().await?.run("create unlogged table sessions as select 1").await?;
        let workload = cluster.workload().await?;
        let hosts: Vec<_> = cluster.nodes().iter().map(host_of).collect::<Result<_>>()?;
        hosts.iter().try_for_each(|host| site.isolate(host))?;
        eventually("the stop", DEADLINE, async || {
            let log = primary.keeper_log()?;
            Ok(if log.contains("exited: ") { Ok(()) } else { Err(log) })
        })
        .await?;
        // The primary returns first, so that no election begins.
        site.join(host_of(primary)?)?;
        cluster.wait_for_node(primary.name(), "its start", |node| node.pg_running).await?;
        hosts.iter().try_for_each(|host| site.join(host))?;
        workload.goes_on().await?;
        cluster.settled().await?;
        ensure!(primary.sql().await?.column::<i32>("table sessions").await? == [1]);
        let checks = cluster.checks().expecting("the lease has expired", "it is cut off");
        checks.of(workload).await.map(drop)
    })
}

/// The second time, its keeper is replaced during the suspension.
#[test]
fn a_short_loss_of_the_network_costs_no_recovery() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = site(&network, 3).await?;
        let cluster = site.cluster();
        cluster.perform(&["set", "formation", "node-timeout", "10s"]).await?;
        cluster.perform(&["pause"]).await?;
        let (primary, workload) = (cluster.primary().await?, cluster.workload().await?);
        let (host, postmaster) = (host_of(primary)?, primary.postmaster()?);
        for restarts in [false, true] {
            let logged = primary.keeper_log()?.len();
            site.isolate(host)?;
            eventually("the suspension", DEADLINE, async || {
                let log = primary.keeper_log()?.split_off(logged);
                Ok(if log.contains("suspending PostgreSQL") { Ok(()) } else { Err(log) })
            })
            .await?;
            if restarts {
                primary.kill_keeper()?;
            }
            site.join(host)?;
            if restarts {
                primary.start_keeper()?;
            }
            workload.goes_on().await?;
            cluster.settled().await?;
            ensure!(primary.postmaster()? == postmaster, "PostgreSQL was restarted");
        }
        cluster.perform(&["resume"]).await?;
        cluster.verdict(workload).await?;
        Ok(())
    })
}

#[test]
fn the_primary_is_powered_off() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = site(&network, 3).await?;
        let cluster = site.cluster();
        let workload = cluster.workload().await?;
        let old = cluster.primary().await?;
        old.power_off()?;
        let status = cluster.settled().await?;
        ensure!(status.primary.is_some_and(|name| name.as_str() != old.name()));
        workload.goes_on().await?;
        old.power_on()?;
        old.start_keeper()?;
        cluster.settled().await?;
        cluster.verdict(workload).await?;
        Ok(())
    })
}

/// Three sites and two nodes: both reach the monitor, but not each other. The primary continues alone after the stall
/// timeout. The standby then lacks acknowledged commits, and cannot take over until it has caught up.
#[test]
fn the_replication_link_of_two_is_cut() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = site(&network, 2).await?;
        let cluster = site.cluster();
        let before = cluster.settled().await?;
        let workload = cluster.workload().await?;
        let (primary, standbys) = (cluster.primary().await?, cluster.standbys().await?);
        site.cut_between(primary, &standbys)?;
        let alone = |status: &GroupStatus| status.writable && status.sync.required == 0;
        cluster.wait_until("a primary that waits for no standby", alone).await?;
        workload.goes_on().await?;
        let standby = standbys.first().context("no standby")?;
        cluster.refused(&["switchover", "--to", standby.name()]).await?;
        let unfit = |node: &NodeStatus| node.reported_state != NodeState::Secondary;
        cluster.wait_for_node(standby.name(), "it says that it does not stream", unfit).await?;
        site.heal_between(primary, &standbys)?;
        let after = cluster.settled().await?;
        ensure!(after.epoch == before.epoch, "no primary was to be replaced");
        ensure!(after.sync.required == 1, "{:?}", after.sync);
        workload.goes_on().await?;
        cluster.verdict(workload).await?;
        Ok(())
    })
}

/// The same with three nodes, of which one standby has to acknowledge. In a pause, writes wait, and status names the
/// missing standbys. One working link is enough to continue.
#[test]
fn the_replication_links_of_three_are_cut() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = site(&network, 3).await?;
        let cluster = site.cluster();
        let before = cluster.settled().await?;
        let workload = cluster.workload().await?;
        let (primary, standbys) = (cluster.primary().await?, cluster.standbys().await?);
        cluster.perform(&["pause"]).await?;
        site.cut_between(primary, &standbys)?;
        cluster.wait_until("writes that wait", |status| !status.writable).await?;
        eventually("a reason that names a node", DEADLINE, async || {
            let blocked = cluster.monitor().explain().await?.blocked_by;
            let found = blocked.iter().any(|b| {
                b.code == "not_reached" && b.nodes.iter().any(|it| it.as_str() == primary.name())
            });
            Ok(if found { Ok(()) } else { Err(format!("{blocked:?}")) })
        })
        .await?;
        let [first, ..] = standbys.as_slice() else { bail!("no standby") };
        site.heal_between(primary, &[first])?;
        workload.goes_on().await?;
        cluster.perform(&["resume"]).await?;
        site.heal_between(primary, &standbys)?;
        let after = cluster.settled().await?;
        ensure!(after.epoch == before.epoch, "no primary was to be replaced");
        cluster.verdict(workload).await?;
        Ok(())
    })
}

/// After a boot, process ids start from the beginning again: a pid file of a server that died with its host may
/// contain the pid of another process.
#[test]
fn everything_is_powered_off_and_on() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site = site(&network, 2).await?;
        let cluster = site.cluster();
        let workload = cluster.workload().await?;
        for _ in 0..2 {
            cluster.monitor().power_off()?;
            cluster.nodes().iter().try_for_each(ClusterNode::power_off)?;
            cluster.monitor().power_on()?;
            cluster.monitor().start()?;
            for node in cluster.nodes() {
                node.power_on()?;
                node.start_keeper()?;
            }
            cluster.settled().await?;
            workload.goes_on().await?;
        }
        cluster.verdict(workload).await?;
        Ok(())
    })
}
