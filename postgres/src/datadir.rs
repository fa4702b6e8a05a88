//! The files of a data directory: whether it contains a cluster, whether that would start as a standby, and the free
//! space. All functions block on the disk.
//!
//! Not here: timeline history files ([`crate::timelines`]) and the control file ([`crate::control`]).

use crate::durable::{self, DurableError, WriteResult};
use crate::owner::SystemUser;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The contents of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectoryContents {
    /// The directory does not exist.
    Missing,
    /// The directory is empty, so `initdb` and `pg_basebackup` accept it.
    Empty,
    /// A cluster with `PG_VERSION`, `global/pg_control` and a WAL directory.
    Cluster {
        /// The major version from `PG_VERSION`.
        major: u32,
    },
    /// Anything else.
    Unusable {
        /// Why the directory cannot be used.
        reason: String,
    },
}

/// The path of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDir {
    path: PathBuf,
}

impl DataDir {
    /// Sets the path without checking it. It is made absolute, since programs run in another working directory.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self { path: std::path::absolute(&path).unwrap_or(path) }
    }

    /// The path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The path that the kernel shows for a process in this directory; the given path if it does not exist.
    pub fn canonical(&self) -> PathBuf {
        fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone())
    }

    /// The directory that a copy or an upgrade exchanges: a symbolic link to it stays. In the middle of the exchange,
    /// the link leads nowhere. Without the former data beside its target, a volume is not mounted.
    pub fn place(&self) -> PathBuf {
        let is_exchanged =
            |target: &PathBuf| ["old", "former"].iter().any(|it| beside(target, it).exists());
        let linked =
            || fs::read_link(&self.path).ok().map(|to| self.path.with_file_name("").join(to));
        let place = fs::canonicalize(&self.path).ok().or_else(|| linked().filter(is_exchanged));
        place.unwrap_or_else(|| self.path.clone())
    }

    /// The path of a directory beside [`Self::place`], on the same file system.
    pub fn beside(&self, what: &str) -> PathBuf {
        beside(&self.place(), what)
    }

    /// The path of a file in the directory.
    pub fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path.join(name)
    }

    /// The path of `pg_wal`.
    pub fn wal_dir(&self) -> PathBuf {
        self.join("pg_wal")
    }

    /// Checks what the directory contains.
    pub fn contents(&self) -> DirectoryContents {
        let unusable = |reason: String| DirectoryContents::Unusable { reason };
        let mut entries = match fs::read_dir(&self.path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return DirectoryContents::Missing;
            }
            Err(error) => return unusable(format!("cannot be read: {error}")),
        };
        if entries.next().is_none() {
            return DirectoryContents::Empty;
        }
        let version = match fs::read_to_string(self.join("PG_VERSION")) {
            Ok(text) => text,
            Err(error) => return unusable(format!("not empty, and PG_VERSION: {error}")),
        };
        let Ok(major) = version.trim().parse() else {
            return unusable(format!("PG_VERSION says '{}'", version.trim()));
        };
        for needed in ["global/pg_control", "pg_wal", "base"] {
            if !self.join(needed).exists() {
                return unusable(format!("PG_VERSION says {major}, but {needed} is missing"));
            }
        }
        DirectoryContents::Cluster { major }
    }

    /// Writes a file of the cluster durably, with the mode that the server uses: a group that may read the directory
    /// (`initdb --allow-group-access`) may also read the file.
    pub fn write(
        &self,
        name: impl AsRef<Path>,
        content: &[u8],
        owner: &SystemUser,
    ) -> Result<WriteResult, DurableError> {
        durable::write(&self.join(name), content, self.file_mode(), owner)
    }

    /// The same for a file of the operator whose content was `before`. A change by another program meanwhile is kept.
    pub fn replace(
        &self,
        name: impl AsRef<Path>,
        before: &[u8],
        content: &[u8],
        owner: &SystemUser,
    ) -> Result<WriteResult, DurableError> {
        let path = self.join(name);
        let is_as_before = || fs::read(&path).unwrap_or_default() == before;
        durable::write_if(&path, content, self.file_mode(), owner, is_as_before)
    }

    pub(crate) fn file_mode(&self) -> u32 {
        self.mode().map_or(0o600, |mode| 0o600 | mode & 0o040)
    }

    /// The mode of the directory.
    pub(crate) fn mode(&self) -> Option<u32> {
        Some(fs::metadata(self.join("base")).ok()?.permissions().mode() & 0o777)
    }

    /// Lets the group read the directory if it may read the content: existing directories keep their mode when a copy
    /// is made into them.
    pub fn admit_group(&self) -> io::Result<()> {
        let Some(mode) = self.mode() else { return Ok(()) };
        let all = [self.path.clone(), self.wal_dir()];
        all.iter().try_for_each(|dir| fs::set_permissions(dir, fs::Permissions::from_mode(mode)))
    }

    /// The major version of the cluster.
    pub fn major(&self) -> Option<u32> {
        fs::read_to_string(self.join("PG_VERSION")).ok()?.trim().parse().ok()
    }

    /// Whether the cluster would start as a standby.
    pub fn is_standby(&self) -> bool {
        self.join("standby.signal").exists()
    }

    /// Makes the cluster start as a standby, durably. An additional `recovery.signal` would be ignored.
    pub fn set_standby(&self, owner: &SystemUser) -> Result<WriteResult, DurableError> {
        self.write("standby.signal", b"", owner)
    }

    /// Makes the cluster start as a primary, durably.
    pub fn clear_standby(&self) -> Result<WriteResult, DurableError> {
        durable::remove(&self.join("standby.signal"))
    }

    /// The free space for an unprivileged user on the file system of the directory, or of its nearest existing
    /// parent.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let existing = self.path.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/"));
        let stat = rustix::fs::statvfs(existing)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Creates the directory with the mode that the server requires, if it is missing.
    pub fn create(&self, owner: &SystemUser) -> Result<WriteResult, DurableError> {
        durable::create_dir(&self.path, 0o700, owner)
    }
}

