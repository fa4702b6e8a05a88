//! The sign that a standby receives no more WAL (docs/internals/safety.md, rule 3). It needs no SQL, and no complete replay.
//!
//! The configuration without an upstream has a `restore_command` that writes the name of the requested segment into a
//! file, and fails. The startup process runs it before each segment that it reads from `pg_wal`, and only while no
//! walreceiver streams. So a mark that appears after that configuration was written proves that none streams, and that
//! the only process which could request a stream has no upstream (docs/internals/postgres-facts.md, section 10).

use crate::datadir::DataDir;
use crate::segment;
use shared::lsn::Lsn;
use std::{fs, io};

const FILE: &str = "pgtandem.replay";

/// The `restore_command`. It runs in the data directory. History files may be requested beside a walreceiver.
pub const COMMAND: &str = "case %f in *.history) ;; *) echo %f >pgtandem.replay ;; esac; exit 1";

/// The mark of a startup process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayMark {
    /// The start of the segment that it replays; `None` while the file is being written.
    pub segment: Option<Lsn>,
}

impl ReplayMark {
    /// Removes an earlier mark. To be called after the configuration was written. Blocks on the disk.
    pub fn clear(dir: &DataDir) -> io::Result<()> {
        match fs::remove_file(dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Reads the mark, if there is one. Blocks on the disk.
    pub fn read(dir: &DataDir, segment_bytes: u64) -> Option<Self> {
        let name = fs::read_to_string(dir.join(FILE)).ok()?;
        Some(Self { segment: segment::start(name.trim(), segment_bytes) })
    }
}
