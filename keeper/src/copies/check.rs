//! Checks a copy before it replaces anything: it must belong to this cluster, have this major version, and be at a
//! position that the history of the group contains. Files that a backup tool may have left are removed.
//!
//! Not here: whether its whole log is a prefix of the primary's log. That is verified for every log that was not
//! copied from the primary itself, once its end is established (rule 10).

use super::StepError;
use super::error::CopyError;
use crate::auto_conf;
use crate::disk::copy_all;
use postgres::control::ControlData;
use postgres::datadir::{DataDir, DirectoryContents};
use postgres::instance::ServerInstance;
use postgres::owner::SystemUser;
use postgres::session::PostgresSession;
use postgres::session::primary::OutsideTablespace;
use postgres::{backup_label, durable, storage, timelines};
use shared::goal::Assignment;
use shared::history::{InvalidHistory, Lineage, ServerHistory};
use shared::ids::{Epoch, SystemIdentifier, TimelineId};
use shared::lsn::LogPosition;
use std::path::Path;
use std::{fs, io};

/// The requirements for a copy.
#[derive(Clone, Debug)]
pub(super) struct ExpectedCopy {
    system_identifier: Option<SystemIdentifier>,
    /// The major version of the installed programs.
    pub(super) major: u32,
    /// `None` in a standby cluster, whose log comes from the archive.
    log: Option<ExpectedLog>,
}

/// The log of the primary.
#[derive(Clone, Debug)]
pub(super) struct ExpectedLog {
    /// The group's history up to the present epoch.
    lineage: Lineage,
    epoch: Epoch,
    /// The primary's timeline and its history file.
    timeline: TimelineId,
    history: String,
}

/// Files that belong to the copied server or to an earlier recovery.
const LEFTOVERS: [&str; 4] =
    ["postmaster.pid", "postmaster.opts", "recovery.signal", postgres::config::FILE];

impl ExpectedCopy {
    pub(super) async fn of(
        assignment: &Assignment,
        upstream: &PostgresSession,
        major: u32,
    ) -> Result<Self, StepError> {
        let timeline = upstream.current_timeline().await?;
        let history = upstream.history_file(timeline).await?;
        let log = ExpectedLog {
            lineage: assignment.lineage.clone(),
            epoch: assignment.epoch,
            timeline,
            history: String::from_utf8_lossy(&history).into_owned(),
        };
        Ok(Self { log: Some(log), ..Self::of_archive(assignment, major) })
    }

    /// A backup of another cluster, which this one follows.
    pub(super) fn of_archive(assignment: &Assignment, major: u32) -> Self {
        Self { system_identifier: assignment.system_identifier, major, log: None }
    }

    pub(super) fn log(&self) -> Option<&ExpectedLog> {
        self.log.as_ref()
    }

    /// Why a copy at this log position does not belong to the group.
    fn why_not(&self, found: &FoundCopy) -> Option<String> {
        if found.major != self.major {
            return Some(format!(
                "it is of PostgreSQL {}, and the programs are of {}: install its version, or add that to --bin-dir",
                found.major, self.major
            ));
        }
        let own = found.system_identifier;
        if let Some(expected) = self.system_identifier.filter(|expected| *expected != own) {
            return Some(format!(
                "it belongs to another cluster: its system identifier is {own}, and must be {expected}"
            ));
        }
        let log = if found.is_of_the_primary { None } else { self.log.as_ref() };
        log.and_then(|log| log.why_not(found))
    }
}

impl ExpectedLog {
    pub(super) fn history(&self) -> Result<ServerHistory, InvalidHistory> {
        ServerHistory::parse(self.timeline, &self.history)
    }

    /// Why a checkpoint does not belong to this log.
    fn why_not(&self, found: &FoundCopy) -> Option<String> {
        let Some(epoch) = self.lineage.epoch_of(found.timeline) else {
            return Some(format!("timeline {} is not one of this cluster's", found.timeline));
        };
        let position = LogPosition { epoch, lsn: found.checkpoint };
        (!self.lineage.is_prefix(position, self.epoch)).then(|| {
            format!(
                "its checkpoint at {} of timeline {} is not part of the primary's history",
                found.checkpoint, found.timeline
            )
        })
    }
}

/// The properties of a copy.
#[derive(Clone, Copy, Debug)]
struct FoundCopy {
    major: u32,
    system_identifier: SystemIdentifier,
    timeline: TimelineId,
    checkpoint: shared::lsn::Lsn,
    is_of_the_primary: bool,
}