/// `PATH.pgtandem-WHAT`.
pub fn beside(path: &Path, what: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".pgtandem-{what}"));
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_without_a_target_is_followed_only_in_an_exchange() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap();
        let (dir, real) = (DataDir::new(root.join("data")), root.join("real"));
        std::os::unix::fs::symlink("real", dir.path()).unwrap();
        assert_eq!(dir.place(), dir.path());
        fs::create_dir(&real).unwrap();
        assert_eq!(dir.place(), real);
        fs::rename(&real, dir.beside("old")).unwrap();
        assert_eq!(dir.place(), real);
    }

    #[test]
    fn contents_are_recognized() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path().join("data"));
        assert_eq!(dir.contents(), DirectoryContents::Missing);
        assert!(dir.free_bytes().unwrap() > 0);
        dir.create(&SystemUser::current()).unwrap();
        assert_eq!(dir.contents(), DirectoryContents::Empty);
        fs::write(dir.join("x"), "").unwrap();
        assert!(matches!(dir.contents(), DirectoryContents::Unusable { .. }));
        fs::write(dir.join("PG_VERSION"), "15\n").unwrap();
        let DirectoryContents::Unusable { reason } = dir.contents() else {
            panic!("not a cluster")
        };
        assert!(reason.contains("pg_control"), "{reason}");
        fs::create_dir_all(dir.join("global")).unwrap();
        fs::create_dir_all(dir.join("pg_wal")).unwrap();
        fs::create_dir_all(dir.join("base")).unwrap();
        fs::write(dir.join("global/pg_control"), "").unwrap();
        assert_eq!(dir.contents(), DirectoryContents::Cluster { major: 15 });
    }

    #[test]
    fn the_standby_signal() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path());
        assert!(!dir.is_standby());
        assert_eq!(dir.set_standby(&SystemUser::current()).unwrap(), WriteResult::Changed);
        assert_eq!(dir.set_standby(&SystemUser::current()).unwrap(), WriteResult::Unchanged);
        assert!(dir.is_standby());
        assert_eq!(dir.clear_standby().unwrap(), WriteResult::Changed);
        assert!(!dir.is_standby());
    }
}
