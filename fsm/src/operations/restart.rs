//! Requests for a restart or a new copy.

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply};
use super::ends::{OperationEnd, OperationFamily, Withdrawal, node_was_dropped, target};
use crate::explain::kept;
use crate::group::GroupSnapshot;
use crate::group::eligibility::has_data;
use crate::group::record::{EventNote, NodeRecord, OperationKind, OperationRecord};
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};

pub(super) const COMMAND: OperationFamily = OperationFamily {
    next_step,
    end,
    withdraw: |_, _| Withdrawal::Leaves("a restart or a copy that has begun is completed"),
};

impl RequestContext<'_> {
    /// A restart is a one-shot command to the keeper. No rule treats the planned stop of PostgreSQL as a failure as
    /// long as the keeper reports. The rule `operation-goes-on` sends the command.
    pub(crate) fn restart(&self, name: &NodeName) -> Result<RequestReply, ApiError> {
        let (id, _) = self.named(name)?;
        let permit = self.group.permit(WantedWork::Restart(id))?;
        self.is_controlled(name)?;
        if let Some(why) = self.group.slowness(id) {
            let message = format!(
                "{name} might not start again: {why}; check the disks of its data, WAL and logs"
            );
            return Err(ApiError::about(ErrorReason::Busy, message, &[name]));
        }
        let note = EventNote::new(
            EventKind::Operation,
            "operator",
            format!("PostgreSQL on {name} is to be restarted"),
        );
        let next = permit.begin(OperationKind::Restart, Some(id));
        Ok(permit.reply(next, note.about(id)))
    }

    /// The current copy is kept until the new one is complete, but the node does not stream meanwhile.
    pub(crate) fn reinit(&self, name: &NodeName) -> Result<RequestReply, ApiError> {
        let (id, _) = self.named(name)?;
        let permit = self.group.permit(WantedWork::Reinit(id))?;
        self.is_controlled(name)?;
        self.has_primary()?;
        if self.group.record.primary == Some(id) {
            let first = if self.can_hand_over() { "; run `pgtandem switchover` first" } else { "" };
            let message =
                format!("{name} is the primary: there is no other node to copy from{first}");
            return Err(ApiError::about(ErrorReason::IsPrimary, message, &[name]));
        }
        if let Some(lost) = self.group.record.primary.and_then(|it| self.group.lost_files(it)) {
            let message = format!("a copy of the primary would be incomplete: {}", lost.text);
            return Err(ApiError::about(ErrorReason::WouldLoseData, message, &[name]));
        }
        // If writes are already blocked, a new copy of a broken standby is the remedy.
        if self.has_enough() {
            self.keeps_enough(id, name)?;
        }
        let note = EventNote::new(
            EventKind::Operation,
            "operator",
            format!("{name} is to get a new copy of the data"),
        );
        let next = permit.begin(OperationKind::Reinit, Some(id));
        Ok(permit.reply(next, note.about(id)))
    }

    /// Refuses a node whose keeper carries out no commands.
    fn is_controlled(&self, name: &NodeName) -> Result<(), ApiError> {
        let (id, node) = self.named(name)?;
        if self.group.is_dead(id) {
            let message = format!("{name} is dead; start its keeper first");
            return Err(ApiError::about(ErrorReason::NodeIsDead, message, &[name]));
        }
        if self.group.record.versions.keeps(id) {
            let message =
                crate::explain::upgrade::kept_advice(self.group.record).unwrap_or_default();
            return Err(ApiError::about(ErrorReason::InMaintenance, message, &[name]));
        }
        if node.maintenance {
            let message = format!(
                "{name} is in maintenance, where its keeper does not control PostgreSQL; run `pgtandem maintenance off {name}` first"
            );
            return Err(ApiError::about(ErrorReason::InMaintenance, message, &[name]));
        }
        if node.dropping {
            let message = format!("{name} is being dropped");
            return Err(ApiError::about(ErrorReason::IsDropping, message, &[name]));
        }
        Ok(())
    }
}

