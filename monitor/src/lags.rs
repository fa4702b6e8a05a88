//! The replay lag of each standby over the last minutes, for the dashboard. It is kept in memory only.

use fsm::group::GroupSnapshot;
use shared::ids::{FormationId, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
/// Five minutes.
pub(crate) const SAMPLES: usize = 60;

/// The bytes by which the replay of each node is behind the primary, as far as that is known.
type LagSample = Vec<(NodeId, u64)>;
/// The newest first.
pub(crate) type GroupLags = VecDeque<LagSample>;

#[derive(Debug, Default)]
pub(crate) struct LagHistory(Mutex<BTreeMap<FormationId, GroupLags>>);

impl LagHistory {
    /// Formations without a sample are forgotten.
    pub(crate) fn add(&self, samples: Vec<(FormationId, LagSample)>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut before = std::mem::take(&mut *all);
        for (formation, sample) in samples {
            let mut lags = before.remove(&formation).unwrap_or_default();
            lags.push_front(sample);
            lags.truncate(SAMPLES);
            all.insert(formation, lags);
        }
    }

    pub(crate) fn of(&self, formation: &FormationId) -> GroupLags {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(formation)
            .cloned()
            .unwrap_or_default()
    }
}

pub(crate) fn sample(group: &GroupSnapshot<'_>) -> (FormationId, LagSample) {
    let server = |id| {
        if group.is_reporting(id) { group.report(id).map(|report| &report.postgres) } else { None }
    };
    let source = group.record.archiver();
    let lag = |id| Some((id, server(source?)?.lsn?.bytes_since(server(id)?.replayed?)));
    (
        group.record.formation.clone(),
        group.ids().filter(|id| Some(*id) != source).filter_map(lag).collect(),
    )
}
