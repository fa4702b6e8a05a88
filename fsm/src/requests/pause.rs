//! `pause` and `resume` of automatic failover, and the pause of `setup undo`.

use crate::group::GroupSnapshot;
use crate::group::record::{AutomationPause, EventNote, GroupPhase};
use crate::group::view::ProbeResult;
use crate::operations::context::{RequestContext, RequestReply};
use shared::api::{ApiError, ErrorReason};
use shared::event::EventKind;

impl GroupSnapshot<'_> {
    /// What to do, if the cluster is on its way back to another manager.
    pub(crate) fn way_back_advice(&self) -> Option<String> {
        let since = self.record.paused.as_ref().filter(|it| it.is_way_back)?.since;
        Some(format!(
            "`setup undo` began at {}, so nothing fails over: complete it on each host; or stay with pgtandem by `pgtandem resume --force`, but only if the primary still has its keeper or is off for good",
            since.format("%Y-%m-%d %H:%M:%SZ")
        ))
    }
}

impl RequestContext<'_> {
    pub(super) fn pause(&self) -> RequestReply {
        if self.group.record.paused.is_some() {
            return self.already("automation is paused already");
        }
        let mut next = self.group.record.clone();
        next.paused = Some(AutomationPause::begin(self.group.now.wall));
        let reason = "automation is paused: nodes are promoted only if an operator asks for it";
        self.done(next, EventNote::new(EventKind::Paused, "operator", reason))
    }

    pub(super) fn resume(&self) -> RequestReply {
        if self.group.record.paused.is_none() {
            return self.already("automation is not paused");
        }
        let mut next = self.group.record.clone();
        next.paused = None;
        self.done(next, EventNote::new(EventKind::Paused, "operator", "automation is resumed"))
    }

    pub(super) fn begin_way_back(&self) -> Result<RequestReply, ApiError> {
        if self.group.way_back_advice().is_some() {
            return Ok(self.already("the way back has begun already"));
        }
        let mut next = self.group.record.clone();
        if next.primary.is_none() || next.operation.is_some() || next.phase != GroupPhase::Serving {
            let message =
                "the cluster has no primary, or an operation is in progress: see `pgtandem status`";
            return Err(ApiError::new(ErrorReason::NoPrimary, message));
        }
        let pause = AutomationPause::begin(self.group.now.wall);
        next.paused = Some(AutomationPause { is_way_back: true, ..pause });
        let reason = "the keepers leave their servers to another manager: no node is promoted";
        Ok(self.done(next, EventNote::new(EventKind::Paused, "operator", reason)))
    }

    /// The operator's statement is not accepted against an answer of the released server.
    pub(super) fn end_way_back(&self) -> Result<RequestReply, ApiError> {
        let group = &self.group;
        let is_released = |id: &_| {
            let answers = group.view.nodes.get(id).is_some_and(|it| {
                matches!(it.postgres.newer_than(it.reported_at), ProbeResult::Answered(_))
            });
            answers && !group.is_reporting(*id) && group.way_back_advice().is_some()
        };
        let Some(primary) = group.record.primary.filter(is_released) else {
            return Ok(self.resume());
        };
        let message = format!(
            "PostgreSQL on {} runs without its keeper, so a failover would make a second primary: complete `setup undo` on each host",
            group.record.name_of(primary)
        );
        Err(ApiError::new(ErrorReason::InMaintenance, message))
    }
}
