//! The errors with which any part of the monitor may answer a request.

use crate::store::StoreError;
use shared::api::{ApiError, ErrorReason};

/// Temporarily unavailable.
pub fn unavailable(message: &str) -> ApiError {
    ApiError::new(ErrorReason::Unavailable, message)
}

/// The database is unavailable; whether the request was stored is not known.
pub fn store_unavailable() -> ApiError {
    let message = "the monitor's database is unavailable; try again, with the same Idempotency-Key";
    ApiError::new(ErrorReason::StoreUnavailable, message)
}

/// Another monitor leads, or none; a request that was in progress may have been stored.
pub fn not_leader() -> ApiError {
    let message =
        "the leader of the monitors has changed; try again, with the same Idempotency-Key";
    ApiError::new(ErrorReason::NotLeader, message)
}

/// An internal error.
pub fn internal(message: &str) -> ApiError {
    ApiError::new(ErrorReason::Internal, message)
}

/// The answer for a failed call of the store.
pub fn store_failed(error: &StoreError) -> ApiError {
    if matches!(error, StoreError::NotLeader) {
        return not_leader();
    }
    if error.is_unavailable() {
        return store_unavailable();
    }
    let cause = std::error::Error::source(error).map_or_default(ToString::to_string);
    tracing::error!("{error}: {cause}");
    internal(&error.to_string())
}