/// The keeper gets its command once the node can be stopped.
fn next_step(
    group: &GroupSnapshot<'_>,
    operation: &OperationRecord,
    node: &mut NodeRecord,
) -> Option<String> {
    let id = operation.target?;
    let (order, what) = if operation.kind == OperationKind::Restart {
        (&mut node.orders.restart, "restarts PostgreSQL")
    } else if group.record.primary == Some(id) {
        return None;
    } else {
        (&mut node.orders.copy, "makes a new copy of the data")
    };
    if *order == operation.id || !may_be_down(group, id) {
        return None;
    }
    *order = operation.id;
    Some(format!("{} {what}", node.name))
}

/// Whether a node can be stopped: no commit waits for it, or too few other standbys could replace it in the sync set.
/// If commits wait anyway, no change of the sync set can end, and the node may be the one to mend.
fn may_be_down(group: &GroupSnapshot<'_>, id: NodeId) -> bool {
    let required = group.record.newest_spec().map_or(0, |spec| spec.required);
    group.record.primary == Some(id)
        || !group.record.is_sync_member(id)
        || group.available_standbys().len() < required
        || group.desired_spec().is_some_and(|spec| spec.standbys.contains(&id))
}

/// A restart or a new copy is complete when the node serves or streams again.
fn end(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let Some((id, node)) = target(group, operation) else { return Some(node_was_dropped()) };
    let name = &node.name;
    if group.is_dead(id) {
        return Some((OperationOutcome::Failed, format!("{name} has died meanwhile")));
    }
    if operation.kind == OperationKind::Restart
        && let Some(why) = group.kept_data(id)
    {
        return Some((
            OperationOutcome::Failed,
            format!("{name} does not follow: {}", kept::describe(why, name)),
        ));
    }
    let report = group.report(id)?;
    let copies = operation.kind == OperationKind::Reinit;
    let (command, done) = if copies {
        (node.orders.copy, report.done.copy)
    } else {
        (node.orders.restart, report.done.restart)
    };
    let is_carried_out = command == operation.id && done >= command;
    // A failure of the old copy may be the reason for the new one, so it does not end the operation.
    let is_of_old_copy = copies && !is_carried_out;
    if let Some(failed) = report.failed.as_ref()
        && !is_of_old_copy
    {
        return Some((OperationOutcome::Failed, format!("{name}: {failed}")));
    }
    if copies && let Some(why) = no_source(group) {
        return Some((OperationOutcome::Failed, why));
    }
    if is_carried_out && let Some(why) = report.kept {
        let reason = format!("{name} keeps its old data: {}", kept::describe(why, name));
        return Some((OperationOutcome::Failed, reason));
    }
    let is_primary = group.is_serving_primary(id);
    if is_primary && copies {
        let reason = format!("{name} has become the primary: there is no other node to copy from");
        return Some((OperationOutcome::Failed, reason));
    }
    let is_back = if is_primary {
        group.record.is_sync_settled() && report.in_force.is_some()
    } else {
        group.follows(id) || group.replays_with_delay(id)
    };
    let reason = if copies {
        format!("{name} follows with a new copy of the data")
    } else {
        format!("PostgreSQL on {name} was restarted")
    };
    (is_carried_out && is_back).then_some((OperationOutcome::Done, reason))
}

/// Why no data can be copied from a primary that is not replaced either. A node that waited for this primary with its
/// PostgreSQL stopped would be missing as a witness.
fn no_source(group: &GroupSnapshot<'_>) -> Option<String> {
    let id = group.record.primary.filter(|id| group.is_serving_primary(*id))?;
    let has_no_data = group.report(id).is_some_and(|report| !has_data(report));
    (group.is_dead(id) || has_no_data)
        .then(|| format!("the data cannot be copied from {}", group.record.name_of(id)))
}
