//! Measures what several monitors cost, and what the loss of one does: `make bench-monitors`, `make test-busy-disks`.

mod busy;
mod capacity;
mod faults;
mod take_over;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;
use tests::harness::process::{kilobytes, working_in};

/// The scripted keepers should leave the cores to the monitor.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum BenchCase {
    /// Commits and memory of one monitor
    Single,
    /// Commits of three monitors, and a follower that is cut off
    Commits,
    /// From the loss of the leader until all scripted keepers have an answer
    Keepers,
    /// The leader is killed under load
    Kills,
    /// The leader is lost at each step of a failover and of a switchover
    Steps,
    /// pgbench saturates the disk
    Busy,
}

#[derive(Debug, Parser)]
struct BenchOptions {
    #[arg(default_values = ["single", "commits", "keepers", "kills", "steps"])]
    cases: Vec<BenchCase>,
    /// Of kills
    #[arg(long, default_value_t = 100)]
    rounds: usize,
    /// The number of scripted keepers
    #[arg(long, default_value_t = 999)]
    keepers: usize,
    /// Of their formations, in seconds; the report interval is a sixth of it
    #[arg(long, default_value_t = 3)]
    node_timeout: u64,
    /// Only runs scripted keepers for the monitor at this URL
    #[arg(long, hide = true)]
    fleet: Option<String>,
    /// Of busy
    #[arg(long, default_value_t = 60)]
    minutes: u64,
}

fn main() -> Result<()> {
    let options = BenchOptions::parse();
    if let Some(url) = &options.fleet {
        return take_over::fleet(url, &options);
    }
    for case in &options.cases {
        match case {
            BenchCase::Single => capacity::single(),
            BenchCase::Commits => capacity::commits(),
            BenchCase::Keepers => take_over::run(&options),
            BenchCase::Kills => faults::kills(options.rounds),
            BenchCase::Steps => faults::steps(),
            BenchCase::Busy => busy::run(Duration::from_mins(options.minutes)),
        }?;
    }
    say(&format!("load averages: {}", std::fs::read_to_string("/proc/loadavg")?.trim()))
}

/// The proportional memory of a monitor and its PostgreSQL, in megabytes.
fn megabytes(data_dir: &Path) -> u64 {
    working_in(data_dir).into_iter().filter_map(kilobytes).sum::<u64>() / 1024
}

fn in_short(times: &tests::harness::distribution::TimeDistribution) -> String {
    let [p50, p99, max] = [50, 99, 100].map(|it| times.percentile(it).unwrap_or_default());
    format!("{} times, p50 {p50:.1?}, p99 {p99:.1?}, max {max:.1?}", times.0.len())
}

fn say(text: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}
