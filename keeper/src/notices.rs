//! What the parts of the keeper report to the operator: warnings, failed conditions of a failover, and repairs.

use crate::clock;
use fsm::Millis;
use shared::report::{FailedCondition, NodeRepair};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// For how long a repair is reported, and how many. The monitor stores its event after the first report.
const REPAIR_MS: u64 = 600_000;
const MOST_REPAIRS: usize = 8;

/// Like a log, it is open to all parts. No plan depends on it.
#[derive(Clone, Debug, Default)]
pub struct NodeNotices(Arc<Mutex<NoticeLists>>);

#[derive(Debug, Default)]
struct NoticeLists {
    /// By subject.
    warnings: BTreeMap<&'static str, String>,
    /// By the check that has found them.
    failed: BTreeMap<&'static str, Vec<FailedCondition>>,
    repairs: VecDeque<(Millis, NodeRepair)>,
}

impl NodeNotices {
    pub fn warn(&self, subject: &'static str, text: String) {
        self.lists().warnings.insert(subject, text);
    }

    pub fn clear(&self, subject: &str) {
        self.lists().warnings.remove(subject);
    }

    pub fn warning(&self, subject: &str) -> Option<String> {
        self.lists().warnings.get(subject).cloned()
    }

    pub fn warnings(&self) -> Vec<String> {
        self.lists().warnings.values().cloned().collect()
    }

    /// Replaces the findings of one check.
    pub fn set_failed(
        &self,
        check: &'static str,
        failed: impl IntoIterator<Item = FailedCondition>,
    ) {
        let failed: Vec<_> = failed.into_iter().collect();
        let known = self.lists().failed.insert(check, failed.clone()).unwrap_or_default();
        for new in failed.iter().filter(|it| !known.contains(it)) {
            tracing::warn!("{}", new.text);
        }
    }

    pub fn is_failing(&self, check: &str) -> bool {
        self.lists().failed.get(check).is_some_and(|failed| !failed.is_empty())
    }

    pub fn failed(&self) -> Vec<FailedCondition> {
        self.lists().failed.values().flatten().cloned().collect()
    }

    pub fn clear_failed(&self) {
        self.lists().failed.clear();
    }

    /// Records a repair for the log and for an event.
    pub fn repaired(&self, text: impl Into<String>) {
        let text = text.into();
        tracing::warn!("{text}");
        let repairs = &mut self.lists().repairs;
        if repairs.len() == MOST_REPAIRS {
            repairs.pop_front();
        }
        repairs.push_back((clock::now(), NodeRepair { id: rand::random(), text }));
    }

    pub fn repairs(&self) -> Vec<NodeRepair> {
        let (now, lists) = (clock::now(), self.lists());
        let recent = lists.repairs.iter().filter(|(at, _)| now.since(*at) < REPAIR_MS);
        recent.map(|(_, repair)| repair.clone()).collect()
    }

    fn lists(&self) -> MutexGuard<'_, NoticeLists> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
