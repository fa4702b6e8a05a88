//! What the link has last received from the monitor.

use crate::state::attachment::MonitorAttachment;
use fsm::Millis;
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::report::ReportAnswer;
use shared::settings::{GroupSettings, GroupTimers};
use std::sync::Arc;

/// The state of the link for the agent.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct LinkState {
    /// The newest answer.
    pub answer: Option<ReportAnswer>,
    /// When the report for this answer was sent.
    pub at: Option<Millis>,
    /// The monitor has checked the end of the log in the report for this answer (rule 11).
    pub knows_end: bool,
    /// Why the last call failed, if it did.
    pub unreachable: Option<String>,
    /// The monitor is in quarantine and needs the stored state of this node.
    pub quarantined: bool,
    /// The monitor has answered since an operator set it, or since the keeper was started.
    pub since_attached: bool,
    /// The monitor has answered that this node was dropped from the formation.
    pub dropped: bool,
    /// The monitor has answered that another process is this node.
    pub is_displaced: bool,
    /// The monitor's URLs according to its last answer.
    pub listed: Arc<ListedUrls>,
    /// Those of the assignment with which the keeper has started.
    pub stored_timers: Option<GroupTimers>,
}

impl LinkState {
    /// Those of the last answer, or else the stored ones. A new node has the defaults.
    pub fn timers(&self) -> GroupTimers {
        let timers = self.answer.as_ref().map(|answer| answer.assignment.timers);
        timers.or(self.stored_timers).unwrap_or_else(|| GroupSettings::default().timers())
    }

    pub fn slot_positions(&self) -> SlotPositions {
        let Some(answer) = &self.answer else { return SlotPositions::default() };
        SlotPositions { flushed: answer.flushed.clone(), shared: answer.slots.clone() }
    }

    pub fn archiver(&self) -> Option<shared::report::OwnArchiver> {
        self.answer.as_ref()?.archiver
    }

    /// The number of the newest requested check.
    pub fn check(&self) -> Option<u64> {
        self.answer.as_ref()?.check
    }
}

/// The monitor's own list of its URLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedUrls {
    pub urls: Vec<String>,
    /// The certificate (PEM) of the monitor's authority.
    pub authority: Option<String>,
    /// The monitor that an operator had set when the list arrived.
    pub(super) attached: Vec<String>,
}

impl ListedUrls {
    /// The list, if it belongs to the present monitor. After an `attach`, the list of the former monitor is invalid,
    /// even if the link has not switched yet.
    pub fn of(&self, attachment: &MonitorAttachment) -> Option<&[String]> {
        let is_present = !self.urls.is_empty() && self.attached == attachment.monitors;
        is_present.then_some(&self.urls)
    }
}

/// From where replication slots have to retain WAL, by the last answer.
#[derive(Debug, Default)]
pub struct SlotPositions {
    /// How far the other members have flushed it.
    pub flushed: Vec<(NodeId, Lsn)>,
    /// The physical slots of other programs, if they are known.
    pub shared: Option<Vec<(String, Lsn)>>,
}
