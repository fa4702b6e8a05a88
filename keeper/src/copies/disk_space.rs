//! Checks before a copy or a rewind. After its start the old data counts as lost, so it must not start if it would
//! fail half-way. An error says what is missing, and the check is repeated.

use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::options::create::{CopyMethod, MakesCopies as _};
use crate::server::LocalServer;
use postgres::datadir::{DataDir, beside};
use postgres::session::PostgresSession;
use postgres::session::primary::OutsideTablespace;
use postgres::storage;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Space for files that are added during a copy: WAL, and files outside the databases. Equals four WAL segments of
/// the default size.
pub(super) const MARGIN: u64 = 64 << 20;
/// So much WAL is transferred in the time that a copy needs for its thousand files.
const QUICK_REWIND: u64 = 96 << 20;

/// Whether a copy fits only in the place of the old data. Fails if it does not fit there either.
pub(super) async fn needs_own_space(
    local: &LocalMember,
    server: &LocalServer,
    upstream: &PostgresSession,
    data: u64,
    tablespaces: &[OutsideTablespace],
) -> Result<bool, StepError> {
    match check_space_to_clone(local, server, upstream, data, tablespaces).await {
        Err(StepError::NoSpace { .. }) => {}
        fits => return fits.map(|()| false),
    }
    let own = disk(|| data_dirs(server).iter().map(|dir| tree_size(dir.path())).sum());
    check_space_to_clone(local, server, upstream, data.saturating_sub(own), tablespaces)
        .await
        .map(|()| true)
}

pub(super) fn no_room_beside(node: &shared::ids::NodeName) -> StepError {
    StepError::NotSo(format!(
        "it needs a new copy, which does not fit beside its data, and no other standby has one: free some space, or delete its data with `pgtandem reinit {node}`"
    ))
}

/// Blocks on the disk.
pub(super) fn fits_twice(dir: &DataDir) -> bool {
    dir.free_bytes().ok().is_none_or(|free| free >= tree_size(&dir.join("base")) + MARGIN)
}

/// Whether this much data and its WAL fit beside the old data.
async fn check_space_to_clone(
    local: &LocalMember,
    server: &LocalServer,
    upstream: &PostgresSession,
    data: u64,
    tablespaces: &[OutsideTablespace],
) -> Result<(), StepError> {
    for OutsideTablespace { location, size, .. } in tablespaces {
        // The present files are removed first if both copies do not fit.
        let there = disk(|| tree_size(location));
        check_space("a tablespace of a copy", location, size.saturating_sub(there))?;
    }
    let target = server.instance().data_dir.path();
    let wal = MARGIN + size_of_unarchived(local, upstream).await?;
    match outside_wal_dir(local, server) {
        Some(dir) => {
            check_space("a copy", target, data)?;
            // The present files are removed first if both copies do not fit.
            check_space("the WAL of a copy", &dir, wal.saturating_sub(size_of(&dir)))
        }
        None => check_space("a copy", target, data + wal),
    }
}

/// A rewind replaces the local WAL by all WAL of its source, and copies the changes since the fork, whose size is
/// not known in advance.
pub(super) async fn check_space_to_rewind(
    server: &LocalServer,
    upstream: &PostgresSession,
) -> Result<(), StepError> {
    let wal = upstream.wal_size().await?;
    let dir = server.instance().data_dir.wal_dir();
    let dir = disk(|| fs::canonicalize(&dir)).unwrap_or(dir);
    check_space("a rewind", &dir, wal.saturating_sub(size_of(&dir)) + MARGIN)
}

/// Only a plain directory that can be exchanged is considered: a copy must not fail where the rewind would have
/// worked. With an archive, a copy needs the WAL that is not archived yet, too.
pub(super) async fn is_copy_faster(
    local: &LocalMember,
    server: &LocalServer,
    upstream: &PostgresSession,
) -> Result<bool, StepError> {
    let is_plain = local.config().create_replica.iter().all(CopyMethod::is_of_the_primary)
        && local.config().max_rate.is_none()
        && local.config().archive.is_none()
        && outside_wal_dir(local, server).is_none();
    let redo = server.control().map(|control| control.redo);
    let since_checkpoint = server.log().end().lsn().zip(redo);
    let since_checkpoint = since_checkpoint.map_or(0, |(end, redo)| end.bytes_since(redo));
    let rewind = rewind_work(upstream.wal_size().await?, since_checkpoint);
    if !is_plain || rewind <= QUICK_REWIND {
        return Ok(false);
    }
    let Some(data) = upstream.data_size().await? else { return Ok(false) };
    Ok(rewind > data.saturating_add(data / 2).saturating_add(QUICK_REWIND)
        && disk(|| can_be_exchanged(&server.instance().data_dir.place()))
        && upstream.tablespaces().await?.is_empty()
        && check_space_to_clone(local, server, upstream, data, &[]).await.is_ok())
}

/// The WAL directory outside the data directory, if there is one: the configured one, else the present one.
pub fn outside_wal_dir(local: &LocalMember, server: &LocalServer) -> Option<PathBuf> {
    let link = server.instance().data_dir.wal_dir();
    local.config().waldir.clone().or_else(|| match disk(|| fs::symlink_metadata(&link)) {
        Ok(found) if found.is_symlink() => disk(|| fs::canonicalize(&link)).ok(),
        Ok(_) => None,
        // An incomplete copy has removed the link.
        Err(_) => local.state().wal_dir.clone(),
    })
}

