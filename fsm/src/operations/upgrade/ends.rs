//! When a change of the major version has ended, and until when it can be withdrawn.

use crate::explain::upgrade::kept_advice;
use crate::group::GroupSnapshot;
use crate::group::record::{GroupPhase, GroupRecord, NodeRecord, OperationKind, OperationRecord};
use crate::operations::ends::{
    OperationEnd, OperationFamily, Withdrawal, all_followers_stream, is_settled,
};
use shared::api::OperationOutcome;
use shared::ids::NodeId;
use shared::upgrade::UpgradeStage;

pub(crate) const UPGRADE: OperationFamily = OperationFamily {
    withdraw: withdraw_upgrade,
    ..OperationFamily::ending(|group, _| end_of_upgrade(group))
};
pub(crate) const ROLLBACK: OperationFamily =
    OperationFamily { withdraw: withdraw_rollback, ..OperationFamily::ending(end_of_rollback) };
pub(crate) const FINISH: OperationFamily = OperationFamily {
    withdraw: |_, _| Withdrawal::Leaves("the nodes still get the new version"),
    ..OperationFamily::ending(end_of_finish)
};
pub(crate) const FOLLOWING: OperationFamily =
    OperationFamily { end: |group, _| end_of_following(group), ..FINISH };

fn withdraw_upgrade(next: &mut GroupRecord, _: OperationKind) -> Withdrawal {
    if next.versions.at(UpgradeStage::Decided).is_some() {
        return Withdrawal::TooLate(
            "the cluster has the new version; `pgtandem upgrade rollback` returns to the old one",
        );
    }
    Withdrawal::Leaves("the cluster keeps its version")
}

fn withdraw_rollback(next: &mut GroupRecord, _: OperationKind) -> Withdrawal {
    if next.versions.upgrade.is_none() {
        return Withdrawal::TooLate("a node with the old version is elected");
    }
    Withdrawal::Leaves("the cluster keeps the new version")
}

/// An upgrade is complete like a switchover.
fn end_of_upgrade(group: &GroupSnapshot<'_>) -> Option<OperationEnd> {
    let record = group.record;
    let upgrade = record.versions.at(UpgradeStage::Decided)?;
    let is_late =
        record.phase == GroupPhase::Serving && group.phase_ms() >= group.timers.stall_timeout_ms;
    let rest = match (is_settled(group), all_followers_stream(group)) {
        (true, true) => "",
        (true, false) if is_late => "; not all standbys follow it yet",
        (false, _) if is_late => "; writes wait for its standbys",
        (true | false, _) => return None,
    };
    let kept = kept_advice(record).map_or_default(|advice| format!(". {advice}"));
    let text = format!(
        "{} is the primary, with PostgreSQL {}{rest}{kept}",
        record.primary_name()?,
        upgrade.options.to
    );
    Some((OperationOutcome::Done, text))
}

fn end_of_finish(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let (id, name) = operation.target.map(|id| (id, group.record.name_of(id)))?;
    if group.node(id).is_none() || group.is_dead(id) {
        return Some((OperationOutcome::Failed, format!("{name} has failed or left meanwhile")));
    }
    let has_it = group.system_of(id) == group.record.system_identifier;
    let is_back = has_it && (group.follows(id) || group.is_serving_primary(id));
    is_back
        .then(|| (OperationOutcome::Done, format!("{name} has the new version, and is in service")))
}

fn end_of_rollback(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let record = group.record;
    if record.epoch == operation.old_epoch || record.phase != GroupPhase::Serving {
        return None;
    }
    let writes = match record.newest_spec()? {
        _ if is_settled(group) => "",
        spec if spec.is_asynchronous() => return None,
        _ => ", and writes wait for the first one",
    };
    let (primary, major) =
        record.primary.and_then(|id| Some((record.name_of(id), group.major_of(id)?)))?;
    let text = format!(
        "{primary} is the primary, with PostgreSQL {major}; the upgraded nodes get new copies{writes}"
    );
    Some((OperationOutcome::Done, text))
}

fn end_of_following(group: &GroupSnapshot<'_>) -> Option<OperationEnd> {
    let record = group.record;
    let is_needed =
        |id: &NodeId| !group.is_dead(*id) && group.node(*id).is_some_and(NodeRecord::is_in_service);
    let needed: Vec<_> = group.ids().filter(is_needed).collect();
    let has_it =
        |id: &NodeId| group.system_of(*id) == record.system_identifier && group.follows(*id);
    let text = format!("this site follows with PostgreSQL {}", record.versions.of_backups?);
    (!needed.is_empty() && needed.iter().all(has_it)).then_some((OperationOutcome::Done, text))
}
