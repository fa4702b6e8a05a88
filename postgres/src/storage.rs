//! The storage under a data directory: whether writes reach the disk, and the free space. All functions block on the
//! disk, and forever if it hangs.

pub mod mounts;

use crate::datadir::DataDir;
use crate::durable::{self, DurableError};
use crate::owner::SystemUser;
use rustix::fs::{AtFlags, Mode, OFlags, StatxAttributes, StatxFlags};
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The file for test writes. Base backups and `pg_rewind` skip files with this prefix (`PG_TEMP_FILE_PREFIX`).
const PROBE: &str = "pgsql_tmp.pgtandem-probe";
/// In a WAL directory outside the data directory: the files of the version before an upgrade, until they are deleted.
pub(crate) const FORMER_WAL: &str = "pgtandem-former";
/// One page, which is overwritten in place, so that a full disk causes no error.
const PAGE: [u8; 8192] = [0; 8192];
/// Not 0, since files that are replaced free one now and then.
const FEWEST_INODES: u64 = 4;

/// The free space of a file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    /// A directory in it.
    pub path: PathBuf,
    /// The free space for an unprivileged user, in bytes.
    pub free: u64,
    /// Its size, in bytes.
    pub total: u64,
    /// Hardly another file can be created.
    pub lacks_inodes: bool,
}

/// Writes a page to the data and WAL directories and syncs it, and tries each tablespace. Before the cluster is created,
/// nothing is written, since its creation needs an empty directory. A full disk is no error.
pub fn probe(data_dir: &DataDir, owner: &SystemUser) -> io::Result<()> {
    if !data_dir.join("PG_VERSION").try_exists()? {
        return Ok(());
    }
    directories(data_dir).iter().try_for_each(|dir| match write(dir, owner) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        outcome => outcome,
    })?;
    tablespaces(data_dir).iter().try_for_each(|dir| match probe_new_file(dir) {
        // A missing tablespace has its own report.
        Err(error) if is_device_gone(&error) => {
            Err(io::Error::other(format!("tablespace {}: {error}", dir.display())))
        }
        Ok(()) | Err(_) => Ok(()),
    })
}

