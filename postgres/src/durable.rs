//! Files that have either the old or the new content after a crash, and the new content after the call has returned.
//! All functions block on the disk, so they must run on a blocking thread.
//!
//! Not here: the content of the files.

use crate::owner::{OwnerError, SystemUser};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Far more than the files of a node, apart from the marks of its archive, which are written once.
const REMEMBERED_FILES: usize = 256;

/// How much of a file is written again with one call.
const REWRITTEN_BYTES: usize = 1 << 20;

/// The end of the name of a file that is being written. A crash can leave it.
pub(crate) const TEMPORARY: &str = ".pgtandem-new";

/// Whether a call has changed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// The file was changed.
    Changed,
    /// The file already had this content, which is now synced to disk.
    Unchanged,
}

/// Why a file could not be written.
#[derive(Debug, thiserror::Error)]
pub enum DurableError {
    /// An operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Its new content was made from an older one.
    #[error("another program is writing {}", .0.display())]
    Busy(PathBuf),
    /// The owner could not be set.
    #[error(transparent)]
    Owner(#[from] OwnerError),
}

impl DurableError {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_owned(), source }
    }
}

/// Replaces the content of a file: writes and syncs a temporary file beside it, renames it, and syncs the directory.
/// A symbolic link is followed and kept.
pub fn write(
    path: &Path,
    content: &[u8],
    mode: u32,
    owner: &SystemUser,
) -> Result<WriteResult, DurableError> {
    write_if(path, content, mode, owner, || true)
}

/// The same, but a new content is given up if `is_wanted` is false right before it would replace the file.
pub fn write_if(
    path: &Path,
    content: &[u8],
    mode: u32,
    owner: &SystemUser,
    is_wanted: impl FnOnce() -> bool,
) -> Result<WriteResult, DurableError> {
    let path = &fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let dir = parent(path);
    if fs::read(path).is_ok_and(|present| present == content) {
        restrict(path, mode)?;
        // An earlier call may have been interrupted between its rename and its sync, or a copy has brought the file.
        let found = FileVersion::of(path);
        if found.is_none() || synced_files().get(path) != found.as_ref() {
            let file = File::open(path).map_err(DurableError::io("open", path))?;
            flush_by(|| file.sync_all(), path, u64::MAX).map_err(DurableError::io("sync", path))?;
            sync_dir(dir)?;
            record_synced(path, found);
        }
        return Ok(WriteResult::Unchanged);
    }
    let temporary = temporary_beside(path);
    remove_if_there(&temporary)?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)
        .map_err(DurableError::io("create", &temporary))?;
    // The umask has limited the mode above.
    file.set_permissions(fs::Permissions::from_mode(mode))
        .map_err(DurableError::io("set the mode of", &temporary))?;
    owner.chown(&temporary)?;
    file.write_all(content).map_err(DurableError::io("write", &temporary))?;
    file.sync_all().map_err(DurableError::io("sync", &temporary))?;
    drop(file);
    if !is_wanted() {
        remove_if_there(&temporary)?;
        return Err(DurableError::Busy(path.clone()));
    }
    fs::rename(&temporary, path).map_err(DurableError::io("rename to", path))?;
    let written = FileVersion::of(path);
    sync_dir(dir)?;
    record_synced(path, written);
    Ok(WriteResult::Changed)
}

/// Sets the mode of a file or directory that other users may write, as after Kubernetes has mounted its volume with
/// `fsGroup`. PostgreSQL rejects such a data directory, key or file of passwords. One of another owner stays as it is.
pub fn restrict(path: &Path, mode: u32) -> Result<(), DurableError> {
    if !fs::metadata(path).is_ok_and(|meta| meta.mode() & !mode & 0o022 != 0) {
        return Ok(());
    }
    match fs::set_permissions(path, fs::Permissions::from_mode(mode)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        outcome => outcome.map_err(DurableError::io("set the mode of", path)),
    }
}

/// Removes a file; returns `Unchanged` if there was none.
pub fn remove(path: &Path) -> Result<WriteResult, DurableError> {
    let written = remove_if_there(path)?;
    sync_dir(parent(path))?;
    Ok(written)
}

/// Removes a directory with its content, or a symbolic link, if it exists. After a crash it does not return, so a file on
/// another disk can record its removal.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(parent(path))?.sync_all()),
    }
}

/// Copies a file with its mode. The caller syncs the directory.
pub fn copy(from: &Path, to: &Path, owner: &SystemUser) -> io::Result<()> {
    fs::copy(from, to)?;
    // The sync covers only the owner that the file has by then.
    owner.chown(to).map_err(io::Error::other)?;
    File::open(to)?.sync_all()
}

/// Creates a directory and its parents if they are missing; sets the mode and the owner of a new directory.
pub fn create_dir(path: &Path, mode: u32, owner: &SystemUser) -> Result<WriteResult, DurableError> {
    if path.is_dir() {
        return Ok(WriteResult::Unchanged);
    }
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.is_dir();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path).map_err(DurableError::io("create directory", path))?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .map_err(DurableError::io("set the mode of", path))?;
    owner.chown(path)?;
    // The sync of its parent covers neither its mode nor its owner.
    sync_dir(path)?;
    missing.into_iter().try_for_each(|dir| sync_dir(parent(dir)))?;
    Ok(WriteResult::Changed)
}

