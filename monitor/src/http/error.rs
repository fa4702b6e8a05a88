//! Errors as HTTP answers. The status follows from the exit code of the operator's command and the reason.

use crate::error::store_failed;
use crate::group::ReportRefused;
use crate::store::StoreError;
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use shared::api::{ApiError, ErrorReason};
use shared::report::FailedReport;

/// An error as an HTTP answer.
#[derive(Debug)]
pub(super) struct HttpFailure {
    status: StatusCode,
    error: ApiError,
}

impl HttpFailure {
    pub(super) fn new(status: StatusCode, reason: ErrorReason, message: &str) -> Self {
        Self { status, error: ApiError::new(reason, message) }
    }

    /// An invalid value.
    pub(super) fn bad_value(message: &str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, ErrorReason::BadValue, message)
    }

    /// Why a keeper was rejected, if an operator has to act. `None` if an operator has dropped or replaced the node,
    /// or if the keeper may be accepted later.
    pub(super) fn rejection(&self) -> Option<&str> {
        let is_intended =
            self.error.is(ErrorReason::Dropped) || self.error.is(ErrorReason::Duplicate);
        let needs_operator = self.error.code <= 3 || self.error.is(ErrorReason::NotReplaceable);
        (needs_operator && !is_intended).then_some(self.error.message.as_str())
    }

    /// A missing or wrong secret or token.
    pub(super) fn unauthorized(reason: ErrorReason, message: &str) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, reason, message)
    }
}

impl IntoResponse for HttpFailure {
    fn into_response(self) -> Response {
        (self.status, Json(self.error)).into_response()
    }
}

impl From<ApiError> for HttpFailure {
    fn from(error: ApiError) -> Self {
        let status = match (error.code, error.reason.as_str()) {
            (1, reason) if reason.starts_with("unknown_") => StatusCode::NOT_FOUND,
            (1 | 2, _) => StatusCode::BAD_REQUEST,
            (_, "bad_token" | "bad_secret" | "login_required" | "expired_token") => {
                StatusCode::UNAUTHORIZED
            }
            (_, "forbidden" | "https_required") => StatusCode::FORBIDDEN,
            (3, "dropped") => StatusCode::GONE,
            // With these, another URL of this monitor would give the same answer.
            (3, _) | (6, "quarantine" | "not_replaceable") => StatusCode::CONFLICT,
            (5, _) => StatusCode::GATEWAY_TIMEOUT,
            (6, "busy" | "changed_meanwhile" | "no_catalogue") => StatusCode::TOO_MANY_REQUESTS,
            (4 | 6, _) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { status, error }
    }
}

impl From<HttpFailure> for FailedReport {
    fn from(HttpFailure { status, error }: HttpFailure) -> Self {
        Self { status: status.as_u16(), error }
    }
}

impl From<FailedReport> for HttpFailure {
    fn from(FailedReport { status, error }: FailedReport) -> Self {
        Self { status: StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY), error }
    }
}

impl From<StoreError> for HttpFailure {
    fn from(error: StoreError) -> Self {
        store_failed(&error).into()
    }
}

impl From<ReportRefused> for HttpFailure {
    fn from(refused: ReportRefused) -> Self {
        let reason = match refused {
            ReportRefused::Secret => ErrorReason::BadSecret,
            ReportRefused::Dropped => ErrorReason::Dropped,
            ReportRefused::Unknown => ErrorReason::NeverKnown,
            ReportRefused::Quarantine => ErrorReason::NotInQuarantine,
            ReportRefused::Duplicate => ErrorReason::Duplicate,
            ReportRefused::NotLeader => ErrorReason::NotLeader,
        };
        ApiError::new(reason, refused.to_string()).into()
    }
}

/// The answer for an unknown path.
pub(super) async fn no_such_path() -> HttpFailure {
    let message = "there is no such path; GET /v1/openapi.json lists them";
    ApiError::new(ErrorReason::UnknownPath, message).into()
}

/// The answer for a method that the path does not have.
pub(super) async fn no_such_method() -> HttpFailure {
    let message = "this path does not take this method; GET /v1/openapi.json lists them";
    HttpFailure::new(StatusCode::METHOD_NOT_ALLOWED, ErrorReason::UnknownMethod, message)
}
