//! The backups in a pgBackRest repository, from `pgbackrest info`.

use super::error::ArchiveError;
use super::{ArchiveConfig, call};
use postgres::owner::SystemUser;
use serde::Deserialize;
use shared::Timestamp;
use shared::backup::{BackupKind, StoredBackup};
use shared::ids::{SystemIdentifier, TimelineId};
use shared::lsn::Lsn;
use shared::site::LogEnd;
use std::path::PathBuf;

/// The monitor stores the list with each decision.
const MOST_LISTED: usize = 100;
/// The codes of a stanza that exists: with backups, and without any.
const READABLE: [u32; 2] = [0, 2];

#[derive(Deserialize)]
struct StanzaInfo {
    name: String,
    status: StanzaStatus,
    backup: Vec<BackupInfo>,
    #[serde(default)]
    repo: Vec<RepositoryInfo>,
    /// The clusters that it has had, for each repository oldest first.
    #[serde(default)]
    db: Vec<ClusterInfo>,
}

#[derive(Deserialize)]
struct ClusterInfo {
    #[serde(rename = "system-id")]
    system: u64,
}

#[derive(Deserialize)]
struct RepositoryInfo {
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

/// All backups, oldest first.
pub(crate) async fn read(
    archive: &ArchiveConfig,
    owner: &SystemUser,
) -> Result<Vec<StoredBackup>, ArchiveError> {
    Ok(info(archive, owner, None).await?.backup.iter().filter_map(stored).collect())
}

/// The cluster whose WAL the stanza accepts.
pub(crate) async fn system(
    archive: &ArchiveConfig,
    owner: &SystemUser,
) -> Result<Option<SystemIdentifier>, ArchiveError> {
    Ok(info(archive, owner, None).await?.db.last().map(|cluster| SystemIdentifier(cluster.system)))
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
    let mut command = archive.info(label).command(owner);
    let listed =
        match tokio::time::timeout(call::limit(0), command.kill_on_drop(true).output()).await {
            Ok(Ok(output)) if output.status.success() => {
                parse(&String::from_utf8_lossy(&output.stdout))
            }
            Ok(Ok(output)) => Err(ArchiveError::Engine(call::outcome(&output).message)),
            Ok(Err(error)) => Err(ArchiveError::cannot("run pgbackrest", error)),
            Err(_) => Err(ArchiveError::Timeout),
        };
    listed.map_err(|why| ArchiveError::cannot("list the backups", why))
}

/// pgBackRest also succeeds if it cannot read a repository.
fn parse(text: &str) -> Result<StanzaInfo, ArchiveError> {
    let [stanza]: [StanzaInfo; 1] = serde_json::from_str(text)?;
    let all = stanza.repo.iter().map(|repo| &repo.status).chain([&stanza.status]);
    let unreadable = all.into_iter().find(|status| !READABLE.contains(&status.code));
    match unreadable {
        Some(status) if stanza.backup.is_empty() => {
            let cause = status.message.lines().next().unwrap_or_default();
            Err(ArchiveError::Engine(format!("stanza {}: {cause}", stanza.name)))
        }
        Some(_) | None => Ok(stanza),
    }
}

fn stored(backup: &BackupInfo) -> Option<StoredBackup> {
    let timeline = u32::from_str_radix(backup.archive.stop.as_ref()?.get(..8)?, 16).ok()?;
    let lsn = backup.lsn.as_ref().and_then(|span| span.stop);
    Some(StoredBackup {
        label: Some(backup.label.clone()),
        kind: BackupKind::ALL.iter().copied().find(|kind| super::type_of(*kind) == backup.kind),
        started_at: Timestamp::from_timestamp(backup.timestamp.start, 0)?,
        // pgBackRest rounds it down.
        finished_at: Timestamp::from_timestamp(backup.timestamp.stop.checked_add(1)?, 0)?,
        end: lsn.map(|lsn| LogEnd { timeline: TimelineId(timeline), lsn }),
        data_bytes: backup.info.pointer("/size").and_then(serde_json::Value::as_u64),
        stored_bytes: backup.info.pointer("/repository/delta").and_then(serde_json::Value::as_u64),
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
