//! After `pgtandem accept gap` the primary discards the WAL that it would store, so that all nodes can remove theirs.
//!
//! What must hold: that ends only when the archive has accepted a whole segment, and a backup follows.

use super::condition::FailingWork;
use super::gate::ArchiveGate;
use super::{direct, queue};
use crate::disk::disk_in_task;
use crate::engine::error::ArchiveError;
use fsm::node::archive::{WalFile, is_confirmed_primary};
use postgres::control::ControlData;
use postgres::datadir::DataDir;
use postgres::session::SessionError;
use postgres::{slot_files, storage};
use shared::Timestamp;
use shared::ids::Epoch;
use shared::site::LogEnd;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

/// Between two attempts to store a segment.
const INTERVAL: Duration = Duration::from_secs(5);
/// The checkpoint continues after that.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(30);
/// Enough for a start of PostgreSQL, and for the writes until its first checkpoint.
const FREE_SEGMENTS: u64 = 16;
/// With room for fewer, a disk counts as full.
const FULL_SEGMENTS: u64 = 2;

impl ArchiveGate {
    /// When the gap was accepted for which WAL is discarded now.
    pub(super) fn open_gap(&self) -> Option<Timestamp> {
        let gap = self.orders.borrow().as_ref()?.assigned.gap?;
        let is_open =
            gap.ended_at.is_none() && self.condition.borrow().known.resumed != Some(gap.at);
        is_open.then_some(gap.at)
    }

    pub(super) async fn gap_opens(&self) -> Timestamp {
        let mut orders = self.orders.subscribe();
        loop {
            if let Some(at) = self.open_gap() {
                return at;
            }
            drop(orders.changed().await);
        }
    }

    /// Standbys release a discarded segment like a stored one. `history_files` stores those files later.
    pub(super) async fn discard(&self, name: &str, file: WalFile) {
        if let WalFile::Segment(range) = file {
            self.condition.send_modify(|it| it.discarded = Some(name.to_owned()));
            self.record_archived(LogEnd { timeline: range.timeline, lsn: range.end }).await;
        }
    }
}

/// Runs until the keeper ends.
pub(super) async fn run_loop(gate: Arc<ArchiveGate>) {
    loop {
        let accepted_at = gate.gap_opens().await;
        let instance = gate.configured.borrow().clone();
        if let Ok(control) = instance.control_data().await
            && let Err(error) = disk_in_task(move || make_room(&instance.data_dir, &control)).await
        {
            tracing::warn!("cannot make room in pg_wal: {error}");
        }
        if gate.persisted().is_some_and(|it| is_confirmed_primary(&it)) && gate.lease.serves() {
            if let Some((name, content)) = last_discarded(&gate).await {
                try_archive(&gate, &name, content, accepted_at).await;
            } else if let Err(error) = release_wal(&gate).await {
                tracing::debug!("cannot release the waiting WAL: {error}");
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// On a full disk a primary cannot start, and a standby receives no checkpoint, so neither removes anything. This removes
/// segments that neither a recovery nor a slot needs. Blocks on the disk.
fn make_room(dir: &DataDir, control: &ControlData) -> io::Result<()> {
    // The recovery of a new copy begins before the checkpoint in its control file.
    if dir.join("backup_label").exists() || control.backup_end_required {
        return Ok(());
    }
    let size = control.wal_segment_size;
    let free_segments = || storage::free_space_in(dir.wal_dir()).map(|it| it.free / size.max(1));
    if free_segments()? >= FULL_SEGMENTS {
        return Ok(());
    }
    let needed = slot_files::oldest_retained(dir)?.unwrap_or(control.redo).min(control.redo);
    let entries = fs::read_dir(dir.wal_dir())?.flatten();
    let names: BTreeSet<_> = entries.filter_map(|it| it.file_name().into_string().ok()).collect();
    for name in names {
        if matches!(WalFile::parse(&name, size), Some(WalFile::Segment(it)) if it.end < needed)
            && free_segments()? < FREE_SEGMENTS
        {
            queue::remove(dir, &name)?;
            tracing::warn!(
                "removed {name} from the full disk, since a gap in the archive was accepted"
            );
        }
    }
    Ok(())
}

async fn last_discarded(gate: &ArchiveGate) -> Option<(String, Vec<u8>)> {
    let name = gate.condition.borrow().discarded.clone()?;
    let path = gate.data_dir.wal_dir().join(&name);
    let content = tokio::fs::read(&path).await.ok()?;
    // PostgreSQL renames a segment before it uses the file again.
    tokio::fs::try_exists(path).await.ok()?.then_some((name, content))
}

async fn try_archive(gate: &ArchiveGate, name: &str, content: Vec<u8>, accepted_at: Timestamp) {
    let stored: Result<(), ArchiveError> = async {
        super::probe::check_owner(gate).await?;
        direct::store(gate, name, content).await
    }
    .await;
    let failure = stored.err().map(|error| error.to_string());
    if failure.is_none() {
        tracing::info!("archiving works again, and no more WAL is discarded");
        gate.remember(|known| (known.resumed, known.backed_up) = (Some(accepted_at), Epoch(0)))
            .await;
        gate.condition.send_modify(|it| it.discarded = None);
    }
    gate.condition.send_modify(|it| {
        it.push = failure.map(|error| FailingWork::again(it.push.as_ref(), error));
    });
}

/// A new segment ends the archiver's pause after its errors, and only a checkpoint removes files.
async fn release_wal(gate: &ArchiveGate) -> Result<(), SessionError> {
    let session = gate.session().await?;
    session.write_record().await?;
    session.switch_wal().await?;
    let mut condition = gate.condition.subscribe();
    let is_empty = condition.wait_for(|it| it.discarded.is_some() && it.queue.waiting <= 1);
    drop(tokio::time::timeout(CHECKPOINT_LIMIT, is_empty).await);
    session.checkpoint(CHECKPOINT_LIMIT).await
}
