//! Whether a group can fail over: what `fsm` finds in the group, and whether the monitors would carry it out. `check`,
//! `status`, `explain`, the dashboard and the metric of the alert all ask here.

use crate::outages::Outage;
use crate::service::MonitorService;
use fsm::group::GroupRecord;
use shared::api::{FailedCheck, GroupReadiness, MonitorList};

/// The monitors at one moment.
#[derive(Debug)]
pub(crate) struct MonitorVerdict {
    pub monitors: MonitorList,
    /// Why no decision is made now.
    pub undecided: Option<FailedCheck>,
}

impl MonitorVerdict {
    pub(crate) fn of(service: &MonitorService) -> Self {
        Self { monitors: service.monitor_list(), undecided: service.failed_check() }
    }

    /// Adds the state of the monitors to the findings in a group.
    pub(crate) fn complete(
        &self,
        record: &GroupRecord,
        mut found: GroupReadiness,
    ) -> GroupReadiness {
        if self.undecided.is_some() {
            // The keepers may not get the request.
            found.waiting_for.clear();
        }
        if let Some(failed) = self.failed(record) {
            found.failed.insert(0, failed);
            found.ready = false;
        }
        found
    }

    /// What `status` adds to its warnings. Its first line says so if no monitor leads.
    pub(crate) fn warning(&self, record: &GroupRecord) -> Option<String> {
        self.monitors.leader.as_ref().and(self.failed(record)).map(|failed| failed.text)
    }

    /// Why the monitors would not replace a primary whose host is lost.
    pub(crate) fn failed(&self, record: &GroupRecord) -> Option<FailedCheck> {
        self.undecided.clone().or_else(|| self.lost_with_primary(record))
    }

    /// A layout that never outlasts the primary's host is the operator's choice, and gets only a warning.
    fn lost_with_primary(&self, record: &GroupRecord) -> Option<FailedCheck> {
        let MonitorList { connected, voters, .. } = self.monitors;
        if connected >= voters {
            return None;
        }
        let why = Outage::of_primary(record).lost_monitors(record, &self.monitors)?;
        Some(FailedCheck {
            node: None,
            rule: "monitors-outlast-primary".to_owned(),
            text: format!(
                "only {connected} of {voters} monitors work, and {} shares its host with one: {why}",
                record.primary_name()?
            ),
        })
    }
}
