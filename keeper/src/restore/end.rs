//! Whether a replay without a target has reached the end of the archive. PostgreSQL takes a missing segment for that end.

use super::origin::{ReplayCourse, newest_backup};
use super::{CopyPurpose, RestoreError, RestoreJob};
use crate::engine::files::StanzaFiles;
use crate::engine::{self, call};
use postgres::segment;
use shared::backup::RestoreTarget;
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::path::Path;

/// In an archive without a list, so many segments after the end are tried one by one, and then at doubled distances.
const NEAR: u64 = 16;
const DOUBLINGS: u32 = 8;

impl RestoreJob<'_> {
    /// The end of the last segment that the replay has to pass. It is read before the replay, since the source may still write.
    pub(super) async fn archived_end(
        &self,
        course: &ReplayCourse,
    ) -> Result<Option<Lsn>, RestoreError> {
        let archive = &self.source.archive;
        let is_listed = *self.target == RestoreTarget::Latest && archive.is_pgbackrest();
        if self.archived.is_some() || !is_listed {
            return Ok(self.archived);
        }
        let files = StanzaFiles::open(archive, &self.node().owner).await?;
        let newest = || newest_backup(&files)?.repository;
        let Some(repository) = self.repository.or_else(newest) else { return Ok(None) };
        let control = self.copy.instance.control_data().await.map_err(RestoreError::of)?;
        let wal = files.wal(repository, control.wal_segment_size).await?;
        let history = self.history.map(|it| it.timelines()).or(course.history.clone());
        let timeline_at = |end| match &history {
            Some(history) => history.timeline_at(end),
            None => course.timeline.unwrap_or(control.timeline),
        };
        let own = wal.stored.segments.iter().filter(|(it, end)| *it == timeline_at(*end));
        Ok(own.map(|(_, end)| *end).max())
    }

    /// A location that the archive has, and that the replay has not reached. `written` is the history that PostgreSQL has
    /// written at the promotion.
    pub(super) async fn missed_end(
        &self,
        archived: Option<Lsn>,
        written: &ServerHistory,
        size: u64,
    ) -> Result<Option<Lsn>, RestoreError> {
        if *self.target != RestoreTarget::Latest {
            return Ok(None);
        }
        let end = written.start();
        // A later timeline begins only after all WAL before it.
        let fork = written.ancestors.iter().map(|it| it.end).max().filter(|fork| *fork > end);
        let known = archived.filter(|it| it.bytes_since(end) >= size).or(fork);
        if known.is_some() || archived.is_some() {
            return Ok(known);
        }
        let Some(timeline) = written.ancestors.last().map(|it| it.timeline) else {
            return Ok(None);
        };
        let next = end.0.next_multiple_of(size);
        // Otherwise the last record may only continue in the next segment.
        let is_damaged = next - end.0 > size / 16;
        for distance in (u64::from(!is_damaged)..NEAR).chain((0..=DOUBLINGS).map(|it| NEAR << it)) {
            let start = Lsn(next + distance * size);
            if self.has_segment(timeline, start, size).await? {
                // The source may have archived both since the end of the replay.
                let is_gap = is_damaged || !self.has_segment(timeline, Lsn(next), size).await?;
                return Ok(is_gap.then_some(Lsn(start.0 + size)));
            }
        }
        Ok(None)
    }

    async fn has_segment(
        &self,
        timeline: TimelineId,
        start: Lsn,
        size: u64,
    ) -> Result<bool, RestoreError> {
        let name = segment::name(timeline, start, size);
        let path = self.file("wal");
        let server = engine::server(&self.copy.instance, Path::new("/dev/null"));
        let get = self.source.archive.get(&server, &name, &path.display().to_string());
        let mut command = get.command(&self.node().owner);
        let output =
            tokio::time::timeout(call::limit(size), command.kill_on_drop(true).output()).await;
        drop(tokio::fs::remove_file(&path).await);
        let outcome = call::outcome(&output.map_err(RestoreError::of)?.map_err(RestoreError::of)?);
        match outcome.code {
            Some(0) => Ok(true),
            Some(1) => Ok(false),
            Some(_) | None => {
                Err(RestoreError::Other(format!("cannot fetch {name}: {}", outcome.message)))
            }
        }
    }

    /// The error for a replay that has ended at `reached`, with the `log` of its server.
    pub(super) fn short_of(
        &self,
        end: Lsn,
        reached: Lsn,
        last_commit: &str,
        log: &str,
    ) -> RestoreError {
        let mut rest = format!(": the replay has ended at {reached}{last_commit}");
        let record = log.split_once("redo done at ").and_then(|it| it.1.split(' ').next());
        let record = record.and_then(|text| text.parse::<Lsn>().ok());
        if let (CopyPurpose::NewGroup, Some(record)) = (self.copy.purpose, record) {
            let after = Lsn(record.0 + 1);
            rest += &format!(
                "; repair the archive, or give up the later commits with the keeper's option restore-to-lsn = \"{after}\""
            );
        }
        RestoreError::NotReached(RestoreTarget::Lsn(end), rest)
    }
}
