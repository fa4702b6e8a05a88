//! Why a copy or a rewind has failed.

use super::unarchived::UnarchivedError;
use crate::error::StepError;
use crate::restore::RestoreError;
use postgres::control::ControlError;
use postgres::durable::DurableError;
use postgres::rewind::RewindError;
use postgres::timelines::TimelinesError;
use postgres::transfer::TransferError;
use program::causes::in_full;
use shared::history::InvalidHistory;
use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// With the name and the error of each method.
    #[error("{}", .0.join("; "))]
    AllMethods(Vec<String>),
    #[error("the archive has no backups to restore")]
    NoBackups,
    #[error("it made no progress for {0} s and was killed")]
    Stalled(u64),
    /// With the new rate.
    #[error("the link has become much faster")]
    FasterLink(u64),
    #[error("it reported success, and the data directory is empty")]
    Empty,
    #[error("its result is not a cluster: {0}")]
    NoCluster(String),
    #[error("its result was rejected: {0}")]
    Rejected(String),
    #[error("the old data are still needed")]
    OldDataNeeded,
    #[error("the copy was removed")]
    Removed,
    #[error("pg_rewind sees no divergence although there is one")]
    NoDivergence,
    #[error("the new copy in {0} is complete, but cannot be moved into place: {1}")]
    NotMoved(PathBuf, #[source] io::Error),
    #[error("cannot move its WAL to {0}: {1}")]
    WalNotMoved(PathBuf, #[source] io::Error),
    #[error("cannot {0}: {1}")]
    Cannot(&'static str, #[source] io::Error),
    #[error("{}", in_full(.0))]
    Program(#[from] TransferError),
    #[error("{}", in_full(.0))]
    Step(#[from] StepError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Rewind(#[from] RewindError),
    #[error(transparent)]
    Timelines(#[from] TimelinesError),
    #[error(transparent)]
    Unarchived(#[from] UnarchivedError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    History(#[from] InvalidHistory),
    #[error(transparent)]
    Durable(#[from] DurableError),
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}
