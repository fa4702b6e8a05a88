//! The WAL that a rewound server replays first: from the redo position of the last common checkpoint up to the record
//! of that checkpoint. On a busy server these are many segments. `pg_rewind` keeps only those from the record on
//! (`findLastCheckpoint` in `parsexlog.c`), and removes the earlier ones if the source no longer has them.
//!
//! They are held open meanwhile, which needs no place outside the data directory. All functions block on the disk.

use crate::backup_label;
use crate::control::ControlData;
use crate::datadir::DataDir;
use crate::owner::SystemUser;
use crate::segment;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shared::lsn::Lsn;
use std::fs::{self, File};
use std::io;

/// The descriptors that are left for all other work.
const SPARE_FILES: u64 = 512;

/// Open segments from before the record of the last checkpoint.
#[derive(Debug)]
pub struct EarlyWal {
    /// With the end and the name of each.
    segments: Vec<(Lsn, String, File)>,
}

impl EarlyWal {
    /// Opens them before the rewind, the newest first. The common checkpoint may be earlier than that of `control`.
    pub fn hold(dir: &DataDir, control: &ControlData) -> io::Result<Self> {
        let size = control.wal_segment_size;
        let names = fs::read_dir(dir.wal_dir())?.flatten();
        let names = names.filter_map(|entry| entry.file_name().into_string().ok());
        let mut found: Vec<_> = names
            .filter(|name| name.len() == segment::NAME_LENGTH)
            .filter_map(|name| Some((Lsn(segment::start(&name, size)?.0.checked_add(size)?), name)))
            .filter(|(end, _)| *end <= control.checkpoint)
            .collect();
        found.sort_unstable_by(|one, other| other.cmp(one));
        found.truncate(allow_open_files(found.len()));
        let open = |(end, name): (Lsn, String)| {
            File::open(dir.wal_dir().join(&name)).map(|file| (end, name, file))
        };
        Ok(Self { segments: found.into_iter().map(open).collect::<io::Result<_>>()? })
    }

    /// Writes those again that the replay needs and the rewind has removed, without a sync.
    /// They end before the common checkpoint, so they have nothing from after the fork.
    pub fn put_back(self, dir: &DataDir, owner: &SystemUser) -> io::Result<()> {
        let Some(label) = backup_label::read(dir) else { return Ok(()) };
        for (end, name, mut file) in self.segments {
            let path = dir.wal_dir().join(name);
            if end > label.redo && end <= label.checkpoint && !path.try_exists()? {
                let mut new = File::create_new(&path)?;
                new.set_permissions(file.metadata()?.permissions())?;
                owner.chown(&path).map_err(io::Error::other)?;
                io::copy(&mut file, &mut new)?;
            }
        }
        Ok(())
    }
}

/// Raises the limit of this process if that is needed; returns how many files may be opened.
fn allow_open_files(wanted: usize) -> usize {
    let needed = u64::try_from(wanted).unwrap_or(u64::MAX).saturating_add(SPARE_FILES);
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < needed) {
        let current = Some(needed.min(limit.maximum.unwrap_or(needed)));
        // The result shows below.
        let _ = setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    }
    let allowed = getrlimit(Resource::Nofile).current.unwrap_or(needed);
    usize::try_from(allowed.saturating_sub(SPARE_FILES)).unwrap_or(wanted)
}
