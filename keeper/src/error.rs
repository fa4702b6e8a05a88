//! The error of all work on the node.

use crate::state::file::StateError;
use postgres::config::ManagedFileError;
use postgres::durable::DurableError;
use postgres::hba::HbaError;
use postgres::instance::InstanceError;
use postgres::layout::LayoutError;
use postgres::postmaster::PostmasterError;
use postgres::session::SessionError;
use postgres::timelines::TimelinesError;
use std::path::PathBuf;

/// Why a step failed. The next plan starts from the state that is found then.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    Postmaster(#[from] PostmasterError),
    #[error(transparent)]
    Instance(#[from] InstanceError),
    #[error(transparent)]
    Config(#[from] ManagedFileError),
    /// The configuration outside the data directory cannot be moved into it.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    #[error(transparent)]
    Hba(#[from] HbaError),
    /// Another file cannot be written.
    #[error(transparent)]
    Durable(#[from] DurableError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Timelines(#[from] TimelinesError),
    #[error(transparent)]
    Control(#[from] postgres::control::ControlError),
    #[error(transparent)]
    Upgrade(#[from] postgres::upgrade::UpgradeError),
    /// A condition for the step is not met.
    #[error("{0}")]
    NotSo(String),
    /// A disk has too little space; the step is retried.
    #[error(
        "{what} needs {} MB in {}, and {} MB are free: free some space, and it starts by itself",
        need >> 20,
        path.display(),
        free >> 20
    )]
    NoSpace {
        /// What needs the space.
        what: String,
        path: PathBuf,
        /// In bytes.
        need: u64,
        /// In bytes.
        free: u64,
    },
    /// The step is not finished; it is continued immediately.
    #[error("waiting for {0}")]
    NotYet(&'static str),
}

impl StepError {
    /// The error with its causes.
    pub fn in_full(&self) -> String {
        program::causes::in_full(self)
    }
}
