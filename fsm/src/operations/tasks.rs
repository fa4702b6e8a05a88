//! Requests for backups and drills. Each becomes a task of one keeper, and runs beside everything but a task of its kind.

use super::context::{RequestContext, RequestReply};
use crate::group::record::EventNote;
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::backup::{AcceptedGap, ArchiveTask, BackupKind, BackupReport};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};
use std::mem::discriminant;

/// If WAL has waited so long, the archive hangs or is too slow.
const STALLED_MS: u64 = 10_000;

/// The error for a group whose keepers have reported no archive.
pub fn no_archive() -> ApiError {
    let message = "this cluster has no archive: start keepers of this release with --pgbackrest-stanza, or with archive commands";
    ApiError::new(ErrorReason::NoArchive, message)
}

impl RequestContext<'_> {
    pub(crate) fn back_up(&self, kind: BackupKind) -> Result<RequestReply, ApiError> {
        let primary = self.serving_primary()?;
        if !self.abilities(primary)?.can_back_up {
            return Err(self.lacks(primary, "takes no backups: give it --archive-backup"));
        }
        self.order(ArchiveTask::Backup { kind }, primary, &format!("takes a backup ({kind})"))
    }

    pub(crate) fn accept_archive(&self) -> Result<RequestReply, ApiError> {
        let primary = self.serving_primary()?;
        self.abilities(primary)?;
        self.order(ArchiveTask::Claim, primary, "makes this cluster the owner of the archive")
    }

    pub(crate) fn accept_gap(&self) -> Result<RequestReply, ApiError> {
        let group = &self.group;
        // Full disks may have begun an election that cannot end.
        let primary = group.record.primary.map_or_else(|| self.serving_primary(), Ok)?;
        self.abilities(primary)?;
        let mut next = group.record.clone();
        let archive = next.archive.as_mut().ok_or_else(no_archive)?;
        if archive.open_gap().is_some() {
            return Ok(self.already("WAL is already discarded until the archive works again"));
        }
        let waits_ms = group.report(primary).and_then(|it| it.archive.as_ref()?.oldest_ms);
        if !group.fails_to_archive(primary) && waits_ms < Some(STALLED_MS) {
            return Ok(self.already(
                "nothing was changed: archiving has not failed, and no WAL has waited for 10 s",
            ));
        }
        archive.gap = Some(AcceptedGap { at: group.now.wall, ended_at: None });
        let last = group.archived_moment().map(|it| format!(" after {}", it.at.format("%F %TZ")));
        let reason = format!(
            "the archive gets a gap{}: WAL is discarded until it works again, and then the primary takes a backup",
            last.unwrap_or_default()
        );
        Ok(self.done(next, EventNote::new(EventKind::Backup, "operator", reason).about(primary)))
    }

    pub(crate) fn verify_backup(&self, node: Option<&NodeName>) -> Result<RequestReply, ApiError> {
        self.order(
            ArchiveTask::Verify,
            self.spare_node(node)?,
            "restores the newest backup for a test",
        )
    }

    pub(crate) fn begin_drill(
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

    pub(crate) fn end_drill(&self) -> RequestReply {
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

    pub(super) fn order(
        &self,
        task: ArchiveTask,
        node: NodeId,
        what: &str,
    ) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        record.archive.as_ref().ok_or_else(no_archive)?;
        if let Some(running) =
            record.tasks().find(|other| discriminant(&other.task) == discriminant(&task))
        {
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
        primary.ok_or_else(super::context::no_primary_yet)
    }

    /// The named node, or else the one whose load matters least.
    pub(super) fn spare_node(&self, name: Option<&NodeName>) -> Result<NodeId, ApiError> {
        self.restorer(match name {
            Some(name) => self.named(name)?.0,
            None => self.group.spare_node().ok_or_else(no_archive)?,
        })
    }

    pub(super) fn restorer(&self, id: NodeId) -> Result<NodeId, ApiError> {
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

    pub(super) fn abilities(&self, id: NodeId) -> Result<&BackupReport, ApiError> {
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
