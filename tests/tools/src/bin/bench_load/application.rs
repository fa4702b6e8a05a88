//! What an application waits at its own address. One cluster has both kinds of address, so they get the same faults.

use crate::bench::{self, LoadBench};
use crate::contender::{BALANCER_PORT, Contender, HostLayout};
use crate::node::BenchNode;
use crate::probe::ClientProbe;
use crate::say;
use crate::scenario::{self, LoadScenario};
use crate::table::{ResultColumn, ResultRow};
use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use std::collections::VecDeque;
use std::time::Instant;
use tests::clients::{self, ClientKind, drivers};
use tests::harness::TestCluster;
use tests::network::{TestNetwork, VIRTUAL_IP};

/// Those of `pgtandem uri`. Patroni's clients get them too.
const PARAMETERS: &str = "target_session_attrs=read-write&connect_timeout=2&tcp_user_timeout=4000\
    &keepalives_idle=1&keepalives_interval=1&keepalives_count=3";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ApplicationFault {
    Switchover,
    Killed,
    PrimaryOff,
    StandbyOff,
    /// The primary's host is off. All drivers together take too much of the processors for the other rows.
    Drivers,
}

impl ApplicationFault {
    pub const ALL: [Self; 5] =
        [Self::Switchover, Self::Killed, Self::PrimaryOff, Self::StandbyOff, Self::Drivers];

    pub fn name(self) -> &'static str {
        match self {
            Self::Switchover => "application, switchover",
            Self::Killed => "application, postmaster killed",
            Self::PrimaryOff => "application, primary's host off",
            Self::StandbyOff => "application, standby's host off",
            Self::Drivers => "application, drivers at the virtual IP, host off",
        }
    }

    /// Adds its times to the column; returns whether the cluster has recovered.
    async fn run(self, bench: &LoadBench<'_>, column: &mut ResultColumn) -> Result<bool> {
        let site = bench.site;
        if let Some(cluster) = site.cluster() {
            cluster.monitors_settled().await?;
        }
        let victim = if self == Self::StandbyOff {
            site.standbys().await?.pop().context("no standby")?
        } else {
            bench.prepare(0).await?;
            site.primary().await?
        };
        let probes = match site.cluster() {
            Some(cluster) if self == Self::Drivers => each_driver(cluster).await?,
            Some(_) | None => at_both_addresses(site, victim).await?,
        };
        let begun = Instant::now();
        let (outage, mut whole) = match self {
            Self::Switchover => scenario::switch_over(bench).await?,
            Self::Killed => LoadScenario::PostmasterKilled.kill(bench).await?,
            Self::PrimaryOff | Self::StandbyOff | Self::Drivers => {
                site.power_off(victim)?;
                (scenario::outage_since(bench, begun).await?, None)
            }
        };
        column.add(ResultRow::Seen(self, "at the servers"), outage)?;
        let paces = try_join_all(probes.iter().map(ClientProbe::pace)).await?;
        for (probe, pace) in probes.into_iter().zip(paces) {
            let (wait, trace) = probe.longest_wait(begun).context("no commits")?;
            column.add(ResultRow::Seen(self, probe.name), Some(wait))?;
            say(&format!("    then a commit each {pace:.0?}; {trace}"))?;
        }
        if !victim.host.is_on() {
            site.boot(victim)?;
            whole = bench.whole(Instant::now()).await?;
        }
        column.add(ResultRow::Seen(self, "whole again"), whole)?;
        Ok(whole.is_some())
    }
}

/// A cluster that does not recover is replaced by a new one.
pub fn measure(faults: &[ApplicationFault], column: &mut ResultColumn) -> Result<()> {
    let mut left: VecDeque<_> = faults.iter().copied().collect();
    while !left.is_empty() {
        on_one_cluster(&mut left, column)?;
    }
    Ok(())
}

/// Runs faults until none is left or the cluster does not recover, and checks its rows.
fn on_one_cluster(left: &mut VecDeque<ApplicationFault>, column: &mut ResultColumn) -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let size = column.size;
        let site =
            Contender::start(&network, column.manager, HostLayout::Addressed, &size.parameters())
                .await?;
        size.fill(&site).await?;
        site.primary().await?.sql().await?.run(clients::TABLE).await?;
        if let Some(cluster) = site.cluster() {
            let printed = clients::uris(cluster, ClientKind::Psycopg, &[]).await?.concat();
            ensure!(printed.contains(PARAMETERS), "other parameters: {printed}");
        }
        let bench = LoadBench::start(&site, size, bench::transfers(&site, size).await).await?;
        while let Some(fault) = left.pop_front() {
            if !Box::pin(fault.run(&bench, column)).await? {
                return bench.abandon().await;
            }
        }
        bench.conclude().await
    })
}

/// A list of hosts is tried like the addresses of a name. The failing one is first, which is the worst case.
async fn at_both_addresses(site: &Contender<'_>, victim: &BenchNode) -> Result<Vec<ClientProbe>> {
    let others = site.nodes.iter().filter(|node| node.name != victim.name);
    let balancer = |node: &BenchNode| format!("{}:{BALANCER_PORT}", node.address.ip());
    let balancers = [victim].into_iter().chain(others).map(balancer).collect::<Vec<_>>().join(",");
    let moving = VIRTUAL_IP.to_string();
    let start = async |(name, mode, hosts)| {
        let uri = format!("postgres://postgres@{hosts}/postgres?{PARAMETERS}&sslmode=disable");
        ClientProbe::start(name, ClientKind::Psycopg.command(mode, &[uri])?).await
    };
    let probes = [
        ("virtual IP, a session", "write", &moving),
        ("virtual IP, new connections", "reconnect", &moving),
        ("HAProxy, a session", "write", &balancers),
        ("HAProxy, new connections", "reconnect", &balancers),
    ];
    try_join_all(probes.map(start)).await
}

async fn each_driver(cluster: &TestCluster) -> Result<Vec<ClientProbe>> {
    let mut probes = Vec::new();
    for (name, script) in drivers::PROGRAMS {
        let Some(driver) = name.strip_suffix("_newest") else { continue };
        let printed = cluster.pgtandem(&["uri", "--user", "postgres", "--client", driver]).await?;
        let built = cluster.sandbox().root().join(name);
        probes.push(
            ClientProbe::start(driver, drivers::command(script, &built, printed.text("uri")))
                .await?,
        );
    }
    for client in
        [ClientKind::Psql, ClientKind::TokioPostgres, ClientKind::Sqlx, ClientKind::NodePostgres]
    {
        let command = client.command("write", &clients::uris(cluster, client, &[]).await?)?;
        probes.push(ClientProbe::start(client.name(), command).await?);
    }
    Ok(probes)
}
