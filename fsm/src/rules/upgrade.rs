//! The stages of a major upgrade (docs/internals/safety.md, rule 26). Until the decision, each failure leads back to
//! the old version.
//!
//! The primary is drained, and F is its shutdown checkpoint, so all commits are before F. `pg_upgrade` links its
//! relation files into a new directory. Its servers have no TCP port and no background workers, and the keeper checks
//! that no linked file has changed. All other new files are the *package*, whose hash is in the record.
//!
//! - **A standby is ready only if its files are complete at F**: its log is proved and ends where the primary's did,
//!   and its control file says `shut down in recovery` with the checkpoint F. It links its own relation files to the
//!   package.
//! - **No node is elected between the drain and the decision.** Giving up raises the ticket, since `pg_upgrade` adds to
//!   the old log.
//! - **One decision changes the version.** It waits for the primary and enough standbys, so that writes can resume also
//!   if the primary fails. It raises the ticket, replaces the system identifier, and begins an epoch without a parent,
//!   on a reserved timeline (rule 8). No old log is a prefix of that epoch, and each ready node satisfies all old specs
//!   by it (rule 5). An ordinary election follows.
//!
//! A record that is rebuilt (rule 14) has the new version if a keeper has accepted the decision, and otherwise the old
//! one.
//!
//! C53 (P2): A site keeps a node after an upgrade, and the other site takes over. A rollback elects that node, and both
//! sites acknowledge commits. Prevented by rule 26.

use super::{RuleChange, RuleContext};
use crate::group::GroupSnapshot;
use crate::group::record::ElectionState;
use crate::group::transitions::{begin, begin_draining, seal_all};
use serde_json::json;
use shared::api::OperationOutcome;
use shared::event::EventKind;
use shared::history::{EpochStart, LineageEntry};
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::span::format_ms;
use shared::upgrade::{MajorUpgrade, UpgradeProgress, UpgradeStage};
use std::collections::{BTreeMap, BTreeSet};

/// The cause of its elections.
const CAUSE: &str = "upgrade";

/// Comes before the other rules of an upgrade, which rely on what it checks.
pub(super) fn given_up(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let upgrade = record.versions.upgrade.as_deref()?;
    let (outcome, reason) = match upgrade.stage {
        UpgradeStage::Rehearsing | UpgradeStage::Preparing => {
            let why = why_refused(&context.group, upgrade)?;
            (OperationOutcome::Refused, format!("{why}. Nothing was changed"))
        }
        UpgradeStage::Converting | UpgradeStage::Assembling => {
            let why = why_failed(context, upgrade)?;
            (
                OperationOutcome::Failed,
                format!("{why}. The cluster continues with PostgreSQL {}", upgrade.from),
            )
        }
        UpgradeStage::RollingBack if context.group.has_no_way_back(upgrade) => {
            let (from, to) = (upgrade.from, upgrade.options.to);
            (
                OperationOutcome::Failed,
                format!(
                    "no node has all data of PostgreSQL {from} any more. The cluster continues with {to}"
                ),
            )
        }
        UpgradeStage::Decided | UpgradeStage::RollingBack => return None,
    };
    Some(ended(context, outcome, &reason))
}

fn ended(context: &RuleContext<'_>, outcome: OperationOutcome, reason: &str) -> RuleChange {
    let mut next = context.group.record.clone();
    let id = next.versions.upgrade.as_ref().map(|upgrade| upgrade.id);
    next.abandon_version_change();
    next.finish(outcome, reason, context.group.now);
    let note = context.note(EventKind::Upgrade, reason);
    RuleChange { next, notes: vec![note.evidence(json!({ "id": id, "outcome": outcome }))] }
}

fn why_refused(group: &GroupSnapshot<'_>, upgrade: &MajorUpgrade) -> Option<String> {
    let record = group.record;
    let is_same_epoch = record.operation.as_ref().is_some_and(|it| it.old_epoch == record.epoch);
    if !group.is_serving_primary(upgrade.source) || !is_same_epoch {
        return Some("the primary has changed during the rehearsal".to_owned());
    }
    let is_new = |id| group.node(id).is_some_and(|node| node.joined.is_some());
    if let Some(id) = group.ids().find(|id| group.is_dead(*id) || is_new(*id)) {
        return Some(format!("{} has failed or joined during the rehearsal", record.name_of(id)));
    }
    // The quick checks of all nodes end within a moment, and the operator needs all of their results.
    if group.ids().any(|id| group.upgrade_progress(id).is_none()) {
        return None;
    }
    let failed = failures(group)?;
    let obstacle = group.upgrade_obstacle().filter(|_| upgrade.stage == UpgradeStage::Preparing);
    Some(obstacle.into_iter().fold(failed, |failed, why| format!("{failed}; {why}")))
}

