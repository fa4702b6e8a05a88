//! Measures what a commit pays for its standby: `make bench-commits`.
//!
//! One session inserts single rows on the primary of three nodes with TLS. Synchronous and local commits take turns, since
//! the speed of a machine drifts.

use anyhow::Result;
use std::io::Write as _;
use std::time::{Duration, Instant};
use tests::harness::ClusterBuilder;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::sql::SqlSession;
use tests::network::{SlowWire, TestNetwork, WireQuality};

const ROUND_TRIPS_MS: [u32; 2] = [0, 10];
const TURNS: usize = 10;
const COMMITS_PER_TURN: usize = 50;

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
        cluster.pass()
    })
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
