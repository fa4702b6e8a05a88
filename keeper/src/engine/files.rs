//! The files in a pgBackRest repository, from `pgbackrest repo-ls`. There may be millions, so the list is read as it
//! arrives, and only a pause has a limit.

use super::catalog::{BackupSizes, StanzaInfo, output_of};
use super::error::ArchiveError;
use super::{ArchiveConfig, call};
use fsm::backups::gaps::StoredWal;
use fsm::node::archive::WalFile;
use postgres::owner::SystemUser;
use postgres::timelines::history_file;
use serde::Deserialize;
use shared::Timestamp;
use shared::ids::TimelineId;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};

/// pgBackRest prints some thousand names at a time.
const LONGEST_PAUSE: Duration = Duration::from_mins(10);
/// Followed by a number: that timeline is of another server than the archive's owner.
pub(crate) const FOREIGN_TIMELINE: &str = "pgtandem.beat.foreign.";
/// The restores and changes of the version of the archive's owner, oldest first. They say which history had a time.
pub(crate) const HISTORY_ENDS: &str = "pgtandem.beat.restores";

/// What a repository has of the present cluster.
#[derive(Debug, Default)]
pub(crate) struct ListedWal {
    pub(crate) stored: StoredWal,
    pub(crate) foreign: BTreeSet<TimelineId>,
    /// The paths of the history files and of [`HISTORY_ENDS`] by their names, each in the newest directory that has it.
    pub(crate) paths: BTreeMap<String, String>,
    /// When the newest segment was stored.
    pub(crate) stored_at: Option<Timestamp>,
    /// The directories of other clusters by their names, as from before an upgrade or its rollback.
    former: BTreeMap<String, FormerDirectory>,
}

/// The timelines in the directory of another cluster.
#[derive(Debug, Default)]
struct FormerDirectory {
    with_segments: BTreeSet<TimelineId>,
    with_history: BTreeSet<TimelineId>,
}

/// A stanza whose files can be listed.
pub(crate) struct StanzaFiles<'a> {
    archive: &'a ArchiveConfig,
    owner: &'a SystemUser,
    pub(crate) info: StanzaInfo,
}

#[derive(Deserialize)]
struct FileEntry {
    #[serde(default)]
    size: u64,
    #[serde(default)]
    time: i64,
}

impl<'a> StanzaFiles<'a> {
    pub(crate) async fn open(
        archive: &'a ArchiveConfig,
        owner: &'a SystemUser,
    ) -> Result<Self, ArchiveError> {
        Ok(Self { archive, owner, info: StanzaInfo::read(archive, owner).await? })
    }

    pub(crate) async fn wal(
        &self,
        repository: u32,
        segment_size: u64,
    ) -> Result<ListedWal, ArchiveError> {
        let (mut listed, own) = (ListedWal::default(), self.info.wal_directories(repository));
        self.list(repository, "archive", |path, file| {
            if own.iter().any(|dir| path.split('/').next() == Some(dir)) {
                listed.add(path, file, segment_size);
            } else {
                listed.add_former(path, segment_size);
            }
        })
        .await?;
        Ok(listed)
    }

    /// A small file that [`Self::wal`] has found. Unlike `archive-get`, this needs no data directory.
    pub(crate) async fn text(&self, repository: u32, path: &str) -> Result<String, ArchiveError> {
        let mut call = self.archive.of_stanza().in_repository(Some(repository));
        let path = format!("archive/{}/{path}", self.archive.stanza().unwrap_or_default());
        call.with(["--log-level-console=off", "--log-level-stderr=error", "repo-get", &path]);
        output_of(&call, self.owner).await
    }

    /// A backup without its manifest has no size.
    pub(crate) async fn backup_sizes(&self) -> Result<BackupSizes, ArchiveError> {
        let mut all = BackupSizes::new();
        for repository in self.info.readable() {
            let (sizes, mut described) = (all.entry(repository).or_default(), BTreeSet::new());
            self.list(repository, "backup", |path, file| match path.split_once('/') {
                Some((label, "backup.manifest" | "backup.manifest.copy")) => {
                    described.insert(label.to_owned());
                }
                Some((label, _)) => *sizes.entry(label.to_owned()).or_default() += file.size,
                None => {}
            })
            .await?;
            sizes.retain(|label, _| described.contains(label));
        }
        Ok(all)
    }

    async fn list(
        &self,
        repository: u32,
        part: &str,
        mut each: impl FnMut(&str, &FileEntry),
    ) -> Result<(), ArchiveError> {
        let mut call = self.archive.of_stanza().in_repository(Some(repository));
        let path = format!("{part}/{}", self.archive.stanza().unwrap_or_default());
        call.with(["--log-level-console=off", "--log-level-stderr=error", "--output=json"]);
        call.with(["--recurse", "--sort=none", "repo-ls", &path]);
        let mut command = call.command(self.owner);
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        if let Some(mut output) = child.stdout.take().map(BufReader::new) {
            let (mut text, late) = (Vec::new(), |_| ArchiveError::Timeout);
            while tokio::time::timeout(LONGEST_PAUSE, output.read_until(b'}', &mut text))
                .await
                .map_err(late)??
                > 0
            {
                // Otherwise the brace was part of a name.
                if let Some((path, file)) = entry(&text) {
                    each(&path, &file);
                    text.clear();
                    tokio::task::coop::consume_budget().await;
                }
            }
        }
        let output = child.wait_with_output().await?;
        if output.status.success() {
            return Ok(());
        }
        let cause = ArchiveError::Engine(call::outcome(&output).message);
        Err(ArchiveError::cannot(format!("list repo{repository}"), cause))
    }
}

