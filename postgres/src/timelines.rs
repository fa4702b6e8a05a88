//! Timeline history files in `pg_wal`: the server's own history, and the placeholders that make a promotion use its
//! reserved timeline ID (docs/internals/safety.md, rule 8).
//!
//! A placeholder is an *empty* history file. PostgreSQL uses the first ID without a history file
//! (`findNewestTimeLine` in timeline.c), so all IDs in between need one. A standby cannot start if its newest history
//! file is empty, so placeholders are removed when they are no longer needed.
//!
//! There may be a real history file for a timeline that the server does not follow: a walreceiver fetches the files
//! of its upstream before the startup process determines that it cannot follow. So a timeline after the control
//! file's one belongs to the server only if there is also WAL of it. (A promotion creates the first segment before
//! the history file. That of a walreceiver counts once it reaches the fork.)
//!
//! With an `archive_command` of the operator, the new primary fills its placeholders before it reports the promotion,
//! and marks them to be archived, since a restore would stop at the gap.

pub mod empty;
pub mod short_segment;
pub mod skipped;
pub mod unreached;

use crate::control::ControlData;
use crate::datadir::DataDir;
use crate::durable::{self, DurableError};
use crate::owner::SystemUser;
use shared::history::{InvalidHistory, ServerHistory};
use shared::ids::TimelineId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Why history files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TimelinesError {
    /// The directory or a file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The content is invalid for PostgreSQL too.
    #[error(transparent)]
    Invalid(#[from] InvalidHistory),
    /// A placeholder cannot be written or removed.
    #[error(transparent)]
    Durable(#[from] DurableError),
    /// A promotion cannot use this ID.
    #[error("timeline {0} already has a history file, so a promotion cannot use it")]
    Taken(TimelineId),
    /// The gap is too large for placeholders.
    #[error("timeline {reserved} is more than {MOST_PLACEHOLDERS} after timeline {own}")]
    TooMany {
        /// The present timeline.
        own: TimelineId,
        /// The reserved timeline.
        reserved: TimelineId,
    },
}

/// A group reserves one ID for each decision, so a larger gap is an error.
const MOST_PLACEHOLDERS: u32 = 100_000;

/// The timelines of the files in `pg_wal`.
#[derive(Debug, Default)]
struct WalFiles {
    /// The size of each history file.
    histories: BTreeMap<TimelineId, u64>,
    /// The timelines with at least one WAL segment.
    segments: BTreeSet<TimelineId>,
}

/// The history of the server's own log: that of the newest timeline with WAL, see above.
pub fn own_history(dir: &DataDir, control: &ControlData) -> Result<ServerHistory, TimelinesError> {
    let files = WalFiles::reached(dir, control)?;
    let known = control.min_recovery_timeline.map_or(control.timeline, |t| t.max(control.timeline));
    let newest = files
        .histories
        .iter()
        .filter(|(timeline, size)| **size > 0 && **timeline > known)
        .map(|(timeline, _)| *timeline)
        .rfind(|timeline| files.segments.contains(timeline))
        .unwrap_or(known);
    if files.histories.get(&newest).is_none_or(|size| *size == 0) {
        return Ok(ServerHistory { ancestors: Vec::new(), timeline: newest });
    }
    Ok(ServerHistory::parse(newest, &read_history(dir, newest)?)?)
}

fn read_history(dir: &DataDir, timeline: TimelineId) -> Result<String, TimelinesError> {
    let path = history_path(dir, timeline);
    fs::read_to_string(&path).map_err(|source| TimelinesError::Read { path, source })
}

/// Creates empty history files for all missing IDs between `own` and `reserved`, durably, and returns their number. A
/// promotion then uses `reserved`.
pub fn place_placeholders(
    dir: &DataDir,
    own: TimelineId,
    reserved: TimelineId,
    owner: &SystemUser,
) -> Result<usize, TimelinesError> {
    let files = WalFiles::read(&dir.wal_dir())?;
    if files.histories.contains_key(&reserved) {
        return Err(TimelinesError::Taken(reserved));
    }
    if reserved.0.saturating_sub(own.0) > MOST_PLACEHOLDERS {
        return Err(TimelinesError::TooMany { own, reserved });
    }
    let mut placed = 0;
    for number in own.0.saturating_add(1)..reserved.0 {
        let timeline = TimelineId(number);
        if !files.histories.contains_key(&timeline) {
            dir.write(history_path(dir, timeline), b"", owner)?;
            placed += 1;
        }
    }
    Ok(placed)
}

/// After a promotion, makes history files of its placeholders, which an archive can hold; returns their IDs. Each says
/// that its timeline started where the present one did.
pub fn fill_placeholders(
    dir: &DataDir,
    history: &ServerHistory,
    owner: &SystemUser,
) -> Result<Vec<TimelineId>, TimelinesError> {
    let Some(parent) = history.ancestors.last() else { return Ok(Vec::new()) };
    let (own, mut filled) = (read_history(dir, history.timeline)?, Vec::new());
    for timeline in (parent.timeline.0 + 1..history.timeline.0).map(TimelineId) {
        let text = history_before(&own, timeline);
        if read_history(dir, timeline).is_ok_and(|found| found.is_empty() || found == text) {
            dir.write(history_path(dir, timeline), text.as_bytes(), owner)?;
            filled.push(timeline);
        }
    }
    Ok(filled)
}

/// The part of the present history before this timeline ID. If the ID was not skipped, the result equals its own
/// history file: PostgreSQL copies that, and adds an empty line and the end of the timeline.
pub fn history_before(history: &str, timeline: TimelineId) -> String {
    let is_before = |line: &&str| {
        let number = line.split_whitespace().next().map(str::parse);
        number.is_none_or(|number| number.is_ok_and(|number: u32| number < timeline.0))
    };
    let text: String = history.split_inclusive('\n').filter(is_before).collect();
    format!("{}\n", text.trim_end())
}

/// The name of the history file of a timeline.
pub fn history_file(timeline: TimelineId) -> String {
    format!("{:08X}.history", timeline.0)
}

/// Writes the history files for a standby that starts on timeline `own` and follows a server with this history; a
/// backup contains none. Skipped IDs get a placeholder, since PostgreSQL stops its search at a missing file.
pub fn write_histories(
    dir: &DataDir,
    own: TimelineId,
    (newest, content): (TimelineId, &str),
    owner: &SystemUser,
) -> Result<(), TimelinesError> {
    let history = ServerHistory::parse(newest, content)?;
    if newest.0.saturating_sub(own.0) > MOST_PLACEHOLDERS {
        return Err(TimelinesError::TooMany { own, reserved: newest });
    }
    for number in own.0..=newest.0 {
        let timeline = TimelineId(number);
        let text = file_of(timeline, &history, content);
        // The first timeline has no history file.
        if !(text.is_empty() && timeline == own) {
            dir.write(history_path(dir, timeline), text.as_bytes(), owner)?;
        }
    }
    Ok(())
}

/// The history file of a timeline according to a later one; empty for a skipped ID.
fn file_of(timeline: TimelineId, later: &ServerHistory, content: &str) -> String {
    match later.ancestors.iter().position(|segment| segment.timeline == timeline) {
        _ if timeline == later.timeline => content.to_owned(),
        Some(ancestors) => lines_of(content, ancestors),
        None => String::new(),
    }
}

/// The lines of a history file for its first timelines, which are the history of the next one.
fn lines_of(content: &str, timelines: usize) -> String {
    let is_line = |line: &&str| !line.trim().is_empty() && !line.trim().starts_with('#');
    content.lines().filter(is_line).take(timelines).flat_map(|line| [line, "\n"]).collect()
}

/// Removes the empty history files after the newest real one and after the control file's timeline; returns their
/// number.
pub fn remove_trailing_placeholders(
    dir: &DataDir,
    control: &ControlData,
) -> Result<usize, TimelinesError> {
    let files = WalFiles::read(&dir.wal_dir())?;
    let real = files.histories.iter().filter(|(_, size)| **size > 0).map(|(timeline, _)| *timeline);
    let newest = real.max().unwrap_or_default().max(control.timeline);
    let mut removed = 0;
    for timeline in files.histories.keys().filter(|timeline| **timeline > newest) {
        durable::remove(&history_path(dir, *timeline))?;
        removed += 1;
    }
    Ok(removed)
}

impl WalFiles {
    /// Without the segments that end before their timeline begins.
    fn reached(dir: &DataDir, control: &ControlData) -> Result<Self, TimelinesError> {
        let mut files = Self::read(&dir.wal_dir())?;
        files.segments.retain(|timeline| short_segment::find(dir, control, *timeline).is_none());
        Ok(files)
    }

    fn read(wal_dir: &Path) -> Result<Self, TimelinesError> {
        let failed = |source| TimelinesError::Read { path: wal_dir.to_owned(), source };
        let mut files = Self::default();
        for entry in fs::read_dir(wal_dir).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name();
            let Some(name) = name.to_str() else { continue };
            if let Some(timeline) = name.strip_suffix(".history").and_then(timeline_number) {
                match entry.metadata() {
                    Ok(meta) => {
                        files.histories.insert(timeline, meta.len());
                    }
                    // A running server has removed the file since the directory was read.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(failed(error)),
                }
            } else if let Some(timeline) = segment_timeline(name) {
                files.segments.insert(timeline);
            }
        }
        Ok(files)
    }
}

fn history_path(dir: &DataDir, timeline: TimelineId) -> PathBuf {
    dir.wal_dir().join(history_file(timeline))
}

/// Eight upper-case hexadecimal digits (`IsTLHistoryFileName` in PostgreSQL's `xlog_internal.h`).
fn timeline_number(digits: &str) -> Option<TimelineId> {
    let fine = digits.len() == 8 && is_hex(digits);
    fine.then(|| u32::from_str_radix(digits, 16).ok().map(TimelineId)).flatten()
}

/// 24 digits, the first eight of which are the timeline (`XLogFileName`).
pub(crate) fn segment_timeline(name: &str) -> Option<TimelineId> {
    let fine = name.len() == 24 && is_hex(name);
    fine.then(|| name.get(..8).and_then(timeline_number)).flatten()
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_digit() || (b'A'..=b'F').contains(&b))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::ClusterState;
    use shared::ids::SystemIdentifier;
    use shared::lsn::Lsn;

    fn control(timeline: u32) -> ControlData {
        ControlData {
            system_identifier: SystemIdentifier(1),
            state: ClusterState::InArchiveRecovery,
            checkpoint: Lsn(0),
            redo: Lsn(0),
            timeline: TimelineId(timeline),
            min_recovery_end: None,
            min_recovery_timeline: None,
            backup_end_required: false,
            checksums: true,
            wal_log_hints: false,
            wal_level: "replica".to_owned(),
            wal_segment_size: 16 << 20,
            wal_block_size: 8192,
            required: [].into(),
        }
    }

    struct WalDirectory(
        DataDir,
        #[expect(dead_code, reason = "removed when dropped")] tempfile::TempDir,
    );

    impl WalDirectory {
        fn new(histories: &[(u32, &str)], segments: &[u32]) -> Self {
            let temp = tempfile::tempdir().unwrap();
            let dir = DataDir::new(temp.path());
            fs::create_dir(dir.wal_dir()).unwrap();
            for (number, content) in histories {
                fs::write(history_path(&dir, TimelineId(*number)), content).unwrap();
            }
            for number in segments {
                fs::write(dir.wal_dir().join(format!("{number:08X}0000000000000001")), "").unwrap();
            }
            Self(dir, temp)
        }

        fn own(&self, timeline: u32) -> u32 {
            own_history(&self.0, &control(timeline)).unwrap().timeline.0
        }
    }

    #[test]
    fn a_backup_gets_the_histories_that_lie_before_it() {
        let wal = WalDirectory::new(&[], &[]);
        let dir = &wal.0;
        let content = "1\t0/64\tx\n\n3\t0/C8\tx\n";
        write_histories(dir, TimelineId(1), (TimelineId(5), content), &SystemUser::current())
            .unwrap();
        let read = |number: u32| fs::read_to_string(history_path(dir, TimelineId(number))).ok();
        assert_eq!(read(1), None);
        assert_eq!(read(2).as_deref(), Some(""));
        assert_eq!(read(3).as_deref(), Some("1\t0/64\tx\n"));
        assert_eq!(read(4).as_deref(), Some(""));
        assert_eq!(read(5).as_deref(), Some(content));
    }

    #[test]
    fn the_own_history() {
        assert_eq!(WalDirectory::new(&[], &[1]).own(1), 1);
        let promoted = WalDirectory::new(&[(2, ""), (3, "1\t0/64\tx\n")], &[1, 3]);
        assert_eq!(promoted.own(1), 3, "the control file lags behind a promotion");
        let history = own_history(&promoted.0, &control(1)).unwrap();
        assert_eq!(history.start(), Lsn(0x64));
        let fetched = WalDirectory::new(&[(3, "1\t0/64\tx\n")], &[1]);
        assert_eq!(fetched.own(1), 1, "a file that was fetched and is not followed");
        assert_eq!(WalDirectory::new(&[(2, "1\t0/64\tx\n"), (3, "")], &[1, 2]).own(2), 2);
        let standby = ControlData { min_recovery_timeline: Some(TimelineId(4)), ..control(2) };
        assert_eq!(own_history(&promoted.0, &standby).unwrap().timeline, TimelineId(4));
    }

    #[test]
    fn a_timeline_is_empty_if_its_parent_has_the_whole_log() {
        let wal = WalDirectory::new(&[(2, ""), (3, "1\t0/1000004\tx\n")], &[1, 3]);
        let path = |id: u32| wal.0.wal_dir().join(format!("{id:08X}0000000000000001"));
        let find = |control, end| empty::EmptyTimeline::find(&wal.0, &control, Lsn(end));
        fs::write(path(3), "same....").unwrap();
        for parent in ["sam", "sam....."] {
            fs::write(path(1), parent).unwrap();
            assert_eq!(find(control(1), 0x100_0004), None, "only its segment has the end");
        }
        fs::write(path(1), "same....").unwrap();
        assert_eq!(find(control(1), 0x100_0005), None, "it has a record");
        let replayed = ControlData { min_recovery_timeline: Some(TimelineId(3)), ..control(1) };
        assert_eq!(find(replayed, 0x100_0004), None);
        assert_eq!(find(control(3), 0x100_0004), None);
        fs::create_dir(wal.0.wal_dir().join("archive_status")).unwrap();
        find(control(1), 0x100_0004).unwrap().remove(&wal.0, &control(1)).unwrap();
        let left = WalFiles::read(&wal.0.wal_dir()).unwrap();
        assert_eq!((left.histories, left.segments), ([].into(), [TimelineId(1)].into()));
    }

    #[test]
    fn a_first_segment_counts_unless_only_its_parent_reaches_the_fork() {
        for (parent_pages, own_pages, timeline) in [(3, 2, 1), (3, 3, 3), (1, 3, 3), (1, 2, 3)] {
            let wal = WalDirectory::new(&[(3, "1\t0/1004100\tx\n")], &[]);
            let path = |id: u32| wal.0.wal_dir().join(format!("{id:08X}0000000000000001"));
            for (id, pages) in [(1, parent_pages), (3, own_pages)] {
                let mut content = vec![0; 4 * 8192];
                for (page, number) in content.chunks_mut(8192).zip(0_u64..pages) {
                    page[8..16].copy_from_slice(&((16 << 20) + number * 8192).to_ne_bytes());
                }
                fs::write(path(id), content).unwrap();
            }
            assert_eq!(wal.own(1), timeline);
            short_segment::remove(&wal.0, &control(1)).unwrap();
            assert_eq!([path(1).exists(), path(3).exists()], [true, timeline == 3]);
        }
    }

    #[test]
    fn all_numbers_in_between_are_placed_and_removed() {
        let owner = SystemUser::current();
        let wal = WalDirectory::new(&[(2, "1\t0/64\tx\n")], &[2]);
        let place =
            |reserved| place_placeholders(&wal.0, TimelineId(2), TimelineId(reserved), &owner);
        assert_eq!(place(6).unwrap(), 3);
        assert_eq!(place(6).unwrap(), 0);
        assert!(matches!(place(4), Err(TimelinesError::Taken(TimelineId(4)))));
        assert_eq!(place(7).unwrap(), 1);
        assert!(matches!(place(u32::MAX), Err(TimelinesError::TooMany { .. })));
        assert_eq!(remove_trailing_placeholders(&wal.0, &control(4)).unwrap(), 2);
        assert_eq!(remove_trailing_placeholders(&wal.0, &control(2)).unwrap(), 2);
        assert!(history_path(&wal.0, TimelineId(2)).exists());
    }

    #[test]
    fn a_skipped_timeline_is_found_before_wal_that_is_not_replayed() {
        let files = [(2, "1\t0/64\tx\n"), (3, "1\t0/64\tx\n")];
        let find = |segments| {
            skipped::SkippedTimelines::find(&WalDirectory::new(&files, segments).0, &control(1))
        };
        assert!(find(&[1, 3]).is_some());
        assert!(find(&[1, 2]).is_none(), "it has WAL, so it is real");
    }

    #[test]
    fn skipped_timelines_become_placeholders_without_a_gap() {
        let (first, second) = ("1\t0/64\tx\n", "1\t0/64\tx\n\n4\t0/C8\tx\n");
        let find = |wal: &WalDirectory| skipped::SkippedTimelines::find(&wal.0, &control(1));
        let wal = WalDirectory::new(&[(2, first), (6, second)], &[1]);
        find(&wal).unwrap().replace(&wal.0, &SystemUser::current()).unwrap();
        let files = [2, 3, 4, 5, 6].map(|it| read_history(&wal.0, TimelineId(it)).unwrap());
        assert_eq!(files, ["", "", first, "", second]);
        assert!(find(&wal).is_none());
        let with_wal = WalDirectory::new(&[(2, first), (6, second)], &[1, 2]);
        assert!(find(&with_wal).is_none());
    }

    #[test]
    fn gaps_are_closed_up_to_the_end_of_the_own_log() {
        let first = "1\t0/64\tx\n";
        let second = "1\t0/64\tx\n\n2\t0/C8\tx\n";
        let wal = WalDirectory::new(&[(2, first), (4, second), (6, second)], &[1, 2, 4]);
        skipped::close_gaps(&wal.0, &control(1), &SystemUser::current()).unwrap();
        assert_eq!(read_history(&wal.0, TimelineId(3)).unwrap(), "");
        read_history(&wal.0, TimelineId(5)).unwrap_err();
    }

    #[test]
    fn an_abandoned_timeline_without_wal_counts_as_skipped() {
        let newest = "1\t0/64\tx\n";
        let wal = WalDirectory::new(&[(2, ""), (3, "1\t0/32\tx\n"), (4, ""), (5, newest)], &[1]);
        let find = || skipped::SkippedTimelines::find(&wal.0, &control(1));
        find().unwrap().replace(&wal.0, &SystemUser::current()).unwrap();
        let files = [2, 3, 4, 5].map(|it| read_history(&wal.0, TimelineId(it)).unwrap());
        assert_eq!(files, ["", "", "", newest]);
        assert!(find().is_none());
    }

    #[test]
    fn an_empty_file_below_a_real_one_stays() {
        let wal = WalDirectory::new(&[(2, ""), (3, "1\t0/64\tx\n")], &[3]);
        assert_eq!(remove_trailing_placeholders(&wal.0, &control(1)).unwrap(), 0);
    }
}
