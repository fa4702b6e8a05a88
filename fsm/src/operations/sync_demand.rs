//! Refuses requests that would leave commits without the standbys for which they wait.

use super::context::RequestContext;
use crate::group::eligibility::NodeJob;
use crate::group::{GroupRecord, GroupSnapshot, NodeRecord};
use shared::api::{ApiError, ErrorReason};
use shared::ids::{NodeId, NodeName};
use std::collections::BTreeSet;

impl RequestContext<'_> {
    /// Refuses a change after which commits could not wait for `number-sync-standbys`. Only an operator lowers that.
    pub(crate) fn keeps_number(&self, next: &GroupRecord) -> Result<(), ApiError> {
        let Some(left) = self.group.record.too_few_standbys_in(next) else { return Ok(()) };
        let message = format!(
            "number-sync-standbys is {}, and {left} standbys would be left for commits to wait for; first add a node, or accept fewer copies with `pgtandem set formation number-sync-standbys {left}`",
            next.wanted_standbys()
        );
        Err(ApiError::new(ErrorReason::TooFewStandbys, message))
    }

    /// Checks a change of one node in the same way.
    pub(crate) fn keeps_number_if(
        &self,
        id: NodeId,
        change: impl FnOnce(&mut NodeRecord),
    ) -> Result<(), ApiError> {
        let mut next = self.group.record.clone();
        next.nodes.entry(id).and_modify(change);
        self.keeps_number(&next)
    }

    /// Refuses to make a standby unavailable for a while if `number_sync_standbys` needs it.
    pub(crate) fn keeps_enough(&self, id: NodeId, name: &NodeName) -> Result<(), ApiError> {
        let demanded = self.group.record.number_sync_standbys();
        let eligible = self.group.record.eligible_standbys_below(self.group.record.primary);
        let left = eligible.filter(|standby| *standby != id).count();
        if demanded > 0 && left < demanded {
            let message = format!(
                "without {name}, {left} standbys would be left for number-sync-standbys {demanded}, and all writes would wait; set number-sync-standbys lower first"
            );
            return Err(ApiError::about(ErrorReason::TooFewStandbys, message, &[name]));
        }
        let mut next = self.group.record.clone();
        if let Some(node) = next.nodes.get_mut(&id) {
            node.maintenance = true;
        }
        self.keeps_writing(&next, "set number-sync-standbys lower first")
    }

    /// Whether enough standbys are available for the commits.
    pub(crate) fn has_enough(&self) -> bool {
        self.group.available_standbys().len() >= self.group.record.number_sync_standbys()
    }

    /// Refuses a change that would block writes: a standby in the list may have failed, or may not have a copy yet.
    pub(crate) fn keeps_writing(&self, next: &GroupRecord, way_out: &str) -> Result<(), ApiError> {
        let left = GroupSnapshot { record: next, ..self.group }.available_standbys();
        if left.len() >= next.number_sync_standbys() || !self.has_enough() {
            return Ok(());
        }
        Err(writes_would_wait(next, &left, way_out))
    }

    /// Refuses the departure of a primary whose successor would lack standbys. Those need their keepers to follow it.
    pub(crate) fn keeps_writing_without_primary(&self) -> Result<(), ApiError> {
        let record = self.group.record;
        let mut ready = self.group.available_standbys();
        ready.retain(|id| !self.group.is_unheard(*id));
        let are_all_ready =
            record.eligible_standbys_below(record.primary).all(|id| ready.contains(&id));
        let has_successor = ready.iter().any(|id| self.group.is_eligible(*id, NodeJob::Candidate));
        let left = ready.len() - usize::from(has_successor);
        if are_all_ready || left >= record.number_sync_standbys() {
            return Ok(());
        }
        let way_out = "first bring a standby back, or set number-sync-standbys lower";
        Err(writes_would_wait(record, &ready, way_out))
    }
}

fn writes_would_wait(next: &GroupRecord, left: &BTreeSet<NodeId>, way_out: &str) -> ApiError {
    let absent: Vec<_> = next
        .eligible_standbys_below(next.primary)
        .filter(|id| !left.contains(id))
        .filter_map(|id| next.nodes.get(&id).map(|node| &node.name))
        .collect();
    let names: Vec<_> = absent.iter().map(|name| name.as_str()).collect();
    let message = format!(
        "all writes would wait: number-sync-standbys would be {}, and {} not available; {way_out}",
        next.number_sync_standbys(),
        match names.as_slice() {
            [one] => format!("{one} is"),
            several => format!("{} are", several.join(", ")),
        }
    );
    ApiError::about(ErrorReason::TooFewStandbys, message, &absent)
}
