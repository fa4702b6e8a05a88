//! Faults of every kind while clients write from all sides: `make test-chaos MINUTES=60 SEED=1`. The seed determines the
//! cluster, the faults, their order and their moments; the effects differ from run to run.
//!
//! A run is a series of episodes. Each has its own cluster, a number of disturbances, and a verdict. The cluster recovers
//! after each disturbance, but not between the faults of one.
//!
//! One disturbance in three is a single fault or a pair. The others are sequences: some strains, the loss of the
//! primary, and further faults that are aimed at the election, the promotion, the first commits, or the return of the
//! old primary. A stage need not come, since an election may wait for a node. Only where P8 applies does a single fault
//! last until writes continue.

mod audit;
mod busy;
mod disturbance;
mod episode;
mod fault;
mod moment;
mod plan;
mod setup;
pub mod sites;
mod snapshots;
mod strain;
mod tally;

pub use busy::BusyProfile;
pub use episode::episode;
pub use fault::{FaultKind, FaultOnNode};
pub use plan::EpisodePlan;
pub use setup::{ChaosSetup, ChaosStorage, ChaosTimers, MonitorLayout};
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
        let of = seed.wrapping_add(number);
        let plan = EpisodePlan::draw(of, busy);
        episode(&plan, Some(begun + span), &mut tally).with_context(|| format!("seed {of}"))?;
    }
    Ok(tally)
}
