//! The backups in a pgBackRest repository, from `pgbackrest info`.

use super::error::ArchiveError;
use super::{ArchiveCall, ArchiveConfig, call};
use fsm::backups::retention::FullBackup;
use postgres::owner::SystemUser;
use postgres::segment;
use serde::Deserialize;
use shared::Timestamp;
use shared::backup::{BackupDefect, BackupKind, StoredBackup};
use shared::ids::{SystemIdentifier, TimelineId};
use shared::lsn::Lsn;
use shared::site::LogEnd;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The monitor stores the list with each decision.
const MOST_LISTED: usize = 100;
const USUAL_SEGMENT: u64 = 16 << 20;
/// The codes of a stanza that exists: with backups, and without any.
const READABLE: [u32; 2] = [0, 2];

/// The codes of a repository without the stanza.
const MISSING: [u32; 2] = [1, 3];

/// A stanza in all repositories.
#[derive(Deserialize)]
pub(crate) struct StanzaInfo {
    name: String,
    backup: Vec<BackupInfo>,
    #[serde(default)]
    repo: Vec<RepositoryInfo>,
    /// The clusters that it has had, for each repository oldest first.
    #[serde(default)]
    db: Vec<ClusterInfo>,
}

#[derive(Deserialize)]
struct ClusterInfo {
    #[serde(flatten)]
    key: ClusterKey,
    version: String,
    #[serde(rename = "system-id")]
    system: u64,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
struct ClusterKey {
    id: u32,
    #[serde(rename = "repo-key")]
    repository: u32,
}

#[derive(Deserialize)]
struct RepositoryInfo {
    key: u32,
    status: StanzaStatus,
}

#[derive(Deserialize)]
struct StanzaStatus {
    code: u32,
    message: String,
}

#[derive(Deserialize)]
struct BackupInfo {
    label: String,
    database: ClusterKey,
    /// The backups that have some of its files.
    reference: Option<Vec<String>>,
    #[serde(rename = "type")]
    kind: String,
    timestamp: InfoSpan<i64>,
    /// The names of segments; a backup of a stopped server has none.
    archive: InfoSpan<Option<String>>,
    lsn: Option<InfoSpan<Option<Lsn>>>,
    info: serde_json::Value,
    tablespace: Option<Vec<BackupTablespace>>,
}

#[derive(Deserialize)]
struct InfoSpan<T> {
    start: T,
    stop: T,
}

#[derive(Debug, Deserialize)]
pub(crate) struct BackupTablespace {
    pub(crate) oid: u32,
    /// Its location on the server.
    pub(crate) destination: PathBuf,
}

impl StanzaInfo {
    /// Succeeds even if no repository can be read.
    pub(crate) async fn read(
        archive: &ArchiveConfig,
        owner: &SystemUser,
    ) -> Result<Self, ArchiveError> {
        info(archive, owner, None).await
    }

    /// Fails unless each repository has the stanza.
    pub(crate) fn check(&self) -> Result<(), ArchiveError> {
        let Some(RepositoryInfo { key: number, status }) = self.failing().next() else {
            return Ok(());
        };
        let cause = status.message.lines().next().unwrap_or_default();
        let cause = ArchiveError::Engine(format!("stanza {} in repo{number}: {cause}", self.name));
        Err(ArchiveError::cannot("list the backups", cause))
    }

    /// The repositories that cannot be read, or lack the stanza.
    pub(crate) fn unreadable(&self) -> Vec<u32> {
        self.failing().map(|repo| repo.key).collect()
    }

    pub(crate) fn readable(&self) -> Vec<u32> {
        let readable = self.repo.iter().filter(|repo| READABLE.contains(&repo.status.code));
        readable.map(|repo| repo.key).collect()
    }

    fn failing(&self) -> impl Iterator<Item = &RepositoryInfo> {
        self.repo.iter().filter(|repo| !READABLE.contains(&repo.status.code))
    }

    pub(crate) fn repositories(&self) -> Vec<u32> {
        self.repo.iter().map(|repo| repo.key).collect()
    }

    pub(crate) fn is_missing_in(&self, repository: u32) -> bool {
        self.repo.iter().any(|repo| repo.key == repository && MISSING.contains(&repo.status.code))
    }

