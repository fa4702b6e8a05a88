//! Calls of the archive that the keeper makes itself, without a client of the gate: for small files, and for the end of
//! a log that PostgreSQL does not archive.

use super::gate::{ArchiveGate, passfile};
use crate::disk::disk_in_task;
use crate::engine::call::{self, ArchiveOutcome};
use crate::engine::error::ArchiveError;
use crate::engine::{ArchiveCall, server};
use program::process_group::ProcessGroup;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};

static FETCHES: AtomicU32 = AtomicU32::new(0);

/// The content of a file in the archive; `None` if it does not exist there.
pub(super) async fn fetch(gate: &ArchiveGate, name: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
    // Several files may be fetched at the same time, and each number is used again.
    let number = FETCHES.fetch_add(1, Ordering::Relaxed) % 32;
    let path = gate.state_dir.join(format!("archive.found.{number}"));
    let passfile = passfile(&gate.state_dir);
    let call =
        gate.archive.get(&server(&gate.instance(), &passfile), name, &path.display().to_string());
    let fetched = run(gate, &call, 0).await;
    let content = match fetched.code {
        Some(0) => tokio::fs::read(&path).await.map(Some).map_err(ArchiveError::Disk),
        Some(1) => Ok(None),
        None if fetched.is_partly_read => Err(ArchiveError::PartlyRead(fetched.message)),
        Some(_) | None => Err(ArchiveError::Engine(fetched.message)),
    };
    drop(tokio::fs::remove_file(&path).await);
    content
}

/// Stores a file with this content.
pub(super) async fn store(
    gate: &ArchiveGate,
    name: &str,
    content: Vec<u8>,
) -> Result<(), ArchiveError> {
    let path = gate.state_dir.join(name);
    let stored = write_and_push(gate, name, &path, content).await;
    // The next attempt writes it again.
    drop(tokio::fs::remove_file(&path).await);
    stored
}

async fn write_and_push(
    gate: &ArchiveGate,
    name: &str,
    path: &Path,
    content: Vec<u8>,
) -> Result<(), ArchiveError> {
    let bytes = u64::try_from(content.len()).unwrap_or(u64::MAX);
    let (to, owner) = (path.to_owned(), gate.owner.clone());
    // The engine stores it durably, so this copy need not be. It is a new file, since an interrupted call may still be
    // writing the one before.
    let write = move || {
        drop(std::fs::remove_file(&to));
        let mut file = OpenOptions::new();
        file.create_new(true).write(true).mode(0o600).open(&to)?.write_all(&content)?;
        owner.chown(&to).map_err(io::Error::other)
    };
    let written = disk_in_task(write).await;
    written.map_err(|error| ArchiveError::cannot(format!("prepare {name}"), error))?;
    push(gate, name, path, bytes).await
}

/// Stores an existing file of this size.
pub(super) async fn push(
    gate: &ArchiveGate,
    name: &str,
    path: &Path,
    bytes: u64,
) -> Result<(), ArchiveError> {
    let passfile = passfile(&gate.state_dir);
    let instance = gate.instance();
    let server = server(&instance, &passfile);
    let call = gate.archive.push(&server, &path.display().to_string(), name);
    let pushed = run(gate, &call, bytes).await;
    match pushed.code {
        Some(0) => Ok(()),
        Some(_) | None => {
            Err(ArchiveError::cannot(format!("store {name}"), ArchiveError::Engine(pushed.message)))
        }
    }
}

/// Runs an engine for a file of this size. Dropping the future ends the engine.
async fn run(gate: &ArchiveGate, call: &ArchiveCall, bytes: u64) -> ArchiveOutcome {
    let failed = |message| ArchiveOutcome { message, ..ArchiveOutcome::default() };
    let mut command = call.command(&gate.owner);
    command.current_dir(gate.data_dir.path());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return failed(format!("cannot run {}: {error}", call.program)),
    };
    let mut group = ProcessGroup::of(&child);
    let limit = call::limit(bytes);
    match tokio::time::timeout(limit, child.wait_with_output()).await {
        Ok(Ok(output)) => {
            group.release();
            call::outcome(&output)
        }
        Ok(Err(error)) => failed(error.to_string()),
        Err(_) => failed(format!("the archive has not responded for {} s", limit.as_secs())),
    }
}
