//! Faults of whole hosts, their disks and their network links. Each host has its own network, process table and disk.

use crate::{MeasuredFigure, WantedRounds, say};
use anyhow::{Context as _, Result, ensure};
use std::time::{Duration, Instant};
use tests::chaos::{FaultKind, FaultOnNode};
use tests::harness::site::NetworkSite;
use tests::harness::wait::{DEADLINE, eventually_every};
use tests::harness::{ClientWorkload, ClusterBuilder, ClusterNode};
use tests::network::TestNetwork;

/// Short compared with the measured times.
const POLL: Duration = Duration::from_millis(5);
/// Enough space for the WAL of all rounds.
const MEGABYTES: u32 = 2048;

/// How often a keeper reports, by default.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A scenario: a fault and the node concerned.
struct HostScenario {
    name: &'static str,
    goal: &'static str,
    kind: FaultKind,
}

/// Faults of the primary, with three nodes and the default timers.
const PRIMARY: &[HostScenario] = &[
    HostScenario {
        name: "host powered off",
        goal: "p50 <= 3.5, max <= 4.5",
        kind: FaultKind::PowerOff,
    },
    HostScenario { name: "host cut off from everything", goal: "", kind: FaultKind::CutOff },
    HostScenario { name: "PostgreSQL frozen", goal: "", kind: FaultKind::FreezePostgres },
    HostScenario { name: "host frozen", goal: "", kind: FaultKind::FreezeHost },
    HostScenario { name: "disk frozen", goal: "", kind: FaultKind::FreezeDisk },
];

/// The same with the timers for a reliable network.
const FAST: &[HostScenario] = &[HostScenario {
    name: "host powered off, node-timeout 1s",
    goal: "p50 <= 1.5",
    kind: FaultKind::PowerOff,
}];

/// Three hosts with a monitor beside each keeper, by `node-timeout`. The leader is on the host of the primary.
const WITH_LEADER: &[(&str, HostScenario)] = &[
    (
        "3s",
        HostScenario {
            name: "with the leader powered off",
            goal: "p50 + 0.1, max + 0.4",
            kind: FaultKind::PowerOff,
        },
    ),
    (
        "1s",
        HostScenario {
            name: "with the leader powered off, node-timeout 1s",
            goal: "p50 + 0.1, max + 0.4",
            kind: FaultKind::PowerOff,
        },
    ),
    (
        "3s",
        HostScenario {
            name: "leader, keeper and PostgreSQL killed",
            goal: "",
            kind: FaultKind::KillBoth,
        },
    ),
];

/// The hosts of a cluster.
#[derive(Clone, Copy)]
enum HostLayout {
    /// So many nodes, and a monitor on a further host.
    Nodes(usize),
    MonitorsBesideKeepers,
}

const STANDBY_OF_TWO: &str = "a standby of two dies, 1 is waited for";
const ONLY_STANDBY: &str = "the only standby dies, 0 are waited for";

/// Runs the requested scenarios and returns the measured times.
pub fn run(wanted: &WantedRounds) -> Result<Vec<MeasuredFigure>> {
    let rounds = wanted.rounds;
    let primaries =
        async |scenarios: &[HostScenario], site: &NetworkSite<'_>, workload: &ClientWorkload| {
            let mut figures = Vec::new();
            for scenario in scenarios.iter().filter(|scenario| wanted.has(scenario.name)) {
                figures.extend(primary(site, workload, scenario, rounds).await?);
            }
            Ok::<_, anyhow::Error>(figures)
        };
    let any =
        |scenarios: &[HostScenario]| scenarios.iter().any(|scenario| wanted.has(scenario.name));
    let mut figures = Vec::new();
    if any(PRIMARY) || wanted.has(STANDBY_OF_TWO) {
        figures.extend(with_nodes(HostLayout::Nodes(3), None, &async |site, workload| {
            let mut figures = primaries(PRIMARY, site, workload).await?;
            if wanted.has(STANDBY_OF_TWO) {
                let stall = MeasuredFigure::new(STANDBY_OF_TWO, "no stall");
                figures.push(standby(site, workload, stall, rounds).await?);
            }
            Ok(figures)
        })?);
    }
    if any(FAST) {
        figures.extend(with_nodes(HostLayout::Nodes(3), Some("1s"), &async |site, workload| {
            primaries(FAST, site, workload).await
        })?);
    }
    for (timeout, scenario) in WITH_LEADER.iter().filter(|(_, it)| wanted.has(it.name)) {
        figures.extend(with_nodes(
            HostLayout::MonitorsBesideKeepers,
            Some(timeout),
            &async |site, workload| primary(site, workload, scenario, rounds).await,
        )?);
    }
    if wanted.has(ONLY_STANDBY) {
        figures.extend(with_nodes(HostLayout::Nodes(2), None, &async |site, workload| {
            let stall = MeasuredFigure::new(ONLY_STANDBY, "");
            Ok(vec![standby(site, workload, stall, rounds).await?])
        })?);
    }
    Ok(figures)
}

