//! A copy of a running primary or standby by `pg_basebackup`.
//!
//! What must hold: it never uses the `application_name` of a member. The flush position of a walsender that sends a
//! copy stays NULL, which would block every change of the sync spec (docs/internals/postgres-facts.md, section 6). Not
//! here: files that must be written into the copy before its start, such as `standby.signal`.

use crate::conninfo::CopySource;
use crate::durable::{self, DurableError};
use crate::instance::{ServerInstance, blocking};
use crate::programs::PostgresProgram;
use crate::run;
use crate::session::COPY_APPLICATION_NAME;
use crate::session::primary::OutsideTablespace;
use crate::storage::STAGED;
use crate::transfer::{RunningTransfer, TransferError, parse_progress};
use std::path::PathBuf;
use tokio::process::Command;

/// Distinguishes a clone from a backup of the operator.
pub const CLONE_LABEL: &str = "pgtandem clone";

/// The options for a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupOptions {
    /// The transfer limit per second, such as `100M`.
    pub max_rate: Option<String>,
    /// The source compresses the data files. The limit applies to the result.
    pub compresses: bool,
    /// An existing slot of the source that keeps the WAL. Without it, a temporary slot is used.
    pub slot: Option<String>,
    /// The WAL directory if it is outside the data directory; must be empty.
    pub wal_dir: Option<PathBuf>,
    /// The tablespaces of the source. The copy has them in the same places, which must be empty.
    pub tablespaces: Vec<OutsideTablespace>,
    /// The copy uses the subdirectory [`STAGED`] of these places instead.
    pub is_staged: bool,
}

/// Why a copy cannot start.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The target directory cannot be created.
    #[error(transparent)]
    Durable(#[from] DurableError),
    /// The program cannot be run, or failed.
    #[error(transparent)]
    Transfer(#[from] TransferError),
}

/// Starts a copy of `source` into the instance's data directory, which must be missing or empty. An incomplete copy
/// must not be started. A complete one is durable only after [`crate::durable::sync_file_system`].
pub async fn start(
    instance: &ServerInstance,
    source: &CopySource,
    options: &BackupOptions,
) -> Result<RunningTransfer, BackupError> {
    let this = instance.clone();
    let spaces = options.tablespaces.iter().map(|space| &space.location);
    let elsewhere: Vec<_> = options.wal_dir.iter().chain(spaces).cloned().collect();
    blocking(move || {
        this.data_dir.create(&this.owner)?;
        for dir in &elsewhere {
            durable::create_dir(dir, 0o700, &this.owner)?;
        }
        Ok(())
    })
    .await?;
    let command = command(instance, &source.conninfo(COPY_APPLICATION_NAME, &[]), options);
    Ok(RunningTransfer::start(command, PostgresProgram::PgBasebackup.name(), parse_progress)?)
}

/// The call of `pg_basebackup`. The target directories exist and are empty.
pub fn command(instance: &ServerInstance, conninfo: &str, options: &BackupOptions) -> Command {
    let mut command = run::command(instance, PostgresProgram::PgBasebackup);
    command.arg("-D").arg(instance.data_dir.path());
    command.arg("--dbname").arg(conninfo);
    command.args(["--wal-method=stream", "--checkpoint=fast", "--progress", "--verbose"]);
    command.args(["--label", CLONE_LABEL]);
    // The caller syncs the whole file system before the cluster is started.
    command.args(["--no-password", "--no-sync"]);
    if let Some(slot) = &options.slot {
        command.args(["--slot", slot]);
    }
    if let Some(rate) = &options.max_rate {
        command.args(["--max-rate", rate]);
    }
    if options.compresses {
        // The only method that each build of PostgreSQL has.
        command.arg("--compress=server-gzip:1");
    }
    if let Some(dir) = &options.wal_dir {
        command.arg("--waldir").arg(if options.is_staged { dir.join(STAGED) } else { dir.clone() });
    }
    if options.is_staged {
        for space in &options.tablespaces {
            let place = space.location.to_string_lossy().replace('=', "\\=");
            command.arg(format!("--tablespace-mapping={place}={place}/{STAGED}"));
        }
    }
    command
}
