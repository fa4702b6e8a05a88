//! The backups of a group in `status` and `backup list`.

use crate::backups::GroupHistory;
use crate::group::GroupSnapshot;
use crate::group::record::TaskRecord;
use shared::api::{BackupList, BackupStatus, ListedBackup, RepositoryStatus, TaskStatus};
use shared::backup::{StoredBackup, TaskProgress};
use shared::report::DataState;
use std::collections::BTreeSet;

/// All listed backups; `None` for a group without an archive.
pub fn list(group: &GroupSnapshot<'_>) -> Option<BackupList> {
    let catalog = group.record.archive.as_ref()?.catalog.iter();
    let listed = catalog.map(|it| ListedBackup {
        backup: it.clone(),
        is_of_history: GroupHistory::present(&group.record.lineage)
            .is_some_and(|history| history.may_have(it)),
    });
    Some(BackupList { backups: listed.collect(), status: status(group)? })
}

pub(super) fn status(group: &GroupSnapshot<'_>) -> Option<BackupStatus> {
    let record = group.record;
    let archive = record.archive.as_ref()?;
    let own = archive.catalog.iter().filter(|backup| counts(group, backup));
    let last_backup_at = own.map(|backup| backup.finished_at).max();
    let spans = group.restorable();
    let report = record.archiver().and_then(|id| group.backup_report(id));
    // A keeper names its repositories only after it has listed them all.
    let mut repositories: BTreeSet<_> =
        archive.catalog.iter().filter_map(|it| it.repository).collect();
    repositories.extend(report.iter().flat_map(|it| &it.repositories));
    let of_repository = |number: &u32| RepositoryStatus {
        number: *number,
        spans: group.restorable_in(Some(*number)),
    };
    let mut next = archive.due.clone();
    if record.is_following() {
        next.clear();
    }
    Some(BackupStatus {
        last_backup_at,
        restorable_from: spans.last().map(|span| span.from),
        restorable_until: spans.last().map(|span| span.until),
        spans,
        repositories: repositories.iter().map(of_repository).collect(),
        listed_at: report.and_then(|it| it.listed_at),
        unarchived_commit_ms: report.and_then(|it| it.unarchived_ms),
        gap: archive.gap,
        next_verification: archive.verify_due,
        next,
        failure: archive.failure.clone(),
        verification: archive.verification.clone(),
        tasks: record.tasks().filter_map(|task| task_status(group, task)).collect(),
    })
}

pub(super) fn warnings(group: &GroupSnapshot<'_>) -> Vec<String> {
    let (record, mut warnings) = (group.record, Vec::new());
    let settings = &record.settings.backups;
    let primary = record.primary.filter(|id| group.report(*id).is_some());
    let is_unable =
        primary.is_some_and(|id| group.backup_report(id).is_none_or(|it| !it.can_back_up));
    if is_unable && settings.schedules().next().is_some() {
        warnings.push("backups are scheduled, but the primary's keeper takes none: give it --pgbackrest-stanza or --archive-backup".to_owned());
    }
    if settings.incremental.is_some() && settings.full.is_none() {
        warnings.push("without new full backups nothing expires: run `pgtandem set formation backup-full @weekly`".to_owned());
    }
    let Some(archive) = &record.archive else { return warnings };
    let is_lost = |id| {
        group.is_dead(id)
            || group
                .report(id)
                .is_some_and(|it| matches!(it.data, DataState::Empty | DataState::Rebuilding))
    };
    if !archive.catalog.is_empty()
        && archive.tasks.is_empty()
        && !record.is_following()
        && group.ids().all(is_lost)
        && group.ids().any(|id| group.is_reporting(id))
    {
        warnings.push("no reporting node has data: unless a disk or a node returns, `pgtandem restore --to-latest` continues with what is archived".to_owned());
    }
    if let Some(why) = archive.failure.as_ref()
        && !record.is_following()
    {
        warnings
            .push(format!("the last backup has failed, `pgtandem backup now` repeats it: {why}"));
    }
    if let Some(failed) = archive.verification.as_ref().filter(|it| !it.succeeded) {
        warnings.push(format!("the last `pgtandem backup verify` has failed, run it again after a repair or a new full backup: {}", failed.text));
    }
    if let Some(gap) = archive.open_gap() {
        warnings.push(format!("WAL is discarded since {}, so no later commit can be restored: repair the archive, and archiving continues by itself", gap.at.format("%F %TZ")));
    }
    let report = record.archiver().and_then(|id| group.backup_report(id));
    warnings.extend(
        report.iter().flat_map(|it| &it.repositories).filter_map(|it| why_useless(group, *it)),
    );
    warnings
}

/// Why a repository cannot restore the present data. A group without any backup is taking its first one.
fn why_useless(group: &GroupSnapshot<'_>, repository: u32) -> Option<String> {
    let history = GroupHistory::present(&group.record.lineage)?;
    let all = group.record.archive.as_ref()?.catalog.iter().filter(|it| history.has(it));
    all.clone().next()?;
    let mut own = all.filter(|it| it.repository == Some(repository));
    if own.clone().any(|it| history.restores_from(it)) {
        return None;
    }
    let why = own.next_back().and_then(|it| history.loss_of(it));
    let why = why.unwrap_or_else(|| format!("repo{repository} of the archive has no backup"));
    Some(format!(
        "{why}; the present data cannot be restored from it until the primary has taken another one"
    ))
}

fn counts(group: &GroupSnapshot<'_>, backup: &StoredBackup) -> bool {
    GroupHistory::present(&group.record.lineage).is_some_and(|history| history.has(backup))
}

fn task_status(group: &GroupSnapshot<'_>, task: &TaskRecord) -> Option<TaskStatus> {
    let step = match group.progress_of(task) {
        Some(
            TaskProgress::Running { text }
            | TaskProgress::Done { text, .. }
            | TaskProgress::Failed { text },
        ) => text,
        None => "waiting for the keeper",
    };
    Some(TaskStatus {
        id: task.id,
        kind: task.task.name().to_owned(),
        node: group.node(task.node)?.name.clone(),
        requested_at: task.requested_at,
        step: step.to_owned(),
    })
}
