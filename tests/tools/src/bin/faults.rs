//! `make faults ONLY=keeper-dead`: see `tests::faults`.

use anyhow::{Result, ensure};
use clap::Parser as _;
use tests::faults::{self, page};

/// Measures the outage of each lasting fault, and writes docs/reference/faults.md
#[derive(Debug, clap::Parser)]
struct FaultOptions {
    /// Only the cells with one of these texts in their name, such as keeper-dead/primary; writes no page
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
}

fn main() -> Result<()> {
    let FaultOptions { only } = FaultOptions::parse();
    let results = faults::run(faults::cells(&only))?;
    ensure!(!results.is_empty(), "no cell has such a name: see docs/reference/faults.md");
    if only.is_empty() {
        std::fs::write(page::PATH, page::render(&results))?;
    }
    let failed = results.iter().filter(|result| result.failure.is_some()).count();
    ensure!(failed == 0, "{failed} of {} cells have failed", results.len());
    Ok(())
}
