//! What `setup` has done on this host: which files and services are its own, and how far the node has come.

mod stored;

use super::plan::facts::{HostService, HostStage};
use super::unusable;
use crate::failure::CommandFailure;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
pub use stored::EarlierRecord;

const FILE: &str = "etc/pgtandem/applied.json";
const LONGEST_TRIAL: std::time::Duration = std::time::Duration::from_hours(1);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedRecord {
    #[serde(skip_deserializing)]
    format: stored::AppliedFormat,
    /// This host, as the file has named it.
    pub host: String,
    /// The hashes of the contents that were written. A file with another one was changed by the operator.
    contents: BTreeSet<String>,
    /// The services that were enabled.
    pub services: BTreeSet<HostService>,
    /// Those that have not read their newest file.
    pub outdated: BTreeSet<HostService>,
    /// The files with which a service has worked, until it has started with the new ones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub former_files: BTreeMap<HostService, BTreeMap<PathBuf, String>>,
    pub stage: HostStage,
    #[serde(flatten)]
    pub earlier: EarlierRecord,
    /// The unit of the Patroni that this host was taken over from.
    pub patroni_unit: Option<String>,
    /// The variables that have configured it, which `patronictl` needs too.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub patroni_variables: BTreeMap<String, String>,
    /// The unit of the vip-manager that has ended with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address_unit: Option<String>,
    /// Patroni's `synchronous_mode`, while `setup undo` has turned it off.
    pub synchronous_mode: Option<String>,
}

impl AppliedRecord {
    pub fn read(root: &Path) -> Result<Self, CommandFailure> {
        let path = root.join(FILE);
        match content(&path)?.trim() {
            "" => Ok(Self::default()),
            text => stored::open(text).map_err(|error| {
                unusable(format!("cannot use {}: {error}; delete it", path.display()))
            }),
        }
    }

    pub fn write(&self, root: &Path) -> Result<(), CommandFailure> {
        let (path, text) = (root.join(FILE), serde_json::to_vec_pretty(self)?);
        std::fs::create_dir_all(postgres::durable::parent(&path))
            .and_then(|()| crate::user_file::replace(&path, &text, 0o600))
            .map_err(|error| unusable(format!("cannot write {}: {error}", path.display())))
    }

    /// Forgets the former files that an interrupted run has left long ago. A failure now has another cause.
    pub fn end_old_trials(&mut self) {
        let written = Path::new("/").join(FILE).metadata().and_then(|file| file.modified());
        if written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LONGEST_TRIAL)) {
            self.former_files.retain(|service, _| self.outdated.contains(service));
        }
    }

    /// Records that a service is about to start with its newest file.
    pub fn write_start_of(&mut self, unit: HostService) -> Result<(), CommandFailure> {
        self.services.insert(unit);
        self.outdated.remove(&unit);
        self.write(Path::new("/"))
    }

    pub fn add_content(&mut self, text: &str) {
        self.contents.insert(hash(text));
    }

    pub fn has_content(&self, text: &str) -> bool {
        self.contents.contains(&hash(text))
    }
}

/// Empty if the file is missing.
pub fn content(path: &Path) -> Result<String, CommandFailure> {
    match program::input::read(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(unusable(format!("cannot read {}: {error}", path.display())))
        }
        read => Ok(program::input::text(&read.unwrap_or_default()).into_owned()),
    }
}

fn hash(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}
