//! The archive of a group: its backups, and the tasks that keepers do with them. A task has an id and a result like an
//! operation, but blocks no other request.

use super::GroupRecord;
use crate::Now;
use serde::{Deserialize, Serialize};
use shared::Timestamp;
use shared::api::{OperationOutcome, OperationResult};
use shared::backup::{
    AcceptedGap, ArchiveTask, BackupKind, BackupVerification, PastRestore, RestorePoint,
    StoredBackup,
};
use shared::ids::{Epoch, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// So many restores are kept for later ones, and for the other site.
const RESTORES_KEPT: usize = 16;

/// What the record has of the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveRecord {
    /// See [`shared::backup::ArchiveAssignment::owner`].
    pub owner: String,
    /// The backups as they were last listed, oldest first.
    pub catalog: Vec<StoredBackup>,
    /// The tasks that have not ended.
    pub tasks: Vec<TaskRecord>,
    /// When the next scheduled backups are due.
    pub due: BTreeMap<BackupKind, Timestamp>,
    /// Why the last backup has failed.
    pub failure: Option<String>,
    /// The last `backup verify`.
    pub verification: Option<BackupVerification>,
    /// The newest restores, oldest first.
    pub restores: Vec<PastRestore>,
    /// When the next scheduled `backup verify` is due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_due: Option<Timestamp>,
    /// Upgrades and their rollbacks, oldest first. Each ends a history, as a restore does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub version_changes: Vec<PastRestore>,
    /// The newest restore points, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub points: Vec<RestorePoint>,
    /// For each repository, the end of the newest backup in which a restore or a test has found damage.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_tests: Vec<(u32, Timestamp)>,
    /// The last `accept gap`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<AcceptedGap>,
}

impl ArchiveRecord {
    /// The repositories of pgBackRest that have backups. Keepers of 0.3.0 use only the first.
    pub(crate) fn repositories(&self) -> BTreeSet<u32> {
        self.catalog
            .iter()
            .filter(|it| it.label.is_some())
            .map(|it| it.repository.unwrap_or(1))
            .collect()
    }

    /// Forgets the oldest one of a full list.
    pub(crate) fn add_restore(&mut self, restore: PastRestore) {
        self.restores.push(restore);
        if self.restores.len() > RESTORES_KEPT {
            self.restores.remove(0);
        }
    }

    /// An earlier time may be of a history whose restore is forgotten.
    pub(crate) fn known_from(&self) -> Option<Timestamp> {
        if self.restores.len() < RESTORES_KEPT { None } else { Some(self.restores.first()?.at) }
    }

    /// The restores and the changes of the version, oldest first.
    pub(crate) fn history_ends(&self) -> Vec<PastRestore> {
        let mut all = [&self.restores[..], &self.version_changes].concat();
        all.sort_by_key(|it| it.at);
        all
    }

    /// The accepted gap, as long as WAL is discarded.
    pub(crate) fn open_gap(&self) -> Option<AcceptedGap> {
        self.gap.filter(|gap| gap.ended_at.is_none())
    }
}

/// A task that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TaskRecord {
    /// From the numbers of operations.
    pub id: u64,
    /// The work.
    pub task: ArchiveTask,
    /// The node that does it.
    pub node: NodeId,
    /// When it was requested.
    pub requested_at: Timestamp,
    /// The epoch at that time.
    pub epoch: Epoch,
    /// No operator has requested it, so it is repeated if it fails.
    pub is_scheduled: bool,
    /// Its copy is complete, and stays while a drill or an election uses it.
    pub is_ready: bool,
}

impl GroupRecord {
    /// The node that writes to the archive, or reads it for a standby cluster.
    pub fn archiver(&self) -> Option<NodeId> {
        self.standby_cluster().map_or(self.primary, |cluster| cluster.leader)
    }

    /// The tasks that have not ended.
    pub fn tasks(&self) -> impl Iterator<Item = &TaskRecord> {
        self.archive.iter().flat_map(|archive| &archive.tasks)
    }

    /// Adds a task.
    pub(crate) fn begin_task(
        &mut self,
        task: ArchiveTask,
        node: NodeId,
        now: Now,
    ) -> &mut TaskRecord {
        let id = self.next_operation;
        self.next_operation += 1;
        self.archive.get_or_insert_default().tasks.push_mut(TaskRecord {
            id,
            task,
            node,
            requested_at: now.wall,
            epoch: self.epoch,
            is_scheduled: false,
            is_ready: false,
        })
    }

    pub(crate) fn result_of_task(
        &self,
        task: &TaskRecord,
        outcome: OperationOutcome,
        reason: &str,
    ) -> OperationResult {
        OperationResult {
            id: task.id,
            outcome,
            reason: reason.to_owned(),
            old_primary: self.primary_name(),
            new_primary: self.primary_name(),
            timeline: self.present_timeline().map(|entry| entry.timeline),
            started_at: task.requested_at,
            finished_at: None,
            difference: None,
        }
    }

    /// Removes a task, and with that its copy. One that is ready has had its result.
    pub(crate) fn end_task(
        &mut self,
        task: &TaskRecord,
        outcome: OperationOutcome,
        reason: &str,
        now: Now,
    ) {
        if let Some(archive) = &mut self.archive {
            archive.tasks.retain(|other| other.id != task.id);
        }
        if !task.is_ready {
            self.keep_result(self.result_of_task(task, outcome, reason), now);
        }
    }
}
