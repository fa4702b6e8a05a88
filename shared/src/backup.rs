//! Backups in an archive, and the work with them that the monitor gives to keepers.

mod settings;
mod target;

pub use settings::{BackupSchedule, BackupSettings, InvalidBackupSetting};
pub use target::{InvalidTarget, RestoreTarget};

use crate::Timestamp;
use crate::history::ServerHistory;
use crate::ids::TimelineId;
use crate::lsn::Lsn;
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
    /// The number of its repository in pgBackRest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<u32>,
    /// Where its replay begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Lsn>,
    /// Why it cannot be restored for this group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defect: Option<BackupDefect>,
    /// For each history that continues it, the end of the last segment that its repository lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<LogEnd>,
}

impl StoredBackup {
    /// Whether a later backup must not depend on it.
    pub fn is_damaged(&self) -> bool {
        matches!(self.defect, Some(BackupDefect::LostFiles | BackupDefect::FailedTest))
    }
}

/// What a listing or a test has shown of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum BackupDefect {
    /// Files of it, or of a backup that it depends on, are missing or short.
    LostFiles,
    /// `backup verify` has found damage in its repository, and it depends on files from before that.
    FailedTest,
    /// It has another system identifier, as from before a major upgrade.
    OtherCluster,
}

/// A span of time, with both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TimeSpan {
    /// Its first moment.
    pub from: Timestamp,
    /// Its last moment.
    pub until: Timestamp,
}

impl TimeSpan {
    /// Whether the time is within it.
    pub fn contains(self, time: Timestamp) -> bool {
        (self.from..=self.until).contains(&time)
    }
}

impl std::fmt::Display for TimeSpan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Rounded inwards, so that each shown second is within the span.
        let from = self.until.min(self.from + crate::Span::nanoseconds(999_999_999));
        write!(f, "{} to {}", from.format("%F %TZ"), self.until.format("%F %TZ"))
    }
}

/// The WAL before a position has all commits up to a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ArchivedMoment {
    /// The position.
    pub lsn: Lsn,
    /// The time.
    pub at: Timestamp,
}

/// An archived record of `pg_create_restore_point`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestorePoint {
    /// Its name, which need not be unique.
    pub name: String,
    /// Where the record begins.
    pub position: LogEnd,
    /// When it was made.
    pub at: Timestamp,
}

impl RestorePoint {
    /// Keepers and the monitor keep so many.
    const MOST_KEPT: usize = 50;

    /// The newest points of both lists, oldest first.
    pub fn merged(known: &[Self], more: &[Self]) -> Vec<Self> {
        let mut all = [known, more].concat();
        all.sort_by_key(|it| (it.at, it.position.lsn));
        all.dedup_by_key(|it| (it.at, it.position.lsn));
        all.split_off(all.len().saturating_sub(Self::MOST_KEPT))
    }
}

/// An operator has let the primary discard WAL that it cannot archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AcceptedGap {
    /// When that was requested.
    pub at: Timestamp,
    /// When the archive worked again.
    pub ended_at: Option<Timestamp>,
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
        /// A replay that gets here has all commits up to the target time, even if no later commit shows that.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        complete_at: Option<Lsn>,
        /// The node gives up its own data first, to make room.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        in_place: bool,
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
    /// Its upgrades and their rollbacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub version_changes: Vec<PastRestore>,
    /// The repositories that have had backups. One of them without a stanza is lost or not mounted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repositories: Vec<u32>,
    /// For each repository, the end of the newest backup in which a restore or a test has found damage.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_tests: Vec<(u32, Timestamp)>,
    /// The last gap that an operator has accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<AcceptedGap>,
    /// The time of the newest restore point that the monitor has; only for the node that lists the backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_point: Option<Timestamp>,
}

/// A restore that was to set the group back, or a change of its major version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PastRestore {
    /// When the group stopped for it.
    pub at: Timestamp,
    /// The group's timeline until then.
    pub left: TimelineId,
    /// The timeline of the restored data; `left` for a change of the version.
    pub onto: TimelineId,
    /// How far the archive gets the data that were given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived: Option<ArchivedMoment>,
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
    /// The repository and the end of each backup in which its restores and tests have found damage.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<(u32, Timestamp)>,
    /// It cannot read the archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unreadable: bool,
    /// The repositories of pgBackRest, if it lists the backups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repositories: Vec<u32>,
    /// Those that its last listing could not read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unlisted: Vec<u32>,
    /// When its last listing of their files began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listed_at: Option<Timestamp>,
    /// The highest timeline in the archive, if that is above its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub highest_timeline: Option<TimelineId>,
    /// The restore points that it has archived and the monitor lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub points: Vec<RestorePoint>,
    /// On a primary, the age of the oldest commit that is not archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unarchived_ms: Option<u64>,
    /// It archives again after the gap that was accepted at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed: Option<Timestamp>,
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
