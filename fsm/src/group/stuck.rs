//! Whether a group has no primary and cannot get one in its current state. Anything that waits for a primary would
//! then wait forever, and must not block the actions that would help.

use super::election::{ElectionChoice, ElectionWait, choose};
use super::eligibility::has_data;
use super::record::{ElectionState, GroupPhase};
use super::snapshot::GroupSnapshot;
use shared::ids::NodeId;

impl GroupSnapshot<'_> {
    /// Whether the group needs an operator, or a node that returns, to get a primary.
    pub(crate) fn is_stuck(&self) -> bool {
        match &self.record.phase {
            GroupPhase::Forming | GroupPhase::Following(_) => false,
            // The candidate is no witness while it fetches.
            GroupPhase::Forwarding { candidate, target, .. }
                if self.view.sealed_position(*candidate, self.record.ticket) < Some(*target) =>
            {
                false
            }
            GroupPhase::Serving | GroupPhase::Promoting => {
                self.is_primary_lost() && !self.could_replace_primary()
            }
            GroupPhase::Electing(election) if election.drains() => false,
            GroupPhase::Electing(election) | GroupPhase::Forwarding { election, .. } => {
                match choose(self, election, 0) {
                    ElectionChoice::Wait(
                        ElectionWait::Witnesses(_)
                        | ElectionWait::Candidate
                        | ElectionWait::Fencing(_),
                    ) => true,
                    ElectionChoice::Wait(ElectionWait::Answers(_) | ElectionWait::Lease)
                    | ElectionChoice::Elect { .. }
                    | ElectionChoice::Forward { .. } => false,
                }
            }
        }
    }

    /// Whether a group without a primary would get one if an operator requested this node.
    pub(crate) fn could_promote(&self, id: NodeId) -> bool {
        let Some(election) = self.record.phase.election() else {
            return self.could_elect(Some(id));
        };
        let election = ElectionState { preferred: Some(id), ..election.clone() };
        match choose(self, &election, 0) {
            ElectionChoice::Elect { candidate, .. } | ElectionChoice::Forward { candidate, .. } => {
                candidate == id
            }
            ElectionChoice::Wait(_) => false,
        }
    }

    fn is_primary_lost(&self) -> bool {
        let is_promoting = self.record.phase == GroupPhase::Promoting;
        self.record.primary.is_some_and(|id| {
            self.is_dead(id)
                || self.report(id).is_some_and(|report| !has_data(report))
                || self.is_primary_set_back()
                || (is_promoting && self.silence(id).is_some())
        })
    }
}
