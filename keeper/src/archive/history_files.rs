//! Stores a history file for each timeline ID up to the present one, immediately after a promotion. PostgreSQL finds
//! the newest timeline by counting up until a history file is missing (`findNewestTimeLine` in timeline.c). With a
//! gap, a restore would end at an earlier change of the primary.
//!
//! Gaps come from skipped timeline IDs (rule 8) and from promotions without an archive. The history file of a skipped
//! ID says that its timeline started where the group's next one did. No WAL was ever written on it, so it restores
//! nothing more. What must hold: a file in the archive is never replaced, and these files do not wait for a backup,
//! which may take hours.

use super::condition::FailingWork;
use super::gate::{ArchiveGate, GateFacts};
use super::{direct, queue};
use crate::disk::disk_in_task;
use crate::engine::error::ArchiveError;
use fsm::node::archive::{WalFile, is_confirmed_primary, is_of_history};
use fsm::node::owner::ArchiveOwner;
use postgres::timelines::{history_before, history_file};
use shared::backoff::RetryDelays;
use shared::goal::Assignment;
use shared::history::Lineage;
use shared::ids::{Epoch, TimelineId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The first and the longest delay between two attempts. It is short, so that an archive that works again gets the
/// files soon.
const RETRY: RetryDelays = RetryDelays::from_millis(1000, 60_000);

/// The history files that are needed after a promotion.
#[derive(Debug)]
struct DueHistoryFiles {
    epoch: Epoch,
    own: TimelineId,
    /// The timelines before it, starting with the first one of the group.
    earlier: Vec<TimelineId>,
}

/// Stores the files after each promotion, until the keeper ends.
pub(super) async fn run_loop(gate: Arc<ArchiveGate>) {
    let mut facts = gate.facts.clone();
    loop {
        let due = facts.borrow_and_update().as_ref().and_then(|facts| due(&gate, facts));
        let complete = gate.condition.borrow().histories_stored;
        if let Some(due) = due.filter(|due| complete != Some(due.epoch)) {
            tokio::select! {
                () = store_all(&gate, &due) => {
                    gate.condition.send_modify(|it| it.histories_stored = Some(due.epoch));
                }
                () = gate.epoch_ends(due.epoch) => {}
            }
            gate.condition.send_modify(|condition| condition.history_files = None);
        }
        if facts.changed().await.is_err() {
            return;
        }
    }
}

fn due(gate: &ArchiveGate, facts: &GateFacts) -> Option<DueHistoryFiles> {
    if !is_confirmed_primary(&facts.persisted) || !gate.lease.serves() {
        return None;
    }
    let assignment = &facts.persisted.assignment;
    let own = facts.history.as_ref()?.timeline;
    let earlier = missing(gate, own, assignment);
    Some(DueHistoryFiles { epoch: assignment.epoch, own, earlier })
}

async fn store_all(gate: &ArchiveGate, due: &DueHistoryFiles) {
    if !has_own_file(gate, due.own) {
        return;
    }
    // A restore must not select a skipped timeline as the newest. So the history file of the present timeline is
    // stored first, and the one that closes the gap to older timelines last.
    own_is_stored(gate, due.own).await;
    // Its mark may be from another archive, or from an accepted gap.
    let is_doubtful = gate.archived().history != Some(due.own) || due.earlier.is_empty();
    for timeline in is_doubtful.then_some(&due.own).into_iter().chain(due.earlier.iter().rev()) {
        let mut failures = 0;
        while let Err(why) = store(gate, due.own, *timeline).await {
            record_failure(gate, format!("{} is not archived: {why}", history_file(*timeline)));
            tokio::time::sleep(RETRY.next(&mut failures)).await;
        }
    }
    gate.remember(|known| known.archived.all_histories = Some(due.own)).await;
}

/// The first timeline of a cluster has none.
fn has_own_file(gate: &ArchiveGate, own: TimelineId) -> bool {
    gate.data_dir.wal_dir().join(history_file(own)).metadata().is_ok_and(|it| it.len() > 0)
}

/// Stores the files from `oldest` on that a repository lacks: it has lost them, or was added later.
pub(super) async fn store_lost(
    gate: &ArchiveGate,
    facts: &GateFacts,
    oldest: TimelineId,
    stored: &BTreeSet<TimelineId>,
) -> Result<(), ArchiveError> {
    let Assignment { lineage, epoch, .. } = &facts.persisted.assignment;
    let Some(own) = facts.history.as_ref().map(|it| it.timeline) else { return Ok(()) };
    if gate.condition.borrow().histories_stored != Some(*epoch) || !has_own_file(gate, own) {
        return Ok(());
    }
    // This node does not have the true file of a timeline that was given up. After the rollback of an upgrade, that of
    // the other version is in another directory, and pgBackRest expires the one that stands for it.
    let is_known = |timeline: &TimelineId| {
        is_of_history(&facts.persisted.assignment, WalFile::History(*timeline))
            || lineage.is_of_other_version(*timeline, *epoch)
            || !lineage.0.iter().any(|it| it.timeline == *timeline && it.start.is_some())
    };
    let all = earlier(own, lineage, Some(oldest)).into_iter().chain([own]).rev();
    let lost: Vec<_> = all.filter(|it| !stored.contains(it)).filter(is_known).collect();
    for timeline in lost {
        store(gate, own, timeline).await?;
    }
    Ok(())
}

/// Stores the files that are still missing when the turn of a site ends. The other site would not find the newest
/// timeline. The archive has the history file of the present one.
pub(super) async fn complete(
    gate: &ArchiveGate,
    facts: &GateFacts,
    own: TimelineId,
) -> Result<(), ArchiveError> {
    let assignment = &facts.persisted.assignment;
    if gate.condition.borrow().histories_stored == Some(assignment.epoch) {
        return Ok(());
    }
    for timeline in missing(gate, own, assignment).into_iter().rev() {
        store(gate, own, timeline).await?;
    }
    Ok(())
}

/// Waits until PostgreSQL has archived the history file of the present timeline.
async fn own_is_stored(gate: &ArchiveGate, timeline: TimelineId) {
    let name = history_file(timeline);
    // Without an archive at the time of the promotion, PostgreSQL has not marked the file.
    let (dir, owner) = (gate.data_dir.clone(), gate.owner.clone());
    let file = name.clone();
    let ask = move || queue::ask_about(&dir, &file, &owner);
    let asked = disk_in_task(ask).await;
    if let Err(error) = asked {
        tracing::warn!("cannot mark {name} to be archived: {error}");
    }
    let is_stored = |known: Option<TimelineId>| {
        known >= Some(timeline) || queue::is_done(&gate.data_dir, &name)
    };
    let mut condition = gate.condition.subscribe();
    let admits = |owner: &ArchiveOwner| gate.persisted().is_some_and(|it| owner.admits(&it));
    drop(condition.wait_for(|it| admits(&it.owner) && is_stored(it.known.archived.history)).await);
}

fn record_failure(gate: &ArchiveGate, text: String) {
    gate.condition.send_modify(|condition| {
        let before = condition.history_files.take();
        if before.as_ref().is_none_or(|before| before.error != text) {
            tracing::warn!("{text}");
        }
        condition.history_files = Some(FailingWork::again(before.as_ref(), text));
    });
}

/// Stores one file. If the archive has a different one, that one is kept, since it also closes the gap. It may come
/// from another primary whose history was abandoned when data was given up.
async fn store(
    gate: &ArchiveGate,
    own: TimelineId,
    timeline: TimelineId,
) -> Result<(), ArchiveError> {
    let own = gate.data_dir.wal_dir().join(history_file(own));
    let own = tokio::fs::read_to_string(own).await;
    let text =
        history_before(&own.map_err(|error| ArchiveError::cannot("prepare it", error))?, timeline);
    let name = history_file(timeline);
    match direct::fetch(gate, &name).await? {
        Some(found) if found != text.as_bytes() && !gate.archive.is_pgbackrest() => Ok(()),
        // The same contents are pushed again: one of several repositories may lack them.
        found => direct::store(gate, &name, found.unwrap_or_else(|| text.into_bytes())).await,
    }
}

/// The timelines before the present one whose history files may be missing.
fn missing(gate: &ArchiveGate, own: TimelineId, assignment: &Assignment) -> Vec<TimelineId> {
    let ended = assignment.site.as_ref().and_then(|site| site.terms.end());
    earlier(
        own,
        &assignment.lineage,
        ended.map(|end| end.timeline).max(gate.archived().all_histories),
    )
}

/// The timeline IDs between the group's first timeline and the present one. Where a site has ended its turn, the archive
/// was complete.
fn earlier(own: TimelineId, lineage: &Lineage, complete: Option<TimelineId>) -> Vec<TimelineId> {
    // Before the first timeline of an upgrade a gap stays, at which a restore of the old version ends.
    let first = lineage.epoch_of(own).and_then(|epoch| lineage.first_timeline_of(epoch));
    let first = first.or(lineage.0.first().map(|entry| entry.timeline)).unwrap_or(own);
    let complete = complete.map_or(first, |complete| complete.max(first));
    (complete.0.saturating_add(1)..own.0).map(TimelineId).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::history::LineageEntry;

    #[test]
    fn every_timeline_id_has_a_history_file() {
        let third = "1\t0/3000060\tx\n";
        let own = "1\t0/3000060\tx\n\n3\t0/5000060\ty\n";
        let lineage = Lineage(vec![LineageEntry::reserved(Epoch(1), TimelineId(1))]);
        assert_eq!(earlier(TimelineId(6), &lineage, None), [2, 3, 4, 5].map(TimelineId));
        assert_eq!(earlier(TimelineId(6), &lineage, Some(TimelineId(3))), [4, 5].map(TimelineId));
        for timeline in [2, 3] {
            assert_eq!(history_before(own, TimelineId(timeline)), third);
        }
        assert_eq!(history_before(own, TimelineId(5)), own);
        // The timelines of an adopted cluster from before the group are not included.
        let lineage = Lineage(vec![LineageEntry::reserved(Epoch(1), TimelineId(3))]);
        assert_eq!(earlier(TimelineId(6), &lineage, None), [4, 5].map(TimelineId));
    }
}
