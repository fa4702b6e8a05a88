//! A promotion creates the first segment and the history file of its timeline before the first record. If it is
//! interrupted in between, the log still ends on the parent. All functions block on the disk.

use super::unreached::UnreachedTimelines;
use super::{TimelinesError, own_history, segment_timeline};
use crate::control::ControlData;
use crate::datadir::DataDir;
use crate::{durable, segment};
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::path::Path;

/// The newest timeline of a log, of which the log has no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EmptyTimeline(pub TimelineId);

impl EmptyTimeline {
    /// `None` unless the log, whose established end is `end`, is complete without the files of that timeline.
    pub fn find(dir: &DataDir, control: &ControlData, end: Lsn) -> Option<Self> {
        let history = own_history(dir, control).ok()?;
        let own = history.timeline;
        let is_replayed = own <= control.timeline || Some(own) <= control.min_recovery_timeline;
        if is_replayed || end > history.start() {
            return None;
        }
        let last = Lsn(end.0.checked_sub(1)?);
        let size = control.wal_segment_size;
        let path = |timeline| dir.wal_dir().join(segment::name(timeline, last, size));
        let parent = history.ancestors.last()?.timeline;
        let is_spare = !path(own).try_exists().ok()?
            || start_alike(&path(own), &path(parent), last.0 % size + 1).ok()?;
        is_spare.then_some(Self(own))
    }

    /// The server must be stopped.
    pub fn remove(self, dir: &DataDir, control: &ControlData) -> Result<(), TimelinesError> {
        let failed = |source| TimelinesError::Read { path: dir.wal_dir(), source };
        for entry in fs::read_dir(dir.wal_dir()).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if entry.file_name().to_str().and_then(segment_timeline) == Some(self.0) {
                durable::remove(&entry.path())?;
            }
        }
        UnreachedTimelines::find(dir, control)?.remove(dir, control)
    }
}

fn start_alike(first: &Path, second: &Path, length: u64) -> io::Result<bool> {
    let bytes = |path| File::open(path).map(|file| BufReader::new(file.take(length)).bytes());
    let mut equal = 0;
    for (left, right) in bytes(first)?.zip(bytes(second)?) {
        equal += u64::from(left? == right?);
    }
    Ok(equal == length)
}
