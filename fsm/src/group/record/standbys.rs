//! How many standbys commits wait for, and which nodes are possible, according to the record alone. Which of them are
//! available is decided on a snapshot (`sync`).

use super::{GroupRecord, OperationKind};
use shared::ids::NodeId;
use shared::upgrade::UpgradeStage;

impl GroupRecord {
    /// How many standbys each commit waits for: the configured number, otherwise 1 once two standbys have been
    /// available at once. It is never more than the number of nodes that can be in the sync set.
    pub fn number_sync_standbys(&self) -> usize {
        self.number_sync_standbys_below(self.primary)
    }

    /// The same if this node were the primary. Nodes that stream from a standby count, since they return to the
    /// primary when they are needed.
    pub fn number_sync_standbys_below(&self, primary: Option<NodeId>) -> usize {
        self.wanted_standbys().min(self.eligible_standbys_below(primary).count())
    }

    /// The configured number or its default, however few nodes there are.
    pub(crate) fn wanted_standbys(&self) -> usize {
        match self.settings.number_sync_standbys {
            Some(number) => usize::try_from(number).unwrap_or(usize::MAX),
            None => usize::from(self.demands_standby && self.settings.max_data_loss.is_none()),
        }
    }

    /// How many standbys would be left, if `next` takes one away that its `number-sync-standbys` needs now or after a
    /// change of the primary. No command and no rule makes such a change, since commits would wait for fewer standbys.
    pub(crate) fn too_few_standbys_in(&self, next: &Self) -> Option<usize> {
        let [mut now, later] = self.standby_counts();
        let is_raised = next.wanted_standbys() > self.wanted_standbys();
        if is_raised && self.operation.is_some() && self.primary.is_some() {
            // A higher number must not rely on a node that the operation is about to take away.
            now = next.number_sync_standbys();
        }
        let counts = [now, later].into_iter().zip(next.standby_counts());
        let lacking = counts.filter(|(before, after)| *after < next.wanted_standbys().min(*before));
        lacking.map(|(_, after)| after).min()
    }

    /// How many nodes commits can wait for below the current primary, and below one of these nodes. A primary that
    /// hands over for a drop or for maintenance counts as gone, and so does the node that an upgrade is about to keep.
    fn standby_counts(&self) -> [usize; 2] {
        let operation = self.operation.as_ref();
        let removal = operation
            .filter(|it| matches!(it.kind, OperationKind::Drop | OperationKind::MaintenanceOn));
        let upgrade = self.versions.upgrade.as_ref().filter(|it| it.stage != UpgradeStage::Decided);
        let leaving = [removal.and_then(|it| it.target), upgrade.and_then(|it| it.kept)];
        let leaves = |id: NodeId| leaving.contains(&Some(id));
        let staying = || self.eligible_standbys_below(None).filter(|id| !leaves(*id));
        let later = staying().count().saturating_sub(1);
        let stays =
            |id: &NodeId| self.nodes.get(id).is_some_and(|it| it.is_in_service() && !leaves(*id));
        let below = |primary| staying().filter(|id| *id != primary).count();
        [self.primary.filter(stays).map_or(later, below), later]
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
