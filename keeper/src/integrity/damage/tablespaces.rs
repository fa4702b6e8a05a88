//! Checks that the tablespaces of a cluster are present and are the same ones as before.
//!
//! A directory is recognized by its inode and its creation time. After a copy to another disk, it is recognized by
//! its files. The known tablespaces are stored in the keeper's state directory, since a disk is most often missing
//! after a reboot. They belong to one `pg_tblspc` directory, so a new copy of the data starts without any. All
//! functions here block.
//!
//! What must hold: a tablespace becomes known, or is forgotten, only after that change is on disk. PostgreSQL leaves it
//! to the replay of its WAL.

use postgres::control_file::ControlFile;
use postgres::datadir::DataDir;
use postgres::{durable, storage};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// How many files of a tablespace are stored: enough to tell it from another one.
const SAMPLE: usize = 16;
/// How many directory entries are read to choose them.
const ENTRIES: usize = 1000;
/// `DROP TABLESPACE` removes the directory first and the link immediately afterwards.
const DROP_LIMIT: Duration = Duration::from_secs(2);

/// The known tablespaces of one data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KnownTablespaces {
    /// The `pg_tblspc` directory that they belong to.
    of: DirectoryIdentity,
    /// By object identifier (OID).
    spaces: BTreeMap<String, SeenTablespace>,
}

/// Identifies a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct DirectoryIdentity {
    inode: u64,
    /// Nanoseconds since 1970, if the file system records the creation time.
    born: Option<u64>,
}

/// A tablespace at the last check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct SeenTablespace {
    /// PostgreSQL's own directory in it.
    directory: DirectoryIdentity,
    /// Some of its files, without the segments that a growing table adds.
    files: BTreeSet<PathBuf>,
    /// The WAL has its `DROP TABLESPACE`, so its files are not needed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_dropped: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MissingTablespace {
    /// What is missing, as a sentence for the operator.
    pub(super) text: String,
    /// Another directory is in its place. A standby would write replayed changes to it.
    pub(super) is_replaced: bool,
}

impl KnownTablespaces {
    /// Checks all tablespaces and stores those that are present. A running server may be about to drop one.
    pub(super) fn observe(&mut self, dir: &DataDir, is_running: bool) -> Vec<MissingTablespace> {
        let links = storage::tablespace_links(dir);
        let links: BTreeMap<_, _> = links
            .iter()
            .filter_map(|link| Some((number(link.file_name()?)?.to_owned(), link)))
            .collect();
        if self.spaces.keys().any(|name| !links.contains_key(name)) {
            sync(&dir.join("pg_tblspc"));
        }
        if links.is_empty() {
            *self = Self::default();
            return Vec::new();
        }
        let of = fs::metadata(dir.join("pg_tblspc")).map(|meta| DirectoryIdentity::of(&meta));
        let of = of.unwrap_or_default();
        if of != self.of {
            *self = Self { of, spaces: BTreeMap::new() };
        }
        self.spaces.retain(|name, _| links.contains_key(name));
        let version = fs::read_to_string(dir.join("PG_VERSION")).unwrap_or_default();
        let prefix = format!("PG_{}_", version.trim());
        let mut missing = Vec::new();
        for (name, link) in links {
            match observe(link, &prefix, self.spaces.get(&name)) {
                Ok(mut seen) => {
                    // A rewind has taken the drop back.
                    seen.is_dropped &= !is_running;
                    self.spaces.insert(name, seen);
                }
                Err(_) if self.spaces.get(&name).is_some_and(|known| known.is_dropped) => {}
                Err(_) if is_running && is_being_dropped(link) => {}
                Err(found)
                    if found.is_replaced
                        && !self.spaces.contains_key(&name)
                        && is_made_by_replay(dir, link) => {}
                Err(found) => missing.push(found),
            }
        }
        missing
    }

    /// A power cut can leave the link of a dropped tablespace, which is on another disk than its directory.
    pub(super) fn record_drop(&mut self, oid: u32) {
        self.spaces.entry(oid.to_string()).or_default().is_dropped = true;
    }

    /// The OIDs of the tablespaces that have files.
    pub(super) fn with_files(&self) -> impl Iterator<Item = &str> {
        let filled = self.spaces.iter().filter(|(_, space)| !space.files.is_empty());
        filled.map(|(name, _)| name.as_str())
    }
}

impl DirectoryIdentity {
    fn of(meta: &Metadata) -> Self {
        let born =
            meta.created().ok().and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
        let born = born.and_then(|since| u64::try_from(since.as_nanos()).ok());
        Self { inode: meta.ino(), born }
    }
}

