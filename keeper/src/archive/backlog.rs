//! Observes the WAL that waits for the archive.

use super::contents::UnarchivedCommit;
use super::gate::{ArchiveGate, BATCH};
use super::queue::{self, ArchiveQueue};
use crate::disk::disk_in_task;
use crate::engine::SPOOL;
use postgres::{durable, storage};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the keeper ends.
pub(super) async fn run_loop(gate: Arc<ArchiveGate>) {
    let mut commit = UnarchivedCommit::default();
    let mut delivered = 0;
    loop {
        let fetched = gate.condition.borrow().fetched;
        let is_idle = std::mem::replace(&mut delivered, fetched.delivered) == fetched.delivered
            && !fetched.busy;
        let (dir, facts) = (gate.data_dir.clone(), gate.facts.borrow().clone());
        let (restores, size) =
            facts.as_ref().map_or((false, 0), |it| (it.restores, it.segment_size));
        let (queue, full_in) = disk_in_task(move || {
            if !restores && is_idle && dir.join(SPOOL).exists() {
                // The next round tries again.
                drop(durable::remove_tree(&dir.join(SPOOL)));
            }
            // Before the cluster is created, the directory does not exist.
            let queue = queue::observe(&dir).unwrap_or_default();
            if queue.waiting == 0 && dir.wal_dir().join(BATCH).exists() {
                // A push was killed.
                drop(durable::remove_tree(&dir.wal_dir().join(BATCH)));
            }
            (
                queue,
                storage::free_space_in(dir.wal_dir())
                    .ok()
                    .and_then(|it| time_to_fill(queue, size, it.free)),
            )
        })
        .await;
        let since = match &facts {
            Some(facts) => commit.find(&gate, facts).await,
            None => None,
        };
        // Nothing piles up during an accepted gap.
        let full_in = full_in.filter(|_| gate.open_gap().is_none());
        gate.condition.send_modify(|condition| {
            if !restores {
                // The missing file is no longer requested.
                condition.get = None;
            }
            (condition.queue, condition.full_in, condition.unarchived_since) =
                (queue, full_in, since);
        });
        tokio::time::sleep(INTERVAL).await;
    }
}

/// At the rate at which files have followed the oldest one.
fn time_to_fill(queue: ArchiveQueue, segment_size: u64, free: u64) -> Option<Duration> {
    let grown = queue.waiting.checked_sub(1)?.saturating_mul(segment_size);
    let ms = (queue.oldest?.as_millis() * u128::from(free)).checked_div(u128::from(grown))?;
    Some(Duration::from_millis(u64::try_from(ms).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_two_files() {
        let time = |waiting| {
            time_to_fill(ArchiveQueue { waiting, oldest: Some(Duration::from_mins(10)) }, 16, 1600)
        };
        assert_eq!([time(1), time(11)], [None, Some(Duration::from_mins(100))]);
    }
}
