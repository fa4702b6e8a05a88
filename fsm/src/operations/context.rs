//! What all requests have in common: their nodes, and their answers.

use crate::explain::blockers;
use crate::group::GroupSnapshot;
use crate::group::record::{EventNote, GroupDecision, GroupRecord, NodeRecord};
use shared::api::{ApiError, ErrorReason, OperationOutcome, OperationResult};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};

/// The answer to a request that was accepted.
#[derive(Clone, Debug)]
pub enum RequestReply {
    /// The requested state already exists, so nothing has to be stored.
    Already(OperationResult),
    /// The decision to store. The result says whether the request is complete or only accepted.
    Decided(Box<GroupDecision>, OperationResult),
}

pub(crate) struct RequestContext<'a> {
    pub(crate) group: GroupSnapshot<'a>,
}

/// The error for an unknown node name.
pub fn unknown_node(record: &GroupRecord, name: &NodeName) -> ApiError {
    let known: Vec<_> = record.nodes.values().map(|node| node.name.to_string()).collect();
    let (formation, known) = (&record.formation, known.join(", "));
    let message = format!("there is no node {name} in cluster {formation}; it has {known}");
    ApiError::new(ErrorReason::UnknownNode, message)
}

pub(crate) fn no_primary_yet() -> ApiError {
    ApiError::about(ErrorReason::NoPrimary, "the cluster has no primary yet", &[])
}

impl RequestContext<'_> {
    pub(crate) fn named(&self, name: &NodeName) -> Result<(NodeId, &NodeRecord), ApiError> {
        let record = self.group.record;
        record.node_named(name).ok_or_else(|| unknown_node(record, name))
    }

    /// Refuses a request that needs a primary if there is none, since it would never complete.
    pub(crate) fn has_primary(&self) -> Result<(), ApiError> {
        if !self.group.is_stuck() {
            return Ok(());
        }
        let why = blockers(&self.group).into_iter().next();
        let why = why.map_or_default(|blocker| format!(": {}", blocker.text));
        Err(ApiError::about(
            ErrorReason::NoPrimary,
            format!("the cluster has no primary{why}"),
            &[],
        ))
    }

    pub(crate) fn already(&self, reason: impl Into<String>) -> RequestReply {
        RequestReply::Already(self.result(0, OperationOutcome::Done, reason.into()))
    }

    pub(crate) fn result(
        &self,
        id: u64,
        outcome: OperationOutcome,
        reason: String,
    ) -> OperationResult {
        let GroupSnapshot { record, now, .. } = self.group;
        OperationResult {
            id,
            outcome,
            reason,
            old_primary: record.primary_name(),
            new_primary: record.primary_name(),
            timeline: record.present_timeline().map(|entry| entry.timeline),
            started_at: now.wall,
            finished_at: (outcome == OperationOutcome::Done).then_some(now.wall),
            difference: None,
        }
    }

    /// The reply for a change that is effective immediately.
    pub(crate) fn done(&self, next: GroupRecord, note: EventNote) -> RequestReply {
        let reason = note.reason.clone();
        let decision = self.group.record.decide(next, vec![note], self.group.now);
        RequestReply::Decided(Box::new(decision), self.result(0, OperationOutcome::Done, reason))
    }

    /// The reply for a change to the current operation.
    pub(crate) fn continued(
        &self,
        next: GroupRecord,
        operation: u64,
        note: EventNote,
    ) -> RequestReply {
        let reason = note.reason.clone();
        let decision = self.group.record.decide(next, vec![note], self.group.now);
        let result = self.result(operation, OperationOutcome::Accepted, reason);
        RequestReply::Decided(Box::new(decision), result)
    }

    pub(crate) fn phase_note(&self, next: &GroupRecord, reason: impl Into<String>) -> EventNote {
        EventNote::new(EventKind::Phase, "operator", reason)
            .change(self.group.record.phase.stored_name(), next.phase.stored_name())
    }
}
