//! `make test-chaos-sites MINUTES=30 SEED=1`: see `tests::chaos::sites`.

use anyhow::{Context as _, Result};
use clap::Parser as _;
use std::io::Write as _;
use std::time::{Duration, Instant};
use tests::chaos::sites::{episode, shuffled};

/// Injects faults into two real sites and their archive
#[derive(Debug, clap::Parser)]
struct SiteChaosOptions {
    /// For how long new episodes begin
    #[arg(long, default_value_t = 30.0)]
    minutes: f64,
    /// Determines the faults; random by default
    #[arg(long)]
    seed: Option<u64>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let SiteChaosOptions { minutes, seed } = SiteChaosOptions::parse();
    let mut seed = seed.unwrap_or_else(|| rand::random::<u32>().into());
    let (began, span) = (Instant::now(), Duration::try_from_secs_f64(minutes * 60.0)?);
    while began.elapsed() < span {
        let faults = shuffled(seed);
        let summary =
            episode(seed, &faults).await.with_context(|| format!("seed {seed}: {faults:?}"))?;
        writeln!(
            std::io::stdout(),
            "seed {seed}, after {} s: {summary}",
            began.elapsed().as_secs()
        )?;
        seed = seed.wrapping_add(1);
    }
    Ok(())
}
