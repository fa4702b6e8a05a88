//! The backups of a group, as operators see them.

use crate::Timestamp;
use crate::backup::{AcceptedGap, BackupKind, BackupVerification, StoredBackup, TimeSpan};
use crate::ids::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The backups in the status of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackupStatus {
    /// The end of the newest backup of the group's history.
    pub last_backup_at: Option<Timestamp>,
    /// The start of the last of `spans`.
    pub restorable_from: Option<Timestamp>,
    /// The latest time that can be restored without the primary.
    pub restorable_until: Option<Timestamp>,
    /// The times that can be restored from each repository that has backups, oldest first.
    pub spans: Vec<TimeSpan>,
    /// The same for each repository of pgBackRest by itself.
    pub repositories: Vec<RepositoryStatus>,
    /// When their files were last listed; never with archive commands.
    pub listed_at: Option<Timestamp>,
    /// The age of the oldest commit that is not archived.
    pub unarchived_commit_ms: Option<u64>,
    /// The last `accept gap`.
    pub gap: Option<AcceptedGap>,
    /// When the next scheduled `backup verify` begins.
    pub next_verification: Option<Timestamp>,
    /// When the next scheduled backups begin.
    pub next: BTreeMap<BackupKind, Timestamp>,
    /// Why the last requested or scheduled backup has failed.
    pub failure: Option<String>,
    /// The last `backup verify`.
    pub verification: Option<BackupVerification>,
    /// The running backups, restores and drills.
    pub tasks: Vec<TaskStatus>,
}

/// A repository of pgBackRest.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RepositoryStatus {
    /// As in `repo1`.
    pub number: u32,
    /// The times that can be restored from it, oldest first.
    pub spans: Vec<TimeSpan>,
}

/// A running task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskStatus {
    /// Its id, as that of an operation.
    pub id: u64,
    /// The command that requests it.
    pub kind: String,
    /// The node that does it.
    pub node: NodeName,
    /// When it was requested.
    pub requested_at: Timestamp,
    /// Its present step.
    pub step: String,
}

/// `GET /v1/formations/{f}/backups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BackupList {
    /// Oldest first.
    pub backups: Vec<ListedBackup>,
    /// As in the status.
    #[serde(flatten)]
    pub status: BackupStatus,
}

/// A backup in [`BackupList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ListedBackup {
    /// The backup.
    #[serde(flatten)]
    pub backup: StoredBackup,
    /// False if the group has given up its data, or another cluster has taken it.
    pub is_of_history: bool,
}

impl BackupStatus {
    /// The span that can be restored, for display.
    pub fn span(&self) -> Option<String> {
        Some(TimeSpan { from: self.restorable_from?, until: self.restorable_until? }.to_string())
    }

    /// The age of the last backup, for display.
    pub fn age(&self, now: Timestamp) -> Option<String> {
        let seconds = (now - self.last_backup_at?).num_seconds().max(1).unsigned_abs();
        Some(format!("{} ago", crate::span::format_ms(seconds.saturating_mul(1000))))
    }
}
