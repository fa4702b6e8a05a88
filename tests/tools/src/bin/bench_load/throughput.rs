//! The throughput of pgbench under pgtandem, as a ratio to that of the same servers without keepers and monitor.
//!
//! The speed of a machine drifts by more than the difference. So keepers and monitor are suspended and continued in
//! turns during one run of pgbench. A suspension is a fault to them: reports time out, and the lease may end. So the
//! time in which they recover from it counts for neither side.

use crate::say;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::time::{Duration, Instant};
use tests::harness::TestCluster;
use tests::harness::sql::SqlSession;
use tokio::time::sleep;

/// Shorter than a lease.
const TURN: Duration = Duration::from_secs(1);
const RECOVERY: Duration = Duration::from_secs(1);
const PAIRS: u32 = 25;
/// The time in which pgbench fills the caches.
const WARM_UP: Duration = Duration::from_secs(5);

pub async fn ratio(cluster: &TestCluster) -> Result<f64> {
    let (epoch, primary) = (cluster.settled().await?.epoch, cluster.primary().await?);
    let sql = primary.sql().await?;
    let turns = async {
        sleep(WARM_UP).await;
        let (mut with, mut without) = (0.0, 0.0);
        for _ in 0..PAIRS {
            // With turns of one length, periodic work could always fall into the recovery.
            let turn = TURN.mul_f64(rand::random_range(1.0..2.0));
            with += per_second(&sql, turn).await? / f64::from(PAIRS);
            signal_pgtandem(cluster, Signal::STOP)?;
            let alone = per_second(&sql, TURN).await;
            signal_pgtandem(cluster, Signal::CONT)?;
            without += alone? / f64::from(PAIRS);
            sleep(RECOVERY).await;
        }
        anyhow::Ok((with, without))
    };
    let arguments = ["--no-vacuum", "--client=8", "--protocol=prepared", "--time=3600"];
    let (with, without) = tokio::select! {
        measured = turns => measured?,
        ended = primary.pgbench(&arguments) => anyhow::bail!("pgbench has ended: {}", ended?),
    };
    cluster.standbys_catch_up().await?;
    ensure!(cluster.settled().await?.epoch == epoch, "the primary has changed");
    say(&format!("transactions a second: {with:.0}, and {without:.0} without pgtandem"))?;
    Ok(with / without)
}

fn signal_pgtandem(cluster: &TestCluster, what: Signal) -> Result<()> {
    cluster.monitor().signal(what)?;
    cluster.nodes().iter().try_for_each(|node| node.signal_keeper(what))
}

/// Each transaction of pgbench takes one transaction ID.
async fn per_second(sql: &SqlSession, turn: Duration) -> Result<f64> {
    let query = "select pg_snapshot_xmax(pg_current_snapshot())::text::float8";
    let before: f64 = sql.value(query, &[]).await?;
    let began = Instant::now();
    sleep(turn).await;
    let after: f64 = sql.value(query, &[]).await?;
    Ok((after - before) / began.elapsed().as_secs_f64())
}
