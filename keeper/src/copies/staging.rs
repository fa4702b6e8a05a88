//! Tablespaces and a WAL directory outside the data directory: a copy needs the places of the old files. So it is made in
//! a subdirectory of each, and the old files stay until it is complete. All functions here block.

use super::disk_space::{MARGIN, tree_size};
use postgres::backup::BackupOptions;
use postgres::datadir::DataDir;
use postgres::durable::{self, remove_tree};
use postgres::instance::ServerInstance;
use postgres::storage::{self, STAGED};
use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// In the subdirectory, once the old files are gone: all files beside it are those of the copy.
const CLEARED: &str = "pgtandem-cleared";

/// Removes what an earlier attempt has left, and creates the subdirectories. False if a disk cannot hold both copies.
pub(super) fn prepare(
    copy: &ServerInstance,
    options: &BackupOptions,
    data_bytes: u64,
) -> io::Result<bool> {
    if places(options).next().is_none() || !places(options).all(|dir| dir.is_dir()) {
        return Ok(false);
    }
    places(options).try_for_each(|dir| remove_tree(&dir.join(STAGED)))?;
    check(options)?;
    copy.data_dir.create(&copy.owner).map_err(io::Error::other)?;
    let spaces = options.tablespaces.iter().map(|space| (space.location.as_path(), space.size));
    let wal = options.wal_dir.iter().map(|dir| (dir.as_path(), tree_size(dir)));
    let mut needed = BTreeMap::new();
    for (dir, bytes) in spaces.chain(wal).chain([(copy.data_dir.path(), data_bytes)]) {
        let on_disk = needed.entry(fs::metadata(dir)?.dev()).or_insert(MARGIN);
        *on_disk += bytes;
        if *on_disk > storage::free_space_in(dir.to_owned())?.free {
            tracing::warn!("{} has no space for two copies", dir.display());
            return Ok(false);
        }
    }
    for dir in places(options) {
        durable::create_dir(&dir.join(STAGED), 0o700, &copy.owner).map_err(io::Error::other)?;
    }
    Ok(true)
}

/// Replaces the old files by those of a complete copy, if it has any in a subdirectory. It can be repeated after a crash.
pub(super) fn install(old: &DataDir, copy: &ServerInstance) -> io::Result<()> {
    for link in links(&copy.data_dir) {
        let staged = fs::read_link(&link)?;
        if !staged.ends_with(STAGED) {
            continue;
        }
        // Without its links, the disk check of the old data does not write to these places.
        links(old).try_for_each(fs::remove_file)?;
        let (place, next) = (durable::parent(&staged), copy.data_dir.join(STAGED));
        replace(place, &staged)?;
        durable::remove(&next).map_err(io::Error::other)?;
        symlink(place, &next)?;
        copy.owner.chown(&next).map_err(io::Error::other)?;
        fs::rename(next, &link)?;
        sync_dir(durable::parent(&link))?;
        remove_tree(&staged)?;
    }
    Ok(())
}

/// Removes the parts of an abandoned copy from the places of the old data.
pub(super) fn discard(old: &DataDir) -> io::Result<()> {
    links(old).try_for_each(|place| remove_tree(&place.join(STAGED)))
}

fn replace(place: &Path, staged: &Path) -> io::Result<()> {
    if !staged.join(CLEARED).exists() {
        clear(place)?;
        fs::create_dir(staged.join(CLEARED))?;
        sync_dir(staged)?;
    }
    for entry in fs::read_dir(staged)? {
        let entry = entry?;
        if entry.file_name() != CLEARED {
            fs::rename(entry.path(), place.join(entry.file_name()))?;
        }
    }
    sync_dir(place)
}

fn clear(place: &Path) -> io::Result<()> {
    for entry in fs::read_dir(place)? {
        let entry = entry?;
        match entry.file_type()? {
            _ if entry.file_name() == STAGED => {}
            kind if kind.is_dir() => remove_tree(&entry.path())?,
            _ => durable::remove(&entry.path()).map(drop).map_err(io::Error::other)?,
        }
    }
    sync_dir(place)
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    durable::sync_dir(dir).map_err(io::Error::other)
}

/// Fails if a place has files that are not PostgreSQL's.
pub(super) fn check(options: &BackupOptions) -> io::Result<()> {
    options.wal_dir.as_deref().map_or(Ok(()), storage::check_wal_dir)?;
    options
        .tablespaces
        .iter()
        .try_for_each(|it| storage::check_tablespace(&it.location, &it.directory))
}

pub(super) fn places(options: &BackupOptions) -> impl Iterator<Item = &PathBuf> {
    options.wal_dir.iter().chain(options.tablespaces.iter().map(|space| &space.location))
}

fn links(dir: &DataDir) -> impl Iterator<Item = PathBuf> {
    storage::tablespace_links(dir).into_iter().chain([dir.wal_dir()]).filter(|it| it.is_symlink())
}
