//! The archive's owner, the list of backups, their schedule, and the end of tasks.

use super::{RuleChange, RuleContext};
use crate::group::GroupSnapshot;
use crate::group::record::{ArchiveRecord, TaskRecord};
use shared::Span;
use shared::api::OperationOutcome;
use shared::backup::{ArchiveTask, BackupVerification, TaskProgress};
use shared::event::EventKind;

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
    let note = context.note(EventKind::Backup, format!("this group archives as {owner}"));
    let mut next = group.record.clone();
    next.archive = Some(Box::new(ArchiveRecord { owner, ..ArchiveRecord::default() }));
    Some(RuleChange { next, notes: vec![note] })
}

pub(super) fn backups_listed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let known = &record.archive.as_ref()?.catalog;
    let listed = context.group.backup_report(record.archiver()?)?.catalog.as_ref()?;
    if listed == known {
        return None;
    }
    let mut next = record.clone();
    let archive = next.archive.as_mut()?;
    archive.catalog.clone_from(listed);
    if listed.last().map(|it| it.finished_at) > known.last().map(|it| it.finished_at) {
        archive.failure = None;
    }
    let reason = listed.last().map_or_else(
        || "the archive has no backup".to_owned(),
        |last| {
            format!("the newest backup in the archive is of {}", last.finished_at.format("%F %TZ"))
        },
    );
    Some(RuleChange { next, notes: vec![context.note(EventKind::Backup, reason)] })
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
