//! Two monitors on one database.

use crate::control::monitor_members::ends_with;
use crate::control::monitors::PAST_THE_LEASE;
use anyhow::{Result, ensure};
use shared::api::MonitorState;
use tests::harness::interruption::{LeaderFault, PrimaryChange};
use tests::harness::{ProcessPlace, TestCluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_leads() -> Result<()> {
    let mut cluster = TestCluster::builder().plain().nodes(2).start().await?;
    cluster.add_monitor(ProcessPlace::Loopback)?;
    let (first, second) = (cluster.monitor_named("mon1")?, cluster.monitor_named("mon2")?);
    let workload = cluster.workload().await?;
    let socket = first.data_dir().join("socket");
    let url = format!("postgres://pgtandem@localhost/pgtandem?host={}", socket.display());
    second.takes_only(&["--database-url", &url.replace("/pgtandem?", "/other?")]);
    second.start()?;
    ends_with(second, 7, "check --database-url").await?;
    second.takes_only(&["--database-url", &url, "--shared-database"]);
    second.start()?;
    ends_with(second, 2, "start all of them with --shared-database").await?;
    // Its PostgreSQL continues, as the shared database.
    first.kill()?;
    first.takes_only(&["--database-url", &url, "--shared-database"]);
    first.start()?;
    first.ready().await?;
    second.start()?;
    ensure!(cluster.monitors_settled().await?.tolerates == 1);
    cluster.interrupt(PrimaryChange::Failover, LeaderFault::Killed, 1).await?;
    cluster.interrupt(PrimaryChange::Switchover, LeaderFault::Paused, 2).await?;

    cluster.make_asynchronous().await?;
    cluster.make_leader(first).await?;
    let calm = cluster.calm().await?;
    ensure!(cluster.pgtandem(&["formation", "create", "reports"]).await?.code == 0);
    cluster.make_leader(second).await?;
    ensure!(cluster.pgtandem(&["formation", "drop", "reports"]).await?.code == 0);
    ensure!(cluster.refused(&["monitors", "remove", "mon2"]).await? == "node_is_heard");
    second.kill()?;
    workload.goes_on_for(PAST_THE_LEASE).await?;
    cluster.wait_for_state(second, MonitorState::Unreachable).await?;
    ensure!(cluster.pgtandem(&["monitors", "remove", "mon2"]).await?.code == 0);
    ensure!(cluster.pgtandem(&["status", "--formation", "reports"]).await?.code == 1);
    calm.check(&cluster, &workload).await?;
    cluster.checks().after_interruptions().of(workload).await.map(drop)
}
