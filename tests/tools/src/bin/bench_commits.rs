//! Measures what a commit pays for its standby: `make bench-commits`.
//!
//! One session inserts single rows on the primary of three nodes with TLS. Synchronous and local commits take turns, since
//! the speed of a machine drifts. For that reason, pgbench runs with and without the library that holds commits at the
//! same time.

use anyhow::{Context as _, Result};
use std::io::Write as _;
use std::time::{Duration, Instant};
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::sql::SqlSession;
use tests::harness::{ClusterBuilder, TestCluster};
use tests::network::{SlowWire, TestNetwork, WireQuality};

const ROUND_TRIPS_MS: [u32; 2] = [0, 10];
const TURNS: usize = 10;
const COMMITS_PER_TURN: usize = 50;
const PGBENCH_PAIRS: u32 = 60;

fn main() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let builder = ClusterBuilder::default().untraced();
        let site = NetworkSite::start(&network, builder, 3, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        cluster.settled().await?;
        let sql = cluster.primary().await?.sql().await?;
        sql.run("create table orders (at timestamptz)").await?;
        say("| round trip to the standbys | local commit | synchronous commit |\n|---|--:|--:|")?;
        for round_trip in ROUND_TRIPS_MS {
            let link = WireQuality { delay_ms: round_trip / 2, rate_kbit: None };
            let standbys = cluster.standbys().await?.into_iter().filter(|_| round_trip > 0);
            let slow = |node| network.slow_link(host_of(node)?, link);
            let _wires: Vec<SlowWire> = standbys.map(slow).collect::<Result<_>>()?;
            let (mut local, mut synchronous) = (Vec::new(), Vec::new());
            for _ in 0..TURNS {
                local.extend(commit_times(&sql, "local").await?);
                synchronous.extend(commit_times(&sql, "on").await?);
            }
            let (local, synchronous) = (median_ms(local), median_ms(synchronous));
            say(&format!("| {round_trip} ms | {local:.1} ms | {synchronous:.1} ms |"))?;
        }
        cost_of_library(cluster).await?;
        cluster.pass()
    })
}

/// Prints the mean ratio of the rates within a pair of runs, and its standard error.
async fn cost_of_library(cluster: &TestCluster) -> Result<()> {
    cluster.create_pgbench_tables(10).await?;
    let primary = cluster.primary().await?;
    let sql = primary.sql().await?;
    sql.run("create role held superuser login; create role plain superuser login").await?;
    sql.run("alter role plain set session_preload_libraries = plpgsql").await?;
    let rate = async |role| {
        let output = primary.pgbench_as(role, &["--no-vacuum", "--client=2", "--time=2"]).await?;
        let rate = output.split("tps = ").nth(1).and_then(|rest| rest.split(' ').next());
        anyhow::Ok(rate.context("no rate")?.parse::<f64>()?)
    };
    let mut logs = Vec::new();
    for pair in 0..PGBENCH_PAIRS {
        let is_held_first = pair % 2 == 0;
        let [first, second] = if is_held_first { ["held", "plain"] } else { ["plain", "held"] };
        let (first, second) = tokio::try_join!(rate(first), rate(second))?;
        logs.push(if is_held_first { first / second } else { second / first }.ln());
    }
    let count = f64::from(PGBENCH_PAIRS);
    let mean = logs.iter().sum::<f64>() / count;
    let error = logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>().sqrt() / count;
    say(&format!("\npgbench with the library: {:.3} ± {error:.3} of its rate without", mean.exp()))
}

async fn commit_times(sql: &SqlSession, mode: &str) -> Result<Vec<Duration>> {
    sql.run(&format!("set synchronous_commit = {mode}")).await?;
    let mut times = Vec::new();
    for _ in 0..COMMITS_PER_TURN {
        let began = Instant::now();
        sql.run("insert into orders values (now())").await?;
        times.push(began.elapsed());
    }
    Ok(times)
}

fn median_ms(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times.get(times.len() / 2).map_or(f64::NAN, |time| time.as_secs_f64() * 1000.0)
}

fn say(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}
