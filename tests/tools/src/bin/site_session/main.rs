//! `make docs-site-session`: plays a change of the active site on real clusters, and writes
//! `docs/reference/site-session.md`.

mod session;

use anyhow::Result;
use tests::harness::pair::SharedArchive;
use tests::harness::repository::{ArchiveDirectory, BackupRepository};

#[tokio::main]
async fn main() -> Result<()> {
    session::play(SharedArchive::Directory(ArchiveDirectory::new()?)).await?;
    let page = session::play(SharedArchive::Repository(BackupRepository::on_s3()?)).await?;
    std::fs::write(session::PATH, page)?;
    Ok(())
}
