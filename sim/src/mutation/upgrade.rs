//! A monitor without one of the conditions of rule 26.

use super::Mutation;
use crate::at;
use fsm::group::record::{ElectionState, GroupPhase, GroupRecord};
use fsm::group::{GroupDecision, GroupSnapshot, GroupView};
use fsm::rules;
use shared::history::EpochStart;
use shared::lsn::Lsn;
use shared::upgrade::{UpgradeProgress, UpgradeStage};

type MonitorStep = fn(&GroupRecord, &GroupView, u64, u64) -> Option<GroupDecision>;

/// What takes the place of the rules at this stage of an upgrade.
pub(super) fn step_without(mutation: Mutation, record: &GroupRecord) -> Option<MonitorStep> {
    use UpgradeStage::{Assembling, Converting, RollingBack};
    match (mutation, record.versions.upgrade.as_ref()?.stage) {
        (Mutation::ElectsInUpgrade, Assembling) => Some(elect_in_upgrade),
        (Mutation::DecidesAlone, Assembling) => Some(decide_alone),
        (Mutation::DecidesUnsealed, Assembling) => Some(decide_with_old_seals),
        (Mutation::GivesUpUnsealed, Converting | Assembling) => Some(give_up_with_old_seals),
        (Mutation::ContinuesOldEpoch, Assembling) => Some(continue_old_epoch),
        (Mutation::RollsBackShort, RollingBack) => Some(roll_back_to_any),
        _ => None,
    }
}

fn step(record: &GroupRecord, view: &GroupView, now: u64, tie_break: u64) -> Option<GroupDecision> {
    rules::step(&GroupSnapshot::new(record, view, at(now)), tie_break)
}

fn is_decided(decision: &GroupDecision) -> bool {
    decision.record.versions.at(UpgradeStage::Decided).is_some()
}

/// The upgrade holds up no election, and is decided nevertheless.
fn elect_in_upgrade(
    record: &GroupRecord,
    view: &GroupView,
    now: u64,
    tie_break: u64,
) -> Option<GroupDecision> {
    let mut held = record.clone();
    held.phase = GroupPhase::Electing(ElectionState::because("upgrade"));
    if let Some(decision) = step(&held, view, now, tie_break).filter(is_decided) {
        return Some(decision);
    }
    let mut believed = record.clone();
    let (upgrade, operation) = (believed.versions.upgrade.take(), believed.operation.take());
    let mut decision = step(&believed, view, now, tie_break)?;
    (decision.record.versions.upgrade, decision.record.operation) = (upgrade, operation);
    Some(decision)
}

/// All standbys count as ready.
fn decide_alone(
    record: &GroupRecord,
    view: &GroupView,
    now: u64,
    tie_break: u64,
) -> Option<GroupDecision> {
    let upgrade = record.versions.upgrade.as_ref()?;
    let ready = (upgrade.id, UpgradeProgress::Ready { package: upgrade.package.clone()? });
    let mut seen = view.clone();
    let standbys = seen.nodes.iter_mut().filter(|(id, _)| **id != upgrade.source);
    for report in standbys.filter_map(|(_, it)| it.report.as_mut()?.upgrade.as_mut()) {
        report.progress = Some(ready.clone());
    }
    step(record, &seen, now, tie_break)
}

fn decide_with_old_seals(
    record: &GroupRecord,
    view: &GroupView,
    now: u64,
    tie_break: u64,
) -> Option<GroupDecision> {
    let mut decision = step(record, view, now, tie_break)?;
    if is_decided(&decision) {
        decision.record.ticket = record.ticket;
    }
    Some(decision)
}

fn give_up_with_old_seals(
    record: &GroupRecord,
    view: &GroupView,
    now: u64,
    tie_break: u64,
) -> Option<GroupDecision> {
    let mut decision = step(record, view, now, tie_break)?;
    if decision.record.versions.upgrade.is_none() {
        decision.record.ticket = record.ticket;
    }
    Some(decision)
}

/// The new epoch begins where the old log ends.
fn continue_old_epoch(
    record: &GroupRecord,
    view: &GroupView,
    now: u64,
    tie_break: u64,
) -> Option<GroupDecision> {
    let mut decision = step(record, view, now, tie_break)?;
    if is_decided(&decision) {
        let end = record.versions.upgrade.as_ref()?.package.as_ref()?.end;
        let start = EpochStart { parent: Some(end.epoch), lsn: end.lsn };
        decision.record.lineage.0.last_mut()?.start = Some(start);
    }
    Some(decision)
}

/// Any log of the old version is long enough.
fn roll_back_to_any(
    record: &GroupRecord,
    view: &GroupView,
    now: u64,
    tie_break: u64,
) -> Option<GroupDecision> {
    let mut believed = record.clone();
    believed.versions.upgrade.as_mut()?.package.as_mut()?.end.lsn = Lsn(0);
    let mut decision = step(&believed, view, now, tie_break)?;
    if let Some(upgrade) = &mut decision.record.versions.upgrade {
        upgrade.package.clone_from(&record.versions.upgrade.as_ref()?.package);
    }
    Some(decision)
}
