//! `make site-session`: plays a change of the active site on real clusters, and writes
//! `docs/reference/site-session.md`.

use anyhow::Result;
use tests::harness::pair::SharedArchive;
use tests::harness::repository::{ArchiveDirectory, BackupRepository};
use tests::site_session;

#[tokio::main]
async fn main() -> Result<()> {
    site_session::play(SharedArchive::Directory(ArchiveDirectory::new()?)).await?;
    let page = site_session::play(SharedArchive::Repository(BackupRepository::on_s3()?)).await?;
    std::fs::write(site_session::PATH, page)?;
    Ok(())
}
