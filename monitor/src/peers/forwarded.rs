//! A report on its way from a follower to the leader, which during an upgrade is of the release before.

use serde::Serialize;
use shared::report::{NodeReport, ReportCall};

/// A leader of 0.5.0 takes a keeper without these fields for an older one: it would end its cascade, or its replay in a
/// standby cluster.
#[derive(Serialize)]
pub(super) struct ForwardedReport {
    #[serde(flatten)]
    report: Box<NodeReport>,
    cascades: bool,
    follows_archives: bool,
}

pub(super) fn forwarded(
    call: ReportCall,
) -> ReportCall<shared::api::NodeIdentity, ForwardedReport> {
    let ReportCall { identity, wait_ms, follower_ms, known, report } = call;
    let report = ForwardedReport { report, cascades: true, follows_archives: true };
    ReportCall { identity, wait_ms, follower_ms, known, report }
}
