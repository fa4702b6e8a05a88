//! Requests for a restart or a new copy, and for a pause of automatic failover.

use super::{RequestContext, RequestReply};
use crate::group::record::{AutomationPause, EventNote, GroupPhase, OperationKind};
use shared::api::{ApiError, ErrorReason};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};

impl RequestContext<'_> {
    /// A restart is a one-shot command to the keeper. No rule treats the planned stop of PostgreSQL as a failure as
    /// long as the keeper reports. The rule `operation-goes-on` sends the command.
    pub(super) fn restart(&self, name: &NodeName) -> Result<RequestReply, ApiError> {
        let (id, _) = self.named(name)?;
        self.free()?;
        self.is_controlled(name)?;
        let note = EventNote::new(
            EventKind::Operation,
            "operator",
            format!("PostgreSQL on {name} is to be restarted"),
        );
        let next = self.group.record.clone();
        Ok(self.accepted(next, OperationKind::Restart, Some(id), note.about(id)))
    }

    /// The current copy is kept until the new one is complete, but the node does not stream meanwhile.
    pub(super) fn reinit(&self, name: &NodeName) -> Result<RequestReply, ApiError> {
        let (id, _) = self.named(name)?;
        if !self.waits_for_return_of(id) {
            self.free()?;
        }
        self.is_controlled(name)?;
        self.has_primary()?;
        if self.group.record.primary == Some(id) {
            let first = if self.can_hand_over() { "; run `pgtandem switchover` first" } else { "" };
            let message =
                format!("{name} is the primary: there is no other node to copy from{first}");
            return Err(ApiError::about(ErrorReason::IsPrimary, message, &[name]));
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
        let next = self.group.record.clone();
        Ok(self.accepted(next, OperationKind::Reinit, Some(id), note.about(id)))
    }

    /// Whether the current operation only waits for this standby to follow, which may need a new copy.
    fn waits_for_return_of(&self, id: NodeId) -> bool {
        let record = self.group.record;
        let Some(operation) = &record.operation else { return false };
        matches!(operation.kind, OperationKind::MaintenanceOff | OperationKind::Restart)
            && operation.target == Some(id)
            && (record.phase == GroupPhase::Serving || record.is_following())
    }

    /// Refuses a node whose keeper carries out no commands.
    fn is_controlled(&self, name: &NodeName) -> Result<(), ApiError> {
        let (id, node) = self.named(name)?;
        self.is_started()?;
        if self.group.is_dead(id) {
            let message = format!("{name} is dead; start its keeper first");
            return Err(ApiError::about(ErrorReason::NodeIsDead, message, &[name]));
        }
        if self.group.record.versions.keeps(id) {
            let message = crate::rules::upgrade::kept_advice(self.group.record).unwrap_or_default();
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

    pub(super) fn pause(&self) -> RequestReply {
        if self.group.record.paused.is_some() {
            return self.already("automation is paused already");
        }
        let mut next = self.group.record.clone();
        next.paused = Some(AutomationPause { since: self.group.now.wall, withheld: None });
        let reason = "automation is paused: nodes are promoted only if an operator asks for it";
        self.done(next, EventNote::new(EventKind::Paused, "operator", reason))
    }

    pub(super) fn resume(&self) -> RequestReply {
        if self.group.record.paused.is_none() {
            return self.already("automation is not paused");
        }
        let mut next = self.group.record.clone();
        next.paused = None;
        self.done(next, EventNote::new(EventKind::Paused, "operator", "automation is resumed"))
    }
}
