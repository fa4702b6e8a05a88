//! A group's task while another monitor leads, and when that changes.

use super::{DatabaseWork, GroupTask};
use crate::error::not_leader;
use crate::leadership::{LeadPeriod, Leadership};
use fsm::group::{GroupRecord, GroupSnapshot};
use fsm::trace::DecisionCause;
use fsm::{Millis, Now};
use tokio::time::Instant;

/// What a group adds to the status and the timing of this monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupLoad {
    /// The number of its nodes.
    pub nodes: usize,
    /// How many of them report to this monitor directly.
    pub keepers: usize,
    /// Its setting.
    pub node_timeout_ms: u64,
    /// At the usual interval.
    pub reports_per_minute: u64,
}

impl GroupLoad {
    pub(super) fn new(record: &GroupRecord, keepers: usize) -> Self {
        Self {
            nodes: record.nodes.len(),
            keepers,
            reports_per_minute: u64::try_from(record.nodes.len()).unwrap_or(0) * 60_000
                / record.settings.timers().report_interval_ms.max(1),
            node_timeout_ms: record.settings.node_timeout_ms,
        }
    }
}

impl GroupTask {
    /// A proposal of an ended period is abandoned. If it was stored, it arrives like a decision of another leader.
    pub(super) fn set_period(&mut self, period: Option<LeadPeriod>) {
        if self.period != period {
            (self.period, self.started, self.change) = (period, false, None);
            self.work = DatabaseWork::new();
        }
    }

    /// Proposes the first decision of a period, which raises the ticket (rule 17).
    pub(super) fn take_over(&mut self, now: Now) {
        self.view.add_reached(&self.context.positions.of(&self.record));
        self.view.take_over(&self.record, now.mono);
        let mut decision = self.record.monitor_started(now);
        self.note(|| DecisionCause::Started, &decision, now);
        if let Some((name, event)) = self.context.leadership.name().zip(decision.events.first_mut())
        {
            event.reason = format!("monitor {name} became the leader");
        }
        self.commit(decision);
    }

    pub(super) fn follow(&mut self, now: Now) {
        if let Some(primary) = self.view.primary_to_watch(&self.timers(), now.mono) {
            self.prober.start(&GroupSnapshot::new(&self.record, &self.view, now), primary);
        }
        self.answers.refuse_as_follower(now.mono);
        for request in self.requests.drain(..) {
            request.refuse(not_leader());
        }
    }

    /// The arrival of the oldest report whose answer waits for a majority.
    pub(super) fn unconfirmed(&self) -> Option<(LeadPeriod, Instant)> {
        if self.started { self.period.zip(self.answers.oldest_due()) } else { None }
    }

    pub(super) fn publish_load(&mut self, now: Millis) {
        let (timers, nodes) = (self.timers(), &self.view.nodes);
        self.direct.retain(|id, at| {
            nodes.get(id).is_some_and(|it| now.since(*at) <= it.fresh_ms(&timers))
        });
        let load = GroupLoad::new(&self.record, self.direct.len());
        self.load.send_if_modified(|known| std::mem::replace(known, load) != load);
    }
}

/// Waits until the report may be answered; forever if there is none.
pub(super) async fn confirmation(leadership: &Leadership, report: Option<(LeadPeriod, Instant)>) {
    let Some((period, arrived)) = report else { return std::future::pending().await };
    leadership.confirm(period, arrived).await;
}
