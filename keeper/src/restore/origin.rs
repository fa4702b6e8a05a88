//! What a new group learns of its source from the files of the archive, since it has no record of its own.

use super::RestoreJob;
use crate::engine::files::{ListedWal, StanzaFiles};
use shared::Timestamp;
use shared::ids::TimelineId;
use shared::lsn::Lsn;

/// With this size, the name of each segment is valid.
const SMALLEST_SEGMENT: u64 = 1 << 20;

impl RestoreJob<'_> {
    /// The newest timeline in the archive may be that of a test restore, which the source has marked.
    pub(super) async fn timeline_to_follow(&self) -> Option<TimelineId> {
        if self.timeline.is_some() {
            return self.timeline;
        }
        let (wal, _) = self.files_of_source(SMALLEST_SEGMENT).await?;
        wal.stored.histories.last().filter(|it| wal.foreign.contains(it))?;
        wal.stored
            .segments
            .iter()
            .map(|(timeline, _)| *timeline)
            .rfind(|it| !wal.foreign.contains(it))
    }

    /// The end of the last segment, if the archive was still written at this time.
    pub(super) async fn end_of_source(&self, time: Timestamp, segment_size: u64) -> Option<Lsn> {
        let (wal, backed_up_at) = self.files_of_source(segment_size).await?;
        let (_, end) = wal
            .stored
            .segments
            .iter()
            .rfind(|(it, _)| self.timeline.is_none_or(|last| *it <= last))?;
        (Some(time) <= wal.stored_at.max(backed_up_at)).then_some(*end)
    }

    /// Those of the repository with the newest backup, and the end of that backup. Commands have no list.
    async fn files_of_source(&self, segment_size: u64) -> Option<(ListedWal, Option<Timestamp>)> {
        self.source.archive.stanza()?;
        let files = StanzaFiles::open(&self.source.archive, &self.node().owner).await.ok()?;
        let newest = files.info.backups(&[].into()).pop()?;
        Some((files.wal(newest.repository?, segment_size).await.ok()?, Some(newest.finished_at)))
    }
}
