//! What a new group learns of its source from the files of the archive, since it has no record of its own.

use super::{RestoreError, RestoreJob};
use crate::engine::call::ArchiveOutcome;
use crate::engine::error::ArchiveError;
use crate::engine::files::{HISTORY_ENDS, ListedWal, StanzaFiles};
use crate::engine::{self, ArchiveConfig, call};
use fsm::backups::timeline_left_after;
use postgres::owner::SystemUser;
use postgres::timelines::history_file;
use shared::Timestamp;
use shared::backup::{BackupDefect, PastRestore, RestoreTarget, StoredBackup};
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::collections::BTreeSet;
use std::path::Path;

/// With this size, the name of each segment is valid.
const SMALLEST_SEGMENT: u64 = 1 << 20;

/// Which history a replay follows.
pub(super) struct ReplayCourse {
    /// `None`: the newest in the archive.
    pub(super) timeline: Option<TimelineId>,
    /// From the history file of that timeline, if a new group can read it.
    pub(super) history: Option<ServerHistory>,
}

impl ReplayCourse {
    /// `chosen` gets the text of [`HISTORY_ENDS`]. If it names no timeline, that is the newest one without the mark of
    /// another server.
    async fn listed(
        files: &StanzaFiles<'_>,
        chosen: impl FnOnce(Option<String>) -> Result<Option<TimelineId>, RestoreError>,
    ) -> Result<Self, RestoreError> {
        let Some(repository) = newest_backup(files).and_then(|it| it.repository) else {
            return Ok(Self { timeline: chosen(None)?, history: None });
        };
        let wal = files.wal(repository, SMALLEST_SEGMENT).await?;
        let read = async |path: Option<String>| match path {
            Some(path) => files.text(repository, &path).await.map(Some),
            None => Ok(None),
        };
        let timeline = chosen(read(wal.paths.get(HISTORY_ENDS).cloned()).await?)?
            .or_else(|| newest_own(&wal))
            .or_else(|| newest_beyond_gap(&wal.stored.histories, &files.info.backups(&[].into())));
        let Some(last) = timeline.or(wal.stored.histories.last().copied()) else {
            return Ok(Self { timeline: None, history: None });
        };
        // Only a timeline that is named may be of another version.
        let own = || wal.paths.get(&history_file(last)).cloned();
        let text = read(timeline.map_or_else(own, |it| wal.history_path(it))).await?;
        Ok(Self { timeline, history: text.and_then(|it| ServerHistory::parse(last, &it).ok()) })
    }

    /// Whether the replay can begin with this backup. Otherwise that shows only after its transfer.
    pub(super) fn continues(&self, backup: &StoredBackup) -> bool {
        backup.end.is_none_or(|end| match &self.history {
            Some(history) => {
                let mut earlier = history.ancestors.iter();
                history.timeline == end.timeline
                    || earlier.any(|it| it.timeline == end.timeline && end.lsn <= it.end)
            }
            None => self.timeline.is_none_or(|last| end.timeline <= last),
        })
    }
}

impl RestoreJob<'_> {
    /// Without a given timeline: the one that had the target time, if the source has given it up. Otherwise the newest one
    /// that is not of a test restore, which the source has marked.
    pub(super) async fn course(&self) -> Result<ReplayCourse, RestoreError> {
        let (archive, given) = (&self.source.archive, self.timeline);
        let unlisted = |timeline| Ok(ReplayCourse { timeline, history: None });
        if given.is_some() && (self.history.is_some() || !archive.is_pgbackrest()) {
            return unlisted(given);
        } else if !archive.is_pgbackrest() {
            return unlisted(self.left_by_source(self.fetch_history_ends().await?)?);
        }
        let files = StanzaFiles::open(archive, &self.node().owner).await?;
        let chosen = |ends| if given.is_some() { Ok(given) } else { self.left_by_source(ends) };
        ReplayCourse::listed(&files, chosen).await
    }

    fn left_by_source(&self, ends: Option<String>) -> Result<Option<TimelineId>, RestoreError> {
        let (Some(text), RestoreTarget::Time(_)) = (ends, self.target) else { return Ok(None) };
        let ends: Vec<PastRestore> = serde_json::from_str(&text).map_err(|error| {
            let error = ArchiveError::Damaged(HISTORY_ENDS.to_owned(), error);
            RestoreError::Other(format!("{error}; name the timeline with --restore-timeline"))
        })?;
        let left = timeline_left_after(ends, self.target);
        if let Some(timeline) = left {
            tracing::info!(
                "following timeline {timeline}, which the source had at {}",
                self.target
            );
        }
        Ok(left)
    }

    /// Only an archive that says so has none: after an error, the newest timeline might have other rows.
    async fn fetch_history_ends(&self) -> Result<Option<String>, RestoreError> {
        if !matches!(self.target, RestoreTarget::Time(_)) {
            return Ok(None);
        }
        let (copy, path) = (&self.copy.instance, self.file("restores"));
        let server = engine::server(copy, Path::new("/dev/null"));
        let get = self.source.archive.get(&server, HISTORY_ENDS, &path.display().to_string());
        let mut command = get.command(&copy.owner);
        let output =
            tokio::time::timeout(call::limit(0), command.kill_on_drop(true).output()).await;
        let text = tokio::fs::read_to_string(&path).await;
        drop(tokio::fs::remove_file(&path).await);
        let why = match (output.map(|it| it.map(|output| call::outcome(&output))), text) {
            (Ok(Ok(ArchiveOutcome { code: Some(0), .. })), Ok(text)) => return Ok(Some(text)),
            (Ok(Ok(ArchiveOutcome { code: Some(1), .. })), _) => return Ok(None),
            (Ok(Ok(ArchiveOutcome { code: Some(0), .. })), Err(error)) | (Ok(Err(error)), _) => {
                error.to_string()
            }
            (Ok(Ok(failed)), _) => failed.message,
            (Err(_), _) => "the archive does not respond".to_owned(),
        };
        Err(RestoreError::Other(format!(
            "cannot fetch {HISTORY_ENDS}, which says what history the source had at the target ({why}); repair the archive, or name the timeline with --restore-timeline"
        )))
    }

    /// The end of the last segment, if the archive was still written at this time.
    pub(super) async fn end_of_source(&self, time: Timestamp, segment_size: u64) -> Option<Lsn> {
        // Commands have no list.
        self.source.archive.stanza()?;
        let files = StanzaFiles::open(&self.source.archive, &self.node().owner).await.ok()?;
        let newest = newest_backup(&files)?;
        let wal = files.wal(newest.repository?, segment_size).await.ok()?;
        let (_, end) = wal
            .stored
            .segments
            .iter()
            .rfind(|(it, _)| self.timeline.is_none_or(|last| *it <= last))?;
        (Some(time) <= wal.stored_at.max(Some(newest.finished_at))).then_some(*end)
    }
}

