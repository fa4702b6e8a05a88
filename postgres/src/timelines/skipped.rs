//! PostgreSQL takes the last history file in `pg_wal` for the newest timeline, and until its next start follows none that
//! does not descend from it. The cluster's history may skip that timeline:
//!
//! - In an archive, the history file of a skipped ID repeats the start of the next real timeline. PostgreSQL copies such
//!   files one by one, and that may be interrupted.
//! - A walreceiver fetches the history file before the WAL. If its primary then fails, the next one may lack that timeline.

use super::{
    MOST_PLACEHOLDERS, TimelinesError, WalFiles, file_of, history_path, own_history, read_history,
};
use crate::control::ControlData;
use crate::datadir::DataDir;
use crate::owner::SystemUser;
use shared::history::ServerHistory;
use shared::ids::TimelineId;

/// The files to write so that PostgreSQL finds the newest timeline.
#[derive(Debug)]
pub struct SkippedTimelines(Vec<(TimelineId, String)>);

impl SkippedTimelines {
    /// `None` if no such file is found after the timeline of the replay. The keeper may have received later WAL.
    pub fn find(dir: &DataDir, control: &ControlData) -> Option<Self> {
        let own = control.timeline.max(control.min_recovery_timeline.unwrap_or(control.timeline));
        let log = own_history(dir, control).ok()?;
        let WalFiles { histories: files, segments } = WalFiles::reached(dir, control).ok()?;
        let is_real =
            |it| segments.contains(&it) || log.ancestors.iter().any(|old| old.timeline == it);
        let later = files.iter().filter(|(timeline, size)| **timeline > own && **size > 0);
        let mut later = later.map(|(timeline, _)| *timeline);
        let newest = later.next_back().filter(|it| it.0 - own.0 <= MOST_PLACEHOLDERS)?;
        let content = read_history(dir, newest).ok()?;
        let history = ServerHistory::parse(newest, &content).ok()?;
        let file = |timeline| file_of(timeline, &history, &content);
        let mut skipped = later.filter(|it| !is_real(*it) && file(*it).is_empty()).peekable();
        skipped.peek()?;
        // The gaps come first, so that the rest is found again after a crash.
        let is_missing = |it: &_| files.get(it).is_none_or(|size| *size == 0);
        let missing = (own.0 + 1..newest.0).map(TimelineId).filter(is_missing);
        Some(Self(missing.chain(skipped).map(|it| (it, file(it))).collect()))
    }

    /// Closes the gaps, and turns the files of skipped IDs into placeholders. The server must be stopped.
    pub fn replace(self, dir: &DataDir, owner: &SystemUser) -> Result<(), TimelinesError> {
        for (timeline, text) in self.0 {
            dir.write(history_path(dir, timeline), text.as_bytes(), owner)?;
        }
        Ok(())
    }
}

/// Writes the missing history files between the last restartpoint and the end of the own log. PostgreSQL does not keep
/// all that it has seen in an archive, and without that archive its replay would end at the first gap.
pub fn close_gaps(
    dir: &DataDir,
    control: &ControlData,
    owner: &SystemUser,
) -> Result<(), TimelinesError> {
    // PostgreSQL reports an invalid file itself, if it needs it.
    let Ok(log) = own_history(dir, control) else { return Ok(()) };
    let first = control.timeline.max(control.min_recovery_timeline.unwrap_or(control.timeline));
    let is_continued = log.ancestors.iter().any(|ancestor| ancestor.timeline == first);
    if !is_continued || log.timeline.0 - first.0 > MOST_PLACEHOLDERS {
        return Ok(());
    }
    let content = read_history(dir, log.timeline)?;
    for timeline in (first.0 + 1..log.timeline.0).map(TimelineId) {
        let path = history_path(dir, timeline);
        if !path.exists() {
            dir.write(path, file_of(timeline, &log, &content).as_bytes(), owner)?;
        }
    }
    Ok(())
}
