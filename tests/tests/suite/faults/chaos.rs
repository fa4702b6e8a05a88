//! Short episodes of `make chaos` with fixed seeds. `make soak` draws random ones.

use anyhow::Result;
use std::io::Write as _;
use tests::chaos::{self, ChaosTally, EpisodeEnd};

fn episode(seed: u64) -> Result<()> {
    let mut tally = ChaosTally::default();
    chaos::episode(seed, EpisodeEnd::After(6), None, &mut tally)?;
    Ok(writeln!(std::io::stdout(), "{tally}")?)
}

#[test]
fn with_three_monitors() -> Result<()> {
    episode(1)
}

#[test]
fn with_one_monitor() -> Result<()> {
    episode(2)
}

#[test]
fn beside_templates() -> Result<()> {
    episode(4)
}

#[test]
fn with_hosts_that_are_restored() -> Result<()> {
    episode(3)
}