/// The nodes that have failed, with their causes.
fn failures(group: &GroupSnapshot<'_>) -> Option<String> {
    let mut causes: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for id in group.ids() {
        if let Some(cause) = group.upgrade_progress(id).and_then(UpgradeProgress::failure) {
            causes.entry(cause).or_default().insert(id);
        }
    }
    let lines =
        causes.iter().map(|(cause, ids)| format!("{}: {cause}", group.record.names_of(ids)));
    (!causes.is_empty()).then(|| lines.collect::<Vec<_>>().join(". "))
}

fn why_failed(context: &RuleContext<'_>, upgrade: &MajorUpgrade) -> Option<String> {
    let (group, source) = (&context.group, upgrade.source);
    let (record, name) = (group.record, group.record.name_of(source));
    let Some(election) = record.phase.election().filter(|_| record.primary == Some(source)) else {
        return Some("another primary was elected".to_owned());
    };
    let is_leaving = group.report(source).is_some_and(|report| report.leaving);
    if group.node(source).is_none() || group.is_dead(source) || is_leaving {
        return Some(format!("{name} has failed or was stopped"));
    }
    let progress = group.upgrade_progress(source);
    if progress.is_some_and(|progress| progress.failure().is_some()) {
        return failures(group);
    }
    if group.report(source).is_some() && progress.is_none() {
        return Some(format!("the keeper of {name} was restarted"));
    }
    if !group.has_enough_for(upgrade, &group.awaited_for(upgrade)) {
        let unready = group.ids().filter(|id| group.is_dead(*id)).collect();
        let dead = || format!("too few standbys are left without {}", record.names_of(&unready));
        return Some(failures(group).unwrap_or_else(dead));
    }
    let limit_ms = upgrade.options.max_outage_ms;
    let is_late = !election.drains() && context.group.phase_ms() > limit_ms;
    (is_late && !group.has_enough_for(upgrade, &BTreeSet::new()))
        .then(|| format!("the upgrade has not ended within --max-outage {}", format_ms(limit_ms)))
}

/// The primary comes last, so that it has load only if the upgrade can succeed.
pub(super) fn rehearsed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let upgrade = record.versions.at(UpgradeStage::Rehearsing)?;
    if !group.ids().all(|id| group.upgrade_progress(id) == Some(&UpgradeProgress::Checked)) {
        return None;
    }
    let mut next = record.clone();
    next.versions.upgrade.as_mut()?.stage = UpgradeStage::Preparing;
    let reason =
        format!("{} rehearses last, and measures the outage", record.name_of(upgrade.source));
    Some(RuleChange { next, notes: vec![context.note(EventKind::Upgrade, reason)] })
}

pub(super) fn checked(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let upgrade = record.versions.at(UpgradeStage::Preparing)?;
    let UpgradeProgress::Prepared { outage_ms } = group.upgrade_progress(upgrade.source)? else {
        return None;
    };
    let (from, options) = (upgrade.from, upgrade.options);
    let outage = format_ms(outage_ms.div_ceil(100) * 100);
    if *outage_ms > options.max_outage_ms {
        let limit = format_ms(options.max_outage_ms);
        let reason = format!(
            "writes would stop for about {outage}, and --max-outage is {limit}: raise it. Nothing was changed"
        );
        return Some(ended(context, OperationOutcome::Refused, &reason));
    }
    let slots = group.slots_lost_in_upgrade(from).map_or_default(|text| format!(". {text}"));
    if options.dry_run {
        let kept = upgrade.kept.map_or_else(
            || "no standby would be kept for a rollback".to_owned(),
            |id| format!("{} would be kept on {from} for a rollback", record.name_of(id)),
        );
        let reason = format!(
            "PostgreSQL {from} can be upgraded to {}: writes would stop for about {outage}, and {kept}{slots}. Nothing was changed",
            options.to
        );
        return Some(ended(context, OperationOutcome::Done, &reason));
    }
    if group.upgrade_obstacle().is_some() {
        return None;
    }
    let mut next = begin_draining(record, CAUSE, Some(upgrade.source));
    next.versions.upgrade.as_mut()?.stage = UpgradeStage::Converting;
    let reason = format!(
        "{} stops for about {outage}, and converts its data{slots}",
        record.name_of(upgrade.source)
    );
    let note = context.phase_note(&next, reason).about(upgrade.source);
    Some(RuleChange { next, notes: vec![note.evidence(json!({ "outage_ms": outage_ms }))] })
}

