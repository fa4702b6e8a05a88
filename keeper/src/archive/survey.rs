//! Lists the backups and the files of each repository, so that the restorable span is observed and not presumed. Only
//! one node of a group does that. Commands have no list.

use super::condition::FailingWork;
use super::gate::{ArchiveGate, GateFacts};
use super::{direct, history_files, probe};
use crate::engine::catalog;
use crate::engine::error::ArchiveError;
use crate::engine::files::{FOREIGN_TIMELINE, HISTORY_ENDS, ListedWal, StanzaFiles};
use fsm::backups::gaps::ExpectedWal;
use fsm::backups::{GroupHistory, mark_untrusted};
use postgres::timelines::history_file;
use shared::backup::{PastRestore, StoredBackup};
use shared::ids::TimelineId;
use shared::site::LogEnd;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The shortest pause between two listings.
const INTERVAL: Duration = Duration::from_mins(1);
/// After a failure.
const RETRY: Duration = Duration::from_secs(10);
/// The pause is so many times as long as the listing, since object storage charges for each request.
const PAUSE_FACTOR: u32 = 100;
/// `pgtandem check` waits so long for a listing.
const CHECK_WAITS: Duration = Duration::from_secs(5);

/// Runs until the keeper ends.
pub(super) async fn run_loop(gate: Arc<ArchiveGate>) {
    loop {
        let (occasion, began) = (probe::occasion_of(&gate), Instant::now());
        let check = gate.orders.borrow().as_ref().and_then(|orders| orders.check);
        let mut listing = Box::pin(survey(&gate));
        let early = tokio::time::timeout(CHECK_WAITS, &mut listing).await;
        gate.condition
            .send_modify(|it| it.surveyed = if early.is_ok() { check } else { Some(u64::MAX) });
        let result = match early {
            Ok(result) => result,
            Err(_) => listing.await,
        };
        gate.condition.send_modify(|it| {
            // The probe reports most causes.
            let error = if it.probe.is_none() { result.as_ref().err() } else { None };
            it.survey =
                error.map(|error| FailingWork::again(it.survey.as_ref(), error.to_string()));
            it.surveyed = check;
        });
        let pause =
            if result.is_err() { RETRY } else { INTERVAL.max(began.elapsed() * PAUSE_FACTOR) };
        drop(tokio::time::timeout(pause, probe::next_occasion(&gate, occasion)).await);
    }
}

pub(super) async fn survey(gate: &ArchiveGate) -> Result<(), ArchiveError> {
    let _listing = gate.listing.lock().await;
    let assigned = gate.orders.borrow().as_ref().map(|orders| orders.assigned.clone());
    let Some(assigned) = assigned.filter(|it| it.listed.is_some()) else {
        gate.condition.send_modify(|it| (it.catalog, it.repositories) = (None, Vec::new()));
        return Ok(());
    };
    let Some(facts) = gate.facts.borrow().clone() else { return Ok(()) };
    let ends = [assigned.restores, assigned.version_changes].concat();
    if !gate.archive.is_pgbackrest() {
        // The probe reports an archive that cannot be read.
        drop(count_timelines(gate, &facts).await);
        // Commands may accept only the names of WAL files.
        drop(store_history_ends(gate, &facts, &ends, false).await);
        return Ok(());
    }
    let expected = ExpectedWal {
        lineage: &facts.persisted.assignment.lineage,
        restores: &ends,
        archived: gate.archived().segment.map(|it| LogEnd { timeline: it.timeline, lsn: it.end }),
        segment_size: facts.segment_size,
    };
    let began = chrono::Utc::now();
    let files = StanzaFiles::open(&gate.archive, &gate.owner).await?;
    // A repository counts as listed again only with its backups.
    gate.condition.send_modify(|it| {
        let unreadable = files.info.unreadable();
        it.unlisted.retain(|number| !unreadable.contains(number));
        it.unlisted.extend(unreadable);
    });
    let readable = files.info.readable();
    if readable.is_empty() {
        return files.info.check();
    }
    let (all, mut backups) = (files.info.backups(&files.backup_sizes().await?), Vec::new());
    let mut repaired = files.info.check();
    for repository in readable {
        let wal = files.wal(repository, facts.segment_size).await?;
        let mut own: Vec<_> =
            all.iter().filter(|it| it.repository == Some(repository)).cloned().collect();
        expected.mark_gaps(&wal.stored, &mut own);
        if let Some((_, at)) = assigned.failed_tests.iter().find(|(it, _)| *it == repository) {
            mark_untrusted(&mut own, *at);
        }
        repaired = repaired.and(check_timelines(gate, &wal, &own).await);
        let is_lost = !wal.paths.contains_key(HISTORY_ENDS);
        repaired = repaired.and(store_history_ends(gate, &facts, &ends, is_lost).await);
        backups.extend(own);
    }
    backups.sort_by_key(|it| it.finished_at);
    gate.condition.send_modify(|it| {
        (it.listed_at, it.unlisted) = (Some(began), files.info.unreadable());
        (it.catalog, it.repositories) =
            (Some(catalog::shortened(backups)), files.info.repositories());
        if repaired.is_ok() {
            it.survey = None;
        }
    });
    repaired
}

