//! Requests to remove nodes permanently.

use super::{RequestContext, RequestReply};
use crate::group::record::{EventNote, GroupPhase, GroupRecord, OperationKind};
use crate::rules::operations::without_node;
use crate::rules::primary_change::begin_draining;
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};

impl RequestContext<'_> {
    pub(super) fn drop_by_force(&self, name: &NodeName) -> Result<RequestReply, ApiError> {
        let (id, _) = self.named(name)?;
        let mut next = without_node(self.group.record, id);
        if next.operation.as_ref().is_some_and(|operation| operation.target == Some(id)) {
            next.finish(OperationOutcome::Failed, "the node was dropped", self.group.now);
        }
        let note =
            EventNote::new(EventKind::Node, "operator", format!("{name} is dropped by force"))
                .about(id);
        Ok(if next.operation.is_some() && !self.group.is_stuck() {
            self.done(next, note)
        } else {
            self.accepted(next, OperationKind::Drop, Some(id), note)
        })
    }

    pub(super) fn drop_node(
        &self,
        name: &NodeName,
        destroy: bool,
    ) -> Result<RequestReply, ApiError> {
        let (id, node) = self.named(name)?;
        if node.dropping {
            return Ok(self.already(format!("{name} is being dropped already")));
        }
        if !matches!(self.group.record.phase, GroupPhase::Forming | GroupPhase::Following(_)) {
            self.free()?;
        }
        if self.group.is_dead(id) {
            let message = format!("{name} is dead; --force drops it nevertheless");
            return Err(ApiError::about(ErrorReason::NodeIsDead, message, &[name]));
        }
        if self.group.record.primary == Some(id) {
            if !self.can_hand_over() {
                let message = format!(
                    "{name} is the primary and no other node can take over; --force drops it nevertheless"
                );
                return Err(ApiError::about(ErrorReason::IsPrimary, message, &[name]));
            }
            let mut next = begin_draining(self.group.record, OperationKind::Drop.name(), None);
            order_destruction(&mut next, id, destroy);
            let note = EventNote::new(
                EventKind::Phase,
                "operator",
                format!("{name} hands over before it is dropped"),
            )
            .about(id)
            .change(self.group.record.phase.stored_name(), next.phase.stored_name());
            return Ok(self.accepted(next, OperationKind::Drop, Some(id), note));
        }
        self.has_primary()?;
        let mut next = self.group.record.clone();
        if let Some(node) = next.nodes.get_mut(&id) {
            node.dropping = true;
        }
        self.keeps_writing(&next, "set number-sync-standbys lower first, or drop it with --force")?;
        order_destruction(&mut next, id, destroy);
        let and = if destroy { ", and its data destroyed" } else { "" };
        let note =
            EventNote::new(EventKind::Node, "operator", format!("{name} is to be dropped{and}"))
                .about(id);
        Ok(self.accepted(next, OperationKind::Drop, Some(id), note))
    }
}

/// The keeper of a dropped node deletes its data once the node has left.
fn order_destruction(next: &mut GroupRecord, id: NodeId, destroy: bool) {
    let order = next.next_operation;
    if let Some(node) = next.nodes.get_mut(&id) {
        node.orders.destroy = if destroy { order } else { 0 };
    }
}
