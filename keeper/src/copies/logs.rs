//! The log files that a server keeps in its data directory. They show why the node was rebuilt. A copy or a rewind
//! replaces them by those of the source, so they are saved beside the data directory meanwhile.

use postgres::datadir::DataDir;
use postgres::instance::ServerInstance;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// Saves the log files before a rebuild. Files that are already there come from an incomplete attempt and are kept:
/// they are older than what that attempt may have left.
pub(super) async fn keep(instance: &ServerInstance) {
    let aside = place(&instance.data_dir);
    let Some(logs) = directory(instance).await.filter(|logs| logs.is_dir()) else { return };
    if !aside.exists()
        && let Err(error) = fs::rename(&logs, &aside)
    {
        tracing::warn!("cannot keep the log files in {}: {error}", logs.display());
    }
}

/// Restores the saved files into the new data directory.
pub(super) async fn bring_back(to: &ServerInstance, data_dir: &DataDir) {
    let aside = place(data_dir);
    if !aside.exists() {
        return;
    }
    let logs = directory(to).await.unwrap_or_else(|| to.data_dir.join("log"));
    if let Err(error) = replace(&logs, &aside) {
        tracing::warn!("the log files of this node stay in {}: {error}", aside.display());
    }
}

fn replace(logs: &Path, by: &Path) -> io::Result<()> {
    postgres::durable::remove_tree(logs)?;
    fs::rename(by, logs)
}

fn place(data_dir: &DataDir) -> PathBuf {
    data_dir.beside("log")
}

/// The log directory of the server if it is inside the data directory.
async fn directory(instance: &ServerInstance) -> Option<PathBuf> {
    let dir = instance.data_dir.path();
    let path = dir.join(instance.configured("log_directory").await.ok()?);
    let is_below = path != dir && path.starts_with(dir);
    let is_plain = path.components().all(|part| part != Component::ParentDir);
    (is_below && is_plain).then_some(path)
}
