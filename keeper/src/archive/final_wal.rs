//! The end of the log of a site that hands over. PostgreSQL archives full segments only, and nothing while it stops. So
//! after a clean stop the keeper stores the remaining segments, and last the one with the shutdown checkpoint, with zeros
//! behind it. No server continues this timeline: whichever site is active next begins a new one.

use super::gate::{ArchiveGate, GateFacts};
use super::{direct, history_files, queue};
use crate::engine::error::ArchiveError;
use fsm::node::archive::{WalFile, is_of_history, left_by_restore};
use postgres::segment;
use shared::lsn::Lsn;
use shared::site::LogEnd;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

/// How long a stop waits for one file.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Stores everything up to `end` that the archive does not have yet.
pub(super) async fn store(gate: &ArchiveGate, end: LogEnd) -> Result<(), ArchiveError> {
    let Some(facts) = gate.facts.borrow().clone() else { return Err(ArchiveError::Starting) };
    // The other site relies on this only after the declaration that the turn has ended, so the order does not matter.
    tokio::try_join!(
        store_waiting(gate, &facts, end, Duration::MAX),
        store_last(gate, &facts, end)
    )?;
    gate.record_archived(end).await;
    Ok(())
}

/// Stores the complete segments of a primary that may continue its timeline later. PostgreSQL begins a new segment for
/// the shutdown checkpoint, so they have all commits.
pub(super) async fn store_after_stop(gate: &ArchiveGate) -> Result<(), ArchiveError> {
    let Some(facts) = gate.facts.borrow().clone() else { return Ok(()) };
    let Some(end) = facts.ends_at else { return Ok(()) };
    if !gate.condition.borrow().owner.admits(&facts.persisted) {
        return Ok(());
    }
    // Without `archive_mode` no file waits, and none is archived.
    if queue::observe(&gate.data_dir).is_ok_and(|queue| queue.waiting == 0) {
        return Ok(());
    }
    store_waiting(gate, &facts, end, STOP_TIMEOUT).await?;
    let dir = gate.data_dir.clone();
    let mark = move || queue::waiting(&dir)?.iter().try_for_each(|name| queue::skip(&dir, name));
    crate::disk::disk_in_task(mark).await?;
    let lsn = Lsn(end.lsn.0 - end.lsn.0.checked_rem(facts.segment_size).unwrap_or_default());
    gate.record_archived(LogEnd { lsn, ..end }).await;
    gate.remember(|known| known.archived_at = Some(chrono::Utc::now())).await;
    Ok(())
}

/// `max_wait` is the limit for each file.
async fn store_waiting(
    gate: &ArchiveGate,
    facts: &GateFacts,
    end: LogEnd,
    max_wait: Duration,
) -> Result<(), ArchiveError> {
    let late = |_| ArchiveError::Timeout;
    let (dir, wal_dir) = (gate.data_dir.clone(), gate.data_dir.wal_dir());
    let waiting = crate::disk::disk_in_task(move || queue::waiting(&dir)).await;
    let waiting = waiting.map_err(|error| ArchiveError::cannot("list the waiting WAL", error))?;
    for name in waiting.iter().filter(|name| is_needed(facts, name)) {
        let path = wal_dir.join(name);
        timeout(max_wait, direct::push(gate, name, &path, facts.segment_size))
            .await
            .map_err(late)??;
    }
    timeout(max_wait, history_files::complete(gate, facts, end.timeline)).await.map_err(late)?
}

async fn store_last(
    gate: &ArchiveGate,
    facts: &GateFacts,
    end: LogEnd,
) -> Result<(), ArchiveError> {
    let size = facts.segment_size;
    let used = end.lsn.0.checked_rem(size).unwrap_or_default();
    if used == 0 {
        return Ok(());
    }
    let name = segment::name(end.timeline, end.lsn, size);
    let content = up_to(&gate.data_dir.wal_dir().join(&name), used).await;
    let content = content.map_err(|error| ArchiveError::cannot(format!("read {name}"), error))?;
    direct::store(gate, &name, content).await
}

fn is_needed(facts: &GateFacts, name: &str) -> bool {
    let file = WalFile::parse(name, facts.segment_size);
    let left = left_by_restore(&facts.persisted);
    matches!(file, Some(WalFile::Segment(it)) if Some(it.timeline) == left)
        || file.is_some_and(|file| is_of_history(&facts.persisted.assignment, file))
}

/// The segment with zeros from this byte on. A recycled segment has old records there.
async fn up_to(path: &Path, used: u64) -> std::io::Result<Vec<u8>> {
    let mut content = tokio::fs::read(path).await?;
    let used = usize::try_from(used).unwrap_or(usize::MAX);
    if let Some(rest) = content.get_mut(used..) {
        rest.fill(0);
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn nothing_follows_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("000000010000000000000003");
        std::fs::write(&path, [7; 10]).unwrap();
        assert_eq!(up_to(&path, 3).await.unwrap(), [7, 7, 7, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(up_to(&path, 10).await.unwrap(), [7; 10]);
    }
}