/// Fails if the copy must not replace the old data.
pub(super) async fn check(
    copy: &ServerInstance,
    expected: &ExpectedCopy,
    is_of_the_primary: bool,
) -> Result<(), CopyError> {
    let major = match copy.data_dir.contents() {
        DirectoryContents::Cluster { major } => major,
        DirectoryContents::Missing | DirectoryContents::Empty => {
            return Err(CopyError::Empty);
        }
        DirectoryContents::Unusable { reason } => {
            return Err(CopyError::NoCluster(reason));
        }
    };
    let control: ControlData = copy.control_data().await?;
    let found = FoundCopy {
        major,
        system_identifier: control.system_identifier,
        timeline: control.timeline,
        // pgBackRest 2.51 and later put 0/DEAD into the control file.
        checkpoint: backup_label::read(&copy.data_dir)
            .map_or(control.checkpoint, |it| it.checkpoint),
        is_of_the_primary,
    };
    expected.why_not(&found).map_or(Ok(()), |why| Err(CopyError::Rejected(why)))
}

/// Cleans a copy from elsewhere, so that it equals one from the primary. Blocks on the disk.
pub(super) fn tidy(copy: &ServerInstance, wal_dir: Option<&Path>) -> Result<(), CopyError> {
    let (dir, owner) = (&copy.data_dir, &copy.owner);
    for name in LEFTOVERS {
        durable::remove(&dir.join(name))?;
    }
    auto_conf::forget(dir, owner, auto_conf::is_of_recovery)?;
    // No client would ever use the slots of the copied server, and they keep WAL.
    empty(&dir.join("pg_replslot"), owner)
        .map_err(|error| CopyError::Cannot("empty pg_replslot", error))?;
    settle_wal(&dir.wal_dir(), wal_dir, owner)?;
    let status = dir.wal_dir().join("archive_status");
    durable::create_dir(&status, 0o700, owner).map(drop).map_err(CopyError::Durable)
}

/// Writes the timeline history files. A copy contains at most the history of its own timeline, but may have to serve
/// a node on an older one. Blocks on the disk.
pub(super) fn write_histories(
    copy: &ServerInstance,
    expected: &ExpectedLog,
) -> Result<(), CopyError> {
    let newest = (expected.timeline, expected.history.as_str());
    // A backup may be as old as the first timeline, so every known history file is written.
    let first = expected.lineage.first_timeline_of(expected.epoch).unwrap_or(expected.timeline);
    Ok(timelines::write_histories(&copy.data_dir, first, newest, &copy.owner)?)
}

fn empty(dir: &Path, owner: &SystemUser) -> io::Result<()> {
    durable::create_dir(dir, 0o700, owner).map_err(io::Error::other)?;
    for entry in fs::read_dir(dir)? {
        fs::remove_dir_all(entry?.path())?;
    }
    Ok(())
}

/// Moves the WAL of a copy to its configured place. A symbolic link in the copied data points to the WAL of the
/// copied server: on the same host, two servers would write there.
fn settle_wal(own: &Path, wal_dir: Option<&Path>, owner: &SystemUser) -> Result<(), CopyError> {
    let found = fs::symlink_metadata(own);
    if found.as_ref().is_ok_and(fs::Metadata::is_symlink) {
        let leads_to = fs::canonicalize(own).ok();
        let wanted = wal_dir.and_then(|dir| fs::canonicalize(dir).ok());
        return if leads_to.is_some() && leads_to == wanted {
            Ok(())
        } else {
            let to = fs::read_link(own).unwrap_or_default();
            Err(CopyError::Rejected(format!(
                "pg_wal is a link to {}, which is not the WAL directory of this node (--waldir); it must leave WAL in pg_wal itself",
                to.display()
            )))
        };
    }
    // The backup has left out the directory, since it is not needed.
    durable::create_dir(own, 0o700, owner)?;
    let Some(wal_dir) = wal_dir else { return Ok(()) };
    place_wal(own, wal_dir, owner)
        .map_err(|error| CopyError::WalNotMoved(wal_dir.to_owned(), error))
}

fn place_wal(own: &Path, wal_dir: &Path, owner: &SystemUser) -> io::Result<()> {
    copy_all(own, wal_dir, owner)?;
    fs::remove_dir_all(own)?;
    std::os::unix::fs::symlink(wal_dir, own)?;
    owner.chown(own).map_err(io::Error::other)
}