/// The stage of the election is `Sealing` from here on, so that no standby receives what `pg_upgrade` has logged.
pub(super) fn converted(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let upgrade = record.versions.at(UpgradeStage::Converting)?;
    let package = group.upgrade_progress(upgrade.source)?.package()?;
    let mut next = seal_all(record, record.phase.election()?);
    let changed = next.versions.upgrade.as_mut()?;
    (changed.stage, changed.package) = (UpgradeStage::Assembling, Some(package.clone()));
    let reason = format!(
        "{} has converted its data, which end at {}; the standbys fetch {} of new files",
        record.name_of(upgrade.source),
        package.end.lsn,
        shared::size::format_bytes(package.bytes)
    );
    let mut note = context.note(EventKind::Upgrade, reason).about(upgrade.source);
    note.lsn = Some(package.end.lsn);
    Some(RuleChange { next, notes: vec![note] })
}

/// One change raises ticket and epoch, and replaces the system identifier. The new epoch continues no other, so no old
/// log is a prefix of it, and each of its witnesses satisfies all old specs (rule 5).
pub(super) fn decided(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let upgrade = record.versions.at(UpgradeStage::Assembling)?;
    // A node that is late assembles its data afterwards.
    let has_waited = context.group.phase_ms() > upgrade.options.max_outage_ms / 2;
    let is_complete = has_waited || group.awaited_for(upgrade).is_empty();
    if !is_complete || !group.has_enough_for(upgrade, &BTreeSet::new()) {
        return None;
    }
    let election = ElectionState {
        preferred: Some(upgrade.source),
        planned: true,
        ..ElectionState::because(CAUSE)
    };
    let mut next = begin(record, election);
    (next.epoch, next.elected_at) = (next.epoch.next(), None);
    let start = Some(EpochStart { parent: None, lsn: Lsn(0) });
    next.lineage
        .0
        .push(LineageEntry { start, ..LineageEntry::reserved(next.epoch, upgrade.timeline) });
    next.take_new_version();
    group.end_era(&mut next);
    let is_ready = |id: &NodeId| upgrade.kept != Some(*id) && group.is_ready_for(upgrade, *id);
    let ready = record.names_of(&group.ids().filter(is_ready).collect());
    let reason = format!(
        "the cluster changes to PostgreSQL {}: the new data are complete on {ready}",
        upgrade.options.to
    );
    let mut note = context
        .note(EventKind::Upgrade, reason)
        .change(upgrade.from.to_string(), upgrade.options.to.to_string());
    note.timeline = Some(upgrade.timeline);
    Some(RuleChange { next, notes: vec![note] })
}

pub(super) fn analyzed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    record.versions.at(UpgradeStage::Decided).filter(|upgrade| !upgrade.is_analyzed)?;
    let primary = record.primary?;
    let UpgradeProgress::Analyzed { warnings } = group.upgrade_progress(primary)? else {
        return None;
    };
    let mut next = record.clone();
    next.versions.upgrade.as_mut()?.is_analyzed = true;
    let done = format!("{} has updated extensions and statistics", record.name_of(primary));
    let reason = warnings.iter().fold(done, |text, warning| format!("{text}; {warning}"));
    Some(RuleChange { next, notes: vec![context.note(EventKind::Upgrade, reason).about(primary)] })
}

/// The nodes keep the package until then, for one that was away.
pub(super) fn finished(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let upgrade = record.versions.at(UpgradeStage::Decided)?;
    let is_awaited = record.operation.as_ref().is_some_and(|it| it.id == upgrade.id);
    let all_have_it = group.ids().all(|id| group.system_of(id) == record.system_identifier);
    if upgrade.kept.is_some() || !upgrade.is_analyzed || is_awaited || !all_have_it {
        return None;
    }
    let mut next = record.clone();
    next.versions.upgrade = None;
    let reason =
        format!("all nodes have PostgreSQL {}: the upgrade is finished", upgrade.options.to);
    Some(RuleChange { next, notes: vec![context.note(EventKind::Upgrade, reason)] })
}

/// A standby that streams from another one may still receive the last WAL after the primary has stopped.
pub(super) fn awaits_cascades(group: &GroupSnapshot<'_>, end: Lsn) -> bool {
    let lacks_end = |id: NodeId| {
        let cascades = group.node(id).is_some_and(|node| node.cascade.upstream.is_some());
        cascades && !group.is_dead(id) && group.end_of_log(id).is_some_and(|own| own.lsn < end)
    };
    group.record.versions.in_outage().is_some() && group.ids().any(lacks_end)
}
