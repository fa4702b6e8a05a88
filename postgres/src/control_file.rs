//! The part of `pg_control` that is needed too often to start a program each time.
//!
//! Its first fields have the same place in every supported major version (`ControlFileData` in PostgreSQL's
//! `pg_control.h`); a test compares them with `pg_controldata`. [`crate::control`] reads all other fields.

use crate::datadir::DataDir;
use sha2::{Digest as _, Sha256};
use shared::lsn::Lsn;
use std::io;

/// The offset of `state`, and its value `DB_SHUTDOWNED`.
const STATE: usize = 16;
const SHUT_DOWN: [u8; 4] = 1_u32.to_ne_bytes();
/// The offset of `checkPoint`, which is followed by `redo` in the copy of the checkpoint.
const CHECKPOINT: usize = 32;
const REDO: usize = 40;
/// The offset of `time` in that copy.
const CHECKPOINT_TIME: usize = 104;
const CHECKPOINT_TIME_FROM_19: usize = 112;
/// The offset of `pg_control_version`, which is at least a hundred times the major version that last changed the file.
const VERSION: usize = 8;

/// The fields that are read directly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlFile {
    /// A hash of the content. PostgreSQL writes the file with the time at each start, checkpoint and stop, so it
    /// differs after each.
    pub hash: String,
    /// The start of the latest checkpoint record.
    pub checkpoint: Lsn,
    /// The position where recovery would start.
    pub redo: Lsn,
    /// When the log was at that position, in seconds since 1970.
    pub redo_time: u64,
    /// The last checkpoint is that of a primary's shutdown, and no start has followed.
    pub is_shut_down: bool,
}

impl ControlFile {
    /// Reads the file. Blocks on the disk.
    pub fn read(dir: &DataDir) -> io::Result<Self> {
        let content = std::fs::read(dir.join("global/pg_control"))?;
        let number = |at: usize| {
            let bytes = content.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
            let short = || io::Error::new(io::ErrorKind::UnexpectedEof, "pg_control is too short");
            bytes.map(u64::from_ne_bytes).ok_or_else(short)
        };
        let version =
            content.get(VERSION..).and_then(<[u8]>::first_chunk).copied().map(u32::from_ne_bytes);
        let time = if version >= Some(1900) { CHECKPOINT_TIME_FROM_19 } else { CHECKPOINT_TIME };
        Ok(Self {
            hash: short_hash(&content),
            checkpoint: Lsn(number(CHECKPOINT)?),
            redo: Lsn(number(REDO)?),
            redo_time: number(time)?,
            is_shut_down: content.get(STATE..).is_some_and(|rest| rest.starts_with(&SHUT_DOWN)),
        })
    }
}

/// A hash with 32 characters.
pub fn short_hash(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content)).chars().take(32).collect()
}
