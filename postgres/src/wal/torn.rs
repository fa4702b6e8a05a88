//! A log that ends with the first part of a record, up to the end of a segment, where the next timeline begins before
//! that record. PostgreSQL then requests the *next* segment of the new timeline, and never the one with the fork
//! (docs/internals/postgres-facts.md, section 18).
//!
//! What must hold: the files of the old timeline do not change, since an archive may have them.
//!
//! The primary answers `requested starting point ... is ahead of the WAL flush position`, and
//! `pg_last_wal_receive_lsn()` shows the requested position although nothing arrives. The standby follows if it starts
//! with the history and the first segment of the new timeline, which needs only the bytes before the fork.

use super::LogExtent;
use crate::datadir::DataDir;
use crate::owner::SystemUser;
use crate::segment;
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::fs::File;
use std::io::{self, Read as _};

/// An incomplete record that keeps a standby from following.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornRecord {
    fork: Lsn,
    old: TimelineId,
    new: TimelineId,
    segment_size: u64,
}

impl LogExtent {
    /// Whether an incomplete record reaches the end of the segment in which it begins.
    pub fn is_torn_across_segments(&self, segment_size: u64) -> bool {
        self.written.0.checked_div(segment_size) > self.end.0.checked_div(segment_size)
    }
}

impl TornRecord {
    /// For a log that is a prefix of the upstream's, and is torn across segments after `end`. `None` if the upstream has
    /// the rest of the record.
    pub fn find(
        end: Lsn,
        own: &ServerHistory,
        upstream: &ServerHistory,
        segment_size: u64,
    ) -> Option<Self> {
        let [old, new] = [own, upstream].map(|it| it.timeline_at(Lsn(end.0.saturating_add(1))));
        (new > old).then_some(Self { fork: end, old, new, segment_size })
    }

    /// Creates the first segment of the new timeline as a promotion does: the old one up to the fork, then zeros.
    /// PostgreSQL prefers it from its next start on. Blocks on the disk.
    pub fn supersede(self, dir: &DataDir, owner: &SystemUser) -> io::Result<()> {
        let path =
            |timeline| dir.wal_dir().join(segment::name(timeline, self.fork, self.segment_size));
        let mut content = vec![0; usize::try_from(self.segment_size).map_err(io::Error::other)?];
        let mut shared = File::open(path(self.old))?.take(self.fork.0 % self.segment_size);
        io::copy(&mut shared, &mut content.as_mut_slice())?;
        dir.write(path(self.new), &content, owner).map(drop).map_err(io::Error::other)
    }
}