    /// The cluster whose WAL a repository accepts.
    pub(crate) fn system(&self, repository: u32) -> Option<SystemIdentifier> {
        self.db
            .iter()
            .rfind(|it| it.key.repository == repository)
            .map(|it| SystemIdentifier(it.system))
    }

    /// The directories with the WAL of that cluster. It gets another one at the rollback of an upgrade.
    pub(super) fn wal_directories(&self, repository: u32) -> Vec<String> {
        self.present_clusters(repository)
            .map(|it| format!("{}-{}", it.version, it.key.id))
            .collect()
    }

    fn present_clusters(&self, repository: u32) -> impl Iterator<Item = &ClusterInfo> {
        let system = self.system(repository);
        self.db.iter().filter(move |it| {
            it.key.repository == repository && Some(SystemIdentifier(it.system)) == system
        })
    }

    /// Oldest first. `sizes` has what was found of each backup in the repositories that were listed.
    pub(crate) fn backups(&self, sizes: &BackupSizes) -> Vec<StoredBackup> {
        let is_short = |it: &&BackupInfo| {
            let found = sizes
                .get(&it.database.repository)
                .map(|all| all.get(&it.label).copied().unwrap_or(0));
            found.zip(it.stored_bytes()).is_some_and(|(found, stored)| found < stored)
        };
        let short: Vec<_> = self.backup.iter().filter(is_short).collect();
        let with_defect = |backup: &BackupInfo| {
            let key = backup.database;
            let mut needed = backup.reference.iter().flatten().chain([&backup.label]);
            let defect = if needed
                .any(|label| short.iter().any(|it| it.database == key && it.label == *label))
            {
                Some(BackupDefect::LostFiles)
            } else {
                self.present_clusters(key.repository)
                    .all(|it| it.key != key)
                    .then_some(BackupDefect::OtherCluster)
            };
            Some(StoredBackup { defect, ..stored(backup)? })
        };
        self.backup.iter().filter_map(with_defect).collect()
    }

