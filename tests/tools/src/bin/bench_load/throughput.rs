//! The throughput of pgbench under pgtandem, as a ratio to that of the same servers without keepers and monitor.

use crate::say;
use crate::scenario::start_pgtandem;
use anyhow::{Context as _, Result, ensure};
use tests::harness::{ClusterNode, TestCluster};

/// The duration of each of the four runs, and of the one that fills the caches.
const RUN_SECONDS: &str = "8";

/// The runs without pgtandem are in the middle, so that a steady drift cancels out.
pub async fn ratio(cluster: &TestCluster) -> Result<f64> {
    let primary = cluster.primary().await?;
    per_second(primary).await?;
    let before = per_second(primary).await?;
    let sync_set = sync_set_of(primary).await?;
    cluster.monitor().kill()?;
    cluster.nodes().iter().try_for_each(ClusterNode::kill_keeper)?;
    let alone = [per_second(primary).await?, per_second(primary).await?];
    ensure!(sync_set_of(primary).await? == sync_set, "the synchronous standbys have changed");
    start_pgtandem(cluster)?;
    cluster.standbys_catch_up().await?;
    let after = per_second(cluster.primary().await?).await?;
    say(&format!("transactions a second: {before:.0}, {alone:.0?} without pgtandem, {after:.0}"))?;
    Ok((before + after) / alone.iter().sum::<f64>())
}

/// The setting, and the number of standbys that it matches.
async fn sync_set_of(primary: &ClusterNode) -> Result<String> {
    let query = "select current_setting('synchronous_standby_names') || count(*) \
        from pg_stat_replication where sync_state <> 'async'";
    primary.sql().await?.value(query, &[]).await
}

/// Each run begins with a checkpoint, so that all write the same share of whole pages.
async fn per_second(primary: &ClusterNode) -> Result<f64> {
    primary.sql().await?.run("checkpoint").await?;
    let arguments = ["--no-vacuum", "--client=8", "--protocol=prepared", "--time", RUN_SECONDS];
    let output = primary.pgbench(&arguments).await?;
    let number = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
    Ok(number.with_context(|| format!("pgbench printed no throughput: {output}"))?.parse()?)
}
