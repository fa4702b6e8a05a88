//! Requests to remove nodes permanently.

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply};
use super::ends::{OperationEnd, OperationFamily, elected_again, has_died, is_settled, target};
use crate::group::GroupSnapshot;
use crate::group::record::{EventNote, GroupRecord, NodeRecord, OperationKind, OperationRecord};
use crate::group::transitions::{begin_draining, without_node};
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};

pub(super) const DROP: OperationFamily =
    OperationFamily { next_step, ..OperationFamily::ending(end) };

impl RequestContext<'_> {
    pub(crate) fn remove(
        &self,
        node: &NodeName,
        force: bool,
        destroy: bool,
    ) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        if !force
            && record.nodes.iter().any(|(id, it)| it.name == *node && record.versions.keeps(*id))
        {
            let message = format!(
                "{node} is kept for a rollback: run `pgtandem upgrade finish` first, or add --force"
            );
            return Err(ApiError::about(ErrorReason::InMaintenance, message, &[node]));
        }
        match (force, destroy) {
            (false, destroy) => self.drop_node(node, destroy),
            (true, false) => self.drop_by_force(node),
            (true, true) => Err(destroyed_by_force(node)),
        }
    }

    fn drop_by_force(&self, name: &NodeName) -> Result<RequestReply, ApiError> {
        let (id, _) = self.named(name)?;
        let permit = self.group.permit(WantedWork::ForcedDrop(id))?;
        self.keeps_number_if(id, |node| node.dropping = true)?;
        let next = without_node(&permit.begin(OperationKind::Drop, Some(id)), id);
        let note =
            EventNote::new(EventKind::Node, "operator", format!("{name} is dropped by force"))
                .about(id);
        Ok(permit.reply(next, note))
    }

    fn drop_node(&self, name: &NodeName, destroy: bool) -> Result<RequestReply, ApiError> {
        let (id, node) = self.named(name)?;
        if node.dropping {
            return Ok(self.already(format!("{name} is being dropped already")));
        }
        let is_primary = self.group.record.primary == Some(id);
        let permit = self.group.permit(if is_primary {
            WantedWork::Switchover
        } else {
            WantedWork::Drop
        })?;
        self.keeps_number_if(id, |node| node.dropping = true)?;
        if self.group.is_dead(id) {
            let kept = if node.kept.is_some() {
                ", and may have the only copy of acknowledged commits"
            } else {
                ""
            };
            let message = format!("{name} is dead{kept}; --force drops it nevertheless");
            return Err(ApiError::about(ErrorReason::NodeIsDead, message, &[name]));
        }
        if destroy && self.group.may_have_only_copy(id) {
            let message = format!(
                "{name} may have the only copy of acknowledged commits: drop it without --destroy, which leaves its data"
            );
            return Err(ApiError::about(ErrorReason::WouldLoseData, message, &[name]));
        }
        let mut next = permit.begin(OperationKind::Drop, Some(id));
        order_destruction(&mut next, id, destroy);
        if is_primary {
            self.knows_primary()?;
            if let Err(cause) = self.has_switchover_target() {
                let message = format!(
                    "{name} is the primary and {}; first make a standby ready, or drop it with --force",
                    cause.message
                );
                return Err(ApiError::about(ErrorReason::IsPrimary, message, &[name]));
            }
            self.may_drain_for(None)?;
            self.keeps_writing_without_primary()?;
            let next = begin_draining(&next, OperationKind::Drop.name(), None);
            let note = EventNote::new(
                EventKind::Phase,
                "operator",
                format!("{name} hands over before it is dropped"),
            )
            .about(id)
            .change(self.group.record.phase.stored_name(), next.phase.stored_name());
            return Ok(permit.reply(next, note));
        }
        self.has_primary()?;
        if let Some(node) = next.nodes.get_mut(&id) {
            node.dropping = true;
        }
        self.keeps_writing(&next, "set number-sync-standbys lower first, or drop it with --force")?;
        let and = if destroy { ", and its data destroyed" } else { "" };
        let note =
            EventNote::new(EventKind::Node, "operator", format!("{name} is to be dropped{and}"))
                .about(id);
        Ok(permit.reply(next, note))
    }
}

/// The keeper of a dropped node deletes its data once the node has left.
fn order_destruction(next: &mut GroupRecord, id: NodeId, destroy: bool) {
    let order = next.operation.as_ref().map_or(0, |operation| operation.id);
    if let Some(node) = next.nodes.get_mut(&id) {
        node.orders.destroy = if destroy { order } else { 0 };
    }
}

fn destroyed_by_force(node: &NodeName) -> ApiError {
    let message = format!(
        "a node that is dropped by force does not destroy its data; run `pgtandem-keeper drop --destroy` on the host of {node}"
    );
    ApiError::about(ErrorReason::ByForce, message, &[node])
}

/// A former primary leaves once another node serves.
fn next_step(
    group: &GroupSnapshot<'_>,
    operation: &OperationRecord,
    node: &mut NodeRecord,
) -> Option<String> {
    if node.dropping || group.record.primary == operation.target {
        return None;
    }
    node.dropping = true;
    Some(format!("{} is being dropped", node.name))
}

fn end(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let Some((id, node)) = target(group, operation) else { return end_of_drop(group) };
    if node.dropping && has_died(group, id) {
        let name = &node.name;
        let reason = format!(
            "{name} has died meanwhile, and leaves when its keeper returns; `pgtandem drop node {name} --force` removes it now"
        );
        return Some((OperationOutcome::Failed, reason));
    }
    elected_again(group, operation)
}

/// A drop is complete when the node is removed and no commit waits for it. The latter needs a serving primary, unless
/// this is a standby cluster.
fn end_of_drop(group: &GroupSnapshot<'_>) -> Option<OperationEnd> {
    let record = group.record;
    if is_settled(group) || record.nodes.is_empty() || record.is_following() {
        return Some((OperationOutcome::Done, "the node was dropped".to_owned()));
    }
    let without_primary = "the node was dropped; the cluster has no primary";
    group.is_stuck().then(|| (OperationOutcome::Done, without_primary.to_owned()))
}