    /// The full backups of a repository, oldest first; `adds`: with one that is about to be taken.
    pub(crate) fn full_backups(
        &self,
        repository: u32,
        known: &[StoredBackup],
        adds: bool,
    ) -> Vec<FullBackup> {
        let damaged =
            known.iter().filter(|it| it.repository == Some(repository) && it.is_damaged());
        let own = self
            .backup
            .iter()
            .filter(|it| it.database.repository == repository && it.kind == "full");
        let mut all: Vec<_> = own
            .map(|it| FullBackup {
                cluster: it.database.id,
                is_damaged: damaged.clone().any(|known| known.label.as_ref() == Some(&it.label)),
            })
            .collect();
        let cluster = self.present_clusters(repository).last().map_or(0, |it| it.key.id);
        if adds || all.last().is_none_or(|last| last.cluster != cluster) {
            all.push(FullBackup { cluster, is_damaged: false });
        }
        all
    }
}

impl BackupInfo {
    fn stored_bytes(&self) -> Option<u64> {
        self.info.pointer("/repository/delta")?.as_u64()
    }
}

/// The bytes of each backup, by repository and label.
pub(crate) type BackupSizes = BTreeMap<u32, BTreeMap<String, u64>>;

/// The backups of all repositories that can be read, oldest first.
pub(crate) async fn read(
    archive: &ArchiveConfig,
    owner: &SystemUser,
) -> Result<Vec<StoredBackup>, ArchiveError> {
    let stanza = StanzaInfo::read(archive, owner).await?;
    if stanza.backup.is_empty() {
        stanza.check()?;
    }
    Ok(stanza.backups(&BackupSizes::new()))
}

/// How many full backups a new one leaves by pgBackRest's own configuration, if that is a number.
pub(crate) async fn configured_retention(
    archive: &ArchiveConfig,
    owner: &SystemUser,
    repository: u32,
) -> Result<Option<u32>, ArchiveError> {
    // Its first line has the options in force, from all files and variables.
    let mut call = archive.of_stanza().in_repository(Some(repository));
    call.with(["--log-level-console=info", "--dry-run", "expire"]);
    let text = output_of(&call, owner).await?;
    let option = format!("--repo{repository}-retention-full");
    let count = text
        .split_whitespace()
        .find_map(|it| it.strip_prefix(&option)?.strip_prefix('=')?.parse().ok());
    Ok(if text.contains(&format!("{option}-type=time")) { None } else { count })
}

pub(crate) async fn tablespaces(
    archive: &ArchiveConfig,
    owner: &SystemUser,
    label: &str,
) -> Result<Vec<BackupTablespace>, ArchiveError> {
    let found =
        info(archive, owner, Some(label)).await?.backup.into_iter().find(|it| it.label == label);
    let found = found.ok_or_else(|| ArchiveError::Expired(label.to_owned()))?;
    Ok(found.tablespace.unwrap_or_default())
}

/// Leaves out older backups of a long list, full ones last. The oldest stays, since the restorable span begins there.
pub fn shortened(mut backups: Vec<StoredBackup>) -> Vec<StoredBackup> {
    while backups.len() > MOST_LISTED {
        let mut older = backups.iter().skip(1).take(MOST_LISTED / 2);
        let place = older.position(|it| it.kind != Some(BackupKind::Full));
        backups.remove(1 + place.unwrap_or_default());
    }
    backups
}

async fn info(
    archive: &ArchiveConfig,
    owner: &SystemUser,
    label: Option<&str>,
) -> Result<StanzaInfo, ArchiveError> {
    let listed = output_of(&archive.info(label), owner).await.and_then(|text| parse(&text));
    listed.map_err(|why| ArchiveError::cannot("list the backups", why))
}

pub(super) async fn output_of(
    call: &ArchiveCall,
    owner: &SystemUser,
) -> Result<String, ArchiveError> {
    match tokio::time::timeout(call::limit(0), call.command(owner).kill_on_drop(true).output())
        .await
    {
        Ok(Ok(output)) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(Ok(output)) => Err(ArchiveError::Engine(call::outcome(&output).message)),
        Ok(Err(error)) => Err(ArchiveError::cannot("run pgbackrest", error)),
        Err(_) => Err(ArchiveError::Timeout),
    }
}

fn parse(text: &str) -> Result<StanzaInfo, ArchiveError> {
    let [stanza]: [StanzaInfo; 1] = serde_json::from_str(text)?;
    Ok(stanza)
}

fn stored(backup: &BackupInfo) -> Option<StoredBackup> {
    let timeline = u32::from_str_radix(backup.archive.stop.as_ref()?.get(..8)?, 16).ok()?;
    // Before 2.38, pgBackRest has recorded only the segments.
    let start_of = |name: &Option<String>| segment::start(name.as_ref()?, USUAL_SEGMENT);
    let (start, lsn) = backup.lsn.as_ref().map_or_else(
        || {
            (
                start_of(&backup.archive.start),
                start_of(&backup.archive.stop).map(|it| Lsn(it.0.saturating_add(USUAL_SEGMENT))),
            )
        },
        |span| (span.start, span.stop),
    );
    Some(StoredBackup {
        label: Some(backup.label.clone()),
        kind: BackupKind::ALL.iter().copied().find(|kind| super::type_of(*kind) == backup.kind),
        started_at: Timestamp::from_timestamp(backup.timestamp.start, 0)?,
        // pgBackRest rounds it down.
        finished_at: Timestamp::from_timestamp(backup.timestamp.stop.checked_add(1)?, 0)?,
        end: lsn.map(|lsn| LogEnd { timeline: TimelineId(timeline), lsn }),
        data_bytes: backup.info.pointer("/size").and_then(serde_json::Value::as_u64),
        stored_bytes: backup.stored_bytes(),
        repository: Some(backup.database.repository),
        start,
        ..StoredBackup::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_lists_are_errors() {
        damage::check_text("pgbackrest-info", |text| {
            parse(text).is_ok_and(|all| all.backup.iter().filter_map(stored).count() > 0)
        });
    }

    #[test]
    fn a_long_list_keeps_its_ends_and_the_full_backups() {
        let backup = |hour: u64| StoredBackup {
            kind: Some(if hour.is_multiple_of(168) {
                BackupKind::Full
            } else {
                BackupKind::Incremental
            }),
            data_bytes: Some(hour),
            ..StoredBackup::default()
        };
        let expected: Vec<_> = [0, 168, 336].into_iter().chain(403..500).map(backup).collect();
        assert_eq!(shortened((0..500).map(backup).collect()), expected);
    }
}
