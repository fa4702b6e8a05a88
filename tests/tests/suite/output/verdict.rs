//! The dashboard and `check` say what the application would find, also while the monitor has a fault.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use shared::api::{FormationSummary, GroupStatus};
use std::time::Duration;
use tests::harness::TestCluster;
use tests::harness::process::{servers_in, signal};
use tests::harness::wait::{DEADLINE, eventually, eventually_every};

async fn page_shows(cluster: &TestCluster, text: &str) -> Result<()> {
    eventually(text, DEADLINE, async || {
        let page = cluster.monitor().dashboard().await?;
        Ok(if page.contains(text) { Ok(()) } else { Err(page) })
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_database_of_the_monitor_is_no_green_light() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    page_shows(&cluster, ">healthy<").await?;
    let processes = servers_in(&cluster.monitor().data_dir().join("pgdata"));
    ensure!(!processes.is_empty(), "the monitor has no server");
    // A session may have ended meanwhile.
    let signal_all = |what| processes.iter().for_each(|pid| drop(signal(*pid, what)));
    signal_all(Signal::STOP);
    page_shows(&cluster, "monitor-can-store").await?;
    page_shows(&cluster, ">degraded<").await?;
    let checked = cluster.pgtandem(&["check"]).await?;
    ensure!(
        checked.code != 0 && format!("{checked:?}").contains("monitor-can-store"),
        "{checked:?}"
    );
    for command in ["status", "explain"] {
        let said = cluster.pgtandem(&[command]).await?;
        ensure!(said.code == 0 && format!("{said:?}").contains("no failover until"), "{said:?}");
    }
    signal_all(Signal::CONT);
    page_shows(&cluster, ">healthy<").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_monitor_that_was_away_denies_no_writes() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let (monitor, workload) = (cluster.monitor(), cluster.workload().await?);
    let becomes_healthy = async || {
        eventually_every(Duration::from_millis(5), "a healthy page", DEADLINE, async || {
            let page = monitor.dashboard().await.unwrap_or_default();
            ensure!(!page.contains(">not writable<"), "{page}");
            Ok(if page.contains(">healthy<") { Ok(()) } else { Err(page) })
        })
        .await
    };
    monitor.freeze()?;
    workload.goes_on_for(Duration::from_secs(4)).await?;
    monitor.thaw()?;
    becomes_healthy().await?;

    // The primary's keeper cannot be the first to reach the new process.
    let primary = cluster.primary().await?;
    monitor.kill()?;
    primary.signal_keeper(Signal::STOP)?;
    monitor.start()?;
    monitor.ready().await?;
    let (page, status, list) = tokio::try_join!(
        monitor.dashboard(),
        monitor.get::<GroupStatus>("/v1/formations/default/status"),
        monitor.get::<Vec<FormationSummary>>("/v1/formations"),
    )?;
    primary.signal_keeper(Signal::CONT)?;
    ensure!(page.contains("waiting for the primary"), "{page}");
    ensure!(status.takes_writes().is_none(), "{status:?}");
    ensure!(matches!(list[..], [FormationSummary { writable: None, .. }]), "{list:?}");
    becomes_healthy().await?;
    cluster.verdict(workload).await.map(drop)
}
