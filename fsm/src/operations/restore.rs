//! `restore`: a task prepares the copy, and continues as an operation with its election.

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply, no_primary_yet};
use super::ends::{OperationEnd, OperationFamily};
use super::tasks::no_archive;
use super::timeline::withdraw;
use crate::backups::{GroupHistory, starting_points, timeline_left_after};
use crate::group::GroupSnapshot;
use crate::group::record::{ArchiveRecord, GroupPhase, GroupRecord, OperationRecord, TaskRecord};
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::backup::{ArchiveTask, RestoreTarget};
use shared::ids::{NodeId, TimelineId};
use shared::lsn::{LogPosition, Lsn};

pub(super) const RESTORE: OperationFamily =
    OperationFamily { withdraw, ..OperationFamily::ending(end_of_restore) };

const OTHER_VERSION: &str = "is of another major version, which only a new cluster can restore: see docs/guides/major-upgrade.md";

/// The options of `restore`.
pub(crate) struct RestoreRequest<'a> {
    pub(crate) target: &'a RestoreTarget,
    pub(crate) timeline: Option<TimelineId>,
    pub(crate) is_dry_run: bool,
    pub(crate) in_place: bool,
}

impl RequestContext<'_> {
    pub(crate) fn restore(&self, request: &RestoreRequest<'_>) -> Result<RequestReply, ApiError> {
        let RestoreRequest { target, timeline, is_dry_run, in_place } = *request;
        let (group, record) = (&self.group, self.group.record);
        let archive = record.archive.as_ref().ok_or_else(no_archive)?;
        group.allows(WantedWork::Restore)?;
        let id = match record.primary.filter(|id| group.is_reporting(*id)) {
            _ if in_place => {
                let id = self.node_to_overwrite()?;
                self.abilities(id).map(|_| id)?
            }
            Some(primary) => self.restorer(primary)?,
            None => self.spare_node(None)?,
        };
        let history = self.history_of(archive, target, timeline)?;
        self.check_target(target, timeline)?;
        if in_place {
            self.check_archived(target, history)?;
        }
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
        let fails = group.fails_to_archive(id);
        let place = if in_place {
            "over its data, which are lost even if that fails"
        } else {
            "beside its data"
        };
        let failing =
            if fails { ". Archiving fails, so the archive will not have them either" } else { "" };
        let doubt = self.doubt_of(target);
        let plan = format!(
            "restores {backup} {place}, and replays timeline {} up to {target}. That copy then replaces the data of all nodes{sites}: all later commits are given up, also those that are made meanwhile{failing}{doubt}",
            history.timeline
        );
        let free = TimelineId(record.highest_timeline.0.saturating_add(2));
        let onto = record.site.as_ref().map_or(free, |site| site.own_timeline(free));
        let task = ArchiveTask::Restore {
            target: target.clone(),
            from: history.timeline,
            onto,
            complete_at: self.complete_at(target, history),
            in_place,
        };
        if let Some(why) = group.ambiguity_of(&task) {
            return Err(ApiError::new(ErrorReason::NoBackup, why));
        }
        let reply = self.order(task, id, &plan)?;
        Ok(if is_dry_run { self.already(format!("{} {plan}", record.name_of(id))) } else { reply })
    }

    /// A time after the last span is usual: its WAL is archived first, unless it is being discarded.
    fn doubt_of(&self, target: &RestoreTarget) -> &'static str {
        let (RestoreTarget::Time(time), spans) = (target, self.group.restorable()) else {
            return "";
        };
        let is_in_gap =
            self.group.record.archive.as_ref().is_some_and(|it| it.open_gap().is_some());
        if spans.iter().any(|it| it.contains(*time))
            || spans.last().is_some_and(|it| it.until < *time && !is_in_gap)
        {
            return "";
        }
        ". This time is outside the spans of `pgtandem backup list`, so the archive may lack WAL for it; the restore then fails and changes nothing"
    }

    /// A standby, so that the primary keeps the data if the restore fails. A delayed one may still have the lost rows.
    fn node_to_overwrite(&self) -> Result<NodeId, ApiError> {
        let (group, record) = (&self.group, self.group.record);
        let follows = |id: &NodeId| {
            record.primary != Some(*id)
                && group.can_restore(*id)
                && group.report(*id).is_some_and(|it| it.streaming)
        };
        match group
            .ids()
            .filter(follows)
            .min_by_key(|id| (record.is_delayed(*id), record.is_sync_member(*id)))
        {
            Some(id) => Ok(id),
            None if record.nodes.len() == 1 => self.spare_node(None),
            None => {
                let message = "--in-place overwrites a standby that streams, and there is none: repair one, or empty a node's data directory and restore without that option";
                Err(ApiError::new(ErrorReason::NotReporting, message))
            }
        }
    }

    /// No data are given up for a target that the archive is not known to have.
    fn check_archived(
        &self,
        target: &RestoreTarget,
        history: GroupHistory<'_>,
    ) -> Result<(), ApiError> {
        let (group, spans) = (&self.group, self.group.restorable());
        let is_shown = |time| spans.iter().any(|span| span.contains(time));
        let is_archived = match target {
            RestoreTarget::Time(time) => is_shown(*time),
            RestoreTarget::Name(name) => {
                group.points_named(name, history).iter().any(|it| is_shown(it.at))
            }
            RestoreTarget::Lsn(lsn) => {
                let mut catalog = group.record.archive.iter().flat_map(|archive| &archive.catalog);
                group.archived_moment().is_some_and(|it| *lsn < it.lsn && is_shown(it.at))
                    && catalog.any(|it| {
                        history.restores_from(it) && it.end.is_none_or(|end| end.lsn <= *lsn)
                    })
            }
            RestoreTarget::Latest => !spans.is_empty(),
        };
        if is_archived {
            return Ok(());
        }
        let message = format!(
            "--in-place needs a target within the span of `pgtandem backup list`, and {target} is not; new commits get there within archive_timeout"
        );
        Err(ApiError::new(ErrorReason::NoBackup, message))
    }

    fn complete_at(&self, target: &RestoreTarget, history: GroupHistory<'_>) -> Option<Lsn> {
        let RestoreTarget::Time(time) = target else { return None };
        let era =
            self.group.era_at(*time).filter(|era| era.history.timeline == history.timeline)?;
        era.archived.filter(|it| *time <= it.at).map(|it| it.lsn)
    }

    /// A time before an earlier restore means the data that the group had then.
    fn history_of(
        &self,
        archive: &ArchiveRecord,
        target: &RestoreTarget,
        given: Option<TimelineId>,
    ) -> Result<GroupHistory<'_>, ApiError> {
        let lineage = &self.group.record.lineage;
        if let (RestoreTarget::Time(time), None) = (target, given)
            && Some(*time) < archive.known_from()
        {
            let message = format!(
                "too many restores have followed {target} to know its history: name that with --timeline, see `pgtandem timelines`"
            );
            return Err(ApiError::new(ErrorReason::UnknownTimeline, message));
        }
        let restores = archive
            .history_ends()
            .into_iter()
            .filter(|it| GroupHistory::left_by(lineage, it).is_some());
        let Some(timeline) = given.or(timeline_left_after(restores, target)) else {
            return GroupHistory::present(lineage).ok_or_else(no_primary_yet);
        };
        if !lineage.0.iter().any(|entry| entry.timeline == timeline && entry.start.is_some()) {
            let message =
                format!("this cluster never had a timeline {timeline}; see `pgtandem timelines`");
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
                let message = "the cluster takes writes, and a restore would only lose the newest ones; if its data are damaged, stop the applications and run `pgtandem pause` first";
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

/// A restore is complete when the group takes writes, for which a standby may need a new copy. If that needs an operator,
/// the restore ends, so that `reinit` is accepted.
fn end_of_restore(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let record = group.record;
    let needs_operator = record.phase == GroupPhase::Serving
        && record.newest_spec()?.standbys.iter().any(|id| group.kept_data(*id).is_some());
    if record.epoch == operation.old_epoch || !(group.is_writable() || needs_operator) {
        return None;
    }
    let name = record.primary_name()?;
    let rest = if group.is_writable() { "" } else { "; writes wait for its standbys" };
    Some(if has_restored(record) {
        (OperationOutcome::Done, format!("{name} is the primary, with the restored data{rest}"))
    } else {
        let reason = format!(
            "the restored copy was lost: {name} is the primary, with the data as before{rest}"
        );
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
