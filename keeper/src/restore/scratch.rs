//! The place of a restored copy: a directory beside the data directory, and one in each tablespace.

use super::RestoredCopy;
use crate::disk::disk_in_task;
use postgres::datadir::DataDir;
use postgres::durable::remove_tree;
use postgres::instance::ServerInstance;
use postgres::postmaster::{Postmaster, ServerSignal};
use postgres::{durable, process, storage};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tokio::sync::{Mutex, MutexGuard};

/// In a complete copy: the task that has made it, and its result.
const MARK: &str = "pgtandem.restored";
/// How long the programs of a copy may take to end.
const END_TIMEOUT: Duration = Duration::from_secs(6);

/// Held while a mark is read or removed, and while a copy is installed.
static MARKED: Mutex<()> = Mutex::const_new(());

/// A node may have one copy for each purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyPurpose {
    Restore,
    Verify,
    Drill,
    NewGroup,
}

#[derive(Clone, Debug)]
pub(crate) struct ScratchCopy {
    pub(super) purpose: CopyPurpose,
    /// Its server has only a socket in the state directory.
    pub(crate) instance: ServerInstance,
    /// The node's own server.
    pub(super) node: ServerInstance,
    /// The name of its directory in a tablespace.
    pub(super) subdirectory: String,
}

/// The copy is not removed as long as this exists.
#[derive(Debug)]
pub(crate) struct CompleteCopy {
    pub(crate) result: RestoredCopy,
    pub(crate) is_installed: bool,
    _held: MutexGuard<'static, ()>,
}

impl ScratchCopy {
    pub(crate) fn new(purpose: CopyPurpose, node: &ServerInstance, state_dir: &Path) -> Self {
        let (name, port) = match purpose {
            CopyPurpose::Restore => ("restore", 1),
            CopyPurpose::Verify => ("verify", 2),
            CopyPurpose::Drill => ("drill", 3),
            CopyPurpose::NewGroup => ("source", 4),
        };
        let instance = ServerInstance {
            data_dir: DataDir::new(node.data_dir.beside(name)),
            port,
            socket_dir: state_dir.to_owned(),
            listen_addresses: String::new(),
            log_path: state_dir.join(format!("{name}.log")),
            ..node.clone()
        };
        Self { purpose, instance, node: node.clone(), subdirectory: format!("pgtandem-{name}") }
    }

    /// Creates its directory in a tablespace.
    pub(super) fn make_tablespace(&self, location: &Path) -> io::Result<PathBuf> {
        let dir = location.join(&self.subdirectory);
        let mut entries = fs::read_dir(location).into_iter().flatten().flatten();
        if self.purpose == CopyPurpose::NewGroup && entries.any(|entry| entry.path() != dir) {
            let why = format!(
                "the backup has a tablespace in {}, which is not empty",
                location.display()
            );
            return Err(io::Error::other(why));
        }
        durable::create_dir(&dir, 0o700, &self.node.owner).map_err(io::Error::other)?;
        Ok(dir)
    }

    /// Moves the relation files of the node's given-up data into the copy, where pgBackRest keeps those that the backup
    /// has too; or else removes them. Blocks on the disk.
    pub(super) fn take_files_of_node(&self, reuses: bool) -> io::Result<()> {
        let (own, old) = (&self.instance.data_dir, &self.node.data_dir);
        postgres::upgrade::empty_tablespaces(old)?;
        if reuses && fs::rename(old.join("base"), own.join("base")).is_ok() {
            durable::copy(&old.join("PG_VERSION"), &own.join("PG_VERSION"), &self.node.owner)?;
        }
        remove_tree(&old.join("base"))
    }

    /// Whether its server can add a tablespace.
    pub(super) fn allow_tablespaces(&self, is_allowed: bool) -> io::Result<()> {
        let dir = self.instance.data_dir.join("pg_tblspc");
        let mode = fs::metadata(&dir)?.permissions().mode();
        let mode = if is_allowed { mode | 0o200 } else { mode & !0o200 };
        fs::set_permissions(dir, fs::Permissions::from_mode(mode))
    }

    /// Syncs the copy, and marks it as the complete result of a task.
    pub(crate) async fn mark(&self, task: String, result: RestoredCopy) -> io::Result<()> {
        let ServerInstance { data_dir, owner, .. } = self.instance.clone();
        let text = serde_json::to_vec(&(task, result))?;
        let write =
            move || storage::sync(&data_dir).and_then(|()| data_dir.write(MARK, &text, &owner));
        disk_in_task(write).await.map(drop).map_err(io::Error::other)
    }

    /// The copy of a task, if it is complete or already installed.
    pub(crate) async fn of_task(&self, task: &str) -> Option<CompleteCopy> {
        let held = MARKED.lock().await;
        let installed = marked(&self.node.data_dir, task);
        let is_installed = installed.is_some();
        let result = installed.or_else(|| marked(&self.instance.data_dir, task))?;
        Some(CompleteCopy { result, is_installed, _held: held })
    }

    /// Ends its programs, also those of an earlier keeper process, and removes its files.
    pub(crate) async fn remove(&self) -> io::Result<()> {
        let dir = &self.instance.data_dir;
        if matches!(self.purpose, CopyPurpose::Restore | CopyPurpose::NewGroup) {
            let _marked = MARKED.lock().await;
            for dir in [dir, &self.node.data_dir].into_iter().filter(|dir| dir.join(MARK).exists())
            {
                durable::remove(&dir.join(MARK)).map_err(io::Error::other)?;
            }
        }
        if !dir.path().exists() {
            return Ok(());
        }
        process::end_tools_on(dir.path(), END_TIMEOUT).await;
        if let Some(server) = Postmaster::adopt(&self.instance).await.map_err(io::Error::other)? {
            let stages =
                [ServerSignal::ImmediateStop, ServerSignal::Kill].map(|it| (it, END_TIMEOUT));
            server.stop(&stages).await.map_err(io::Error::other)?;
        }
        let copy = self.clone();
        disk_in_task(move || copy.remove_files()).await
    }

    fn remove_files(&self) -> io::Result<()> {
        // An incomplete copy may lack that directory.
        drop(self.allow_tablespaces(true));
        let beside = storage::tablespaces(&self.node.data_dir).into_iter();
        let beside = beside.map(|location| location.join(&self.subdirectory));
        let all = storage::tablespaces(&self.instance.data_dir).into_iter().chain(beside);
        all.filter(|dir| dir.ends_with(&self.subdirectory))
            .try_for_each(|dir| remove_tree(&dir))?;
        remove_tree(self.instance.data_dir.path())
    }
}

fn marked(dir: &DataDir, task: &str) -> Option<RestoredCopy> {
    let (by, result): (String, _) = serde_json::from_slice(&fs::read(dir.join(MARK)).ok()?).ok()?;
    (by == task).then_some(result)
}
