//! Keeps the replay of a rewound server on the history of its source.
//!
//! If PostgreSQL lacks the first segment of a timeline, it reads the parent's segment of that number instead, also past
//! the fork (`XLogFileReadAnyTLI` in `xlogrecovery.c`). After a rewind, that file has the WAL that was just undone.

use crate::datadir::DataDir;
use crate::owner::SystemUser;
use crate::segment;
use shared::history::ServerHistory;
use std::fs::File;
use std::io::{self, Read as _};

/// Creates each missing first segment of a timeline from its parent's, up to the fork, as a promotion does. The replay
/// stops there, and asks for the rest. Blocks on the disk, without a sync.
pub fn end_at_forks(
    dir: &DataDir,
    owner: &SystemUser,
    history: &ServerHistory,
    segment_size: u64,
) -> io::Result<()> {
    let mut child = history.timeline;
    // From the newest, since a segment may have several forks.
    for parent in history.ancestors.iter().rev() {
        let path = |timeline| dir.wal_dir().join(segment::name(timeline, parent.end, segment_size));
        let (from, to) = (path(parent.timeline), path(child));
        if from.try_exists()? && !to.try_exists()? {
            let (old, mut new) = (File::open(from)?, File::create_new(&to)?);
            new.set_permissions(old.metadata()?.permissions())?;
            owner.chown(&to).map_err(io::Error::other)?;
            let common = old.take(parent.end.0 % segment_size);
            io::copy(&mut common.chain(io::repeat(0)).take(segment_size), &mut new)?;
        }
        child = parent.timeline;
    }
    Ok(())
}
