//! The file `tables.export`, which each clean stop writes for a later start with another major version of PostgreSQL.
//!
//! It has the tables (`store::export`), then a line with the SHA-256 of `pg_control` after the server has stopped, then
//! a line with the SHA-256 of everything before. What must hold: the file is current only if `pg_control` still has
//! that hash. A server rewrites `pg_control` at its start, before it can commit anything.

use super::{MonitorRunError, STOP_TIMEOUT};
use crate::store::{RecordStore, TransferError};
use postgres::datadir::DataDir;
use postgres::durable;
use postgres::embedded::EmbeddedServer;
use postgres::owner::SystemUser;
use program::causes::in_full;
use sha2::{Digest as _, Sha256};
use shared::span::format_duration;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::fs::{self, File, OpenOptions};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter,
    Take,
};

/// The time limit in the stop of a running monitor. 100,000 events take about a second in a build for tests.
pub(super) const EXPORT_LIMIT: Duration = Duration::from_secs(10);
/// The limit in `init` and `rescue`, for which no service manager waits.
pub(super) const COMMAND_LIMIT: Duration = Duration::from_hours(6);

const BUFFER_BYTES: usize = 1 << 18;
/// The last two lines each have a label of 8 bytes, 64 digits and a newline.
const LINE_BYTES: u8 = 73;
const CONTROL: &str = "control ";
const CONTENT: &str = "content ";

/// What the export is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExportState {
    Current,
    /// The server has run since, or the file belongs to another cluster.
    Stale,
    Damaged,
    Missing,
}

/// The export in a monitor's data directory.
#[derive(Debug)]
pub(super) struct ExportFile {
    dir: PathBuf,
}

impl ExportFile {
    pub(super) fn in_dir(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    pub(super) fn path(&self) -> PathBuf {
        self.dir.join("tables.export")
    }

    /// Exports the tables and stops the server. Without an export the stop is still successful.
    pub(super) async fn write_and_stop(
        &self,
        store: &RecordStore,
        server: &EmbeddedServer,
        limit: Duration,
    ) -> Result<(), MonitorRunError> {
        let instance = server.instance();
        let written = tokio::time::timeout(limit, Box::pin(self.write(store, &instance.owner)));
        let mut outcome = match written.await {
            Ok(written) => written.map_err(|error| in_full(&error)),
            Err(_) => Err(format!("it took longer than {}", format_duration(limit))),
        };
        if outcome.is_err() {
            // The last checkpoint may need the space.
            drop(fs::remove_file(self.draft()).await);
        }
        server.stop(STOP_TIMEOUT).await?;
        if outcome.is_ok() {
            outcome = self.publish(&instance.data_dir).await.map_err(|error| in_full(&error));
        }
        if let Err(why) = outcome {
            tracing::warn!(
                "cannot write {}: {why}; before you remove this major version of PostgreSQL, run `pgtandem-monitor init` while the monitor is stopped",
                self.path().display()
            );
        }
        Ok(())
    }

    /// Reads the whole file, and compares it with the cluster.
    pub(super) async fn state(&self, data: &DataDir) -> io::Result<ExportState> {
        let file = match File::open(self.path()).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(ExportState::Missing);
            }
            file => file?,
        };
        let mut tables = without_hashes(file).await?;
        let mut hash = hash_of(&mut tables).await?;
        let mut rest = Vec::new();
        tables.into_inner().read_to_end(&mut rest).await?;
        let Some((control, content)) = rest.split_at_checked(LINE_BYTES.into()) else {
            return Ok(ExportState::Damaged);
        };
        hash.update(control);
        if content != line(CONTENT, hash).as_bytes() {
            return Ok(ExportState::Damaged);
        }
        let is_current = control_line(data).await.is_ok_and(|now| now.as_bytes() == control);
        Ok(if is_current { ExportState::Current } else { ExportState::Stale })
    }

    /// Loads the tables into an empty database. The caller has checked the [`Self::state`].
    pub(super) async fn load(&self, store: &RecordStore) -> Result<(), TransferError> {
        let tables = without_hashes(File::open(self.path()).await?).await?;
        store.load_export(&mut BufReader::with_capacity(BUFFER_BYTES, tables)).await
    }

    /// The name is always the same, so that the next export replaces an interrupted one.
    fn draft(&self) -> PathBuf {
        self.dir.join("tables.export.new")
    }

    async fn write(&self, store: &RecordStore, owner: &SystemUser) -> Result<(), TransferError> {
        let draft = self.draft();
        drop(fs::remove_file(&draft).await);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft).await?;
        owner.chown(&draft).map_err(io::Error::other)?;
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, file);
        store.close_and_export(&mut out).await?;
        out.flush().await?;
        Ok(out.get_ref().sync_all().await?)
    }

    /// Adds the hashes to the draft, and renames it. The server has stopped.
    async fn publish(&self, data: &DataDir) -> io::Result<()> {
        let mut file = OpenOptions::new().read(true).append(true).open(self.draft()).await?;
        let mut hash = hash_of(&mut file).await?;
        let control = control_line(data).await?;
        hash.update(&control);
        file.write_all([control, line(CONTENT, hash)].concat().as_bytes()).await?;
        // Only this reports an error of the write.
        file.flush().await?;
        file.sync_all().await?;
        fs::rename(self.draft(), self.path()).await?;
        durable::sync_dir(&self.dir).map_err(io::Error::other)
    }
}

async fn without_hashes(file: File) -> io::Result<Take<File>> {
    let length = file.metadata().await?.len();
    Ok(file.take(length.saturating_sub(2 * u64::from(LINE_BYTES))))
}

async fn control_line(data: &DataDir) -> io::Result<String> {
    let control = fs::read(data.join("global/pg_control")).await?;
    Ok(line(CONTROL, Sha256::new_with_prefix(control)))
}

async fn hash_of(input: impl AsyncRead + Unpin) -> io::Result<Sha256> {
    let (mut input, mut hash) = (BufReader::with_capacity(BUFFER_BYTES, input), Sha256::new());
    loop {
        let bytes = input.fill_buf().await?;
        if bytes.is_empty() {
            return Ok(hash);
        }
        hash.update(bytes);
        let length = bytes.len();
        input.consume(length);
    }
}

fn line(label: &str, hash: Sha256) -> String {
    format!("{label}{}\n", hex::encode(hash.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_damaged_or_stale_export_is_never_current() {
        let dir = tempfile::tempdir().unwrap();
        let (export, data) = (ExportFile::in_dir(dir.path()), DataDir::new(dir.path()));
        let state = async || export.state(&data).await.unwrap();
        std::fs::create_dir(data.join("global")).unwrap();
        std::fs::write(data.join("global/pg_control"), "shut down").unwrap();
        std::fs::write(export.draft(), "schema 5\ntable t\na\n1\n\\.\n").unwrap();
        assert_eq!(state().await, ExportState::Missing);
        export.publish(&data).await.unwrap();
        assert_eq!(state().await, ExportState::Current);

        let whole = std::fs::read(export.path()).unwrap();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 0x81;
            for damaged in [changed, whole[..at].to_vec(), [&whole[..], &whole[at..]].concat()] {
                std::fs::write(export.path(), damaged).unwrap();
                assert_eq!(state().await, ExportState::Damaged, "byte {at}");
            }
        }
        std::fs::write(export.path(), whole).unwrap();
        std::fs::write(data.join("global/pg_control"), "in production").unwrap();
        assert_eq!(state().await, ExportState::Stale);
    }
}
