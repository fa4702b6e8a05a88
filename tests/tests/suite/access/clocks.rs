//! Wall clocks are set forward and back by an hour.

use anyhow::{Result, ensure};
use std::time::{Duration, Instant};
use tests::harness::TestCluster;
use tests::harness::wait::{DEADLINE, eventually};

/// Longer than a lease, and than the node timeout.
const A_WHILE: Duration = Duration::from_secs(5);

const HOUR: i64 = 3600;

/// On the monitor, the primary and the standbys: there is no failover, and no write fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cause_no_failover() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).with_clocks().start().await?;
    let before = cluster.settled().await?;
    let workload = cluster.workload().await?;
    let begin = Instant::now();
    for seconds in [HOUR, -HOUR, 0] {
        cluster.monitor().clock()?.set(seconds)?;
        cluster.primary().await?.clock()?.set(-seconds)?;
        for node in cluster.standbys().await? {
            node.clock()?.set(seconds)?;
        }
        workload.goes_on_for(A_WHILE).await?;
    }
    let after = cluster.settled().await?;
    ensure!(after.epoch == before.epoch, "the primary was replaced: {after:?}");
    workload.so_far().none_failed_between(begin, Instant::now())?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// Without a monitor, a primary continues as long as its standbys reply. Their replies contain their own time, which
/// is set back meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_count_whatever_their_time() -> Result<()> {
    let cluster = TestCluster::timed().nodes(3).with_clocks().start().await?;
    let workload = cluster.workload().await?;
    let standbys = cluster.standbys().await?;
    cluster.monitor().kill()?;
    let begin = Instant::now();
    workload.goes_on_for(A_WHILE).await?;
    for node in standbys {
        node.clock()?.set(-HOUR)?;
    }
    workload.goes_on_for(A_WHILE).await?;
    workload.so_far().none_failed_between(begin, Instant::now())?;
    cluster.monitor().start()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

/// The certificate that the monitor makes at its start has then expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_monitor_starts_before_its_clock_is_set() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).with_clocks().start().await?;
    let (monitor, workload) = (cluster.monitor(), cluster.workload().await?);
    monitor.stop().await?;
    monitor.clock()?.set(-60 * 24 * HOUR)?;
    monitor.start()?;
    eventually("an expired certificate", DEADLINE, async || {
        let said = cluster.pgtandem(&["status"]).await?;
        Ok(said.text("message").contains("expired").then_some(()).ok_or(format!("{said:?}")))
    })
    .await?;
    monitor.clock()?.set(0)?;
    monitor.ready().await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_the_authority_is_announced() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).with_clocks().start().await?;
    cluster.monitor().clock()?.set(3550 * 24 * HOUR)?;
    crate::data::set_back::warns(cluster.monitor(), "the CA ends on").await?;
    let end = cluster.monitor().metrics().await?.sum("authority_end_timestamp_seconds", "");
    let days =
        (end.unwrap_or_default() - std::time::UNIX_EPOCH.elapsed()?.as_secs_f64()) / 86_400.0;
    ensure!((3640.0..3660.0).contains(&days), "{days}");
    cluster.checks().logs_only()
}
