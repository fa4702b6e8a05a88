//! Short episodes of `make test-chaos` with fixed clusters and seeds. `make soak` draws random ones, and sequences of faults.

use anyhow::Result;
use shared::size::ByteSize;
use std::io::Write as _;
use tests::chaos::{self, ChaosSetup, ChaosStorage, ChaosTally, EpisodePlan, MonitorLayout};
use tests::harness::FileSystem;

fn episode(seed: u64, setup: ChaosSetup) -> Result<()> {
    let mut tally = ChaosTally::default();
    chaos::episode(&EpisodePlan::simple(seed, setup), None, &mut tally)?;
    Ok(writeln!(std::io::stdout(), "{tally}")?)
}

#[test]
fn with_three_monitors() -> Result<()> {
    let storage = ChaosStorage::Disks(FileSystem::Xfs);
    episode(1, ChaosSetup { monitors: MonitorLayout::Three, storage, ..ChaosSetup::default() })
}

#[test]
fn with_one_monitor() -> Result<()> {
    let storage = ChaosStorage::Disks(FileSystem::Ext4);
    episode(2, ChaosSetup { storage, ..ChaosSetup::default() })
}

#[test]
fn beside_templates() -> Result<()> {
    episode(4, ChaosSetup { has_templates: true, ..ChaosSetup::default() })
}

#[test]
fn with_hosts_that_are_restored() -> Result<()> {
    episode(3, ChaosSetup::default().with_restored_hosts())
}

#[test]
fn with_a_limit_of_loss() -> Result<()> {
    episode(5, ChaosSetup { max_data_loss: Some(ByteSize(1 << 20)), ..ChaosSetup::default() })
}
