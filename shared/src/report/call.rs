//! The messages on the channel `/v1/reports`.

use super::{NodeReport, ReportAnswer};
use crate::api::{ApiError, NodeIdentity};
use crate::goal::Assignment;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A report, with what `POST /v1/nodes/{id}/report` has in its URL and its headers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReportCall<Identity = NodeIdentity, Report = Box<NodeReport>> {
    /// The node and its secret.
    pub identity: Identity,
    /// How long the leader may hold the report.
    pub wait_ms: u64,
    /// Marks a copy: a follower holds it for so long, and neither forwards nor answers it.
    pub follower_ms: Option<u64>,
    /// The tag of the assignment that the caller has.
    pub known: Option<u64>,
    /// The report.
    pub report: Report,
}

/// The answer to a [`ReportCall`].
pub type ReportOutcome = Result<ShortAnswer, FailedReport>;
/// An answer that does not repeat a known assignment.
pub type ShortAnswer = ReportAnswer<TaggedAssignment>;

/// An assignment, or a reference to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaggedAssignment {
    /// Random, and new at each change. A revision is not enough, since reports change assignments too.
    pub tag: u64,
    /// `None` if the call has named this tag.
    pub whole: Option<Arc<Assignment>>,
}

/// An error, as an HTTP answer would have it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FailedReport {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub error: ApiError,
}
