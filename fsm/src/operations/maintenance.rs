//! Requests to begin and end the maintenance of a node.

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply};
use super::ends::{
    OperationEnd, OperationFamily, Withdrawal, elected_again, has_died, node_was_dropped, target,
};
use crate::explain::upgrade::kept_advice;
use crate::group::GroupSnapshot;
use crate::group::record::{EventNote, GroupRecord, NodeRecord, OperationKind, OperationRecord};
use crate::group::transitions::begin_draining;
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::ids::NodeName;
use shared::state::NodeState;

pub(super) const ON: OperationFamily = OperationFamily { next_step, end: has_begun, withdraw };
pub(super) const OFF: OperationFamily = OperationFamily::ending(has_ended);

impl RequestContext<'_> {
    pub(crate) fn maintenance_on(
        &self,
        name: &NodeName,
        allow_failover: bool,
    ) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        let (id, node) = self.named(name)?;
        if node.maintenance {
            return Ok(self.already(format!("{name} is in maintenance already")));
        }
        let (kind, is_primary) = (OperationKind::MaintenanceOn, record.primary == Some(id));
        let permit = self.group.permit(if is_primary {
            WantedWork::Switchover
        } else {
            WantedWork::NodeChange
        })?;
        self.keeps_number_if(id, |node| node.maintenance = true)?;
        let mut next = permit.begin(kind, Some(id));
        if is_primary {
            if !allow_failover {
                let message = format!(
                    "{name} is the primary; --allow-failover makes another node the primary first"
                );
                return Err(ApiError::about(ErrorReason::IsPrimary, message, &[name]));
            }
            self.knows_primary()?;
            self.may_drain_for(None)?;
            self.keeps_writing_without_primary()?;
            let next = begin_draining(&next, kind.name(), None);
            let reason = format!("{name} hands over before its maintenance");
            let note = self.phase_note(&next, reason).about(id);
            return Ok(permit.reply(next, note));
        }
        self.has_primary()?;
        self.keeps_enough(id, name)?;
        if let Some(node) = next.nodes.get_mut(&id) {
            node.maintenance = true;
        }
        let reason = format!("{name} is to go into maintenance");
        let note = EventNote::new(EventKind::Operation, "operator", reason).about(id);
        Ok(permit.reply(next, note))
    }

    pub(crate) fn maintenance_off(&self, name: &NodeName) -> Result<RequestReply, ApiError> {
        let (id, node) = self.named(name)?;
        if !node.maintenance {
            return Ok(self.already(format!("{name} is not in maintenance")));
        }
        if self.group.record.versions.keeps(id) {
            let message = kept_advice(self.group.record).unwrap_or_default();
            return Err(ApiError::about(ErrorReason::InMaintenance, message, &[name]));
        }
        let permit = self.group.permit(WantedWork::Return(id))?;
        let mut next = permit.begin(OperationKind::MaintenanceOff, Some(id));
        if let Some(node) = next.nodes.get_mut(&id) {
            node.maintenance = false;
        }
        let reason = format!("{name} is to leave maintenance");
        let note = EventNote::new(EventKind::Operation, "operator", reason).about(id);
        Ok(permit.reply(next, note))
    }
}

/// A former primary goes into maintenance once another node serves.
fn next_step(
    group: &GroupSnapshot<'_>,
    operation: &OperationRecord,
    node: &mut NodeRecord,
) -> Option<String> {
    if node.maintenance || group.record.primary == operation.target {
        return None;
    }
    node.maintenance = true;
    Some(format!("{} goes into maintenance", node.name))
}

fn withdraw(next: &mut GroupRecord, _: OperationKind) -> Withdrawal {
    let target = next.operation.as_ref().and_then(|it| next.nodes.get(&it.target?));
    if target.is_some_and(|node| node.maintenance) && next.phase.election().is_none() {
        return Withdrawal::Leaves(
            "its node stays in maintenance until `pgtandem maintenance off`",
        );
    }
    Withdrawal::Election
}

fn has_begun(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let Some((id, node)) = target(group, operation) else { return Some(node_was_dropped()) };
    let how = if let Some(failure) = elected_again(group, operation) {
        return Some(failure);
    } else if node.reported_state == NodeState::Maintenance {
        "is in maintenance"
    } else if node.maintenance && has_died(group, id) {
        "is down, and is in maintenance when its keeper returns"
    } else {
        return None;
    };
    Some((OperationOutcome::Done, format!("{} {how}", node.name)))
}

fn has_ended(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    use OperationOutcome::{Done, Failed};
    let Some((id, node)) = target(group, operation) else { return Some(node_was_dropped()) };
    let follows = matches!(node.reported_state, NodeState::Secondary | NodeState::StandbyLeader);
    let (outcome, how) = if has_died(group, id) {
        (Failed, "has left maintenance, but is down: start its keeper")
    } else if group.is_serving_primary(id) {
        (Done, "is the primary")
    } else if group.record.site.as_ref().is_some_and(|site| site.is_shut_down) {
        (Done, "has left maintenance, and starts with its site")
    } else if group.replays_with_delay(id) {
        (Done, "replays with its delay again")
    } else if group.kept_data(id).is_some() {
        (Done, "has left maintenance, and its data wait for a decision; see `pgtandem status`")
    } else if !follows {
        return None;
    } else if group.record.is_following() {
        (Done, "follows the archive again")
    } else {
        (Done, "follows the primary again")
    };
    Some((outcome, format!("{} {how}", node.name)))
}
