//! Requests for backups, restores and drills. Each becomes a task of one keeper.

use super::{RequestContext, RequestReply};
use crate::backups::{GroupHistory, starting_points};
use crate::group::record::{ArchiveRecord, EventNote};
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::backup::{ArchiveTask, BackupKind, BackupReport, RestoreTarget};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName, TimelineId};
use shared::report::ArchiveWork;

const OTHER_VERSION: &str = "is of another major version, which only a new formation can restore: see docs/guides/major-upgrade.md";

/// The error for a group whose keepers have reported no archive.
pub fn no_archive() -> ApiError {
    let message = "this group has no archive: start keepers of this release with --pgbackrest-stanza, or with archive commands";
    ApiError::new(ErrorReason::NoArchive, message)
}

impl RequestContext<'_> {
    pub(super) fn back_up(&self, kind: BackupKind) -> Result<RequestReply, ApiError> {
        let primary = self.serving_primary()?;
        if !self.abilities(primary)?.can_back_up {
            return Err(self.lacks(primary, "takes no backups: give it --archive-backup"));
        }
        self.order(ArchiveTask::Backup { kind }, primary, &format!("takes a backup ({kind})"))
    }

    pub(super) fn accept_archive(&self) -> Result<RequestReply, ApiError> {
        let primary = self.serving_primary()?;
        self.abilities(primary)?;
        self.order(ArchiveTask::Claim, primary, "makes this group the owner of the archive")
    }

    pub(super) fn verify_backup(&self, node: Option<&NodeName>) -> Result<RequestReply, ApiError> {
        self.order(
            ArchiveTask::Verify,
            self.spare_node(node)?,
            "restores the newest backup for a test",
        )
    }

    pub(super) fn begin_drill(
        &self,
        node: Option<&NodeName>,
        port: u16,
    ) -> Result<RequestReply, ApiError> {
        if !self.group.record.is_following() {
            let message =
                "a drill runs at the standby site; here `pgtandem backup verify` tests a restore";
            return Err(ApiError::new(ErrorReason::SiteIsActive, message));
        }
        let id = self.spare_node(node)?;
        if port == 0 || self.group.record.nodes.values().any(|node| node.port == port) {
            let message = format!("a drill needs a port of its own, not {port}");
            return Err(ApiError::new(ErrorReason::BadValue, message));
        }
        self.order(ArchiveTask::Drill { port }, id, "restores a copy for a drill")
    }

    pub(super) fn end_drill(&self) -> RequestReply {
        let record = self.group.record;
        let Some(drill) = record.tasks().find(|it| matches!(it.task, ArchiveTask::Drill { .. }))
        else {
            return self.already("no drill is running");
        };
        let reason = "the drill has ended: its copy is removed with all that was written to it";
        let mut next = record.clone();
        next.end_task(drill, OperationOutcome::Failed, reason, self.group.now);
        self.done(next, EventNote::new(EventKind::Backup, "operator", reason).about(drill.node))
    }

    pub(super) fn restore(
        &self,
        target: &RestoreTarget,
        timeline: Option<TimelineId>,
        is_dry_run: bool,
    ) -> Result<RequestReply, ApiError> {
        let (group, record) = (&self.group, self.group.record);
        let archive = record.archive.as_ref().ok_or_else(no_archive)?;
        if !group.is_stuck() {
            self.free()?;
        }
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
            return GroupHistory::present(lineage).ok_or_else(super::no_primary_yet);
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

    fn order(&self, task: ArchiveTask, node: NodeId, what: &str) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        record.archive.as_ref().ok_or_else(no_archive)?;
        if let Some(running) = record.tasks().find(|other| other.task.name() == task.name()) {
            let (id, name) = (running.id, task.name());
            let message =
                format!("operation {id} ({name}) is in progress; `pgtandem cancel {id}` ends it");
            return Err(ApiError::new(ErrorReason::Busy, message));
        }
        let mut next = record.clone();
        let id = next.begin_task(task, node, self.group.now).id;
        let note = EventNote::new(
            EventKind::Backup,
            "operator",
            format!("{} {what}", record.name_of(node)),
        );
        Ok(self.continued(next, id, note.about(node)))
    }

    fn serving_primary(&self) -> Result<NodeId, ApiError> {
        self.has_primary()?;
        let primary = self.group.record.primary.filter(|id| self.group.is_serving_primary(*id));
        primary.ok_or_else(super::no_primary_yet)
    }

    /// The named node, or else the one whose load matters least.
    fn spare_node(&self, name: Option<&NodeName>) -> Result<NodeId, ApiError> {
        if let Some(name) = name {
            return self.restorer(self.named(name)?.0);
        }
        let (group, record) = (&self.group, self.group.record);
        let rank = |id: &NodeId| {
            let runs = group.report(*id).is_some_and(|report| report.postgres.running);
            (
                self.restorer(*id).is_ok(),
                runs,
                record.archiver() != Some(*id),
                !record.is_sync_member(*id),
            )
        };
        self.restorer(group.ids().max_by_key(rank).ok_or_else(no_archive)?)
    }

    fn restorer(&self, id: NodeId) -> Result<NodeId, ApiError> {
        if !self.abilities(id)?.can_restore {
            return Err(self.lacks(
                id,
                "cannot restore a backup: give it a command for that with --create-replica",
            ));
        }
        if self.group.node(id).is_some_and(|node| !node.is_in_service()) {
            let message =
                format!("{} is in maintenance or being dropped", self.group.record.name_of(id));
            return Err(ApiError::new(ErrorReason::InMaintenance, message));
        }
        Ok(id)
    }

    fn abilities(&self, id: NodeId) -> Result<&BackupReport, ApiError> {
        if !self.group.is_reporting(id) {
            let message =
                format!("the keeper of {} does not report", self.group.record.name_of(id));
            return Err(ApiError::new(ErrorReason::NotReporting, message));
        }
        self.group.backup_report(id).ok_or_else(no_archive)
    }

    fn lacks(&self, id: NodeId, what: &str) -> ApiError {
        let message = format!("the keeper of {} {what}", self.group.record.name_of(id));
        ApiError::new(ErrorReason::NoArchive, message)
    }
}