/// Flushes a file whose first `length` bytes no process changes any more. Linux reports a failed write only once, and then
/// treats those pages as written. So they are written again after an error: the next flush stores them, or fails too.
pub fn flush(file: &File, path: &Path, length: u64) -> io::Result<()> {
    flush_by(|| file.sync_data(), path, length)
}

fn flush_by(sync: impl FnOnce() -> io::Result<()>, path: &Path, length: u64) -> io::Result<()> {
    if unwritten_files().contains(path) {
        write_again(path, length)?;
        unwritten_files().remove(path);
    }
    let synced = sync();
    if synced.is_err() && write_again(path, length).is_err() {
        unwritten_files().insert(path.to_owned());
    }
    synced
}

/// The files that could not be written again after a failed flush.
fn unwritten_files() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    static UNWRITTEN: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    UNWRITTEN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Writes the first `length` bytes of a file as they can be read now, without a flush.
pub fn write_again(path: &Path, length: u64) -> io::Result<File> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    let mut source = io::BufReader::with_capacity(REWRITTEN_BYTES, File::open(path)?.take(length));
    // Not `io::copy`: a file system may share the blocks instead of writing them.
    loop {
        let part = source.fill_buf()?;
        if part.is_empty() {
            return Ok(file);
        }
        let written = file.write(part)?;
        source.consume(written);
    }
}

/// Syncs the entries of a directory.
pub fn sync_dir(dir: &Path) -> Result<(), DurableError> {
    let handle = File::open(dir).map_err(DurableError::io("open directory", dir))?;
    handle.sync_all().map_err(DurableError::io("sync directory", dir))
}

/// Syncs everything on the file system of `path` (syncfs(2)). This is a single call, while a copy of a data directory
/// would need one for each of its thousands of files.
pub fn sync_file_system(path: &Path) -> Result<(), DurableError> {
    let handle = File::open(path).map_err(DurableError::io("open", path))?;
    rustix::fs::syncfs(&handle).map_err(|error| DurableError::io("sync", path)(error.into()))
}

/// Changes with each write to a file, and with each rename.
#[derive(Debug, PartialEq, Eq)]
pub struct FileVersion {
    inode: u64,
    changed: (i64, i64),
}

impl FileVersion {
    /// `None` if there is no such file.
    pub fn of(path: &Path) -> Option<Self> {
        let meta = fs::metadata(path).ok()?;
        Some(Self { inode: meta.ino(), changed: (meta.ctime(), meta.ctime_nsec()) })
    }
}

/// The files that this process has synced lately. Even the sync of an unchanged file waits for a busy disk, and a
/// failover would need dozens of them.
fn synced_files() -> MutexGuard<'static, BTreeMap<PathBuf, FileVersion>> {
    static SYNCED: Mutex<BTreeMap<PathBuf, FileVersion>> = Mutex::new(BTreeMap::new());
    SYNCED.lock().unwrap_or_else(PoisonError::into_inner)
}

fn record_synced(path: &Path, version: Option<FileVersion>) {
    let mut synced = synced_files();
    if synced.len() >= REMEMBERED_FILES {
        synced.clear();
    }
    synced.extend(version.map(|version| (path.to_owned(), version)));
}

fn remove_if_there(path: &Path) -> Result<WriteResult, DurableError> {
    match fs::remove_file(path) {
        Ok(()) => Ok(WriteResult::Changed),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(WriteResult::Unchanged),
        Err(error) => Err(DurableError::io("remove", path)(error)),
    }
}

/// The directory that contains `path`.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The name is always the same, so that the next call replaces the file of an interrupted one.
fn temporary_beside(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(TEMPORARY);
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_once_and_keeps_links() {
        let dir = tempfile::tempdir().unwrap();
        let owner = SystemUser::current();
        let path = dir.path().join("a");
        assert_eq!(write(&path, b"1", 0o600, &owner).unwrap(), WriteResult::Changed);
        assert_eq!(write(&path, b"1", 0o600, &owner).unwrap(), WriteResult::Unchanged);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert_eq!(write(&link, b"2", 0o644, &owner).unwrap(), WriteResult::Changed);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read(&path).unwrap(), b"2");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "nothing is left behind");
        assert_eq!(remove(&path).unwrap(), WriteResult::Changed);
        assert_eq!(remove(&path).unwrap(), WriteResult::Unchanged);
    }

    #[test]
    fn a_file_counts_as_synced_until_another_program_replaces_it() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("a"), dir.path().join("b"));
        let is_synced = || synced_files().get(&path) == FileVersion::of(&path).as_ref();
        write(&path, b"1", 0o600, &SystemUser::current()).unwrap();
        assert!(is_synced());
        fs::write(&other, b"1").unwrap();
        fs::rename(&other, &path).unwrap();
        assert!(!is_synced());
        write(&path, b"1", 0o600, &SystemUser::current()).unwrap();
        assert!(is_synced());
    }

    #[test]
    fn after_a_failed_flush_none_succeeds_until_the_file_is_written_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let failing = File::open("/dev/null").unwrap();
        let working = tempfile::tempfile().unwrap();
        flush(&failing, &path, 1).unwrap_err();
        flush(&working, &path, 1).unwrap_err();
        fs::write(&path, b"1").unwrap();
        flush(&working, &path, 1).unwrap();
    }

    #[test]
    fn errors_name_the_file() {
        let error =
            write(Path::new("/nonexistent/x"), b"", 0o600, &SystemUser::current()).unwrap_err();
        assert!(error.to_string().contains("/nonexistent"), "{error}");
    }
}
