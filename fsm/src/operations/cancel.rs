//! `cancel`: ends an operation or a task. A seal or a declaration is never taken back.

use super::context::{RequestContext, RequestReply};
use super::ends::Withdrawal;
use super::families;
use crate::group::record::{ElectionKind, ElectionStage, EventNote, GroupPhase, GroupRecord};
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;

const CANCELLED: &str = "cancelled by the operator";

impl RequestContext<'_> {
    /// Without an id: the operation, or else the only task.
    pub(crate) fn cancel(&self, id: Option<u64>) -> Result<RequestReply, ApiError> {
        let (record, now) = (self.group.record, self.group.now);
        let is_meant = |other: u64| id.is_none_or(|id| id == other);
        let tasks: Vec<_> = record.tasks().filter(|task| is_meant(task.id)).collect();
        let mut next = record.clone();
        let operation = record.operation.as_ref().filter(|operation| is_meant(operation.id));
        let reason = match (operation, tasks.as_slice()) {
            (Some(operation), _) => {
                let what = format!("operation {} ({})", operation.id, operation.kind.name());
                let rest = match families::withdraw(&mut next, operation.kind) {
                    Withdrawal::Election => withdraw_election(&mut next),
                    Withdrawal::Leaves(rest) => rest,
                    Withdrawal::TooLate(why) => {
                        let message = format!("{what} cannot be cancelled: {why}");
                        return Err(ApiError::new(ErrorReason::TooLate, message));
                    }
                };
                next.finish(OperationOutcome::Failed, CANCELLED, now);
                format!("{what} is cancelled; {rest}")
            }
            (None, [task]) => {
                next.end_task(task, OperationOutcome::Failed, CANCELLED, now);
                format!("operation {} ({}) is cancelled", task.id, task.task.name())
            }
            (None, [])
                if record.application.as_ref().is_some_and(|it| is_meant(it.accepted.id)) =>
            {
                next.end_application(OperationOutcome::Failed, CANCELLED, now);
                "the creation of the application is cancelled; its role and its database may exist"
                    .to_owned()
            }
            (None, []) => return self.nothing_to_cancel(id),
            (None, several) => {
                let all: Vec<_> =
                    several.iter().map(|it| format!("{} ({})", it.id, it.task.name())).collect();
                let message = format!("name the operation to cancel: {}", all.join(", "));
                return Err(ApiError::new(ErrorReason::BadValue, message));
            }
        };
        Ok(self.done(next, EventNote::new(EventKind::Operation, "operator", reason)))
    }

    fn nothing_to_cancel(&self, id: Option<u64>) -> Result<RequestReply, ApiError> {
        let Some(id) = id else { return Ok(self.already("no operation is in progress")) };
        let Some(result) = self.group.record.operation_result(id) else {
            return Err(ApiError::new(
                ErrorReason::UnknownOperation,
                format!("there is no operation {id}"),
            ));
        };
        Err(ApiError::new(
            ErrorReason::TooLate,
            format!("operation {id} has ended: {}", result.reason),
        ))
    }
}

fn withdraw_election(next: &mut GroupRecord) -> &'static str {
    next.choose_again();
    let GroupPhase::Electing(election) = &mut next.phase else {
        return "what it has changed stays: see `pgtandem status`";
    };
    election.preferred = if election.planned { next.primary } else { None };
    (election.planned, election.kind) = (false, ElectionKind::Lossless);
    if election.ends_turn() {
        election.stage = ElectionStage::Draining;
    }
    "the election continues without its options, and the former primary can win it"
}