fn observe(
    link: &Path,
    prefix: &str,
    known: Option<&SeenTablespace>,
) -> Result<SeenTablespace, MissingTablespace> {
    let place = fs::read_link(link).unwrap_or_else(|_| link.to_owned());
    let place = place.display();
    let missing = |error: io::Error| MissingTablespace {
        text: format!("tablespace {place} is missing: {error}"),
        is_replaced: false,
    };
    let Some(own) = own_directory(link, prefix).map_err(missing)? else {
        let text = format!("tablespace {place} is missing: it has no directory {prefix}*");
        return Err(MissingTablespace { text, is_replaced: true });
    };
    let directory = DirectoryIdentity::of(&fs::metadata(&own).map_err(missing)?);
    if known.is_none_or(|known| known.directory != directory) {
        sync(&own);
        sync(link);
    }
    let Some(known) = known else {
        return Ok(SeenTablespace { directory, files: sample(&own), is_dropped: false });
    };
    let there = known.files.iter().filter(|file| own.join(file).exists()).count();
    let most_are_gone = there * 2 < known.files.len();
    if known.directory != directory && most_are_gone {
        let text =
            format!("tablespace {place} is missing: its directory has different files than before");
        return Err(MissingTablespace { text, is_replaced: true });
    }
    // Tables are dropped and replaced over time.
    let is_stale = most_are_gone || known.files.is_empty();
    let files = if is_stale { sample(&own) } else { known.files.clone() };
    Ok(SeenTablespace { directory, files, ..*known })
}

/// PostgreSQL's own directory in a tablespace. Its name contains the catalog version, of which each major version has
/// one.
fn own_directory(link: &Path, prefix: &str) -> io::Result<Option<PathBuf>> {
    for entry in fs::read_dir(link)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            return Ok(Some(entry.path()));
        }
    }
    Ok(None)
}

/// A disk that fails is reported by other checks.
fn sync(dir: &Path) {
    if let Err(error) = durable::sync_dir(dir) {
        tracing::debug!("{error}");
    }
}

/// Whether the tablespace is newer than the start of a recovery, which then creates it with all its contents.
fn is_made_by_replay(dir: &DataDir, link: &Path) -> bool {
    let created = fs::symlink_metadata(link).ok().and_then(|meta| u64::try_from(meta.mtime()).ok());
    ControlFile::read(dir)
        .is_ok_and(|control| !control.is_shut_down && created >= Some(control.redo_time))
}

/// Whether the directory is there, but its content was removed just before.
fn is_being_dropped(link: &Path) -> bool {
    let changed = fs::metadata(link).and_then(|meta| meta.modified());
    changed.is_ok_and(|at| at.elapsed().is_ok_and(|since| since < DROP_LIMIT))
}

/// Some files of some databases. The oldest are preferred, since they are least likely to disappear.
fn sample(own: &Path) -> BTreeSet<PathBuf> {
    let databases = numbers(own);
    let files = databases.iter().take(SAMPLE).flat_map(|database| {
        let files = numbers(&own.join(database));
        files.into_iter().take(SAMPLE).map(move |file| Path::new(database).join(file))
    });
    files.take(SAMPLE).collect()
}

/// The numeric names in a directory, lowest first.
fn numbers(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().take(ENTRIES);
    let names = entries.filter_map(|entry| number(&entry.file_name()).map(str::to_owned));
    let mut names: Vec<_> = names.collect();
    names.sort_by_key(|name| (name.len(), name.clone()));
    names
}

