//! What the segments of a primary contain: restore points, and commits that the archive lacks.

use super::gate::{ArchiveGate, GateFacts};
use crate::disk::disk_in_task;
use fsm::node::archive::WalFile;
use postgres::wal::{WalMark, marks_in};
use shared::Timestamp;
use shared::backup::RestorePoint;
use shared::history::ServerHistory;
use shared::lsn::Lsn;
use shared::site::LogEnd;

/// pgBackRest makes one with each backup.
const OF_PGBACKREST: &str = "pgBackRest Archive Check";

/// Records the restore points of files that are being pushed.
pub(super) async fn find_points(gate: &ArchiveGate, files: Vec<String>) {
    let Some(size) = gate.facts.borrow().as_ref().map(|facts| facts.segment_size) else { return };
    for name in files {
        let Some(WalFile::Segment(range)) = WalFile::parse(&name, size) else { continue };
        let history = ServerHistory { ancestors: Vec::new(), timeline: range.timeline };
        let marks = read(gate, history, range.start, size).await.unwrap_or_default();
        // The first segment of a timeline begins with records of its parent.
        let own = gate.facts.borrow().as_ref().and_then(|facts| facts.history.clone());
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
        gate.condition.send_modify(|it| it.points = RestorePoint::merged(&it.points, &found));
    }
}

/// The search for the first commit after the archived WAL. It reads nothing while neither end moves.
#[derive(Debug, Default)]
pub(super) struct UnarchivedCommit {
    archived: Option<Lsn>,
    /// The WAL before this has no such commit.
    searched: Lsn,
    found: Option<Timestamp>,
}

impl UnarchivedCommit {
    /// Reads at most one segment.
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
            return self.found.or(gate.condition.borrow().known.archived_at);
        }
        let last = gate.archived().segment.filter(|it| history.timeline_at(it.end) == it.timeline);
        let archived = last.map(|it| it.end).or(self.archived).unwrap_or(end.lsn);
        if self.archived != Some(archived) {
            *self = Self { archived: Some(archived), searched: archived, found: None };
        }
        if self.found.is_none() && self.searched < end.lsn {
            let size = facts.segment_size;
            let start = self.searched.0 - self.searched.0.checked_rem(size)?;
            let marks = read(gate, history, Lsn(start), size).await;
            // After a gap, the next segment may be long gone.
            self.searched = if marks.is_ok() { end.lsn.min(Lsn(start + size)) } else { end.lsn };
            self.found = marks
                .ok()?
                .into_iter()
                .find_map(|(_, mark)| if let WalMark::Commit(at) = mark { Some(at) } else { None });
        }
        self.found
    }
}

async fn read(
    gate: &ArchiveGate,
    history: ServerHistory,
    start: Lsn,
    size: u64,
) -> std::io::Result<Vec<(Lsn, WalMark)>> {
    let dir = gate.data_dir.wal_dir();
    disk_in_task(move || marks_in(&dir, &history, start, size)).await
}
