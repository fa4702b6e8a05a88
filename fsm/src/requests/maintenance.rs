//! Requests to begin and end the maintenance of a node.

use super::{RequestContext, RequestReply};
use crate::group::record::{EventNote, OperationKind};
use crate::rules::primary_change::begin_draining;
use crate::rules::upgrade::kept_advice;
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::ids::NodeName;

impl RequestContext<'_> {
    pub(super) fn maintenance_on(
        &self,
        name: &NodeName,
        allow_failover: bool,
    ) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        let (id, node) = self.named(name)?;
        if node.maintenance {
            return Ok(self.already(format!("{name} is in maintenance already")));
        }
        self.free()?;
        let kind = OperationKind::MaintenanceOn;
        if record.primary == Some(id) {
            if !allow_failover {
                let message = format!(
                    "{name} is the primary; --allow-failover makes another node the primary first"
                );
                return Err(ApiError::about(ErrorReason::IsPrimary, message, &[name]));
            }
            self.has_switchover_target()?;
            let next = begin_draining(record, kind.name(), None);
            let reason = format!("{name} hands over before its maintenance");
            let note = self.phase_note(&next, reason).about(id);
            return Ok(self.accepted(next, kind, Some(id), note));
        }
        self.has_primary()?;
        self.keeps_enough(id, name)?;
        let mut next = record.clone();
        if let Some(node) = next.nodes.get_mut(&id) {
            node.maintenance = true;
        }
        let reason = format!("{name} is to go into maintenance");
        let note = EventNote::new(EventKind::Operation, "operator", reason).about(id);
        Ok(self.accepted(next, kind, Some(id), note))
    }

    pub(super) fn maintenance_off(&self, name: &NodeName) -> Result<RequestReply, ApiError> {
        let (id, node) = self.named(name)?;
        if !node.maintenance {
            return Ok(self.already(format!("{name} is not in maintenance")));
        }
        if self.group.record.versions.keeps(id) {
            let message = kept_advice(self.group.record).unwrap_or_default();
            return Err(ApiError::about(ErrorReason::InMaintenance, message, &[name]));
        }
        let mut next = self.group.record.clone();
        if let Some(node) = next.nodes.get_mut(&id) {
            node.maintenance = false;
        }
        let reason = format!("{name} is to leave maintenance");
        let note = EventNote::new(EventKind::Operation, "operator", reason).about(id);
        let replaces = next.operation.as_ref().is_some_and(|operation| {
            operation.kind == OperationKind::MaintenanceOn && operation.target == Some(id)
        });
        if replaces {
            let reason = "maintenance was switched off again";
            next.finish(OperationOutcome::Failed, reason, self.group.now);
        }
        if next.operation.is_some() {
            // An additional node does not disturb the current operation, which may even be waiting for it.
            return Ok(self.done(next, note));
        }
        Ok(self.accepted(next, OperationKind::MaintenanceOff, Some(id), note))
    }
}
