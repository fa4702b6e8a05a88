//! `make test-compare MINUTES=60 SEED=1`: see `tests::faults::compare`.

use anyhow::{Result, ensure};
use clap::Parser as _;
use std::io::Write as _;
use std::time::{Duration, Instant};
use tests::faults::compare::{self, ComparePlan};

/// Plays the same applications and faults on pgtandem and on plain PostgreSQL
#[derive(Debug, clap::Parser)]
struct CompareOptions {
    /// For how long further seeds are begun
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// The first one; random by default
    #[arg(long)]
    seed: Option<u32>,
    /// Only print what the seed draws
    #[arg(long)]
    plan: bool,
}

/// Each failed seed leaves its directories.
const MOST_FAILURES: usize = 3;

fn main() -> Result<()> {
    let CompareOptions { minutes, seed, plan } = CompareOptions::parse();
    let end = Instant::now() + Duration::from_mins(minutes);
    let mut failed = Vec::new();
    for seed in u64::from(seed.unwrap_or_else(rand::random)).. {
        let drawn = ComparePlan::draw(seed);
        writeln!(std::io::stdout(), "seed {seed}: {drawn}")?;
        if !plan && let Err(error) = compare::play(&drawn) {
            writeln!(std::io::stdout(), "seed {seed} FAILED: {error:#}")?;
            failed.push(seed);
        }
        if plan || Instant::now() >= end || failed.len() == MOST_FAILURES {
            break;
        }
    }
    ensure!(failed.is_empty(), "these seeds have failed: {failed:?}");
    Ok(())
}