/// Creates a file without a name, which is in the way of no copy and of no `DROP TABLESPACE`. It is not flushed: no
/// commit waits for a flush of a tablespace, and its file system turns read-only if the disk fails.
pub fn probe_new_file(dir: &Path) -> io::Result<()> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::open(dir, flags, Mode::RUSR) {
        // Linux finds a file system read-only or frozen before it finds that it lacks such files.
        Ok(_) | Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Whether an error of [`probe`] is that of a disk which was taken from this host. File systems become read-only then.
pub fn is_device_gone(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let gone = [Errno::IO, Errno::ROFS, Errno::NXIO, Errno::NODEV, Errno::STALE];
    Errno::from_io_error(error).is_some_and(|errno| gone.contains(&errno))
}

/// Whether two directories are on one file system.
pub fn are_on_one_disk(one: &Path, other: &Path) -> bool {
    let device = |dir| rustix::fs::stat(dir).ok().map(|found| found.st_dev);
    device(one).is_some_and(|own| Some(own) == device(other))
}

fn write(dir: &Path, owner: &SystemUser) -> io::Result<()> {
    let path = dir.join(PROBE);
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
    owner.chown(&path).map_err(io::Error::other)?;
    file.write_all(&PAGE)?;
    file.sync_data()
}

/// Whether this directory is a mount point. Linux before 5.8 does not report that; the result is false then.
pub fn is_mount_point(dir: &Path) -> bool {
    let (flags, nothing) = (AtFlags::empty(), StatxFlags::empty());
    let found = rustix::fs::statx(rustix::fs::CWD, dir, flags, nothing);
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// The free space in each file system of a cluster.
pub fn free_space(data_dir: &DataDir) -> io::Result<Vec<FreeSpace>> {
    directories(data_dir).into_iter().chain(tablespaces(data_dir)).map(free_space_in).collect()
}

/// The free space in the file system of a directory, or of its nearest existing parent.
pub fn free_space_in(path: PathBuf) -> io::Result<FreeSpace> {
    let existing = path.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/"));
    let stat = rustix::fs::statvfs(existing)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    // File systems without a limit report no inodes at all, or derive their number from the free space.
    let lacks_inodes = stat.f_files > 0 && stat.f_ffree < FEWEST_INODES && stat.f_bavail > 0;
    Ok(FreeSpace { path, free: bytes(stat.f_bavail), total: bytes(stat.f_blocks), lacks_inodes })
}

/// The data directory, and the WAL directory if it is a symbolic link.
fn directories(data_dir: &DataDir) -> Vec<PathBuf> {
    std::iter::once(data_dir.path().to_path_buf()).chain(linked(&data_dir.wal_dir())).collect()
}

/// The tablespaces outside the data directory.
pub fn tablespaces(data_dir: &DataDir) -> Vec<PathBuf> {
    tablespace_links(data_dir).iter().filter_map(|link| linked(link)).collect()
}

/// The symbolic links to the tablespaces of a cluster.
pub fn tablespace_links(data_dir: &DataDir) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir.join("pg_tblspc")).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// The target of a symbolic link.
fn linked(path: &Path) -> Option<PathBuf> {
    let is_link = fs::symlink_metadata(path).is_ok_and(|meta| meta.is_symlink());
    is_link.then(|| fs::canonicalize(path).ok()).flatten()
}

/// Syncs a whole cluster to disk: the data directory, and its parts in other places.
pub fn sync(data_dir: &DataDir) -> Result<(), DurableError> {
    let mut all = directories(data_dir).into_iter().chain(tablespaces(data_dir));
    all.try_for_each(|dir| durable::sync_file_system(&dir))
}

/// Whether this name belongs to a WAL directory: segments, timeline and backup history files, temporary and restored
/// files, and two directories.
fn belongs_to_wal(name: &str) -> bool {
    let digits = name.bytes().take_while(u8::is_ascii_hexdigit).count();
    digits == 24
        || (digits == 8 && name.ends_with(".history"))
        || ["archive_status", "summaries", "RECOVERYXLOG", "RECOVERYHISTORY", PROBE, FORMER_WAL]
            .contains(&name)
        || name.starts_with("xlogtemp.")
        || name.starts_with("pgsql_tmp.")
        || name.ends_with(durable::TEMPORARY)
}

/// The subdirectory of a tablespace or a WAL directory in which a copy is made beside the old files.
pub const STAGED: &str = "pgtandem-new";

/// Fails if a WAL directory has anything else than WAL.
pub fn check_wal_dir(dir: &Path) -> io::Result<()> {
    entries(dir, belongs_to_wal, "a WAL directory").map(drop)
}

/// Empties a WAL directory for the next copy. The caller has checked that it belongs to this cluster. If it contains
/// any other file, nothing is removed.
pub fn empty_wal_dir(dir: &Path) -> io::Result<()> {
    empty(dir, belongs_to_wal, "a WAL directory")
}

/// The same for a tablespace; `own` is the directory of this PostgreSQL version in it.
pub fn empty_tablespace(dir: &Path, own: &str) -> io::Result<()> {
    empty(dir, |name| name == own, "the tablespace")
}

/// Fails if the tablespace contains anything else.
pub fn check_tablespace(dir: &Path, own: &str) -> io::Result<()> {
    entries(dir, |name| name == own, "the tablespace").map(drop)
}

/// Empties the data directory of an incomplete `initdb` by pgtandem.
pub fn empty_half_made(dir: &Path) -> io::Result<()> {
    empty(dir, |_| true, "the data directory")
}

fn empty(dir: &Path, belongs: impl Fn(&str) -> bool, what: &str) -> io::Result<()> {
    for entry in entries(dir, belongs, what)? {
        let is_dir = entry.file_type()?.is_dir();
        let path = entry.path();
        if is_dir { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
    }
    if dir.exists() { fs::File::open(dir)?.sync_all() } else { Ok(()) }
}

/// The entries of a directory; fails if one does not belong there.
fn entries(
    dir: &Path,
    belongs: impl Fn(&str) -> bool,
    what: &str,
) -> io::Result<Vec<fs::DirEntry>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let is_known = |name: &str| name == STAGED || belongs(name);
    let strange = entries.iter().find(|entry| !is_known(&entry.file_name().to_string_lossy()));
    match strange {
        Some(strange) => {
            let path = strange.path();
            Err(io::Error::other(format!("{} is no part of {what}", path.display())))
        }
        None => Ok(entries),
    }
}

/// Whether a database has a file with an init fork. Blocks on the disk.
pub fn has_unlogged_relations(dir: &DataDir) -> bool {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    let versions = tablespace_links(dir).into_iter().flat_map(entries).map(|it| it.path());
    let databases = versions.chain([dir.join("base")]).flat_map(entries);
    let mut files = databases.flat_map(|database| entries(database.path()));
    files.any(|file| file.file_name().as_encoded_bytes().ends_with(b"_init"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_external_wal_directory_is_checked_too() {
        let temp = tempfile::tempdir().unwrap();
        let (data, wal) = (temp.path().join("data"), temp.path().join("wal"));
        fs::create_dir(&data).unwrap();
        fs::create_dir(&wal).unwrap();
        std::os::unix::fs::symlink(&wal, data.join("pg_wal")).unwrap();
        let data_dir = DataDir::new(&data);
        probe(&data_dir, &SystemUser::current()).unwrap();
        assert!(!data.join(PROBE).exists(), "the directory is to become a cluster");
        fs::write(data.join("PG_VERSION"), "15\n").unwrap();
        probe(&data_dir, &SystemUser::current()).unwrap();
        probe(&data_dir, &SystemUser::current()).unwrap();
        assert!(data.join(PROBE).exists() && wal.join(PROBE).exists());
        let space = free_space(&data_dir).unwrap();
        assert_eq!(space.len(), 2);
        assert!(space.iter().all(|space| space.free > 0 && space.total >= space.free));
    }

    #[test]
    fn mount_points() {
        let temp = tempfile::tempdir().unwrap();
        assert!(is_mount_point(Path::new("/proc")) && !is_mount_point(Path::new("/proc/self")));
        assert!(!is_mount_point(temp.path()) && !is_mount_point(&temp.path().join("missing")));
    }

    #[test]
    fn only_wal_is_removed() {
        let temp = tempfile::tempdir().unwrap();
        let wal = temp.path().join("wal");
        empty_wal_dir(&wal).unwrap();
        let files =
            ["000000010000000000000001", "00000003.history", "xlogtemp.17", "RECOVERYXLOG", PROBE];
        for name in files {
            fs::create_dir_all(wal.join("archive_status")).unwrap();
            fs::write(wal.join(name), "").unwrap();
        }
        fs::write(wal.join("archive_status/000000010000000000000001.done"), "").unwrap();
        fs::write(wal.join("letter"), "").unwrap();
        let refused = empty_wal_dir(&wal).unwrap_err().to_string();
        assert!(refused.contains("letter"), "{refused}");
        assert_eq!(fs::read_dir(&wal).unwrap().count(), 7);
        fs::remove_file(wal.join("letter")).unwrap();
        empty_wal_dir(&wal).unwrap();
        assert_eq!(fs::read_dir(&wal).unwrap().count(), 0);
    }

    #[test]
    fn only_the_own_tablespace_is_removed() {
        const OWN: &str = "PG_15_202209061";
        let temp = tempfile::tempdir().unwrap();
        let space = temp.path().join("space");
        empty_tablespace(&space, OWN).unwrap();
        for name in ["PG_15_202209061/5", "PG_16_202307071", "lost+found"] {
            fs::create_dir_all(space.join(name)).unwrap();
        }
        for strange in ["PG_16_202307071", "lost+found"] {
            assert!(check_tablespace(&space, OWN).is_err());
            assert!(empty_tablespace(&space, OWN).is_err());
            assert_eq!(fs::read_dir(space.join(OWN)).unwrap().count(), 1);
            fs::remove_dir(space.join(strange)).unwrap();
        }
        check_tablespace(&space, OWN).unwrap();
        empty_tablespace(&space, OWN).unwrap();
        assert_eq!(fs::read_dir(&space).unwrap().count(), 0);
    }

    #[test]
    fn the_room_of_a_tablespace() {
        let temp = tempfile::tempdir().unwrap();
        let (data, space) = (temp.path().join("data"), temp.path().join("space"));
        fs::create_dir_all(data.join("pg_tblspc")).unwrap();
        fs::create_dir(&space).unwrap();
        std::os::unix::fs::symlink(&space, data.join("pg_tblspc/16385")).unwrap();
        let disks = free_space(&DataDir::new(&data)).unwrap();
        assert_eq!(disks.iter().map(|disk| &disk.path).collect::<Vec<_>>(), [&data, &space]);
    }

    #[test]
    fn a_directory_that_cannot_be_written_is_an_error() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join("PG_VERSION"), "15\n").unwrap();
        std::os::unix::fs::symlink(temp.path().join("gone"), temp.path().join(PROBE)).unwrap();
        let dir = DataDir::new(temp.path());
        fs::create_dir(temp.path().join("gone")).unwrap();
        assert!(probe(&dir, &SystemUser::current()).is_err());
    }
}
