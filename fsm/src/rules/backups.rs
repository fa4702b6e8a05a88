//! The archive's owner, the list of backups, their schedule, and the end of tasks.

use super::{RuleChange, RuleContext};
use crate::backups::GroupHistory;
use crate::group::GroupSnapshot;
use crate::group::record::{ArchiveRecord, TaskRecord};
use shared::api::OperationOutcome;
use shared::backup::{AcceptedGap, ArchiveTask, BackupVerification, StoredBackup, TaskProgress};
use shared::event::EventKind;
use shared::{Span, Timestamp};

/// The pause after a scheduled backup has failed. The next time of its schedule may be in a week.
const RETRY: Span = Span::minutes(10);

/// Comes before the first primary, so that none archives without a name.
pub(super) fn archive_named(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    if group.record.archive.is_some() {
        return None;
    }
    group.ids().find_map(|id| group.backup_report(id))?;
    let owner = format!("{}-{:016x}", group.record.formation, context.tie_break);
    let note = context.note(EventKind::Backup, format!("this cluster archives as {owner}"));
    let mut next = group.record.clone();
    next.archive = Some(Box::new(ArchiveRecord { owner, ..ArchiveRecord::default() }));
    Some(RuleChange { next, notes: vec![note] })
}

pub(super) fn backups_listed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let known = &record.archive.as_ref()?.catalog;
    let report = context.group.backup_report(record.archiver()?)?;
    // The backups of an unreadable repository stay, so that no primary takes its mount point for a new one.
    let is_unlisted =
        |it: &&StoredBackup| it.repository.is_some_and(|own| report.unlisted.contains(&own));
    let found = report.catalog.as_ref()?.iter().filter(|it| !is_unlisted(it));
    let mut listed: Vec<_> = found.chain(known.iter().filter(is_unlisted)).cloned().collect();
    listed.sort_by_key(|it| it.finished_at);
    if listed == *known {
        return None;
    }
    let mut next = record.clone();
    let archive = next.archive.as_mut()?;
    archive.catalog.clone_from(&listed);
    if listed.last().map(|it| it.finished_at) > known.last().map(|it| it.finished_at) {
        archive.failure = None;
    }
    let reason = listed.last().map_or_else(
        || "the archive has no backup".to_owned(),
        |last| {
            format!("the newest backup in the archive is of {}", last.finished_at.format("%F %TZ"))
        },
    );
    let is_new = |it: &&StoredBackup| !known.contains(it);
    let loss = listed
        .iter()
        .rev()
        .filter(is_new)
        .find_map(|it| GroupHistory::present(&record.lineage)?.loss_of(it));
    let notes =
        [reason].into_iter().chain(loss).map(|it| context.note(EventKind::Backup, it)).collect();
    Some(RuleChange { next, notes })
}

/// Records what else the nodes have found in the archive, or the primary has stored there.
pub(super) fn archive_observed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let (archive, report) = (record.archive.as_ref()?, group.backup_report(record.primary?)?);
    let damaged = group.ids().filter_map(|id| group.backup_report(id)).flat_map(|it| &it.damaged);
    let is_known = |(repository, end): &(u32, Timestamp)| {
        archive.failed_tests.iter().any(|known| known.0 == *repository && known.1 >= *end)
    };
    let mut next;
    let reason = if let Some((repository, end)) = damaged.copied().find(|it| !is_known(it)) {
        next = record.clone();
        let failed = &mut next.archive.as_mut()?.failed_tests;
        failed.retain(|(other, _)| *other != repository);
        failed.push((repository, end));
        format!("the backup of {} in repo{repository} cannot be restored", end.format("%F %TZ"))
    } else if let Some(timeline) =
        report.highest_timeline.filter(|it| *it > record.highest_timeline)
    {
        next = record.clone();
        next.highest_timeline = timeline;
        format!(
            "the archive has timeline {timeline} of another server, such as a test restore; promotions use higher numbers"
        )
    } else if let Some(gap) = archive.open_gap().filter(|gap| report.resumed == Some(gap.at)) {
        next = record.clone();
        next.archive.as_mut()?.gap = Some(AcceptedGap { ended_at: Some(group.now.wall), ..gap });
        "the archive works again; times after its gap can be restored from the next backup"
            .to_owned()
    } else if !report.points.is_empty() && group.restore_points() != archive.points {
        next = record.clone();
        next.archive.as_mut()?.points = group.restore_points();
        let newest = report.points.last()?;
        format!("the restore point {:?} at {} is archived", newest.name, newest.position.lsn)
    } else {
        return None;
    };
    Some(RuleChange { next, notes: vec![context.note(EventKind::Backup, reason)] })
}

/// Waits for a running backup, and for a standby unless the group has only one node.
pub(super) fn verification_due(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record, now) = (&context.group, context.group.record, context.group.now.wall);
    let (archive, schedule) = (record.archive.as_ref()?, record.settings.backups.verify.as_ref()?);
    let at = schedule.next_after(now)?;
    // A later time comes from a clock that was ahead.
    let node = match archive.verify_due.filter(|due| *due <= at) {
        Some(due) if now < due || !archive.tasks.is_empty() || archive.catalog.is_empty() => {
            return None;
        }
        Some(_) => {
            let is_spare = |id| record.primary != Some(id) || record.nodes.len() == 1;
            Some(group.spare_node().filter(|id| group.can_restore(*id) && is_spare(*id))?)
        }
        None => None,
    };
    let mut next = record.clone();
    next.archive.as_mut()?.verify_due = Some(at);
    let note = if let Some(node) = node {
        next.begin_task(ArchiveTask::Verify, node, group.now).is_scheduled = true;
        let reason =
            format!("{} restores the newest backup for the scheduled test", record.name_of(node));
        context.note(EventKind::Backup, reason).about(node)
    } else {
        context.note(
            EventKind::Backup,
            format!("the next backup verify is due at {}", at.format("%F %TZ")),
        )
    };
    Some(RuleChange { next, notes: vec![note] })
}

