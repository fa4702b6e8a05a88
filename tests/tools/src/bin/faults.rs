//! `make docs-faults ONLY=keeper-dead`: see `tests::faults`.

use anyhow::{Result, anyhow, ensure};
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
    let mut first = faults::cells(&only);
    let second = first.split_off(first.len().div_ceil(2));
    // A cell mostly waits, so two clusters run side by side.
    let second = std::thread::spawn(|| faults::run(second));
    let first = faults::run(first);
    let second = second.join().map_err(|_| anyhow!("a panic"))?;
    let results: Vec<_> =
        first?.into_iter().chain(second?).map(faults::CellResult::held_to_promise).collect();
    ensure!(!results.is_empty(), "no cell has such a name: see tests/src/faults/table.rs");
    if only.is_empty() {
        std::fs::write(page::PATH, page::render(&results))?;
    }
    let failed = results.iter().filter(|result| result.failure.is_some());
    let failed: Vec<_> = failed.map(ToString::to_string).collect();
    ensure!(failed.is_empty(), "{} cells have failed:\n{}", failed.len(), failed.join("\n"));
    Ok(())
}
