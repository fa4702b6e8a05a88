//! The JSON files in the state directory.

use postgres::durable;
use postgres::owner::SystemUser;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The content is damaged or from a newer version.
    #[error(
        "cannot use {}: {source}; if a newer keeper wrote it, start that one again; if it is damaged, move it away to join as a new node",
        path.display()
    )]
    Damaged { path: PathBuf, source: serde_json::Error },
    #[error("cannot write the keeper's state: {0}")]
    Write(#[from] durable::DurableError),
    #[error("cannot write the keeper's state: {0}")]
    Json(#[from] serde_json::Error),
    /// Another keeper uses the directory.
    #[error("another keeper is running on {}", .0.display())]
    Locked(PathBuf),
}

/// Replaces a file atomically and syncs it. Blocks on the disk.
pub(crate) fn save_json(
    path: &Path,
    value: &impl Serialize,
    owner: &SystemUser,
) -> Result<(), StateError> {
    let text = serde_json::to_vec_pretty(value)?;
    durable::write(path, &text, 0o600, owner)?;
    Ok(())
}

/// The content of a file; the default if it does not exist.
pub(crate) fn load_json<T: DeserializeOwned + Default>(path: &Path) -> Result<T, StateError> {
    match fs::read(path) {
        Ok(text) => serde_json::from_slice(&text)
            .map_err(|source| StateError::Damaged { path: path.to_owned(), source }),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        Err(source) => Err(StateError::Read { path: path.to_owned(), source }),
    }
}
