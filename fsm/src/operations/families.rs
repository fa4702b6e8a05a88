//! Leads from the kind of an operation to the file of its family.

use super::ends::{OperationEnd, OperationFamily, Withdrawal};
use super::{drop, maintenance, primary, restart, restore, site, timeline, upgrade};
use crate::group::GroupSnapshot;
use crate::group::record::{GroupRecord, OperationKind, OperationRecord};

fn family(kind: OperationKind) -> OperationFamily {
    use OperationKind as Kind;
    match kind {
        Kind::Switchover | Kind::Failover | Kind::Promote => primary::CHANGE,
        Kind::AcceptTimeline => timeline::ACCEPTANCE,
        Kind::MaintenanceOn => maintenance::ON,
        Kind::MaintenanceOff => maintenance::OFF,
        Kind::Drop => drop::DROP,
        Kind::Restart | Kind::Reinit => restart::COMMAND,
        Kind::Restore => restore::RESTORE,
        Kind::InitSite | Kind::PromoteSite => site::TURN_BEGIN,
        Kind::DemoteSite | Kind::SwitchSite => site::TURN_END,
        Kind::ShutDownSite => site::SHUTDOWN,
        Kind::Upgrade => upgrade::UPGRADE,
        Kind::FinishUpgrade => upgrade::FINISH,
        Kind::RollBackUpgrade => upgrade::ROLLBACK,
        Kind::FollowUpgrade => upgrade::FOLLOWING,
    }
}

/// The record after the next step on the operation's node, and a sentence about it.
pub(crate) fn next_step(
    group: &GroupSnapshot<'_>,
    operation: &OperationRecord,
) -> Option<(GroupRecord, String)> {
    let id = operation.target?;
    let mut node = group.node(id)?.clone();
    let reason = (family(operation.kind).next_step)(group, operation, &mut node)?;
    let mut next = group.record.clone();
    next.nodes.insert(id, node);
    Some((next, reason))
}

pub(crate) fn end(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    (family(operation.kind).end)(group, operation)
}

/// For a cancellation and for a replacement.
pub(super) fn withdraw(next: &mut GroupRecord, kind: OperationKind) -> Withdrawal {
    (family(kind).withdraw)(next, kind)
}
