//! Backups in an archive, and the work with them that the monitor gives to keepers.

mod settings;
mod target;

pub use settings::{BackupSchedule, BackupSettings, InvalidBackupSetting};
pub use target::{InvalidTarget, RestoreTarget};

use crate::Timestamp;
use crate::history::ServerHistory;
use crate::ids::TimelineId;
use crate::named::named;
use crate::site::LogEnd;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

named! {
    /// What a backup contains.
    BackupKind {
        /// All files
        Full => "full",
        /// The changes since the last full backup
        Differential => "differential",
        /// The changes since the last backup
        Incremental => "incremental",
    }
}

/// A complete backup. Of one that a command took, only the times are known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StoredBackup {
    /// Its name in pgBackRest.
    pub label: Option<String>,
    /// What it contains.
    pub kind: Option<BackupKind>,
    /// When it began.
    pub started_at: Timestamp,
    /// The earliest time to which it can be restored.
    pub finished_at: Timestamp,
    /// The earliest position to which it can be restored.
    pub end: Option<LogEnd>,
    /// The size of the restored data.
    pub data_bytes: Option<u64>,
    /// What it has added to the archive.
    pub stored_bytes: Option<u64>,
}

/// Differs for different lists.
pub fn digest(backups: &[StoredBackup]) -> u32 {
    let hash = Sha256::digest(serde_json::to_vec(backups).unwrap_or_default());
    hash.first_chunk().copied().map_or(0, u32::from_be_bytes)
}

/// Work that may take hours, and so runs beside the operations of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "task", rename_all = "snake_case")]
pub enum ArchiveTask {
    /// Takes a backup of the primary.
    Backup {
        /// Without an earlier full backup, each kind is a full one.
        kind: BackupKind,
    },
    /// Restores a copy, starts it and removes it.
    Verify,
    /// Restores a copy that is to replace the data of the group.
    Restore {
        /// Where its replay stops.
        target: RestoreTarget,
        /// The timeline whose history it replays.
        from: TimelineId,
        /// The timeline that it begins there.
        onto: TimelineId,
    },
    /// Restores a copy, and lets clients write to it until the task is removed.
    Drill {
        /// The port of the copy.
        port: u16,
    },
    /// Makes the group the owner of an archive that another one has used.
    Claim,
}

impl ArchiveTask {
    /// The command that requests it. A group has one task of each name at a time.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Backup { .. } => "backup",
            Self::Verify => "backup verify",
            Self::Restore { .. } => "restore",
            Self::Drill { .. } => "site drill",
            Self::Claim => "accept archive",
        }
    }
}

/// How far a keeper is with a task.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum TaskProgress {
    /// It has not ended.
    Running {
        /// The present step.
        text: String,
    },
    /// It has succeeded.
    Done {
        /// The result.
        text: String,
        /// The history of a restored copy.
        history: Option<ServerHistory>,
    },
    /// It has failed, and has left nothing behind.
    Failed {
        /// The cause.
        text: String,
    },
}

/// What a keeper does with the archive of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ArchiveAssignment {
    /// Identifies the group as the owner of an archive. A copy of its data does not have it.
    pub owner: String,
    /// The tasks of this node, with their ids.
    pub tasks: Vec<(u64, ArchiveTask)>,
    /// The [`digest`] of the backups that the monitor has; only for the node that lists them.
    pub listed: Option<u32>,
    /// How many full backups are kept.
    pub retention: Option<u32>,
    /// The newest restores of the group.
    pub restores: Vec<PastRestore>,
}

/// A restore that was to set the group back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PastRestore {
    /// When the group stopped for it.
    pub at: Timestamp,
    /// The group's timeline until then.
    pub left: TimelineId,
    /// The timeline of the restored data.
    pub onto: TimelineId,
}

/// What a keeper can do with backups, and has done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackupReport {
    /// It has a program that takes backups.
    pub can_back_up: bool,
    /// It has a program that restores them.
    pub can_restore: bool,
    /// The backups, oldest first, if the monitor has another list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catalog: Option<Vec<StoredBackup>>,
    /// Its tasks, by id.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<(u64, TaskProgress)>,
    /// When the newest segment that it has archived was last written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archived_at: Option<Timestamp>,
}

/// The result of the last `backup verify`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BackupVerification {
    /// When it ended.
    pub at: Timestamp,
    /// Whether the copy started.
    pub succeeded: bool,
    /// How long it took.
    pub duration_ms: u64,
    /// The result, or the cause of the failure.
    pub text: String,
}
