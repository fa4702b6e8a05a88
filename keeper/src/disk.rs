//! Work that blocks on the disk.

use postgres::durable;
use postgres::owner::SystemUser;
use std::path::Path;
use std::{fs, io};

/// Runs work that blocks on the disk, for the agent. Spawned tasks use `disk_in_task`.
pub fn disk<T>(work: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(work)
}

/// Runs work that blocks on the disk, for a spawned task. The task does not continue once the keeper ends. After
/// `disk` it would, without the timers and connections of the runtime.
pub async fn disk_in_task<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_ending) => std::future::pending().await,
        },
    }
}

/// Copies into an existing directory, usually on another file system.
pub(crate) fn copy_all(from: &Path, to: &Path, owner: &SystemUser) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            durable::create_dir(&target, 0o700, owner).map_err(io::Error::other)?;
            copy_all(&entry.path(), &target, owner)?;
        } else {
            fs::copy(entry.path(), &target)?;
            owner.chown(&target).map_err(io::Error::other)?;
        }
    }
    Ok(())
}
