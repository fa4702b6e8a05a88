//! Changes of the record that both rules and requests make.

use super::record::{ElectionStage, ElectionState, GroupPhase, GroupRecord};
use shared::ids::NodeId;
use shared::upgrade::GroupVersions;

/// Begins an election. The ticket is raised first (rule 2), so that a seal counts only in this election.
pub(crate) fn begin(record: &GroupRecord, election: ElectionState) -> GroupRecord {
    let mut next = record.clone();
    next.ticket = next.ticket.next();
    next.phase = GroupPhase::Electing(election);
    next
}

/// Begins an election in which the primary is drained and stopped first.
pub(crate) fn begin_draining(
    record: &GroupRecord,
    cause: &str,
    preferred: Option<NodeId>,
) -> GroupRecord {
    let election = ElectionState::because(cause);
    begin(
        record,
        ElectionState { preferred, planned: true, stage: ElectionStage::Draining, ..election },
    )
}

/// The record without a node. If the node was the primary, an election must replace it. The specs still name the
/// node, since it may have acknowledged commits under them.
pub(crate) fn without_node(record: &GroupRecord, id: NodeId) -> GroupRecord {
    let mut next = record.clone();
    if let Some(node) = next.nodes.remove(&id) {
        next.dropped.insert(id, node.secret);
    }
    next.forget_settings_of(id);
    // A group that the operator has reduced to one node grows again like a new one.
    let is_alone = next.nodes.len() == 1 && record.wanted_standbys() == 0;
    let keeps_default = record.demands_standby && !is_alone && !next.nodes.is_empty();
    next.demands_standby = keeps_default;
    if next.nodes.is_empty() {
        // No data is left to protect; the next node begins a new cluster in a later epoch.
        next.primary = None;
        next.specs.clear();
        next.confirmed = None;
        next.versions = GroupVersions::default();
        if !next.is_following() {
            (next.phase, next.system_identifier) = (GroupPhase::Forming, None);
        }
        return next;
    }
    match record.phase {
        GroupPhase::Serving | GroupPhase::Promoting if record.primary == Some(id) => {
            begin(&next, ElectionState::because("primary-dropped"))
        }
        GroupPhase::Forming => {
            // The dropped node may have been the one that provided the cluster.
            next.system_identifier = None;
            next
        }
        GroupPhase::Serving
        | GroupPhase::Following(_)
        | GroupPhase::Promoting
        | GroupPhase::Electing(_)
        | GroupPhase::Forwarding { .. } => next,
    }
}

pub(crate) fn seal_all(record: &GroupRecord, election: &ElectionState) -> GroupRecord {
    let phase =
        GroupPhase::Electing(ElectionState { stage: ElectionStage::Sealing, ..election.clone() });
    GroupRecord { phase, ..record.clone() }
}
