//! The configuration and the certificates of this host. A copy or a rewind replaces them by those of the source, so
//! they are saved in the state directory meanwhile.

use super::error::CopyError;
use crate::disk::disk_in_task;
use postgres::datadir::DataDir;
use postgres::instance::ServerInstance;
use postgres::layout::own_files;
use postgres::owner::SystemUser;
use postgres::run::ProgramError;
use postgres::{durable, environment};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The files of a node while it is rebuilt.
#[derive(Clone, Debug)]
pub(super) struct SavedFiles {
    dir: PathBuf,
}

impl SavedFiles {
    pub(super) fn of(state_dir: &Path) -> Self {
        Self { dir: state_dir.join("own-files") }
    }

    fn beside(&self, what: &str) -> Self {
        Self { dir: self.dir.with_extension(what) }
    }

    /// Saves the files of a complete data directory durably, in place of those that were saved before. Blocks on the
    /// disk.
    pub(super) fn save(&self, data: &DataDir, owner: &SystemUser) -> io::Result<()> {
        let files = own_files(data);
        self.discard()?;
        self.beside("rejected").discard()?;
        if !files.contains(Path::new("postgresql.conf")) {
            return Ok(());
        }
        files.iter().try_for_each(|file| copy(&data.join(file), &self.dir.join(file), owner))
    }

    /// Puts the saved files into a copy, and removes those that only its source has. If PostgreSQL rejects them, the
    /// copy keeps the files of its source, since it may be the remedy for just that.
    pub(super) async fn bring_back(&self, copy: &ServerInstance) -> Result<(), CopyError> {
        if !self.dir.exists() {
            return Ok(());
        }
        let failed = |error| CopyError::Cannot("restore the configuration of this node", error);
        let (own, theirs) = (self.clone(), self.beside("source"));
        let ServerInstance { data_dir, owner, .. } = copy.clone();
        let exchange =
            move || theirs.save(&data_dir, &owner).and_then(|()| own.restore(&data_dir, &owner));
        disk_in_task(exchange).await.map_err(failed)?;
        let is_rejected = matches!(copy.configured("port").await, Err(ProgramError::Failed { .. }));
        let (own, theirs, rejected) =
            (self.clone(), self.beside("source"), self.beside("rejected"));
        let ServerInstance { data_dir, owner, .. } = copy.clone();
        let settle = move || {
            if is_rejected {
                theirs.restore(&data_dir, &owner)?;
                fs::rename(&own.dir, &rejected.dir)?;
            }
            theirs.discard()
        };
        disk_in_task(settle).await.map_err(failed)
    }

    /// Where the files are if the last rebuild could not use them. Blocks on the disk.
    pub(super) fn rejected(&self) -> Option<PathBuf> {
        Some(self.beside("rejected").dir).filter(|dir| dir.exists() && !self.dir.exists())
    }

    fn restore(&self, data: &DataDir, owner: &SystemUser) -> io::Result<()> {
        let mut files = own_files(data);
        // The variables of the source stay if this node has none, since the parameters of the cluster may need them.
        files.remove(Path::new(environment::FILE));
        files.iter().try_for_each(|file| fs::remove_file(data.join(file)))?;
        copy_tree(&self.dir, data.path(), owner)
    }

    /// Blocks on the disk.
    pub(super) fn discard(&self) -> io::Result<()> {
        durable::remove_tree(&self.dir)
    }
}

fn copy_tree(from: &Path, to: &Path, owner: &SystemUser) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = if entry.file_type()?.is_dir() { copy_tree } else { copy };
        copy(&entry.path(), &to.join(entry.file_name()), owner)?;
    }
    Ok(())
}

/// Copies a file with its mode, or a symbolic link.
fn copy(from: &Path, to: &Path, owner: &SystemUser) -> io::Result<()> {
    let dir = to.parent().unwrap_or(to);
    durable::create_dir(dir, 0o700, owner).map_err(io::Error::other)?;
    durable::remove(to).map_err(io::Error::other)?;
    if let Ok(target) = fs::read_link(from) {
        std::os::unix::fs::symlink(target, to)?;
    } else {
        durable::copy(from, to, owner)?;
    }
    durable::sync_dir(dir).map_err(io::Error::other)
}
