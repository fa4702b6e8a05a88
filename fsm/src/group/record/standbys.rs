//! How many standbys commits wait for, and which nodes are possible, according to the record alone. Which of them are
//! available is decided on a snapshot (`sync`).

use super::GroupRecord;
use shared::ids::NodeId;

impl GroupRecord {
    /// How many standbys each commit waits for: the configured number, otherwise 1 once two standbys have been
    /// available at once. It is never more than the number of nodes that can be in the sync set.
    pub fn number_sync_standbys(&self) -> usize {
        self.number_sync_standbys_below(self.primary)
    }

    /// The same if this node were the primary. Nodes that stream from a standby count, since they return to the
    /// primary when they are needed.
    pub fn number_sync_standbys_below(&self, primary: Option<NodeId>) -> usize {
        let standbys = self.eligible_standbys_below(primary).count();
        let wanted = match self.settings.number_sync_standbys {
            Some(number) => usize::try_from(number).unwrap_or(usize::MAX),
            None => usize::from(self.demands_standby && self.settings.max_data_loss.is_none()),
        };
        wanted.min(standbys)
    }

    /// The nodes that can be in the sync set of the current primary.
    pub fn quorum_standbys(&self) -> impl Iterator<Item = NodeId> {
        self.quorum_standbys_below(self.primary)
    }

    /// The same if this node were the primary. Nodes that stream from a standby are not included: commits on the
    /// primary wait only for its own walsenders.
    pub fn quorum_standbys_below(&self, primary: Option<NodeId>) -> impl Iterator<Item = NodeId> {
        let upstream = |id| self.nodes.get(&id).and_then(|node| node.cascade.upstream);
        self.eligible_standbys_below(primary).filter(move |id| upstream(*id).is_none())
    }

    /// The nodes that commits could wait for if this node were the primary, at once or after they have returned to
    /// the primary from a standby.
    pub(crate) fn eligible_standbys_below(
        &self,
        primary: Option<NodeId>,
    ) -> impl Iterator<Item = NodeId> {
        let eligible = self.nodes.iter().filter(move |(id, node)| {
            Some(**id) != primary && node.preferences.replication_quorum && node.is_in_service()
        });
        eligible.map(|(id, _)| *id)
    }

    /// Whether a node should stream directly from this primary: `replicate-from` names no other standby.
    pub fn is_direct_below(&self, primary: Option<NodeId>, id: NodeId) -> bool {
        let wanted = self.nodes.get(&id).and_then(|node| node.cascade.replicate_from);
        wanted.is_none_or(|wanted| Some(wanted) == primary || !self.nodes.contains_key(&wanted))
    }

    /// The nodes that can stay in the sync set of the current primary. Nodes that will move to another standby are
    /// not included.
    pub fn lasting_standbys(&self) -> impl Iterator<Item = NodeId> {
        self.quorum_standbys().filter(|id| self.is_direct_below(self.primary, *id))
    }

    /// Whether a node is a standby in any spec that may be in force.
    pub fn is_sync_member(&self, id: NodeId) -> bool {
        self.specs.iter().any(|spec| spec.standbys.contains(&id))
    }
}