impl ListedWal {
    /// The path of the history file of a timeline, beside its segments. In the directory of another version, a file of
    /// that name only closes a gap.
    pub(crate) fn history_path(&self, timeline: TimelineId) -> Option<String> {
        let name = history_file(timeline);
        let is_own = self.stored.segments.iter().any(|(it, _)| *it == timeline);
        let former = self.former.iter().filter(|(_, it)| it.with_segments.contains(&timeline));
        match former.max_by_key(|(dir, _)| directory_number(dir)) {
            Some((dir, former)) if !is_own => {
                former.with_history.contains(&timeline).then(|| format!("{dir}/{name}"))
            }
            Some(_) | None => self.paths.get(&name).cloned(),
        }
    }

    fn add_path(&mut self, name: &str, path: &str) {
        let known = self.paths.get(name);
        if known.is_none_or(|known| directory_number(known) < directory_number(path)) {
            self.paths.insert(name.to_owned(), path.to_owned());
        }
    }

    fn add_former(&mut self, path: &str, segment_size: u64) {
        let Some((dir, _)) = path.split_once('/') else { return };
        let former = self.former.entry(dir.to_owned()).or_default();
        match WalFile::parse(file_name(path), segment_size) {
            Some(WalFile::Segment(range)) => former.with_segments.extend([range.timeline]),
            Some(WalFile::History(timeline)) => former.with_history.extend([timeline]),
            Some(WalFile::Partial(_) | WalFile::Backup(_)) | None => {}
        }
    }

    fn add(&mut self, path: &str, file: &FileEntry, segment_size: u64) {
        if file.size == 0 || path.ends_with(".pgbackrest.tmp") {
            return;
        }
        let name = file_name(path);
        match WalFile::parse(name, segment_size) {
            Some(WalFile::Segment(range)) => {
                self.stored.segments.insert((range.timeline, range.end));
                self.stored_at =
                    self.stored_at.max(Timestamp::from_timestamp(file.time.saturating_add(1), 0));
            }
            Some(WalFile::History(timeline)) => {
                self.stored.histories.insert(timeline);
                self.add_path(name, path);
            }
            Some(WalFile::Partial(_) | WalFile::Backup(_)) => {}
            None if name == HISTORY_ENDS => self.add_path(name, path),
            None => self.foreign.extend(
                name.strip_prefix(FOREIGN_TIMELINE).and_then(|it| it.parse().ok()).map(TimelineId),
            ),
        }
    }
}

/// A directory is named `VERSION-NUMBER`.
fn directory_number(path: &str) -> Option<u32> {
    path.split(['-', '/']).nth(1)?.parse().ok()
}

/// Without the checksum that follows the name of a segment.
fn file_name(path: &str) -> &str {
    path.rsplit('/').next().and_then(|name| name.split('-').next()).unwrap_or_default()
}

/// Reads `,"PATH":{...}`; the first one begins with a brace instead.
fn entry(text: &[u8]) -> Option<(String, FileEntry)> {
    let object = format!("{{{}}}", String::from_utf8_lossy(text.get(1..)?));
    serde_json::from_str::<BTreeMap<_, _>>(&object).ok()?.pop_first()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: &str = r#","15-1/0000000100000000/00000001000000000000000B-07c3.lz4":{"type":"file","size":69,"time":17}"#;

    fn segments_in(text: &str) -> usize {
        let mut listed = ListedWal::default();
        if let Some((path, file)) = entry(text.as_bytes()) {
            listed.add(&path, &file, 16 << 20);
        }
        listed.stored.segments.len()
    }

    #[test]
    fn only_complete_segments_count() {
        assert_eq!(segments_in(SEGMENT), 1);
        for (part, other) in [(":69", ":0"), (".lz4", ".lz4.pgbackrest.tmp"), ("B-", "B.partial-")]
        {
            assert_eq!(segments_in(&SEGMENT.replace(part, other)), 0, "{other}");
        }
    }

    #[test]
    fn the_history_file_of_a_timeline_is_the_one_beside_its_segments() {
        let segment = |dir: &str, timeline: u32| {
            format!("{dir}/{timeline:08X}00000000/{timeline:08X}000000000000000B-07c3.lz4")
        };
        let mut listed = ListedWal::default();
        for path in [segment("16-2", 3), segment("16-2", 5), "16-2/00000005.history".to_owned()] {
            listed.add_former(&path, 16 << 20);
        }
        let histories = [3, 5, 7].map(|it| format!("15-3/{}", history_file(TimelineId(it))));
        for path in histories.into_iter().chain([segment("15-3", 7)]) {
            listed.add(&path, &FileEntry { size: 1, time: 0 }, 16 << 20);
        }
        let path = |timeline| listed.history_path(TimelineId(timeline));
        assert_eq!(path(3), None);
        assert_eq!(path(5).as_deref(), Some("16-2/00000005.history"));
        assert_eq!(path(7).as_deref(), Some("15-3/00000007.history"));
    }

    proptest::proptest! {
        #[test]
        fn damaged_entries_need_a_size_to_count(text in damage::near(&[SEGMENT])) {
            proptest::prop_assert!(segments_in(&text) == 0 || text.contains("size"));
        }
    }
}
