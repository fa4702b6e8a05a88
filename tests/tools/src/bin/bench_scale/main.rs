//! Measures how many nodes one monitor carries, with scripted keepers on the same machine: `make bench-scale`.

mod node_active;
mod plot;

use anyhow::Result;
use clap::Parser;
use shared::settings::GroupSettings;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tests::fleet::KeeperFleet;
use tests::harness::TestCluster;
use tests::harness::distribution::TimeDistribution;
use tests::harness::monitor::ClusterMonitor;
use tests::harness::process::{cpu_seconds, kilobytes, working_in};
use tokio::time::sleep;

/// The scripted keepers should leave the cores to the monitor.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The length of each measurement.
const SPAN: Duration = Duration::from_secs(10);
/// The clients that call without a pause.
const CALLERS: usize = 24;

#[derive(Debug, Parser)]
struct ScaleOptions {
    #[arg(default_values = ["100", "1000", "10000"])]
    nodes: Vec<u32>,
    /// With HTTPS and tokens
    #[arg(long)]
    tls: bool,
    /// The SVG file for the plot
    #[arg(long)]
    plot: Option<PathBuf>,
}

const COLUMNS: [&str; 9] = [
    "reports a second",
    "cores",
    "kB a node",
    "news p99, s",
    "scrape, s",
    "restart, s",
    "reports then",
    "verdicts",
    "elected p99, s",
];

/// A number of nodes, and its value in each column.
type ScaleRow = (u32, [f64; COLUMNS.len()]);

fn main() -> Result<()> {
    let options = ScaleOptions::parse();
    say(&format!(" nodes  {}", COLUMNS.join("  ")))?;
    let mut rows = Vec::new();
    for nodes in &options.nodes {
        let row = measure(*nodes, options.tls)?;
        let cells = COLUMNS.iter().zip(row.1).map(|(head, value)| {
            let (width, digits) = (head.len(), if value > 0.0 && value < 10.0 { 3 } else { 0 });
            format!("{value:>width$.digits$}")
        });
        say(&format!("{nodes:>6}  {}", cells.collect::<Vec<_>>().join("  ")))?;
        rows.push(row);
    }
    if let Some(path) = &options.plot {
        plot::draw(&rows, path)?;
        say(&format!("plot: {}", path.display()))?;
    }
    highest_rate(options.tls)
}

async fn start(tls: bool) -> Result<(TestCluster, KeeperFleet)> {
    let builder = TestCluster::timed().untraced();
    let cluster = if tls { builder } else { builder.plain() }.start().await?;
    let fleet =
        KeeperFleet::new(&cluster.monitor().url(), cluster.monitor().access().admin_token())?;
    Ok((cluster, fleet))
}

/// The keepers have a thread of their own, so that they do not wait while a scrape is read.
#[tokio::main(worker_threads = 1)]
async fn measure(nodes: u32, tls: bool) -> Result<ScaleRow> {
    let (cluster, mut fleet) = start(tls).await?;
    let monitor = cluster.monitor();
    let memory =
        || kilobytes(monitor.pid().ok()?).and_then(|it| u32::try_from(it).ok()).map(f64::from);
    let empty = memory().unwrap_or(f64::NAN);
    fleet.grow(nodes.try_into()?, &GroupSettings::default()).await?;
    let (rate, cores, scrape) = load(monitor).await?;
    let size = (memory().unwrap_or(f64::NAN) - empty) / f64::from(nodes);
    let news = p99(&fleet.urgent_part(100).await?);

    let (before, killed) = (fleet.tickets(), Instant::now());
    monitor.kill()?;
    monitor.start()?;
    fleet.all_answered(before).await?;
    let restart = killed.elapsed().as_secs_f64();
    let (rate_then, ..) = load(monitor).await?;
    let verdicts = monitor.metrics().await?.verdicts();

    let elected = p99(&fleet.kill_primaries().await?);
    cluster.pass()?;
    Ok((nodes, [rate, cores, size, news, scrape, restart, rate_then, verdicts, elected]))
}

/// Reports a second, the cores of the monitor and its PostgreSQL, and the time of one scrape, which is part of the load.
async fn load(monitor: &ClusterMonitor) -> Result<(f64, f64, f64)> {
    let reports =
        async || anyhow::Ok(monitor.metrics().await?.sum("reports_total", "").unwrap_or(f64::NAN));
    let cpu = || working_in(&monitor.data_dir()).into_iter().filter_map(cpu_seconds).sum::<f64>();
    let (reported, used, begun) = (reports().await?, cpu(), Instant::now());
    sleep(SPAN).await;
    let (reported, used, took) =
        (reports().await? - reported, cpu() - used, begun.elapsed().as_secs_f64());
    Ok((reported / took, used / took, took - SPAN.as_secs_f64()))
}

#[tokio::main(flavor = "current_thread")]
async fn highest_rate(tls: bool) -> Result<()> {
    let (mut cluster, mut fleet) = start(tls).await?;
    fleet.grow(CALLERS, &GroupSettings::default()).await?;
    let ours = f64::from(u32::try_from(fleet.hurry(SPAN).await?)?);
    cluster.monitor().stop().await?;
    say(&format!("highest rate, {CALLERS} callers: {ours} reports a second"))?;
    say(&match node_active::rate(&mut cluster)? {
        Some(theirs) => format!(
            "node_active of pg_auto_failover: {theirs:.0} a second; ratio {:.1}",
            ours / theirs
        ),
        None => "for a comparison, install postgresql-15-auto-failover".to_owned(),
    })?;
    cluster.pass()
}

fn p99(times: &TimeDistribution) -> f64 {
    times.percentile(99).unwrap_or_default().as_secs_f64()
}

fn say(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}
