//! Synchronizes a diverged cluster with another one by `pg_rewind`.
//!
//! What must hold: the target is stopped, and it must not be started after an incomplete rewind. `pg_rewind` compares
//! timelines by their IDs: if two clusters use the same ID, it finds no difference (which is why IDs are reserved,
//! rule 8). In PostgreSQL 15 it reads the source's timeline from the control file, which changes only at the first
//! checkpoint after a promotion. Before that, it wrongly reports that no rewind is required, so the caller must run a
//! checkpoint on the source first ([`crate::session::PostgresSession::checkpoint_timeline`]). It replaces the
//! target's configuration by the source's. Not here: whether a rewind is the right step.

mod early_wal;
mod forks;

pub use early_wal::EarlyWal;
pub use forks::end_at_forks;

use crate::conninfo::CopySource;
use crate::control::ControlData;
use crate::instance::ServerInstance;
use crate::programs::PostgresProgram;
use crate::run;
use crate::transfer::{RunningTransfer, TransferError, TransferProgress, parse_progress};
use shared::lsn::Lsn;
use std::time::Duration;
use tokio::sync::watch;

/// The result of a successful rewind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewindResult {
    /// The target was changed.
    Changed,
    /// `no rewind required`: the target's log is part of the source's history.
    NotRequired,
}

/// Why a rewind failed.
#[derive(Debug, thiserror::Error)]
pub enum RewindError {
    /// The servers have no common history, or are different clusters.
    #[error("the clusters have no common history: {0}")]
    NoCommonAncestor(String),
    /// The target no longer has its WAL back to the fork.
    #[error("write-ahead log that the rewind needs is missing: {0}")]
    MissingWal(String),
    /// The same, for a known cause: PostgreSQL keeps WAL only back to its last checkpoint.
    #[error(
        "a checkpoint after the fork is why write-ahead log that the rewind needs is missing: {0}"
    )]
    CheckpointAfterFork(String),
    /// Any other error.
    #[error(transparent)]
    Other(#[from] TransferError),
}

impl RewindError {
    /// Names the cause of missing WAL, if the position of the target's last checkpoint shows it. With an archive it does
    /// not, since that should have what a checkpoint removes.
    #[must_use]
    pub fn with_cause(self, checkpoint: Lsn) -> Self {
        let is_cause = |output: &str| {
            !output.contains(NOT_RESTORED) && fork_in(output).is_some_and(|at| at <= checkpoint)
        };
        match self {
            Self::MissingWal(output) if is_cause(&output) => Self::CheckpointAfterFork(output),
            Self::NoCommonAncestor(_)
            | Self::MissingWal(_)
            | Self::CheckpointAfterFork(_)
            | Self::Other(_) => self,
        }
    }
}

/// A running rewind; dropping it kills it.
#[derive(Debug)]
pub struct RunningRewind {
    transfer: RunningTransfer,
}

/// The options for a rewind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RewindOptions {
    /// Restores missing WAL of the target with its `restore_command`.
    pub restore_target_wal: bool,
}

/// Before PostgreSQL 16, `pg_rewind` reads the log of its target only on the timeline of the last checkpoint.
pub fn can_read_target(major: u32, target: &ControlData) -> bool {
    major >= 16 || target.min_recovery_timeline <= Some(target.timeline)
}

/// Starts a rewind of the instance to `source`, a running primary; `dbname` is the database to connect to. The result
/// is durable only after [`crate::durable::sync_file_system`].
pub fn start(
    instance: &ServerInstance,
    source: &CopySource,
    dbname: &str,
    options: RewindOptions,
) -> Result<RunningRewind, RewindError> {
    let mut command = run::command(instance, PostgresProgram::PgRewind);
    command.arg("--target-pgdata").arg(instance.data_dir.path());
    command.arg("--source-server");
    command.arg(source.conninfo(crate::session::COPY_APPLICATION_NAME, &[("dbname", dbname)]));
    // The caller syncs the whole file system before the cluster is started.
    command.args(["--progress", "--no-sync"]);
    if options.restore_target_wal {
        command.arg("--restore-target-wal");
    }
    Ok(RunningRewind {
        transfer: RunningTransfer::start(
            command,
            PostgresProgram::PgRewind.name(),
            parse_progress,
        )?,
    })
}

impl RunningRewind {
    /// The progress of the rewind.
    pub fn progress(&self) -> watch::Receiver<TransferProgress> {
        self.transfer.progress()
    }

    /// Waits for the end of the rewind.
    pub async fn wait(&mut self) -> Result<RewindResult, RewindError> {
        match self.transfer.wait().await {
            Ok(output) if output.contains("no rewind required") => Ok(RewindResult::NotRequired),
            Ok(_) => Ok(RewindResult::Changed),
            Err(TransferError::Failed { output, .. }) if is_no_ancestor(&output) => {
                Err(RewindError::NoCommonAncestor(output))
            }
            Err(TransferError::Failed { output, .. }) if is_missing_wal(&output) => {
                Err(RewindError::MissingWal(output))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Cancels the rewind.
    pub async fn cancel(&mut self, max_wait: Duration) {
        self.transfer.cancel(max_wait).await;
    }
}

/// Messages of `pg_rewind.c` and `timeline.c`, the same in 15 to 18.
fn is_no_ancestor(output: &str) -> bool {
    output.contains("could not find common ancestor")
        || output.contains("clusters are from different systems")
}

fn fork_in(output: &str) -> Option<Lsn> {
    output.split_once("servers diverged at WAL location ")?.1.split(' ').next()?.parse().ok()
}

/// What `pg_rewind` says of a file that it does not get from the archive.
const NOT_RESTORED: &str = "could not restore file";

/// Messages of `parsexlog.c`.
fn is_missing_wal(output: &str) -> bool {
    output.contains("could not find previous WAL record")
        || output.contains("could not read WAL record")
        || (output.contains("could not open file") && output.contains("pg_wal/"))
        || output.contains(NOT_RESTORED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_checkpoint_after_the_fork_explains_missing_wal() {
        let output = "pg_rewind: servers diverged at WAL location 0/258 on timeline 5";
        let cause = |checkpoint| RewindError::MissingWal(output.into()).with_cause(Lsn(checkpoint));
        assert!(matches!(cause(0x258), RewindError::CheckpointAfterFork(_)));
        assert!(matches!(cause(0x250), RewindError::MissingWal(_)));
        let of_archive = RewindError::MissingWal(format!("{output}; could not restore file"));
        assert!(matches!(of_archive.with_cause(Lsn(0x258)), RewindError::MissingWal(_)));
    }
}
