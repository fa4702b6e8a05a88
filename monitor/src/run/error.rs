//! Why the monitor cannot run, with the exit codes.

use crate::config::MonitorConfig;
use crate::lock::LockError;
use crate::peers::ExcludedMonitor;
use crate::store::StoreError;
use net::TlsError;
use postgres::embedded::EmbeddedError;
use shared::api::ApiError;
use std::io;
use std::path::PathBuf;

/// Why the monitor cannot run.
#[derive(Debug, thiserror::Error)]
pub enum MonitorRunError {
    /// An error with the data directory.
    #[error("cannot use data directory {}: {why}", dir.display())]
    DataDir {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        why: String,
    },
    /// Another monitor uses the data directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The monitor cannot listen on its address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// An error with the programs of PostgreSQL, or with their user.
    #[error("{0}")]
    Programs(String),
    /// An error with the embedded PostgreSQL.
    #[error("cannot run the monitor's own PostgreSQL: {0}")]
    Embedded(#[from] EmbeddedError),
    /// An error with the schema or the stored records.
    #[error("{source}{}", cause(.source))]
    Store {
        /// The cause.
        #[from]
        source: StoreError,
    },
    /// An error with signals or the HTTP server.
    #[error("{0}")]
    System(#[from] io::Error),
    /// An internal error.
    #[error("a task stopped unexpectedly: see the log")]
    Broken,
    /// The operator's certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The leader has rejected this monitor.
    #[error("cannot join the monitor at {url}: {error}")]
    Join {
        /// The URL from `--join`.
        url: String,
        /// The answer.
        error: ApiError,
    },
    /// The other monitors continue without this one.
    #[error(transparent)]
    Excluded(#[from] ExcludedMonitor),
    /// Monitors with and without `--shared-database` would both decide.
    #[error(
        "another monitor uses this database: start all of them with --shared-database, the running one first"
    )]
    DatabaseInUse,
}

pub(super) fn cause(error: &StoreError) -> String {
    std::error::Error::source(error).map_or_default(|source| format!(": {source}"))
}

impl MonitorRunError {
    pub(super) fn data_dir(config: &MonitorConfig, why: impl std::fmt::Display) -> Self {
        Self::DataDir { dir: config.data_dir.clone(), why: why.to_string() }
    }

    /// The exit code.
    pub fn code(&self) -> u8 {
        match self {
            Self::DataDir { .. }
            | Self::Lock(_)
            | Self::Listen { .. }
            | Self::Programs(_)
            | Self::DatabaseInUse
            | Self::Tls(_) => 2,
            Self::Join { error, .. } => error.code,
            Self::Store { source: StoreError::Newer(_) } | Self::Excluded(_) => 3,
            Self::Embedded(_) | Self::Store { .. } => 7,
            Self::System(_) | Self::Broken => 8,
        }
    }

    /// The code for programs.
    pub fn reason(&self) -> &str {
        match self {
            Self::DataDir { .. } => "data_directory",
            Self::Lock(_) | Self::DatabaseInUse => "in_use",
            Self::Join { error, .. } => &error.reason,
            Self::Excluded(ExcludedMonitor::Removed) => "removed",
            Self::Excluded(ExcludedMonitor::Copy) => "copy",
            Self::Listen { .. } => "port_in_use",
            Self::Programs(_) => "missing_programs",
            Self::Tls(_) => "certificate",
            Self::Embedded(_) => "postgres",
            Self::Store { source: StoreError::Newer(_) } => "newer_schema",
            Self::Store { .. } => "store",
            Self::System(_) | Self::Broken => "internal",
        }
    }
}
