//! A short part of `make chaos`, with a fixed seed and a random one.

use anyhow::Result;
use std::io::Write as _;
use std::time::Duration;
use tests::chaos;

fn print_tally(tally: &chaos::ChaosTally) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{tally}")?)
}

/// The duration of each test.
const SPAN: Duration = Duration::from_mins(1);

#[test]
fn a_known_seed() -> Result<()> {
    print_tally(&chaos::run(1, SPAN, None)?)
}

/// The error message contains the seed.
#[test]
fn another_seed() -> Result<()> {
    print_tally(&chaos::run(u64::from(rand::random::<u32>()), SPAN, None)?)
}
