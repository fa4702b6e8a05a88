//! The sign that a standby receives no more WAL (docs/internals/safety.md, rule 3). It needs no SQL, and no complete replay.
//!
//! The configuration without an upstream has a `restore_command` that writes the name of the requested segment into a
//! file, and fails. The startup process runs it before each segment that it reads from `pg_wal`, and only while no
//! walreceiver streams. So a mark that appears after that configuration was written proves that none streams, and that
//! the only process which could request a stream has no upstream (docs/internals/postgres-facts.md, section 10).

use crate::datadir::DataDir;
use crate::segment;
use crate::timelines::segment_timeline;
use shared::history::ServerHistory;
use shared::ids::TimelineId;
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
    /// The timeline in the name of that segment.
    pub timeline: Option<TimelineId>,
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
        Some(Self::parse(name.trim(), segment_bytes))
    }

    /// Whether the replay reads the file in which this log ends, so that a promotion replays all of it. The same segment
    /// of an earlier timeline is not enough: PostgreSQL looks for the promotion before it looks for a newer timeline.
    pub fn reads_last_file(self, history: &ServerHistory, end: Lsn, segment_bytes: u64) -> bool {
        self.segment.is_some_and(|start| end.bytes_since(start) <= segment_bytes)
            && self.timeline >= Some(history.timeline_at(end))
    }

    fn parse(name: &str, segment_bytes: u64) -> Self {
        Self { segment: segment::start(name, segment_bytes), timeline: segment_timeline(name) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_file_is_that_of_the_last_timeline() {
        const SEGMENT: u64 = 16 << 20;
        let history = ServerHistory::parse(TimelineId(3), "1 0/5000100").unwrap();
        let is_last = |name, end| {
            ReplayMark::parse(name, SEGMENT).reads_last_file(&history, Lsn(end), SEGMENT)
        };
        assert!(is_last("000000030000000000000005", 0x500_0200));
        assert!(!is_last("000000010000000000000005", 0x500_0200));
        assert!(is_last("000000010000000000000005", 0x500_0100));
        assert!(!is_last("000000030000000000000005", 0x600_0200));
        assert!(!is_last("", 0x100));
    }
}
