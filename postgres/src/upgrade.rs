//! The files and programs of a major upgrade (docs/internals/postgres-facts.md, "Major upgrades"). The new data
//! directory is made beside the old one, and shares its relation files by hard links.
//!
//! What must hold: only one of the two directories is ever started for writes. Until [`UpgradeDirs::begin_switch`], the
//! new one can be discarded at any point, also after a crash; from then on the switch can only be completed.

mod conversion;
mod output;
pub mod package;
mod rehearsal;
mod switch;

pub use conversion::{ClusterConversion, check_configuration};
pub use output::run_shown;
pub use rehearsal::SchemaSource;

use crate::datadir::DataDir;
use crate::durable::remove_tree;
use crate::owner::SystemUser;
use crate::{durable, process, storage};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// In the data directory, where the other nodes can read it through the server.
pub const PACKAGE: &str = "pgtandem.package";

/// In the new directory, once it is complete.
const READY: &str = "pgtandem.ready";

/// The same file after the decision.
const SWITCHING: &str = "pgtandem.switching";

/// How long a server may take for an immediate stop.
const STOP_LIMIT: Duration = Duration::from_secs(6);

/// Receives the present step, for the operator.
pub type ShowStep<'a> = &'a (dyn Fn(&str) + Sync);

/// Why a part of an upgrade has failed.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// A file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The same for a durable file.
    #[error(transparent)]
    Durable(#[from] durable::DurableError),
    /// A program has failed.
    #[error(transparent)]
    Program(#[from] crate::run::ProgramError),
    /// A control file cannot be read.
    #[error(transparent)]
    Control(#[from] crate::control::ControlError),
    /// The server of the rehearsal cannot run.
    #[error(transparent)]
    Postmaster(#[from] crate::postmaster::PostmasterError),
    /// A statement has failed.
    #[error(transparent)]
    Session(#[from] crate::session::SessionError),
    /// The cause in words, with its remedy.
    #[error("{0}")]
    Obstacle(String),
}

/// The directories of a node's upgrade.
#[derive(Clone, Debug)]
pub struct UpgradeDirs {
    /// The data directory, without symbolic links.
    pub data: DataDir,
    /// The data of the new version, until the switch.
    pub new: DataDir,
    /// The data of the old version, after the switch.
    former: DataDir,
    /// The two clusters of a rehearsal.
    scratch: PathBuf,
    /// The working directory of the programs, with the socket of their servers. Only the owner can enter it.
    pub work: PathBuf,
    owner: SystemUser,
}

impl UpgradeDirs {
    /// Blocks on the disk.
    pub fn new(data_dir: &DataDir, state_dir: &Path, owner: &SystemUser) -> Self {
        let path = data_dir.place();
        let beside = |what| crate::datadir::beside(&path, what);
        Self {
            new: DataDir::new(beside("upgrade")),
            former: DataDir::new(beside("former")),
            scratch: beside("rehearsal"),
            work: fs::canonicalize(state_dir)
                .unwrap_or_else(|_| state_dir.to_owned())
                .join("upgrade"),
            data: DataDir::new(path),
            owner: owner.clone(),
        }
    }

    fn scratch_dirs(&self) -> [DataDir; 2] {
        ["old", "new"].map(|name| DataDir::new(self.scratch.join(name)))
    }

    /// Ends pg_upgrade and its servers, also those of an earlier keeper process, and makes the old data usable again.
    pub async fn end_programs(&self) -> Result<(), UpgradeError> {
        if !self.work.exists() {
            return Ok(());
        }
        let mut have_ended = process::kill_programs_in(&self.work).await;
        for dir in self.scratch_dirs().iter().chain([&self.new, &self.data]) {
            have_ended &=
                process::stop_server_with(dir.path(), conversion::OWN_SERVER, STOP_LIMIT).await;
        }
        if !have_ended {
            return Err(UpgradeError::Obstacle("a process of pg_upgrade does not end".to_owned()));
        }
        let (control, disabled) =
            (self.data.join("global/pg_control"), self.data.join("global/pg_control.old"));
        if !control.exists() && disabled.exists() && self.new.path().exists() {
            fs::rename(disabled, control)?;
            durable::sync_dir(&self.data.join("global"))?;
        }
        Ok(())
    }

    /// Deletes a rehearsal, and new data that have never started. Their programs must have ended. Blocks on the disk.
    pub fn discard(&self) -> io::Result<()> {
        if self.is_switching() {
            return Ok(());
        }
        if self.new.join(READY).exists() {
            durable::remove(&self.new.join(READY)).map_err(io::Error::other)?;
        }
        self.remove_other_version(&self.new)?;
        remove_tree(&self.scratch)?;
        remove_tree(&self.work)
    }

    /// Deletes what is left of the old version after a switch. Blocks on the disk.
    pub fn discard_former(&self) -> io::Result<()> {
        remove_tree(&self.data.wal_dir().join(storage::FORMER_WAL))?;
        self.remove_other_version(&self.former)
    }

    fn remove_other_version(&self, dir: &DataDir) -> io::Result<()> {
        if dir.major() != self.data.major() {
            empty_tablespaces(dir)?;
        }
        remove_tree(dir.path())
    }

    /// Syncs the new data, and marks them as complete with this text. Blocks on the disk.
    pub fn mark_ready(&self, text: &[u8]) -> Result<(), UpgradeError> {
        self.new.set_standby(&self.owner)?;
        storage::sync(&self.new)?;
        self.new.write(READY, text, &self.owner)?;
        Ok(())
    }

    /// The text of complete new data. Blocks on the disk.
    pub fn ready(&self) -> Option<Vec<u8>> {
        fs::read(self.new.join(READY)).ok()
    }
}

/// The directory of a major version in a tablespace. Its name also has the catalog version.
fn version_dir(location: &Path, major: u32) -> Option<PathBuf> {
    let prefix = format!("PG_{major}_");
    let mut entries = fs::read_dir(location).ok()?.flatten();
    entries
        .find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|it| it.path())
}

/// Deletes the files that a cluster has in its tablespaces. Blocks on the disk.
pub fn empty_tablespaces(dir: &DataDir) -> io::Result<()> {
    let Some(major) = dir.major() else { return Ok(()) };
    let links = storage::tablespace_links(dir);
    links.iter().filter_map(|link| version_dir(link, major)).try_for_each(|own| remove_tree(&own))
}
