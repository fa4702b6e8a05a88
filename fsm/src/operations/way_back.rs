//! `setup undo`: the keepers leave their servers to another manager, one after the other.
//!
//! What must hold: from its beginning on, no role and no sync set changes, since a server without a keeper would not
//! follow. It is stored as a pause, so a monitor of any release begins no election.
//!
//! The primary continues under another manager, which may make its commits asynchronous, so no seal would stop it. Only
//! `resume --force` ends that pause, and not while the primary's PostgreSQL answers without its keeper.

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply};
use crate::group::GroupSnapshot;
use crate::group::record::{AutomationPause, EventNote};
use crate::group::view::ProbeResult;
use crate::node::release::check_irreplaceable;
use crate::replaceable::Replaceability;
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;

const GIVEN_UP: &str = "given up for `setup undo`";

impl GroupSnapshot<'_> {
    /// What to do, if the cluster is on its way back to another manager.
    pub(crate) fn way_back_advice(&self) -> Option<String> {
        let since = self.record.paused.as_ref().filter(|pause| pause.is_way_back)?.since;
        Some(format!(
            "`setup undo` began at {}, so nothing fails over: complete it on each host; or stay with pgtandem by `pgtandem resume --force`, but only if the primary still has its keeper or is off for good",
            since.format("%Y-%m-%d %H:%M:%SZ")
        ))
    }
}

impl RequestContext<'_> {
    pub(crate) fn begin_way_back(&self) -> Result<RequestReply, ApiError> {
        let GroupSnapshot { record, now, .. } = self.group;
        if record.is_on_way_back() {
            return Ok(self.already("the way back has begun already"));
        }
        // Scripts know this reason and its exit code for a group that is busy too.
        let refusal = |message: String| ApiError::new(ErrorReason::NoPrimary, message);
        self.group.allows(WantedWork::WayBack).map_err(|conflict| refusal(conflict.message))?;
        if record.primary.is_none() {
            return Err(refusal("the cluster has no primary: see `pgtandem status`".to_owned()));
        }
        check_irreplaceable(Replaceability::of_record(record))
            .map_err(|why| ApiError::new(ErrorReason::SiteIsActive, why.to_string()))?;
        let mut next = record.clone();
        for task in record.tasks() {
            next.end_task(task, OperationOutcome::Failed, GIVEN_UP, now);
        }
        next.end_application(OperationOutcome::Failed, GIVEN_UP, now);
        next.paused =
            Some(AutomationPause { is_way_back: true, ..AutomationPause::begin(now.wall) });
        let reason = "the keepers leave their servers to another manager: no node is promoted";
        Ok(self.done(next, EventNote::new(EventKind::Paused, "operator", reason)))
    }

    /// The operator's statement is not accepted against an answer of the released server.
    pub(crate) fn check_end_of_way_back(&self) -> Result<(), ApiError> {
        let group = &self.group;
        let is_released = |id: &_| {
            let answers = group.view.nodes.get(id).is_some_and(|node| {
                matches!(node.postgres.newer_than(node.reported_at), ProbeResult::Answered(_))
            });
            answers && !group.is_reporting(*id) && group.record.is_on_way_back()
        };
        let Some(primary) = group.record.primary.filter(is_released) else {
            return Ok(());
        };
        let message = format!(
            "PostgreSQL on {} runs without its keeper, so a failover would make a second primary: complete `setup undo` on each host",
            group.record.name_of(primary)
        );
        Err(ApiError::new(ErrorReason::InMaintenance, message))
    }
}
