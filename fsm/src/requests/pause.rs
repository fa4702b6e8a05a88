//! `pause` and `resume` of automatic failover.

use crate::group::record::{AutomationPause, EventNote};
use crate::operations::context::{RequestContext, RequestReply};
use shared::event::EventKind;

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
}
