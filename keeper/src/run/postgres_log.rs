//! `--forward-postgres-log`. PostgreSQL still writes to its file: it outlives the keeper, which also reads the causes of
//! failures there.

use crate::disk::disk_in_task;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The pause at the end of the file.
const POLL: Duration = Duration::from_millis(250);

/// How much is read at once. A longer line is split.
const CHUNK: u64 = 64 << 10;

/// Logs each new line, until the keeper ends.
pub(super) fn forward(path: PathBuf) -> impl Future<Output = ()> {
    let mut position = std::fs::metadata(&path).map_or(0, |file| file.len());
    async move {
        loop {
            let (path, before) = (path.clone(), position);
            // A slow reader of the keeper's log must not block a worker of the runtime.
            position = disk_in_task(move || copy(&path, before).unwrap_or(before)).await;
            if position == before {
                tokio::time::sleep(POLL).await;
            }
        }
    }
}

/// Logs the complete lines of one chunk, and returns the position after them.
fn copy(path: &Path, position: u64) -> io::Result<u64> {
    let mut file = File::open(path)?;
    // The file is emptied when it is rotated.
    let start = if file.metadata()?.len() < position { 0 } else { position };
    file.seek(SeekFrom::Start(start))?;
    let mut chunk = Vec::new();
    let mut part = file.take(CHUNK);
    part.read_to_end(&mut chunk)?;
    let unfinished = if part.limit() == 0 { chunk.len() } else { 0 };
    chunk.truncate(chunk.iter().rposition(|byte| *byte == b'\n').map_or(unfinished, |end| end + 1));
    for line in String::from_utf8_lossy(&chunk).lines() {
        tracing::info!(source = "postgres", "{line}");
    }
    Ok(start + u64::try_from(chunk.len()).map_err(io::Error::other)?)
}