/// Stores lost history files again, and marks those of other servers, which a new group would follow.
async fn check_timelines(
    gate: &ArchiveGate,
    wal: &ListedWal,
    backups: &[StoredBackup],
) -> Result<(), ArchiveError> {
    let Some(facts) = gate.facts.borrow().clone() else { return Ok(()) };
    let Some(own) = own_timeline(gate, &facts) else { return Ok(()) };
    let later = wal.stored.histories.iter().copied().filter(|it| *it > own);
    gate.condition
        .send_modify(|it| it.highest_timeline = it.highest_timeline.max(later.clone().max()));
    if !gate.condition.borrow().owner.admits(&facts.persisted) {
        return Ok(());
    }
    let unmarked: BTreeSet<_> = later.filter(|it| !wal.foreign.contains(it)).collect();
    if facts.persisted.assignment.site.is_some() {
        gate.condition.send_modify(|it| it.unmarked_timelines.extend(unmarked));
    } else {
        mark_foreign(gate, unmarked).await?;
    }
    let oldest = backups.iter().filter_map(|it| Some(it.end?.timeline)).min().unwrap_or(own);
    history_files::store_lost(gate, &facts, oldest, &wal.stored.histories).await
}

pub(super) async fn mark_foreign(
    gate: &ArchiveGate,
    timelines: BTreeSet<TimelineId>,
) -> Result<(), ArchiveError> {
    for timeline in timelines {
        direct::store(gate, &format!("{FOREIGN_TIMELINE}{timeline}"), b"\n".to_vec()).await?;
    }
    Ok(())
}

/// A new group has no record of its source, and reads these from the archive. Those of the other site stay.
async fn store_history_ends(
    gate: &ArchiveGate,
    facts: &GateFacts,
    ends: &[PastRestore],
    is_lost: bool,
) -> Result<(), ArchiveError> {
    let lineage = &facts.persisted.assignment.lineage;
    let own = ends.iter().filter(|it| GroupHistory::left_by(lineage, it).is_some());
    let may_store = own_timeline(gate, facts).is_some()
        && gate.condition.borrow().owner.admits(&facts.persisted);
    if !may_store || own.clone().next().is_none() {
        return Ok(());
    }
    let text = direct::fetch(gate, HISTORY_ENDS).await?.unwrap_or_default();
    // A damaged file is replaced.
    let stored: Vec<PastRestore> = serde_json::from_slice(&text).unwrap_or_default();
    let mut all: Vec<_> = own.chain(&stored).copied().collect();
    all.sort_by_key(|it| it.at);
    all.dedup_by_key(|it| it.at);
    if all == stored && !is_lost {
        return Ok(());
    }
    direct::store(gate, HISTORY_ENDS, serde_json::to_vec(&all)?).await
}

/// Counts up from the present timeline, as the other servers did.
async fn count_timelines(gate: &ArchiveGate, facts: &GateFacts) -> Result<(), ArchiveError> {
    let Some(own) = own_timeline(gate, facts) else { return Ok(()) };
    let known = gate.condition.borrow().highest_timeline.map_or(own, |it| it.max(own));
    for timeline in (known.0.saturating_add(1)..u32::MAX).map(TimelineId) {
        let found = direct::fetch(gate, &history_file(timeline)).await?;
        if found.is_none_or(|text| !text.contains(&b'/')) {
            break;
        }
        gate.condition.send_modify(|it| it.highest_timeline = Some(timeline));
    }
    Ok(())
}

/// As long as this node serves, its group has no later one.
fn own_timeline(gate: &ArchiveGate, facts: &GateFacts) -> Option<TimelineId> {
    let assignment = &facts.persisted.assignment;
    let timeline = assignment.lineage.entry(assignment.epoch)?.timeline;
    (probe::writes(&facts.persisted) && gate.lease.serves()).then_some(timeline)
}