/// Starts a cluster on separate hosts, and checks the written rows at the end.
fn with_nodes(
    layout: HostLayout,
    timeout: Option<&str>,
    measure: &impl AsyncFn(&NetworkSite<'_>, &ClientWorkload) -> Result<Vec<MeasuredFigure>>,
) -> Result<Vec<MeasuredFigure>> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let add = |builder: ClusterBuilder, host: &_| builder.on(host).on_volume(MEGABYTES);
        let builder = ClusterBuilder::default().untraced();
        let site = match layout {
            HostLayout::Nodes(nodes) => NetworkSite::start(&network, builder, nodes, add).await?,
            HostLayout::MonitorsBesideKeepers => {
                NetworkSite::beside_keepers(&network, builder, add).await?
            }
        };
        if let Some(timeout) = timeout {
            site.cluster().pgtandem(&["set", "formation", "node-timeout", timeout]).await?;
            site.cluster().settled().await?;
        }
        let workload = site.workload().await?;
        let figures = measure(&site, &workload).await?;
        crate::conclude(site.cluster(), workload).await?;
        Ok(figures)
    })
}

/// Causes a fault of the primary, waits for the failover, and lets the old primary return.
async fn primary(
    site: &NetworkSite<'_>,
    workload: &ClientWorkload,
    scenario: &HostScenario,
    rounds: usize,
) -> Result<Vec<MeasuredFigure>> {
    let mut outage = MeasuredFigure::new(scenario.name, scenario.goal);
    let mut fenced = MeasuredFigure::new("  until it has fenced itself", "max <= 2.0 (the lease)");
    for round in 1..=rounds {
        let old = site.cluster().primary().await?;
        let befallen = FaultOnNode::of(scenario.kind, old);
        let leader = site.monitor_beside(old);
        if let Some(leader) = leader {
            site.cluster().monitors_settled().await?;
            site.cluster().make_leader(leader).await?;
            site.cluster().settled().await?;
        }
        at_any_moment().await;
        let fault = Instant::now();
        match leader {
            Some(leader) if scenario.kind == FaultKind::PowerOff => {
                befallen.happen(site).await?;
                leader.ends().await?;
            }
            Some(leader) => {
                leader.kill()?;
                befallen.happen(site).await?;
            }
            None => befallen.happen(site).await?,
        }
        if scenario.kind == FaultKind::CutOff {
            fenced.times.0.push(fences_itself(old, fault).await?);
        }
        replaced(site, old).await?;
        workload.goes_on().await?;
        outage.times.0.push(workload.so_far().outage_since(fault));
        befallen.heal(site)?;
        if let Some(leader) = leader {
            leader.start()?;
        }
        site.cluster().settled().await?;
        workload.goes_on().await?;
        say(&format!("{} {round:3}: {:.3}", scenario.name, outage.times.newest()))?;
    }
    let fenced = (scenario.kind == FaultKind::CutOff).then_some(fenced);
    Ok([Some(outage), fenced].into_iter().flatten().collect())
}

/// Powers the host of a standby off and on again.
async fn standby(
    site: &NetworkSite<'_>,
    workload: &ClientWorkload,
    mut stall: MeasuredFigure,
    rounds: usize,
) -> Result<MeasuredFigure> {
    for round in 1..=rounds {
        let standbys = site.cluster().standbys().await?;
        let standby = standbys.first().context("no standby")?;
        let befallen = FaultOnNode::of(FaultKind::PowerOff, standby);
        let before = site.cluster().settled().await?;
        at_any_moment().await;
        let fault = Instant::now();
        befallen.happen(site).await?;
        let after = site.cluster().settled().await?;
        ensure!(before.epoch == after.epoch, "the primary was replaced");
        workload.goes_on().await?;
        stall.times.0.push(workload.so_far().outage_since(fault));
        befallen.heal(site)?;
        site.cluster().settled().await?;
        say(&format!("{} {round:3}: {:.3}", stall.name, stall.times.newest()))?;
    }
    Ok(stall)
}

/// Waits for a random time, so that a fault is not synchronized with the keeper's reports.
async fn at_any_moment() {
    tokio::time::sleep(REPORT_INTERVAL.mul_f64(rand::random())).await;
}

/// Waits until another node is the primary and accepts writes.
async fn replaced(site: &NetworkSite<'_>, old: &ClusterNode) -> Result<()> {
    let another = |status: &shared::api::GroupStatus| {
        let primary = status.primary.as_ref();
        status.writable && primary.is_some_and(|name| name.as_str() != old.name())
    };
    site.cluster().wait_until("another primary", another).await.map(drop)
}

/// Waits until its PostgreSQL is suspended or gone.
async fn fences_itself(old: &ClusterNode, since: Instant) -> Result<Duration> {
    eventually_every(POLL, "a primary that fences itself", DEADLINE, async || {
        let status = old
            .postmaster()
            .and_then(|pid| Ok(std::fs::read_to_string(format!("/proc/{pid}/status"))?));
        Ok(if status.ok().is_none_or(|it| it.contains("State:\tT")) {
            Ok(())
        } else {
            Err("it runs".to_owned())
        })
    })
    .await?;
    Ok(since.elapsed())
}
