//! Errors of requests to the monitor.

use shared::api::ApiError;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// No URL of the monitor gave an answer.
    #[error("cannot reach the monitor ({why})")]
    Unreachable {
        /// The URLs that were tried, in this order.
        tried: Vec<String>,
        /// The error for each URL.
        why: String,
        /// Whether a monitor may still have received the request.
        maybe_delivered: bool,
    },
    /// The monitor answered with an error.
    #[error("{error}")]
    Api {
        /// The HTTP status.
        status: u16,
        /// The monitor's error.
        error: ApiError,
    },
    /// This node has been dropped from its formation (status 410 of a report or a join).
    #[error("the node has been dropped from its cluster")]
    Dropped,
    /// The answer does not come from a monitor.
    #[error("{url} did not answer like a monitor: {why}")]
    Protocol {
        /// The URL.
        url: String,
        /// The error in the answer.
        why: String,
    },
    /// The given token is incomplete.
    #[error("{0}")]
    BadToken(String),
    /// The client cannot be set up, or the request cannot be created.
    #[error("cannot prepare the request: {0}")]
    Setup(String),
}

impl ClientError {
    /// The error as commands print it; its code is the exit code.
    pub fn to_api_error(&self) -> ApiError {
        let (code, reason) = match self {
            Self::Api { error, .. } => return error.clone(),
            Self::Dropped => (3, "dropped"),
            Self::Unreachable { .. } => (4, "monitor_unreachable"),
            Self::Protocol { .. } => (8, "protocol"),
            Self::BadToken(_) => (1, "bad_value"),
            Self::Setup(_) => (8, "setup"),
        };
        let (reason, message) = (reason.to_owned(), self.to_string());
        ApiError { code, reason, message, nodes: Vec::new() }
    }
}
