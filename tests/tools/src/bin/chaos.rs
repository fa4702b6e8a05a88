//! `make test-chaos MINUTES=60 SEED=1`: see `tests::chaos`.

use anyhow::Result;
use clap::Parser as _;
use shared::size::ByteSize;
use std::io::Write as _;
use std::time::Duration;
use tests::chaos::{BusyProfile, EpisodePlan};

/// Injects random faults into real clusters
#[derive(Debug, clap::Parser)]
struct ChaosOptions {
    /// For how long
    #[arg(long, default_value_t = 60.0)]
    minutes: f64,
    /// Determines the clusters and the faults; random by default
    #[arg(long)]
    seed: Option<u64>,
    /// Only print the cluster and the faults of the seed's first episode
    #[arg(long)]
    plan: bool,
    /// With a large database, batch writes, reports on the standbys and a consumer of WAL
    #[arg(long)]
    busy: bool,
    /// The size of that database
    #[arg(long, default_value = "1GB", requires = "busy")]
    size: ByteSize,
}

fn main() -> Result<()> {
    let ChaosOptions { minutes, seed, plan, busy, size } = ChaosOptions::parse();
    let seed = seed.unwrap_or_else(|| rand::random::<u32>().into());
    let mut out = std::io::stdout();
    let busy = busy.then(|| BusyProfile::of(size));
    if plan {
        return Ok(write!(out, "{}", EpisodePlan::draw(seed, busy))?);
    }
    writeln!(out, "seed {seed}, {minutes} minutes")?;
    let span = Duration::try_from_secs_f64(minutes * 60.0)?;
    let tally = tests::chaos::run(seed, span, busy)?;
    writeln!(out, "seed {seed}\n{tally}")?;
    Ok(())
}
