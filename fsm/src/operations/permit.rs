//! The only way to begin an operation, for requests and rules alike.

use super::conflicts::{GroupActivity, WantedWork, WorkConflict, conflicts, restore_copy};
use super::context::{RequestContext, RequestReply, no_primary_yet};
use super::families;
use crate::group::GroupSnapshot;
use crate::group::record::{EventNote, GroupRecord, OperationKind, OperationRecord, TaskRecord};
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::ids::NodeId;

/// Nothing that is under way refuses the wanted work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OperationPermit<'a> {
    group: GroupSnapshot<'a>,
    /// What becomes of the running operation, if there is one.
    running: Option<WorkConflict>,
}

impl<'a> GroupSnapshot<'a> {
    /// Applies the table to work that begins no operation.
    pub fn allows(&self, wanted: WantedWork) -> Result<(), ApiError> {
        self.permit(wanted).map(drop)
    }

    pub(crate) fn permit(&self, wanted: WantedWork) -> Result<OperationPermit<'a>, ApiError> {
        let mut running = None;
        for (activity, conflict) in conflicts(self, wanted) {
            if conflict == WorkConflict::Refuse {
                return Err(refusal(self, activity));
            }
            if activity.is_operation() {
                running = Some(conflict);
            }
        }
        Ok(OperationPermit { group: *self, running })
    }
}

impl OperationPermit<'_> {
    /// The record in which the work has its operation. The caller adds its first step.
    pub(crate) fn begin(&self, kind: OperationKind, target: Option<NodeId>) -> GroupRecord {
        let GroupSnapshot { record, now, .. } = self.group;
        let mut next = record.clone();
        if let Some(running) = &record.operation {
            if self.running != Some(WorkConflict::Replace) {
                return next;
            }
            // If it is too late for that, the table has named the case: the new work takes over what is left.
            families::withdraw(&mut next, running.kind);
            next.finish(OperationOutcome::Failed, &format!("given up for {}", kind.name()), now);
        }
        next.operation = Some(OperationRecord {
            id: record.next_operation,
            kind,
            target,
            requested_at: now.wall,
            old_primary: record.primary_name(),
            old_epoch: record.epoch,
            refused: None,
        });
        next.next_operation += 1;
        next
    }

    /// The same for a task, under the id that its client waits for.
    pub(crate) fn continue_task(&self, kind: OperationKind, task: &TaskRecord) -> GroupRecord {
        let mut next = self.begin(kind, Some(task.node));
        next.next_operation = self.group.record.next_operation;
        if let Some(operation) = &mut next.operation {
            (operation.id, operation.requested_at) = (task.id, task.requested_at);
        }
        next
    }

    /// The answer to the request that has led to `next`.
    pub(super) fn reply(self, next: GroupRecord, note: EventNote) -> RequestReply {
        let request = RequestContext { group: self.group };
        match next.operation.as_ref().map(|operation| operation.id) {
            Some(id) if self.running != Some(WorkConflict::Beside) => {
                request.continued(next, id, note)
            }
            Some(_) | None => request.done(next, note),
        }
    }
}

fn refusal(group: &GroupSnapshot<'_>, activity: GroupActivity) -> ApiError {
    use GroupActivity as Activity;
    let (record, request) = (group.record, RequestContext { group: *group });
    let message = match activity {
        Activity::Node
        | Activity::Primary
        | Activity::Data
        | Activity::Site
        | Activity::Version => {
            let (id, kind) = record.operation.as_ref().map_or_default(|it| (it.id, it.kind.name()));
            let or_cancel =
                if request.cancel(Some(id)).is_ok() { ", or run `pgtandem cancel`" } else { "" };
            format!("operation {id} ({kind}) is in progress; wait until it ends{or_cancel}")
        }
        Activity::Forming => return no_primary_yet(),
        Activity::Election | Activity::Promotion => match request.has_primary() {
            Err(stuck) => stuck.message,
            Ok(()) => {
                format!("the cluster is {}; wait until it serves", record.phase.stored_name())
            }
        },
        Activity::SyncChange => {
            "the primary is changing its sync set; wait until that ends".to_owned()
        }
        Activity::RestoreCopy => {
            let id = restore_copy(record).map_or_default(|task| task.id);
            format!("a restore is in progress; wait until it ends, or run `pgtandem cancel {id}`")
        }
        Activity::Declaration => format!(
            "site {} is changing its role: wait until that ends, `pgtandem explain` says what is missing",
            record.site.as_ref().map_or("", |site| &site.name)
        ),
        Activity::Paused => "automation is paused; `pgtandem resume` ends the pause".to_owned(),
        Activity::ShutDown => {
            let message = "this site is shut down: run `pgtandem site start` first";
            return ApiError::new(ErrorReason::InMaintenance, message);
        }
        Activity::Outside => {
            let message =
                "this cluster follows an outside primary; `pgtandem site promote` takes over";
            return ApiError::new(ErrorReason::NoPrimary, message);
        }
        Activity::WayBack => {
            let advice = group.way_back_advice().unwrap_or_default();
            return ApiError::new(ErrorReason::InMaintenance, advice);
        }
        Activity::KeptNode => {
            let kept = group.ids().filter(|id| record.versions.keeps(*id)).collect();
            let message = format!(
                "{} is kept on the old version, and no rollback is possible after this: run `pgtandem upgrade finish` first",
                record.names_of(&kept)
            );
            let names: Vec<_> = kept.iter().filter_map(|id| Some(&group.node(*id)?.name)).collect();
            return ApiError::about(ErrorReason::InMaintenance, message, &names);
        }
    };
    ApiError::new(ErrorReason::Busy, message)
}
