//! Three hosts with a monitor beside each keeper, on one disk that pgbench saturates. The group is asynchronous, so its
//! primary stops if the monitors fail to renew its lease.

use crate::{in_short, megabytes, say};
use anyhow::{Result, ensure};
use shared::api::GroupStatus;
use std::path::Path;
use std::time::{Duration, Instant};
use tests::harness::distribution::TimeDistribution;
use tests::harness::process::command;
use tests::harness::site::NetworkSite;
use tests::harness::{ClusterBuilder, TestCluster, binaries};
use tests::network::TestNetwork;
use tokio::io::AsyncWriteExt as _;

/// Large values without compression need the disk more than the processors.
const TABLE: &str =
    "create table load (data text); alter table load alter data set storage external";
const SCRIPT: &str = "insert into load values (repeat(repeat('x', 1000), 500));";
/// The table is emptied after each run, and the standbys catch up to this distance, so the disk does not fill.
const RUN_SECONDS: &str = "20";
const MOST_LAG: u64 = 1 << 30;
const MOST_CHANGES: u64 = 3;

pub fn run(span: Duration) -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let builder = ClusterBuilder::default().untraced();
        let site = NetworkSite::beside_keepers(&network, builder, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        cluster.make_asynchronous().await?;
        let workload = cluster.workload().await?;
        workload.hurry();
        let (calm, term) = (cluster.calm().await?, cluster.monitor().list().await?.term);
        let mut syncs = TimeDistribution::default();
        tokio::select! {
            loaded = load(cluster, span) => loaded?,
            timed = time_syncs(cluster.sandbox().root(), &mut syncs) => timed?,
        }
        let changes = cluster.monitor().list().await?.term - term;
        say(&format!("a small synchronous write: {}", in_short(&syncs)))?;
        say(&format!("{changes} changes of the leader; {}", workload.so_far().summary()))?;
        calm.check(cluster, &workload).await?;
        ensure!(changes <= MOST_CHANGES, "the leader has changed too often");
        cluster.verdict(workload).await?;
        say("no failed write, no stop, no failover, same tables")
    })
}

async fn load(cluster: &TestCluster, span: Duration) -> Result<()> {
    let (primary, script) = (cluster.primary().await?, cluster.sandbox().root().join("load.sql"));
    std::fs::write(&script, SCRIPT)?;
    let sql = primary.sql().await?;
    sql.run(TABLE).await?;
    let (begun, address) = (Instant::now(), primary.address());
    while begun.elapsed() < span {
        let mut pgbench = tokio::process::Command::from(command(&binaries::postgres("pgbench")?));
        pgbench.args(["-n", "-c", "4", "-T", RUN_SECONDS, "-f"]).arg(&script);
        let output =
            pgbench.arg(format!("postgres://postgres@{address}/postgres")).output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        sql.run("truncate load").await?;
        let is_near =
            |it: &GroupStatus| it.nodes.iter().all(|node| node.lag_bytes < Some(MOST_LAG));
        cluster.wait_until("standbys that catch up", is_near).await?;
        let wal: String =
            sql.value("select pg_size_pretty(pg_current_wal_lsn() - '0/0')", &[]).await?;
        let memory: Vec<_> = cluster.monitors().map(|it| megabytes(&it.data_dir())).collect();
        let (seconds, term) = (begun.elapsed().as_secs(), cluster.monitor().list().await?.term);
        say(&format!(
            "{seconds} s: {wal} of WAL, term {term}, monitors with PostgreSQL {memory:?} MB"
        ))?;
    }
    Ok(())
}

/// Measures how busy the disk is, four times a second.
async fn time_syncs(dir: &Path, times: &mut TimeDistribution) -> Result<()> {
    let mut file = tokio::fs::File::create(dir.join("sync")).await?;
    loop {
        let begun = Instant::now();
        file.write_all(b"x").await?;
        file.sync_data().await?;
        times.0.push(begun.elapsed());
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}
