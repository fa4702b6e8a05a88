//! An application that the primary has to create. It has an id and a result like an operation, but blocks no other request.

use super::GroupRecord;
use crate::Now;
use serde::{Deserialize, Serialize};
use shared::api::{OperationOutcome, OperationResult};
use shared::application::ApplicationLogin;

/// An application that is not created yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PendingApplication {
    /// The answer to the request.
    pub accepted: OperationResult,
    /// The part for the primary.
    pub login: ApplicationLogin,
    /// The access rules that follow once that is done.
    pub rules: Vec<String>,
}

impl GroupRecord {
    pub(crate) fn end_application(&mut self, outcome: OperationOutcome, reason: &str, now: Now) {
        if let Some(pending) = self.application.take() {
            self.keep_result(
                OperationResult { outcome, reason: reason.to_owned(), ..pending.accepted },
                now,
            );
        }
    }
}
