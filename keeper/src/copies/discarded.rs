//! Keeps the WAL that a rewind or a copy discards. No commit in it is known to be acknowledged, but an asynchronous one
//! may be, or one from just before machines were set back (docs/internals/safety.md, rule 28).

use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use postgres::instance::ServerInstance;
use postgres::{durable, segment, storage, timelines};
use shared::lsn::Lsn;
use std::path::Path;
use std::{fs, io};

/// The WAL of so many rewinds and copies stays.
const KEPT: usize = 3;
/// How many files one attempt at the step copies. The next one continues.
const FILES_AT_ONCE: usize = 4;
/// The files may take one of so many parts of the free space. The copy that follows matters more.
const PARTS_OF_SPACE: u64 = 10;

/// An event says where the WAL is, or why it could not be kept.
pub(super) fn keep(local: &LocalMember, server: &LocalServer) -> Result<(), StepError> {
    let Some(wal) = disk(|| UnsharedWal::of(local, server)) else { return Ok(()) };
    let dir = server.instance().data_dir.beside("discarded").join(&wal.name);
    if disk(|| dir.exists()) {
        return Ok(());
    }
    let outcome = match disk(|| wal.copy_some(server.instance(), &dir)) {
        Ok(false) => return Err(StepError::NotYet("the copy of the WAL that is discarded")),
        Ok(true) => format!("its files are kept in {}", dir.display()),
        Err(error) => {
            drop(disk(|| durable::remove_tree(&dir.with_extension("partial"))));
            format!("its files could not be kept: {error}")
        }
    };
    let (from, end) = (wal.from, wal.end);
    local.notices().repaired(format!(
        "the keeper discards a log that ends at {end}, and that the primary may lack in part; from {from} on, {outcome}"
    ));
    Ok(())
}

struct UnsharedWal {
    name: String,
    from: Lsn,
    end: Lsn,
    files: Vec<String>,
    segment_size: u64,
}

impl UnsharedWal {
    fn of(local: &LocalMember, server: &LocalServer) -> Option<Self> {
        if local.state().rebuilding {
            return None;
        }
        let (control, dir) = (server.control()?, &server.instance().data_dir);
        let (history, end) =
            (timelines::own_history(dir, control).ok()?, server.log().end().lsn()?);
        let from = local.persisted()?.unshared_from(&history, end)?;
        let segment_size = control.wal_segment_size;
        let is_part = |name: &String| {
            segment::start(name, segment_size)
                .is_some_and(|start| start < end && start.0 + segment_size > from.0)
        };
        let entries = fs::read_dir(dir.wal_dir()).ok()?.flatten();
        let files: Vec<_> =
            entries.filter_map(|it| it.file_name().into_string().ok()).filter(is_part).collect();
        let from = from.max(files.iter().filter_map(|it| segment::start(it, segment_size)).min()?);
        let name = format!("timeline-{}-{:X}", history.timeline, end.0);
        Some(Self { name, from, end, files, segment_size })
    }

    /// Returns whether all files are there. Links would not do: `pg_rewind` writes into the files.
    fn copy_some(&self, instance: &ServerInstance, dir: &Path) -> io::Result<bool> {
        let (all, partial) = (instance.data_dir.beside("discarded"), dir.with_extension("partial"));
        for dir in [&all, &partial] {
            durable::create_dir(dir, 0o700, &instance.owner).map_err(io::Error::other)?;
        }
        let missing: Vec<_> = self.files.iter().filter(|it| !partial.join(it).exists()).collect();
        let bytes: u64 = missing.iter().map(|_| self.segment_size).sum();
        if bytes > storage::free_space_in(all.clone())?.free / PARTS_OF_SPACE {
            return Err(io::Error::other("they need more than a tenth of the free space"));
        }
        for name in missing.iter().take(FILES_AT_ONCE) {
            let draft = partial.join("draft");
            durable::copy(&instance.data_dir.wal_dir().join(name), &draft, &instance.owner)?;
            fs::rename(draft, partial.join(name))?;
        }
        if missing.len() > FILES_AT_ONCE {
            return Ok(false);
        }
        durable::sync_dir(&partial).map_err(io::Error::other)?;
        fs::rename(&partial, dir)?;
        let mut older: Vec<_> =
            fs::read_dir(&all)?.flatten().map(|it| it.path()).filter(|it| it != dir).collect();
        older.sort_by_cached_key(|it| fs::metadata(it).and_then(|meta| meta.modified()).ok());
        older.iter().rev().skip(KEPT - 1).try_for_each(|it| durable::remove_tree(it))?;
        durable::sync_dir(&all).map_err(io::Error::other)?;
        Ok(true)
    }
}
