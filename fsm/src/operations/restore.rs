//! `restore`: a task prepares the copy, and continues as an operation with its election.

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply, no_primary_yet};
use super::ends::{OperationEnd, OperationFamily};
use super::tasks::no_archive;
use super::timeline::withdraw;
use crate::backups::{GroupHistory, starting_points};
use crate::group::GroupSnapshot;
use crate::group::record::{ArchiveRecord, GroupRecord, OperationRecord, TaskRecord};
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::backup::{ArchiveTask, RestoreTarget};
use shared::ids::TimelineId;
use shared::lsn::{LogPosition, Lsn};
use shared::report::ArchiveWork;

pub(super) const RESTORE: OperationFamily =
    OperationFamily { withdraw, ..OperationFamily::ending(end_of_restore) };

const OTHER_VERSION: &str = "is of another major version, which only a new formation can restore: see docs/guides/major-upgrade.md";

impl RequestContext<'_> {
    pub(crate) fn restore(
        &self,
        target: &RestoreTarget,
        timeline: Option<TimelineId>,
        is_dry_run: bool,
    ) -> Result<RequestReply, ApiError> {
        let (group, record) = (&self.group, self.group.record);
        let archive = record.archive.as_ref().ok_or_else(no_archive)?;
        group.allows(WantedWork::Restore)?;
        let id = match record.primary.filter(|id| group.is_reporting(*id)) {
            Some(primary) => self.restorer(primary)?,
            None => self.spare_node(None)?,
        };
        let history = self.history_of(archive, target, timeline)?;
        self.check_target(target, timeline)?;
        // A command may have older backups than the last one, which is the only one listed.
        let backup = if archive.catalog.iter().all(|backup| backup.label.is_none()) {
            None
        } else {
            let backups = starting_points(&archive.catalog, Some(history), target);
            let was_upgraded = !record.versions.former_systems.is_empty();
            let older = if was_upgraded {
                format!(". An earlier backup {OTHER_VERSION}")
            } else {
                String::new()
            };
            let backups =
                backups.map_err(|why| ApiError::new(ErrorReason::NoBackup, why + &older))?;
            backups.first().and_then(|backup| backup.label.as_ref())
        };
        let backup =
            backup.map_or_else(|| "a backup".to_owned(), |label| format!("backup {label}"));
        let sites = if record.site.is_some() { " at both sites" } else { "" };
        let view = group.report(id).and_then(|report| report.archive.as_ref());
        let fails =
            view.is_some_and(|view| view.failing.iter().any(|it| it.work == ArchiveWork::Push));
        let failing =
            if fails { ". Archiving fails, so the archive will not have them either" } else { "" };
        let plan = format!(
            "restores {backup} beside its data, and replays timeline {} up to {target}. That copy then replaces the data of all nodes{sites}: all later commits are given up, also those that are made meanwhile{failing}",
            history.timeline
        );
        let free = TimelineId(record.highest_timeline.0.saturating_add(2));
        let onto = record.site.as_ref().map_or(free, |site| site.own_timeline(free));
        let task = ArchiveTask::Restore { target: target.clone(), from: history.timeline, onto };
        let reply = self.order(task, id, &plan)?;
        Ok(if is_dry_run { self.already(format!("{} {plan}", record.name_of(id))) } else { reply })
    }

    /// A time before an earlier restore means the data that the group had then.
    fn history_of(
        &self,
        archive: &ArchiveRecord,
        target: &RestoreTarget,
        given: Option<TimelineId>,
    ) -> Result<GroupHistory<'_>, ApiError> {
        let lineage = &self.group.record.lineage;
        let mut restores = archive.restores.iter();
        let later =
            restores.find(|it| matches!(target, RestoreTarget::Time(time) if *time < it.at));
        let Some(timeline) = given.or(later.map(|restore| restore.left)) else {
            return GroupHistory::present(lineage).ok_or_else(no_primary_yet);
        };
        if !lineage.0.iter().any(|entry| entry.timeline == timeline && entry.start.is_some()) {
            let message =
                format!("this group never had a timeline {timeline}; see `pgtandem timelines`");
            return Err(ApiError::new(ErrorReason::UnknownTimeline, message));
        }
        if lineage.is_of_other_version(timeline, self.group.record.epoch) {
            return Err(ApiError::new(
                ErrorReason::NoBackup,
                format!("timeline {timeline} {OTHER_VERSION}"),
            ));
        }
        Ok(GroupHistory { lineage, timeline })
    }

    fn check_target(
        &self,
        target: &RestoreTarget,
        timeline: Option<TimelineId>,
    ) -> Result<(), ApiError> {
        let group = &self.group;
        let message = match target {
            RestoreTarget::Time(time) if *time > group.now.wall => {
                format!("{target} is in the future")
            }
            RestoreTarget::Latest
                if timeline.is_none() && group.is_writable() && group.record.paused.is_none() =>
            {
                let message = "the group takes writes, and a restore would only lose the newest ones; if its data are damaged, stop the applications and run `pgtandem pause` first";
                return Err(ApiError::new(ErrorReason::IsPrimary, message));
            }
            RestoreTarget::Name(name) if let Err(error) = RestoreTarget::name(name) => {
                error.to_string()
            }
            RestoreTarget::Time(_)
            | RestoreTarget::Lsn(_)
            | RestoreTarget::Name(_)
            | RestoreTarget::Latest => return Ok(()),
        };
        Err(ApiError::new(ErrorReason::BadValue, message))
    }
}

/// The restore that is under way, and the timeline of its copy.
pub(crate) fn restore_of(record: &GroupRecord) -> Option<(&TaskRecord, TimelineId)> {
    record.tasks().find_map(|task| {
        let ArchiveTask::Restore { onto, .. } = task.task else { return None };
        Some((task, onto))
    })
}

/// A restore is complete when the group takes writes, for which a standby may need a new copy.
fn end_of_restore(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let record = group.record;
    if record.epoch == operation.old_epoch || !group.is_writable() {
        return None;
    }
    let name = record.primary_name()?;
    Some(if has_restored(record) {
        (OperationOutcome::Done, format!("{name} is the primary, with the restored data"))
    } else {
        let reason =
            format!("the restored copy was lost: {name} is the primary, with the data as before");
        (OperationOutcome::Failed, reason)
    })
}

/// Whether the present epoch continues the copy of the restore that is under way.
fn has_restored(record: &GroupRecord) -> bool {
    let epoch = restore_of(record).and_then(|(_, onto)| record.lineage.epoch_of(onto));
    epoch.is_some_and(|epoch| {
        record.lineage.is_prefix(LogPosition { epoch, lsn: Lsn(0) }, record.epoch)
    })
}
