//! What keepers report of backups and tasks.

use super::GroupSnapshot;
use super::record::TaskRecord;
use shared::backup::{BackupReport, TaskProgress};
use shared::ids::NodeId;

impl<'a> GroupSnapshot<'a> {
    /// `None` for a keeper without an archive, or of an earlier release.
    pub(crate) fn backup_report(&self, id: NodeId) -> Option<&'a BackupReport> {
        self.report(id)?.archive.as_ref()?.backups.as_deref()
    }

    pub(crate) fn progress_of(&self, task: &TaskRecord) -> Option<&'a TaskProgress> {
        let mut reported = self.backup_report(task.node)?.tasks.iter();
        reported.find(|(id, _)| *id == task.id).map(|(_, progress)| progress)
    }
}
