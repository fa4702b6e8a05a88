//! `docs/start/tutorial.md` agrees with the programs' real output.

use anyhow::{Result, ensure};
use tests::first_hour;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_is_what_happens() -> Result<()> {
    let page = std::fs::read_to_string(first_hour::PATH)?;
    let played = first_hour::play().await?;
    let differs = |(written, happened): (&str, &str)| {
        (written != happened)
            .then(|| format!("the page says\n{written}\nand this is what happens:\n{happened}"))
    };
    let first = page.lines().zip(played.lines()).find_map(differs);
    ensure!(page == played, "`make docs-tutorial` rewrites it: {first:?}");
    Ok(())
}
