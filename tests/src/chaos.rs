//! Faults of every kind, singly and in pairs, each followed by recovery, while clients write from all sides: `make
//! chaos MINUTES=60 SEED=1`. The seed determines the faults, their order and their duration; the effects differ from
//! run to run.
//!
//! A run is a series of episodes. Each has its own cluster, a number of faults, and a verdict.

mod busy;
pub mod calm;
mod episode;
mod fault;
pub mod sites;
mod snapshots;
mod tally;

pub use busy::BusyProfile;
pub use episode::{EpisodeEnd, episode};
pub use fault::{ChaosFault, FaultKind, FaultOnNode};
pub use tally::ChaosTally;

use anyhow::{Context as _, Result};
use std::time::{Duration, Instant};

/// Runs episodes until the time is over. The seed of each depends on the seed of the run and the episode's number.
pub fn run(seed: u64, span: Duration, busy: Option<BusyProfile>) -> Result<ChaosTally> {
    let begun = Instant::now();
    let mut tally = ChaosTally::default();
    for number in 0.. {
        if begun.elapsed() >= span {
            break;
        }
        let end = EpisodeEnd::At(begun + span);
        let of = seed.wrapping_add(number);
        episode(of, end, busy, &mut tally).with_context(|| format!("seed {of}"))?;
    }
    Ok(tally)
}