/// Times that have passed without a primary, or during another backup, cause one backup afterwards.
pub(super) fn backup_due(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let (archive, now) = (record.archive.as_ref()?, group.now.wall);
    let schedules = record.settings.backups.schedules();
    let passed = schedules.filter(|(kind, schedule)| {
        // A time after the next one of its schedule comes from a clock that was ahead.
        archive
            .due
            .get(kind)
            .is_none_or(|at| *at <= now || schedule.next_after(now).is_some_and(|next| next < *at))
    });
    let mut passed = passed.peekable();
    passed.peek()?;
    let primary =
        record.primary.filter(|id| group.is_serving_primary(*id) && !group.is_dead(*id))?;
    let is_running = record.tasks().any(|it| matches!(it.task, ArchiveTask::Backup { .. }));
    if is_running || !group.backup_report(primary)?.can_back_up {
        return None;
    }
    let (mut next, mut notes, mut wanted) = (record.clone(), Vec::new(), None);
    for (kind, schedule) in passed {
        let at = schedule.next_after(now)?;
        if next.archive.as_mut()?.due.insert(kind, at).is_some_and(|was| was <= now) {
            // A full backup takes the place of an incremental one.
            wanted.get_or_insert(kind);
        } else {
            let reason = format!("the next {kind} backup is due at {}", at.format("%F %TZ"));
            notes.push(context.note(EventKind::Backup, reason));
        }
    }
    if let Some(kind) = wanted {
        next.begin_task(ArchiveTask::Backup { kind }, primary, group.now).is_scheduled = true;
        let reason = format!("{} takes the scheduled {kind} backup", record.name_of(primary));
        notes.push(context.note(EventKind::Backup, reason).about(primary));
    }
    Some(RuleChange { next, notes })
}

pub(super) fn task_done(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, now) = (&context.group, context.group.now);
    let (task, result) =
        group.record.tasks().find_map(|task| Some((task, end_of(group, task)?)))?;
    let (Ok(text) | Err(text)) = &result;
    let outcome = if result.is_ok() { OperationOutcome::Done } else { OperationOutcome::Failed };
    let mut next = group.record.clone();
    next.end_task(task, outcome, text, now);
    let archive = next.archive.as_mut()?;
    match task.task {
        ArchiveTask::Backup { kind } => {
            archive.failure = result.clone().err();
            if task.is_scheduled && result.is_err() {
                archive.due.entry(kind).and_modify(|at| *at = (now.wall + RETRY).min(*at));
            }
        }
        ArchiveTask::Verify => {
            let ms = (now.wall - task.requested_at).num_milliseconds();
            archive.verification = Some(BackupVerification {
                at: now.wall,
                succeeded: result.is_ok(),
                duration_ms: ms.try_into().unwrap_or_default(),
                text: text.clone(),
            });
        }
        ArchiveTask::Drill { .. } if result.is_ok() => {
            archive.tasks.push(TaskRecord { is_ready: true, ..task.clone() });
        }
        ArchiveTask::Restore { .. } | ArchiveTask::Drill { .. } | ArchiveTask::Claim => {}
    }
    let failed = if result.is_ok() { "" } else { " failed" };
    let note = context.note(EventKind::Backup, format!("{}{failed}: {text}", task.task.name()));
    let evidence = serde_json::json!({ "id": task.id, "outcome": outcome });
    Some(RuleChange { next, notes: vec![note.about(task.node).evidence(evidence)] })
}

/// The result of a task, if it has one.
fn end_of(group: &GroupSnapshot<'_>, task: &TaskRecord) -> Option<Result<String, String>> {
    let (record, id) = (group.record, task.node);
    let restores = matches!(task.task, ArchiveTask::Restore { .. });
    if restores && task.is_ready {
        // It ends with its operation.
        return None;
    }
    if let Some(why) = group.ambiguity_of(&task.task) {
        return Some(Err(why));
    }
    match group.progress_of(task) {
        Some(TaskProgress::Failed { text }) => return Some(Err(text.clone())),
        Some(TaskProgress::Done { text, .. }) if !restores && !task.is_ready => {
            return Some(Ok(text.clone()));
        }
        Some(TaskProgress::Done { .. } | TaskProgress::Running { .. }) | None => {}
    }
    let has_changed = record.epoch != task.epoch || record.is_following();
    let needs_epoch = !matches!(task.task, ArchiveTask::Verify | ArchiveTask::Drill { .. });
    let name = record.name_of(id);
    Some(Err(if needs_epoch && has_changed {
        "the primary has changed meanwhile".to_owned()
    } else if group.node(id).is_none() || group.is_dead(id) {
        format!("{name} has failed or left meanwhile")
    } else if restores && !group.node(id)?.is_in_service() {
        format!("{name} has been taken out of service meanwhile")
    } else if group.report(id).is_some() && group.backup_report(id).is_none() {
        format!("the keeper of {name} no longer has an archive")
    } else {
        return None;
    }))
}