/// The newest backup from which a new site reaches the end of the archive's own history.
pub(crate) async fn newest_own_backup(
    archive: &ArchiveConfig,
    owner: &SystemUser,
) -> Result<StoredBackup, RestoreError> {
    let files = StanzaFiles::open(archive, owner).await?;
    let course = ReplayCourse::listed(&files, |_| Ok(None)).await?;
    let own = files.info.backups(&[].into()).into_iter().rfind(|it| course.continues(it));
    own.ok_or_else(|| RestoreError::Other("the archive has no backup of this history".to_owned()))
}

/// Its repository is the one that is listed.
pub(super) fn newest_backup(files: &StanzaFiles<'_>) -> Option<StoredBackup> {
    files.info.backups(&[].into()).pop()
}

/// `None` if that is the newest of all.
fn newest_own(wal: &ListedWal) -> Option<TimelineId> {
    wal.stored.histories.last().filter(|it| wal.foreign.contains(it))?;
    wal.stored.segments.iter().map(|(timeline, _)| *timeline).rfind(|it| !wal.foreign.contains(it))
}

/// The newest timeline, if PostgreSQL would not find it: from that of a backup, it counts up to the first missing file.
fn newest_beyond_gap(
    histories: &BTreeSet<TimelineId>,
    backups: &[StoredBackup],
) -> Option<TimelineId> {
    let own = backups.iter().filter(|it| it.defect != Some(BackupDefect::OtherCluster));
    let oldest = own.filter_map(|it| Some(it.end?.timeline)).min()?;
    let newest = *histories.last()?;
    let mut between = (oldest.0..newest.0).skip(1).map(TimelineId);
    between.any(|it| !histories.contains(&it)).then_some(newest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::site::LogEnd;

    #[test]
    fn backups_of_data_that_were_given_up_are_not_transferred() {
        let history = ServerHistory::parse(TimelineId(5), "1\t0/100\trestored\n").ok();
        let course = ReplayCourse { timeline: None, history };
        let continues = |(timeline, lsn)| {
            let end = Some(LogEnd { timeline: TimelineId(timeline), lsn: Lsn(lsn) });
            course.continues(&StoredBackup { end, ..StoredBackup::default() })
        };
        let ends = [(1, 0x100), (1, 0x101), (3, 0x200), (5, 0x200)];
        assert_eq!(ends.map(continues), [true, false, false, true]);
    }

    #[test]
    fn the_newest_timeline_is_named_if_a_history_file_before_it_is_missing() {
        let end = Some(LogEnd { timeline: TimelineId(2), lsn: Lsn(0x100) });
        let backups = [StoredBackup { end, ..StoredBackup::default() }];
        let named = |stored: &[u32]| {
            newest_beyond_gap(&stored.iter().copied().map(TimelineId).collect(), &backups)
        };
        assert_eq!(named(&[3, 5]), Some(TimelineId(5)));
        assert_eq!(named(&[5]), Some(TimelineId(5)));
        assert_eq!(named(&[3, 4, 5]), None);
        assert_eq!(named(&[]), None);
    }
}
