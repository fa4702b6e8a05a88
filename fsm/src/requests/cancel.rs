//! `cancel`: ends an operation or a task. A seal or a declaration is never taken back.

use super::{RequestContext, RequestReply};
use crate::group::record::{
    ElectionKind, ElectionStage, EventNote, GroupPhase, GroupRecord, OperationKind, OperationRecord,
};
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::upgrade::UpgradeStage;

const CANCELLED: &str = "cancelled by the operator";

impl RequestContext<'_> {
    /// Without an id: the operation, or else the only task.
    pub(super) fn cancel(&self, id: Option<u64>) -> Result<RequestReply, ApiError> {
        let (record, now) = (self.group.record, self.group.now);
        let is_meant = |other: u64| id.is_none_or(|id| id == other);
        let tasks: Vec<_> = record.tasks().filter(|task| is_meant(task.id)).collect();
        let mut next = record.clone();
        let operation = record.operation.as_ref().filter(|operation| is_meant(operation.id));
        let reason = match (operation, tasks.as_slice()) {
            (Some(operation), _) => {
                let what = format!("operation {} ({})", operation.id, operation.kind.name());
                let rest = withdraw(&mut next, operation).map_err(|why| {
                    ApiError::new(
                        ErrorReason::TooLate,
                        format!("{what} cannot be cancelled: {why}"),
                    )
                })?;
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

/// Takes back what can be. Returns what remains of the operation, or why it has to continue.
fn withdraw(
    next: &mut GroupRecord,
    operation: &OperationRecord,
) -> Result<&'static str, &'static str> {
    const DECLARED: &str = "the other site may have read its declaration; `pgtandem explain` shows the ways to continue";
    let takeover = next.standby_cluster().and_then(|cluster| cluster.takeover);
    let has_claimed = next.site.as_ref().is_some_and(|site| site.claim.is_some())
        || takeover.is_some_and(|takeover| takeover.is_declared);
    match operation.kind {
        OperationKind::Restore | OperationKind::AcceptTimeline
            if next.phase != GroupPhase::Serving =>
        {
            Err(
                "the primary has stopped; if its node cannot continue, stop that keeper, and the other nodes elect with their data",
            )
        }
        // If the declaration arrives nevertheless, the next attempt repeats it.
        OperationKind::InitSite if has_claimed => {
            next.site = None;
            Ok("the group has no site")
        }
        OperationKind::PromoteSite | OperationKind::DemoteSite | OperationKind::SwitchSite
            if has_claimed =>
        {
            Err(DECLARED)
        }
        OperationKind::SwitchSite if next.is_following() => Err(
            "the other site may read the request at any time; `pgtandem site promote` makes this one active again",
        ),
        OperationKind::PromoteSite | OperationKind::DemoteSite
            if let Some(cluster) = next.standby_cluster_mut() =>
        {
            cluster.takeover = None;
            Ok(
                "this site is a standby cluster; `pgtandem site status` shows whether the other one is active",
            )
        }
        OperationKind::Upgrade if next.versions.at(UpgradeStage::Decided).is_some() => {
            Err("the group has the new version; `pgtandem upgrade rollback` returns to the old one")
        }
        OperationKind::Upgrade => Ok("the group keeps its version"),
        OperationKind::RollBackUpgrade if next.versions.upgrade.is_none() => {
            Err("a node with the old version is elected")
        }
        OperationKind::RollBackUpgrade => Ok("the group keeps the new version"),
        OperationKind::FinishUpgrade | OperationKind::FollowUpgrade => {
            Ok("the nodes still get the new version")
        }
        OperationKind::Restart | OperationKind::Reinit => {
            Ok("a restart or a copy that has begun is completed")
        }
        OperationKind::Switchover
        | OperationKind::Failover
        | OperationKind::Promote
        | OperationKind::MaintenanceOn
        | OperationKind::MaintenanceOff
        | OperationKind::Drop
        | OperationKind::Restore
        | OperationKind::AcceptTimeline
        | OperationKind::InitSite
        | OperationKind::DemoteSite
        | OperationKind::SwitchSite
        | OperationKind::PromoteSite
        | OperationKind::ShutDownSite => Ok(withdraw_election(next)),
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