/// Checks that a copy contains the tablespaces that it links to. Otherwise missing files would be detected only when
/// a query reads them. A tablespace that is newer than the copy is created by replay. Blocks on the disk.
pub(super) fn check_tablespaces(
    copy: &DataDir,
    spaces: &[OutsideTablespace],
) -> Result<(), CopyError> {
    for link in storage::tablespace_links(copy) {
        let to = fs::read_link(&link).unwrap_or_default();
        let known = spaces.iter().find(|space| space.location == to);
        if let Some(space) = known.filter(|space| !link.join(&space.directory).is_dir()) {
            return Err(CopyError::Rejected(format!(
                "the tablespace in {} is missing, there is no {}",
                to.display(),
                space.directory
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::history::{EpochStart, LineageEntry};
    use shared::lsn::Lsn;

    fn expected() -> ExpectedCopy {
        let entry = |epoch, timeline, parent: Option<u64>, lsn| LineageEntry {
            start: Some(EpochStart { parent: parent.map(Epoch), lsn: Lsn(lsn) }),
            ..LineageEntry::reserved(Epoch(epoch), TimelineId(timeline))
        };
        let log = ExpectedLog {
            lineage: Lineage(vec![entry(1, 1, None, 0), entry(2, 3, Some(1), 500)]),
            epoch: Epoch(2),
            timeline: TimelineId(3),
            history: String::new(),
        };
        ExpectedCopy { system_identifier: Some(SystemIdentifier(7)), major: 15, log: Some(log) }
    }

    fn found(timeline: u32, checkpoint: u64) -> FoundCopy {
        FoundCopy {
            major: 15,
            system_identifier: SystemIdentifier(7),
            timeline: TimelineId(timeline),
            checkpoint: Lsn(checkpoint),
            is_of_the_primary: false,
        }
    }

    #[test]
    fn only_a_copy_of_this_cluster_and_version_is_accepted() {
        let refused = |found: &FoundCopy| expected().why_not(found).is_some();
        assert!(!refused(&found(1, 400)));
        assert!(refused(&FoundCopy { system_identifier: SystemIdentifier(8), ..found(1, 400) }));
        assert!(refused(&FoundCopy { major: 16, ..found(1, 400) }));
        let of_the_primary = FoundCopy { is_of_the_primary: true, ..found(1, 400) };
        assert!(refused(&FoundCopy { system_identifier: SystemIdentifier(8), ..of_the_primary }));
    }

    #[test]
    fn a_backup_of_an_abandoned_timeline_is_refused() {
        let refused = |timeline, lsn| expected().why_not(&found(timeline, lsn)).is_some();
        assert!(!refused(1, 500) && !refused(3, 700));
        assert!(refused(1, 501), "the tail of an old primary");
        assert!(refused(2, 400), "a timeline of no epoch");
    }

    #[test]
    fn wal_is_moved_to_the_configured_directory() {
        let temp = tempfile::tempdir().unwrap();
        let (own, elsewhere) = (temp.path().join("pg_wal"), temp.path().join("wal"));
        fs::create_dir_all(own.join("archive_status")).unwrap();
        fs::create_dir(&elsewhere).unwrap();
        fs::write(own.join("00000002.history"), "x").unwrap();
        fs::write(own.join("archive_status/00000002.history.ready"), "").unwrap();
        let owner = SystemUser::current();
        settle_wal(&own, Some(&elsewhere), &owner).unwrap();
        assert_eq!(fs::read_link(&own).unwrap(), elsewhere);
        assert_eq!(fs::read_to_string(own.join("00000002.history")).unwrap(), "x");
        assert!(elsewhere.join("archive_status/00000002.history.ready").exists());
        settle_wal(&own, Some(&elsewhere), &owner).unwrap();
        // A symbolic link from the copied data.
        for wal_dir in [None, Some(temp.path())] {
            let refused = settle_wal(&own, wal_dir, &owner).unwrap_err();
            assert!(refused.to_string().contains("is a link to"), "{refused}");
        }
        let missing = temp.path().join("other");
        settle_wal(&missing, None, &owner).unwrap();
        assert!(missing.is_dir());
    }

    #[test]
    fn a_missing_tablespace_is_detected() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, location) = (DataDir::new(temp.path().join("data")), temp.path().join("space"));
        fs::create_dir_all(dir.join("pg_tblspc")).unwrap();
        fs::create_dir(&location).unwrap();
        let directory = "PG_15_202209061".to_owned();
        let spaces = [OutsideTablespace { location: location.clone(), size: 1, directory }];
        check_tablespaces(&dir, &spaces).unwrap();
        std::os::unix::fs::symlink(&location, dir.join("pg_tblspc/16385")).unwrap();
        let refused = check_tablespaces(&dir, &spaces).unwrap_err();
        assert!(refused.to_string().contains("is missing"), "{refused}");
        fs::create_dir(location.join("PG_15_202209061")).unwrap();
        check_tablespaces(&dir, &spaces).unwrap();
        check_tablespaces(&dir, &[]).unwrap();
    }
}
