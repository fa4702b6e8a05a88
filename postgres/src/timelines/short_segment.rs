//! A walreceiver streams a new timeline from the start of its first segment. Until it has reached the fork, that file has
//! less WAL than its parent's, and PostgreSQL still prefers it. All functions block on the disk.

use super::{TimelinesError, WalFiles, read_history};
use crate::control::ControlData;
use crate::datadir::DataDir;
use crate::{durable, segment};
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// Where a page header has the address of its page.
const ADDRESS_OFFSET: u64 = 8;

/// Removes such files. The server must be stopped.
pub fn remove(dir: &DataDir, control: &ControlData) -> Result<(), TimelinesError> {
    let timelines = WalFiles::read(&dir.wal_dir())?.segments;
    for path in timelines.into_iter().filter_map(|timeline| find(dir, control, timeline)) {
        durable::remove(&path)?;
    }
    Ok(())
}

/// The first segment of this timeline, if only its parent's has the last page before the fork.
pub(super) fn find(dir: &DataDir, control: &ControlData, timeline: TimelineId) -> Option<PathBuf> {
    if timeline <= control.timeline || Some(timeline) <= control.min_recovery_timeline {
        return None;
    }
    let history = ServerHistory::parse(timeline, &read_history(dir, timeline).ok()?).ok()?;
    let (fork, size) = (history.start(), control.wal_segment_size);
    let last = fork.0.checked_sub(1)?;
    let page = Lsn(last - last % control.wal_block_size);
    let path = |timeline| dir.wal_dir().join(segment::name(timeline, page, size));
    let is_short = !has_page(&path(timeline), page, size)?
        && has_page(&path(history.timeline_at(fork)), page, size)?;
    is_short.then(|| path(timeline))
}

/// `None` if the file cannot be read.
fn has_page(path: &Path, page: Lsn, segment_size: u64) -> Option<bool> {
    let mut address = [0; 8];
    let offset = page.0 % segment_size + ADDRESS_OFFSET;
    File::open(path).ok()?.read_exact_at(&mut address, offset).ok()?;
    Some(u64::from_ne_bytes(address) == page.0)
}