/// Fails unless the external WAL directory belongs to this node: a copy empties it.
pub fn claim_wal_dir(local: &mut LocalMember, server: &LocalServer) -> Result<(), StepError> {
    let Some(dir) = outside_wal_dir(local, server) else { return Ok(()) };
    let claimed = local.state().wal_dir.as_ref() == Some(&dir);
    let links = || data_dirs(server).map(|copy| copy.wal_dir());
    if !claimed && !disk(|| is_empty(&dir) || leads_to(links(), &dir)) {
        let text = format!(
            "{} is not empty, and is not known as the WAL directory of this node: empty it, or name another one with --waldir",
            dir.display()
        );
        return Err(StepError::NotSo(text));
    }
    local.persist(|state| state.wal_dir = Some(dir))?;
    Ok(())
}

/// The same check for tablespaces, which are in the same places on every node.
pub(super) fn claim_tablespaces(
    local: &mut LocalMember,
    server: &LocalServer,
    tablespaces: &[OutsideTablespace],
) -> Result<(), StepError> {
    let links = || data_dirs(server).into_iter().flat_map(|copy| storage::tablespace_links(&copy));
    for OutsideTablespace { location, directory, .. } in tablespaces {
        let claimed = local.state().tablespaces.contains(location);
        if !claimed && !disk(|| is_empty(location) || leads_to(links(), location)) {
            let text = format!(
                "{} is not empty, and is not known as a tablespace of this node: empty it",
                location.display()
            );
            return Err(StepError::NotSo(text));
        }
        let checked = disk(|| storage::check_tablespace(location, directory));
        checked.map_err(|error| StepError::NotSo(error.to_string()))?;
    }
    let all = tablespaces.iter().map(|space| space.location.clone());
    local.persist(|state| state.tablespaces.extend(all))?;
    Ok(())
}

/// The tablespaces in which the data or an incomplete copy have files. Blocks on the disk.
pub(super) fn own_tablespaces(server: &LocalServer) -> Vec<OutsideTablespace> {
    let Ok(version) = server.instance().programs.version() else { return Vec::new() };
    let prefix = format!("PG_{}_", version.major);
    let tablespace = |link: PathBuf| {
        let location = fs::read_link(link).ok()?;
        let entries = fs::read_dir(&location).ok()?.flatten();
        let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let directory = names.find(|name| name.starts_with(&prefix))?;
        Some(OutsideTablespace { location, size: 0, directory })
    };
    data_dirs(server).iter().flat_map(storage::tablespace_links).filter_map(tablespace).collect()
}

/// The size of the WAL that the new copy needs for the archive.
async fn size_of_unarchived(
    local: &LocalMember,
    upstream: &PostgresSession,
) -> Result<u64, StepError> {
    if local.config().archive.is_none() {
        return Ok(0);
    }
    Ok(upstream.unarchived().await?.iter().map(|file| file.bytes).sum())
}

/// The data directory, and the directory of an incomplete copy.
fn data_dirs(server: &LocalServer) -> [DataDir; 2] {
    let dir = &server.instance().data_dir;
    [dir.clone(), DataDir::new(dir.beside("new"))]
}

/// In bytes. `pg_rewind` transfers all of its source's `pg_wal`, and each page that was changed since the last common
/// checkpoint, which is about as much as the WAL since then. Afterwards that WAL is replayed. A copy needs none of this.
fn rewind_work(wal_of_source: u64, since_checkpoint: u64) -> u64 {
    // The unused ends of some segments are no work.
    wal_of_source.saturating_add(since_checkpoint.saturating_sub(QUICK_REWIND).saturating_mul(2))
}

fn check_space(what: &str, path: &Path, need: u64) -> Result<(), StepError> {
    let found = disk(|| storage::free_space_in(path.to_owned()));
    let free = found.map_err(|error| StepError::NotSo(error.to_string()))?.free;
    if free >= need {
        return Ok(());
    }
    Err(StepError::NoSpace { what: what.to_owned(), path: path.to_owned(), need, free })
}

/// The size of the files in a directory, without subdirectories.
fn size_of(dir: &Path) -> u64 {
    let entries = disk(|| fs::read_dir(dir)).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|meta| meta.len()).sum()
}

fn is_empty(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

fn leads_to(links: impl IntoIterator<Item = PathBuf>, dir: &Path) -> bool {
    let Ok(dir) = fs::canonicalize(dir) else { return false };
    links.into_iter().any(|link| fs::canonicalize(link).is_ok_and(|to| to == dir))
}

/// The size of all files in a directory and its subdirectories.
pub fn tree_size(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => tree_size(&entry.path()),
        Ok(meta) => meta.len(),
        Err(_) => 0,
    };
    entries.map(size).sum()
}

/// Whether a directory can be made beside this one, and renamed to it.
fn can_be_exchanged(dir: &Path) -> bool {
    let new = beside(dir, "new");
    let device = |path: &Path| {
        fs::symlink_metadata(path).ok().filter(fs::Metadata::is_dir).map(|it| it.dev())
    };
    let is_inside = dir.parent().and_then(device) == device(dir) && !storage::is_mount_point(dir);
    is_inside && fs::create_dir(&new).and_then(|()| fs::remove_dir(&new)).is_ok()
}
