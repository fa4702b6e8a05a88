//! `make docs-tutorial`: runs the commands of a first hour on a real cluster, and writes `docs/start/tutorial.md`.

use anyhow::Result;
use tests::first_hour;

#[tokio::main]
async fn main() -> Result<()> {
    let page = first_hour::play().await?;
    std::fs::write(first_hour::PATH, page)?;
    Ok(())
}
