//! Compares the log on disk with the log of another server by hashes, so that little data is transferred.
//!
//! The servers of a group never write the same part of the WAL independently: a standby has a copy of its primary's
//! WAL, including page headers, and a new timeline starts with a copy of the last segment of the old one. Each commit
//! record contains its time in microseconds. So if a part of two logs is identical, one server wrote it, and also
//! everything before it. Not here: which part has to be compared, and the consequences.

use crate::datadir::DataDir;
use crate::segment;
use crate::session::{PostgresSession, SessionError};
use digest_io::IoWrapper;
use sha2::{Digest as _, Sha256};
use shared::history::ServerHistory;
use shared::lsn::Lsn;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};

/// The server reads each part completely into memory.
const PART: u64 = 16 << 20;

/// The range to compare.
#[derive(Clone, Debug)]
pub struct ComparedRange {
    /// The start.
    pub from: Lsn,
    /// The end.
    pub to: Lsn,
    /// Bytes per WAL segment, equal on both servers.
    pub segment_size: u64,
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogComparison {
    /// All bytes are equal.
    Same,
    /// The start of the first different part.
    Different(Lsn),
    /// The start of a part that one of the servers no longer has.
    Missing(Lsn),
}

/// Why the logs could not be compared.
#[derive(Debug, thiserror::Error)]
pub enum ComparisonError {
    /// The other server did not answer.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The local log cannot be read.
    #[error("cannot read the log: {0}")]
    Io(#[from] io::Error),
}

impl ComparedRange {
    /// Compares the log of a data directory with that of a server, each with its own history. A difference counts more
    /// than a missing part.
    pub async fn compare(
        &self,
        (dir, own): (&DataDir, &ServerHistory),
        (session, other): (&PostgresSession, &ServerHistory),
    ) -> Result<LogComparison, ComparisonError> {
        let mut missing = None;
        for (from, bytes) in self.parts() {
            let place = from.0 % self.segment_size;
            let files = self.files(own, from);
            let dir = dir.clone();
            let hash = tokio::task::spawn_blocking(move || hash_first(&dir, &files, place, bytes));
            let theirs = first_hash(session, &self.files(other, from), place, bytes).await?;
            let ours = hash.await.map_err(io::Error::other)??;
            match (ours, theirs) {
                (Some(ours), Some(theirs)) if ours == theirs => {}
                (Some(_), Some(_)) => return Ok(LogComparison::Different(from)),
                (None, _) | (_, None) => missing = missing.or(Some(from)),
            }
        }
        Ok(missing.map_or(LogComparison::Same, LogComparison::Missing))
    }

    /// The start and the length of each part; none crosses the end of a segment.
    fn parts(&self) -> Vec<(Lsn, u64)> {
        let mut parts = Vec::new();
        let mut at = self.from.0;
        while at < self.to.0 && self.segment_size > 0 {
            let segment_end = (at / self.segment_size + 1).saturating_mul(self.segment_size);
            let end = segment_end.min(self.to.0).min(at.saturating_add(PART));
            parts.push((Lsn(at), end - at));
            at = end;
        }
        parts
    }

    /// The files that may contain this part, the newest timeline first. The first segment of a timeline starts with a
    /// copy of the last segment of its parent.
    fn files(&self, history: &ServerHistory, at: Lsn) -> Vec<String> {
        let segment_end = Lsn((at.0 / self.segment_size + 1).saturating_mul(self.segment_size));
        let timelines = history.ancestors.iter().map(|ancestor| ancestor.timeline);
        let starts = [Lsn(0)].into_iter().chain(history.ancestors.iter().map(|it| it.end));
        let mut files: Vec<_> = timelines
            .chain([history.timeline])
            .zip(starts)
            .filter(|(_, start)| *start < segment_end)
            .map(|(timeline, _)| segment::name(timeline, at, self.segment_size))
            .collect();
        files.reverse();
        files
    }
}

async fn first_hash(
    session: &PostgresSession,
    files: &[String],
    place: u64,
    bytes: u64,
) -> Result<Option<Vec<u8>>, SessionError> {
    for file in files {
        if let Some(hash) = session.wal_hash(file, place, bytes).await? {
            return Ok(Some(hash));
        }
    }
    Ok(None)
}

fn hash_first(
    dir: &DataDir,
    files: &[String],
    place: u64,
    bytes: u64,
) -> io::Result<Option<Vec<u8>>> {
    for file in files {
        let mut file = match File::open(dir.wal_dir().join(file)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        file.seek(SeekFrom::Start(place))?;
        let mut hasher = IoWrapper(Sha256::new());
        io::copy(&mut file.take(bytes), &mut hasher)?;
        return Ok(Some(hasher.0.finalize().to_vec()));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::history::HistorySegment;
    use shared::ids::TimelineId;

    #[test]
    fn parts_end_with_segments() {
        let size = 64 << 20;
        let range =
            ComparedRange { from: Lsn(size - 100), to: Lsn(size + PART + 7), segment_size: size };
        let expected = [(size - 100, 100), (size, PART), (size + PART, 7)];
        assert_eq!(range.parts(), expected.map(|(at, bytes)| (Lsn(at), bytes)));
        assert!(ComparedRange { from: Lsn(9), to: Lsn(9), segment_size: size }.parts().is_empty());
    }

    #[test]
    fn a_fork_is_in_the_files_of_both_timelines() {
        let size = 16 << 20;
        let range = ComparedRange { from: Lsn(0), to: Lsn(0), segment_size: size };
        let left = HistorySegment { timeline: TimelineId(1), end: Lsn(3 * size + 500) };
        let history = ServerHistory { ancestors: vec![left], timeline: TimelineId(3) };
        let names = |segment: u64| range.files(&history, Lsn(segment * size + 10));
        assert_eq!(names(2), ["000000010000000000000002"]);
        assert_eq!(names(3), ["000000030000000000000003", "000000010000000000000003"]);
    }
}
