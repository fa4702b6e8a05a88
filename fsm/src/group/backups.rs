//! What keepers report of backups and tasks.

use super::GroupSnapshot;
use super::record::{NodeRecord, TaskRecord};
use crate::backups::GroupHistory;
use shared::backup::{ArchiveTask, BackupReport, RestorePoint, RestoreTarget, TaskProgress};
use shared::ids::NodeId;
use shared::report::ArchiveWork;

/// A message names so many restore points.
const MOST_CHOICES: usize = 5;

impl<'a> GroupSnapshot<'a> {
    /// `None` for a keeper without an archive.
    pub(crate) fn backup_report(&self, id: NodeId) -> Option<&'a BackupReport> {
        self.report(id)?.archive.as_ref()?.backups.as_deref()
    }

    pub(crate) fn fails_to_archive(&self, id: NodeId) -> bool {
        let view = self.report(id).and_then(|report| report.archive.as_ref());
        view.is_some_and(|view| view.failing.iter().any(|it| it.work == ArchiveWork::Push))
    }

    pub(crate) fn can_restore(&self, id: NodeId) -> bool {
        self.is_reporting(id)
            && self.backup_report(id).is_some_and(|it| it.can_restore)
            && self.node(id).is_some_and(NodeRecord::is_in_service)
    }

    /// The node on which a restore disturbs least.
    pub(crate) fn spare_node(&self) -> Option<NodeId> {
        self.ids().max_by_key(|id| {
            let runs = self.report(*id).is_some_and(|report| report.postgres.running);
            (
                self.can_restore(*id),
                runs,
                self.record.archiver() != Some(*id),
                !self.record.is_sync_member(*id),
            )
        })
    }

    /// The recorded restore points, and those that are only reported so far.
    pub(crate) fn restore_points(&self) -> Vec<RestorePoint> {
        let reported = self.record.archiver().and_then(|id| self.backup_report(id));
        let known = self.record.archive.as_ref().map_or(&[][..], |it| &it.points);
        RestorePoint::merged(known, reported.map_or(&[][..], |it| &it.points))
    }

    /// Those with this name that a backup of the history can reach.
    pub(crate) fn points_named(&self, name: &str, history: GroupHistory<'_>) -> Vec<RestorePoint> {
        let catalog = self.record.archive.iter().flat_map(|archive| &archive.catalog);
        let oldest = catalog.filter(|it| history.has(it)).filter_map(|it| Some(it.end?.lsn)).min();
        let mut points = self.restore_points();
        points.retain(|it| {
            it.name == name && history.passes(it.position) && Some(it.position.lsn) >= oldest
        });
        points
    }

    /// PostgreSQL stops at the first restore point with the name, so the choice of the backup would decide.
    pub(crate) fn ambiguity_of(&self, task: &ArchiveTask) -> Option<String> {
        let ArchiveTask::Restore { target: RestoreTarget::Name(name), from, .. } = task else {
            return None;
        };
        let points = self
            .points_named(name, GroupHistory { lineage: &self.record.lineage, timeline: *from });
        let describe = |it: &RestorePoint| {
            format!("--to-lsn {} for that of {}", it.position.lsn, it.at.format("%F %TZ"))
        };
        let choices: Vec<_> = points.iter().rev().take(MOST_CHOICES).map(describe).collect();
        (points.len() > 1).then(|| {
            format!(
                "{} restore points have the name '{name}': use {}",
                points.len(),
                choices.join(", or ")
            )
        })
    }

    pub(crate) fn progress_of(&self, task: &TaskRecord) -> Option<&'a TaskProgress> {
        let mut reported = self.backup_report(task.node)?.tasks.iter();
        reported.find(|(id, _)| *id == task.id).map(|(_, progress)| progress)
    }
}
