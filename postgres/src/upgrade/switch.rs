//! Puts the new data in the place of the old ones. Each part can be repeated after a crash. All functions block on
//! the disk.

use super::{READY, SWITCHING, UpgradeDirs, UpgradeError};
use crate::durable::{self, remove_tree};
use crate::storage::FORMER_WAL;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;
use std::{fs, io};

/// These replace the files that initdb has written.
pub(super) const CONFIGURATION: [&str; 4] =
    ["postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf"];

/// The beginnings of the names that belong to the old server. All other files are the operator's or the keeper's.
const OF_OLD_SERVER: [&str; 6] =
    ["postmaster.", "backup_", "tablespace_map", "recovery.signal", "pgtandem.replay", SWITCHING];

/// The new WAL, after it was copied into a directory outside the data directory.
const COPIED_WAL: &str = "pg_wal.copied";

impl UpgradeDirs {
    /// From here on the old data must not start again. Their server must be stopped.
    pub fn begin_switch(&self) -> Result<(), UpgradeError> {
        self.discard_former()?;
        fs::rename(self.new.join(READY), self.new.join(SWITCHING))?;
        Ok(durable::sync_dir(self.new.path())?)
    }

    /// Whether a switch has begun, and is not complete.
    pub fn is_switching(&self) -> bool {
        self.new.join(SWITCHING).exists()
    }

    /// Does nothing unless a switch has begun.
    pub fn complete_switch(&self) -> Result<(), UpgradeError> {
        if !self.is_switching() {
            return Ok(());
        }
        let (data, new) = (self.data.path(), self.new.path());
        if self.data.join("PG_VERSION").exists() {
            // The old directory would start, and return wrong rows from the files that the new version has changed.
            durable::remove(&self.data.join("global/pg_control"))?;
            self.move_own_files()?;
            self.move_wal()?;
            durable::sync_dir(new)?;
            fs::rename(data, self.former.path())?;
        }
        fs::rename(new, data)?;
        durable::sync_dir(data.parent().unwrap_or(data))?;
        Ok(fs::remove_file(self.data.join(SWITCHING))?)
    }

    /// Configuration, certificates, logs and the package.
    fn move_own_files(&self) -> io::Result<()> {
        for entry in fs::read_dir(self.data.path())? {
            let name = entry?.file_name();
            let (text, to) = (name.to_string_lossy(), self.new.join(&name));
            let is_free = fs::symlink_metadata(&to).is_err() && text != "pg_wal";
            if CONFIGURATION.contains(&&*text)
                || is_free && !OF_OLD_SERVER.iter().any(|it| text.starts_with(it))
            {
                fs::rename(self.data.join(&name), to)?;
            }
        }
        Ok(())
    }

    /// The old files are only renamed: deleting gigabytes would prolong the outage.
    fn move_wal(&self) -> Result<(), UpgradeError> {
        let Ok(target) = fs::read_link(self.data.wal_dir()) else { return Ok(()) };
        let (outside, own) = (fs::canonicalize(self.data.wal_dir())?, self.new.wal_dir());
        if own.is_dir() && !own.is_symlink() {
            let former = outside.join(FORMER_WAL);
            durable::create_dir(&former, 0o700, &self.owner)?;
            for entry in fs::read_dir(&outside)? {
                let name = entry?.file_name();
                if name != FORMER_WAL && name != "lost+found" {
                    drop(remove_tree(&former.join(&name)));
                    fs::rename(outside.join(&name), former.join(&name))?;
                }
            }
            self.copy_wal(&own, &outside)?;
            fs::rename(&own, self.new.join(COPIED_WAL))?;
        }
        if !own.is_symlink() {
            symlink(target, &own)?;
            self.owner.chown(&own).map_err(io::Error::other)?;
        }
        Ok(remove_tree(&self.new.join(COPIED_WAL))?)
    }

    /// Its subdirectories have no files that count.
    fn copy_wal(&self, from: &Path, to: &Path) -> Result<(), UpgradeError> {
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let (meta, copy) = (entry.metadata()?, to.join(entry.file_name()));
            if meta.is_dir() {
                durable::create_dir(&copy, meta.mode() & 0o777, &self.owner)?;
            } else {
                durable::copy(&entry.path(), &copy, &self.owner)?;
            }
        }
        Ok(durable::sync_dir(to)?)
    }
}
