//! What the segments of a primary contain: restore points, and commits that the archive lacks.

use super::gate::{ArchiveGate, GateFacts};
use crate::disk::disk_in_task;
use fsm::node::archive::WalFile;
use postgres::wal::{WalMark, marks_if_restore_point, marks_in};
use shared::Timestamp;
use shared::backup::RestorePoint;
use shared::history::ServerHistory;
use shared::lsn::Lsn;
use shared::site::LogEnd;

/// pgBackRest makes one with each backup.
const OF_PGBACKREST: &str = "pgBackRest Archive Check";
/// A bulk load fills many segments before its commit. The search must be faster than that.
const SEARCHED_AT_ONCE: usize = 8;

impl ArchiveGate {
    /// Records the restore points of files that are being pushed.
    pub(super) async fn record_points(&self, files: Vec<String>) {
        let Some(size) = self.facts.borrow().as_ref().map(|facts| facts.segment_size) else {
            return;
        };
        for name in files {
            let Some(WalFile::Segment(range)) = WalFile::parse(&name, size) else { continue };
            let history = ServerHistory { ancestors: Vec::new(), timeline: range.timeline };
            let dir = self.data_dir.wal_dir();
            let read = move || marks_if_restore_point(&dir, &history, range.start, size);
            let marks = disk_in_task(read).await.unwrap_or_default();
            // The first segment of a timeline begins with records of its parent.
            let own = self.facts.borrow().as_ref().and_then(|facts| facts.history.clone());
            let point = |(lsn, mark): (Lsn, _)| {
                let WalMark::RestorePoint(at, name) = mark else { return None };
                let timeline =
                    own.as_ref().map_or(range.timeline, |own| own.timeline_at(Lsn(lsn.0 + 1)));
                (name != OF_PGBACKREST).then_some(RestorePoint {
                    name,
                    position: LogEnd { timeline, lsn },
                    at,
                })
            };
            let found: Vec<_> = marks.into_iter().filter_map(point).collect();
            self.condition.send_modify(|it| it.points = RestorePoint::merged(&it.points, &found));
        }
    }
}

/// The search for the first commit after the archived WAL. It reads nothing while neither end moves.
#[derive(Debug, Default)]
pub(super) struct UnarchivedCommit {
    archived: Option<Lsn>,
    /// The WAL before this has no such commit.
    searched: Lsn,
    found: Option<(Lsn, Timestamp)>,
}

impl UnarchivedCommit {
    pub(super) async fn find(
        &mut self,
        gate: &ArchiveGate,
        facts: &GateFacts,
    ) -> Option<Timestamp> {
        let Some((history, end)) = facts.history.clone().zip(facts.position) else {
            *self = Self::default();
            return None;
        };
        if gate.open_gap().is_some() {
            return self.found.map(|(_, at)| at).or(gate.condition.borrow().known.archived_at);
        }
        let last = gate.archived().segment.filter(|it| history.timeline_at(it.end) == it.timeline);
        let archived = last.map(|it| it.end).or(self.archived).unwrap_or(end.lsn);
        self.advance(archived);
        for _ in 0..SEARCHED_AT_ONCE {
            if self.found.is_some() || self.searched >= end.lsn {
                break;
            }
            let size = facts.segment_size;
            let start = self.searched.0 - self.searched.0.checked_rem(size)?;
            let (dir, history) = (gate.data_dir.wal_dir(), history.clone());
            let marks = disk_in_task(move || marks_in(&dir, &history, Lsn(start), size)).await;
            // After a gap, the next segment may be long gone.
            self.searched = if marks.is_ok() { end.lsn.min(Lsn(start + size)) } else { end.lsn };
            self.found = marks.ok()?.into_iter().find_map(|(lsn, mark)| {
                if let WalMark::Commit(at) = mark { Some((lsn, at)) } else { None }
            });
        }
        self.found.map(|(_, at)| at)
    }

    /// What was found after the new end of the archive stays.
    fn advance(&mut self, archived: Lsn) {
        let is_passed = self.found.is_some_and(|(lsn, _)| lsn < archived);
        if is_passed || self.archived.is_none_or(|before| archived < before) {
            *self = Self::default();
        }
        (self.archived, self.searched) = (Some(archived), self.searched.max(archived));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_stays_found_until_it_is_archived() {
        let found = Some((Lsn(50), Timestamp::default()));
        let mut search = UnarchivedCommit { archived: Some(Lsn(16)), searched: Lsn(64), found };
        search.advance(Lsn(48));
        assert_eq!((search.found, search.searched), (found, Lsn(64)));
        search.advance(Lsn(64));
        assert_eq!((search.found, search.searched), (None, Lsn(64)));
    }
}
