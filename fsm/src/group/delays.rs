//! Delayed standbys. Such a node takes no part in elections, since a witness has to replay its log. After a change of
//! the primary it first replays what it has, with its delay, and is then admitted like any other standby.

use super::record::GroupRecord;
use super::snapshot::GroupSnapshot;
use shared::ids::NodeId;
use shared::settings::duration_text;

impl GroupRecord {
    /// A delay begins when no election can need the node any more.
    pub(crate) fn replay_delay_ms(&self, id: NodeId) -> Option<u64> {
        let ms = self.nodes.get(&id)?.preferences.replay_delay_ms?;
        let is_needed = self.specs.iter().any(|it| it.primary == id || it.standbys.contains(&id));
        Some(if is_needed { 0 } else { ms })
    }

    pub(crate) fn is_delayed(&self, id: NodeId) -> bool {
        self.replay_delay_ms(id) > Some(0)
    }
}

impl GroupSnapshot<'_> {
    /// A delay in the files of a standby that has no `replay-delay`.
    pub(crate) fn own_delay_ms(&self, id: NodeId) -> Option<u64> {
        let is_unset = self.node(id)?.preferences.replay_delay_ms.is_none();
        if !is_unset || self.record.archiver().is_none_or(|source| source == id) {
            return None;
        }
        self.report(id)?.own_delay_ms
    }

    pub(crate) fn unprotected_delay(&self, id: NodeId) -> Option<String> {
        Some(format!(
            "its recovery_min_apply_delay of {} ends with each change of the primary; to keep it, give this node candidate-priority 0 and replication-quorum false",
            duration_text(self.own_delay_ms(id)?)
        ))
    }

    /// Whether a delayed standby runs. PostgreSQL connects to its upstream only after it has replayed its WAL.
    pub(crate) fn replays_with_delay(&self, id: NodeId) -> bool {
        self.record.is_delayed(id) && self.report(id).is_some_and(|it| it.postgres.running)
    }
}
