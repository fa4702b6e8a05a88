//! Logs with acknowledged commits that the group lacks, since its other machines were set back together with the
//! monitors. Only an operator discards such a log (docs/internals/safety.md, rule 19).

use super::view::{LocalView, LogProof, PersistedState};
use shared::lsn::LogPosition;

impl PersistedState {
    /// Whether this node may have the only copy of acknowledged commits.
    pub fn has_other_history(&self) -> bool {
        let is_lost = self.acknowledged.is_some_and(|own| self.assignment.lineage.has_lost(own));
        is_lost || self.proof == LogProof::Contradicted
    }

    /// How much of what the group has acknowledged is in this log, if that is more than was known. Only a node that
    /// writes or streams the present epoch has the group's records at these positions.
    pub fn newly_acknowledged(&self, view: &LocalView, group: LogPosition) -> Option<LogPosition> {
        let server = view.server.as_ref()?;
        let own = self.assignment.lineage.position(&server.history, server.end?)?;
        let is_current = own.epoch == self.assignment.epoch && group.epoch == own.epoch;
        if !is_current || !(server.streaming || self.is_primary()) {
            return None;
        }
        let reached = Some(own.min(group));
        if reached > self.acknowledged { reached } else { None }
    }
}
