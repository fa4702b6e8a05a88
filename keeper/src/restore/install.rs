//! Puts a complete copy in the place of the node's data. Each part can be repeated after a crash, and the data directory
//! comes last.

use super::ScratchCopy;
use super::scratch::CompleteCopy;
use crate::disk::{copy_all, disk_in_task};
use postgres::datadir::beside;
use postgres::durable::remove_tree;
use postgres::{durable, storage};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

impl ScratchCopy {
    /// The node's server must be stopped.
    pub(crate) async fn install(
        &self,
        complete: &CompleteCopy,
        wal_dir: Option<PathBuf>,
    ) -> io::Result<()> {
        let path = self.instance.data_dir.path().with_extension("");
        let old = beside(&path, "old");
        if !complete.is_installed {
            let (copy, old) = (self.clone(), old.clone());
            disk_in_task(move || {
                copy.move_tablespaces()?;
                wal_dir.map_or(Ok(()), |dir| copy.move_wal(&dir))?;
                storage::sync(&copy.instance.data_dir).map_err(io::Error::other)?;
                if path.exists() {
                    remove_tree(&old)?;
                    fs::rename(&path, &old)?;
                }
                fs::rename(copy.instance.data_dir.path(), &path)?;
                sync(path.parent().unwrap_or(&path))
            })
            .await?;
        }
        // Writes do not wait for this.
        tokio::task::spawn_blocking(move || {
            if let Err(error) = remove_tree(&old) {
                tracing::warn!("cannot remove the former data in {}: {error}", old.display());
            }
        });
        Ok(())
    }

    /// A link of the old data is removed after its files, so a repetition does not take the new files for those.
    fn move_tablespaces(&self) -> io::Result<()> {
        let prefix = format!("PG_{}_", self.instance.data_dir.major().unwrap_or_default());
        let files_in = |dir: &Path| {
            let mut names = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.file_name());
            names.find(|name| name.to_string_lossy().starts_with(&prefix))
        };
        for link in storage::tablespace_links(&self.node.data_dir) {
            files_in(&link).map_or(Ok(()), |name| remove_tree(&link.join(name)))?;
            remove_tree(&link)?;
            sync(&self.node.data_dir.join("pg_tblspc"))?;
        }
        self.allow_tablespaces(true)?;
        for link in storage::tablespace_links(&self.instance.data_dir) {
            let dir = fs::read_link(&link).unwrap_or_default();
            if !dir.ends_with(&self.subdirectory) {
                continue;
            }
            let Some(location) = dir.parent() else {
                continue;
            };
            if let Some(name) = files_in(&dir) {
                // The node may have lost its data directory, and not its tablespaces.
                remove_tree(&location.join(&name))?;
                fs::rename(dir.join(&name), location.join(name))?;
            }
            remove_tree(&dir)?;
            sync(location)?;
            match files_in(location) {
                Some(_) => self.link(location, &link)?,
                // The replay has dropped it.
                None => fs::remove_file(link)?,
            }
        }
        Ok(())
    }

    fn move_wal(&self, wal_dir: &Path) -> io::Result<()> {
        let (own, owner) = (self.instance.data_dir.wal_dir(), &self.instance.owner);
        let moved = own.with_extension("moved");
        if own.is_dir() && !own.is_symlink() {
            durable::create_dir(wal_dir, 0o700, owner).map_err(io::Error::other)?;
            storage::empty_wal_dir(wal_dir)?;
            copy_all(&own, wal_dir, owner)?;
            durable::sync_file_system(wal_dir).map_err(io::Error::other)?;
            fs::rename(&own, &moved)?;
        }
        self.link(wal_dir, &own)?;
        remove_tree(&moved)
    }

    /// Creates or replaces a link atomically.
    fn link(&self, to: &Path, link: &Path) -> io::Result<()> {
        let new = self.instance.data_dir.join("pgtandem.link");
        remove_tree(&new)?;
        symlink(to, &new)?;
        self.instance.owner.chown(&new).map_err(io::Error::other)?;
        fs::rename(new, link)
    }
}

fn sync(dir: &Path) -> io::Result<()> {
    durable::sync_dir(dir).map_err(io::Error::other)
}
