//! Interprets an HTTP answer: a value, the monitor's error, or something else.

use crate::error::ClientError;
use reqwest::StatusCode;
use serde::de::DeserializeOwned;
use shared::api::{ApiError, ErrorReason};

/// An unparsed answer.
#[derive(Debug)]
pub(crate) struct RawAnswer {
    pub(crate) url: String,
    pub(crate) status: StatusCode,
    pub(crate) body: Vec<u8>,
}

impl RawAnswer {
    /// The value of a successful answer.
    pub(crate) fn json<T: DeserializeOwned>(self) -> Result<T, ClientError> {
        if self.status.is_success() { self.json_whatever_the_status() } else { Err(self.error()) }
    }

    /// The value if the body contains one, whatever the status; otherwise the error of the status.
    pub(crate) fn json_whatever_the_status<T: DeserializeOwned>(self) -> Result<T, ClientError> {
        match serde_json::from_slice(&self.body) {
            Ok(value) => Ok(value),
            Err(error) if self.status.is_success() => {
                Err(self.protocol(&format!("unexpected JSON: {error}")))
            }
            Err(_) => Err(self.error()),
        }
    }

    /// Checks an answer without a body.
    pub(crate) fn nothing(self) -> Result<(), ClientError> {
        if self.status.is_success() { Ok(()) } else { Err(self.error()) }
    }

    /// Turns status 410 into [`ClientError::Dropped`], but only if the body is an error of the monitor: another web
    /// server must not make a node leave.
    pub(crate) fn dropped_if_gone(self) -> Result<Self, ClientError> {
        if self.status == StatusCode::GONE && self.api_error().is_some() {
            return Err(ClientError::Dropped);
        }
        Ok(self)
    }

    /// Whether another URL should be tried: this one leads to a monitor that is not ready, or to another server.
    pub(crate) fn may_be_better_elsewhere(&self) -> bool {
        match self.status {
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::BAD_GATEWAY => true,
            status if status.is_success() => false,
            _ => match self.api_error().or_else(|| self.stand_in()) {
                Some(error) => error.is(ErrorReason::HttpsRequired),
                None => true,
            },
        }
    }

    fn api_error(&self) -> Option<ApiError> {
        serde_json::from_slice(&self.body).ok()
    }

    /// The error of an unsuccessful answer.
    pub(crate) fn error(self) -> ClientError {
        match self.api_error().or_else(|| self.stand_in()) {
            Some(error) => ClientError::Api { status: self.status.as_u16(), error },
            None => self.protocol("the error is not in the monitor's format"),
        }
    }

    /// The error for statuses that need no body, whichever server sent them.
    fn stand_in(&self) -> Option<ApiError> {
        let (code, reason, message) = match self.status.as_u16() {
            401 | 403 => (3, "forbidden", "the monitor does not allow this"),
            429 => (6, "busy", "the monitor is busy: try again"),
            502 | 503 => (4, "unavailable", "the monitor is not ready to serve requests"),
            504 => (5, "timeout", "the monitor did not answer in time"),
            _ => return None,
        };
        let (reason, message) = (reason.to_owned(), format!("{message} ({})", self.url));
        Some(ApiError { code, reason, message, nodes: Vec::new() })
    }

    fn protocol(self, why: &str) -> ClientError {
        ClientError::Protocol { url: self.url, why: format!("status {}, {why}", self.status) }
    }
}