fn number(name: &OsStr) -> Option<&str> {
    let name = name.to_str()?;
    (!name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit())).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const OWN: &str = "PG_15_202209061";

    /// A data directory with one tablespace in `disk`, which contains some tables.
    fn cluster(temp: &Path) -> DataDir {
        let (data, disk) = (temp.join("data"), temp.join("disk"));
        fs::create_dir_all(data.join("pg_tblspc")).unwrap();
        fs::write(data.join("PG_VERSION"), "15\n").unwrap();
        fill(&disk, 16_385..16_390);
        symlink(&disk, data.join("pg_tblspc/16384")).unwrap();
        DataDir::new(data)
    }

    fn fill(disk: &Path, tables: std::ops::Range<u32>) {
        let database = disk.join(OWN).join("5");
        fs::create_dir_all(&database).unwrap();
        for table in tables {
            fs::write(database.join(table.to_string()), "").unwrap();
        }
    }

    fn found(known: &mut KnownTablespaces, dir: &DataDir) -> Option<bool> {
        let before = known.clone();
        let missing = known.observe(dir, false).pop();
        assert!(missing.is_none() || *known == before, "what is missing is remembered");
        missing.map(|space| space.is_replaced)
    }

    #[test]
    fn a_missing_or_replaced_disk_is_detected() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, disk, away) =
            (cluster(temp.path()), temp.path().join("disk"), temp.path().join("away"));
        let mut known = KnownTablespaces::default();
        assert_eq!(found(&mut known, &dir), None);
        assert_eq!(known.with_files().collect::<Vec<_>>(), ["16384"]);
        fs::rename(&disk, &away).unwrap();
        assert_eq!(found(&mut known, &dir), Some(false), "no directory");
        fs::create_dir(&disk).unwrap();
        assert_eq!(found(&mut known, &dir), Some(true), "a mount point");
        fs::create_dir(disk.join("PG_14_202107181")).unwrap();
        assert_eq!(found(&mut known, &dir), Some(true), "of another version");
        fill(&disk, 0..0);
        assert_eq!(found(&mut known, &dir), Some(true), "an empty one");
        fill(&disk, 20_000..20_010);
        assert_eq!(found(&mut known, &dir), Some(true), "of another cluster");
        fs::remove_dir_all(&disk).unwrap();
        fs::rename(&away, &disk).unwrap();
        assert_eq!(found(&mut known, &dir), None, "mounted again");
    }

    #[test]
    fn normal_changes_are_not_reported_as_missing() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, disk) = (cluster(temp.path()), temp.path().join("disk"));
        let mut known = KnownTablespaces::default();
        known.observe(&dir, true);
        fs::remove_dir_all(disk.join(OWN).join("5")).unwrap();
        assert_eq!(known.observe(&dir, true), [], "all tables were dropped");
        assert_eq!(known.with_files().count(), 0);
        fill(&disk, 17_000..17_003);
        assert_eq!(known.observe(&dir, true), []);
        // Copied to a larger disk while the server was down.
        fs::rename(&disk, temp.path().join("old")).unwrap();
        fill(&disk, 17_000..17_003);
        assert_eq!(known.observe(&dir, false), []);
        fs::remove_dir_all(disk.join(OWN)).unwrap();
        assert_eq!(known.observe(&dir, true), [], "DROP TABLESPACE is about to remove the link");
        assert_eq!(known.observe(&dir, false).len(), 1);
        fs::remove_file(dir.join("pg_tblspc/16384")).unwrap();
        assert_eq!(known.observe(&dir, true), []);
        assert_eq!(known, KnownTablespaces::default());
    }

    #[test]
    fn a_drop_counts_until_the_server_runs_with_the_tablespace() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, disk) = (cluster(temp.path()), temp.path().join("disk"));
        let mut known = KnownTablespaces::default();
        known.observe(&dir, true);
        known.record_drop(16_384);
        for (is_running, expected) in [(false, None), (true, Some(false))] {
            fill(&disk, 16_385..16_390);
            known.observe(&dir, is_running);
            fs::remove_dir_all(&disk).unwrap();
            assert_eq!(found(&mut known, &dir), expected);
        }
    }

    #[test]
    fn damaged_files_are_rejected_or_round_trip() {
        ::damage::check_json::<KnownTablespaces>(crate::integrity::damage::FILE);
    }

    /// The stored tablespaces of the old data must not apply to a new copy.
    #[test]
    fn a_new_copy_begins_with_nothing_known() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, disk) = (cluster(temp.path()), temp.path().join("disk"));
        let mut known = KnownTablespaces::default();
        known.observe(&dir, false);
        let stored = serde_json::to_string(&known).unwrap();
        let mut known: KnownTablespaces = serde_json::from_str(&stored).unwrap();
        fs::rename(temp.path().join("data"), temp.path().join("old")).unwrap();
        fs::rename(&disk, temp.path().join("old disk")).unwrap();
        let dir = DataDir::new(cluster(temp.path()).path());
        fs::remove_dir_all(disk.join(OWN).join("5")).unwrap();
        fill(&disk, 30_000..30_001);
        assert_eq!(known.observe(&dir, false), []);
    }

    #[test]
    fn only_a_tablespace_that_replay_creates_may_be_empty() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, mut known) = (cluster(temp.path()), KnownTablespaces::default());
        known.observe(&dir, true);
        fs::remove_dir_all(temp.path().join("disk").join(OWN)).unwrap();
        fs::create_dir(dir.join("global")).unwrap();
        for (redo_time, expected) in [(1, None), (u64::MAX, Some(true))] {
            let control = [&[0; 104][..], &redo_time.to_ne_bytes()].concat();
            fs::write(dir.join("global/pg_control"), control).unwrap();
            let missing = KnownTablespaces::default().observe(&dir, false).pop();
            assert_eq!(missing.map(|space| space.is_replaced), expected);
            assert_eq!(found(&mut known, &dir), Some(true), "it was on disk");
        }
    }
}
