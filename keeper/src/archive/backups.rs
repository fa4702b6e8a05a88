//! Takes backups. One follows each promotion, and each loss in a repository, in the background; the plan of the node
//! does not wait for it. These expire nothing.
//!
//! The confirmed primary takes it after the first checkpoint since the promotion. Before that, the control file names
//! the old timeline, and pgBackRest fails (docs/reference/archive.md). A failed backup is retried after increasing
//! delays. It is cancelled if the node is no longer allowed to take it.

use super::condition::FailingWork;
use super::gate::{ArchiveGate, GateFacts, passfile};
use super::survey::survey;
use super::{probe, stanza};
use crate::engine::catalog::{StanzaInfo, configured_retention};
use crate::engine::error::ArchiveError;
use crate::engine::{BackupExpiry, server};
use fsm::backups::GroupHistory;
use fsm::backups::retention::to_keep;
use fsm::node::archive::{is_confirmed_primary, is_undeclared};
use shared::backoff::RetryDelays;
use shared::backup::{BackupKind, StoredBackup};
use shared::ids::Epoch;
use std::sync::Arc;
use std::time::Instant;

/// The first and the longest delay between two attempts.
const RETRY: RetryDelays = RetryDelays::from_millis(2000, 600_000);

/// Runs until the keeper ends.
pub async fn take(gate: Arc<ArchiveGate>) {
    let (mut facts, mut condition) = (gate.facts.clone(), gate.condition.subscribe());
    // A repository that a backup has not helped gets no further one unasked.
    let mut hopeless = Vec::new();
    loop {
        let epoch = facts.borrow_and_update().as_ref().and_then(|facts| ready_epoch(&gate, facts));
        if let Some(epoch) = epoch {
            let (sound, lacking) = by_soundness(&gate);
            hopeless.retain(|it| lacking.contains(it));
            let is_first = condition.borrow_and_update().known.backed_up < epoch;
            if is_first || lacking != hopeless {
                tokio::select! {
                    () = retry(&gate, epoch, if is_first { Vec::new() } else { sound }) => { hopeless = by_soundness(&gate).1; hopeless.retain(|it| lacking.contains(it)); }
                    () = gate.epoch_ends(epoch) => {
                        tracing::warn!("cancelled the backup of epoch {epoch}: this node is no longer the primary");
                        gate.condition.send_modify(|condition| condition.backup = None);
                    }
                }
            }
        }
        tokio::select! {
            changed = facts.changed() => if changed.is_err() { return },
            _ = condition.changed() => {}
        }
    }
}

fn ready_epoch(gate: &ArchiveGate, facts: &GateFacts) -> Option<Epoch> {
    let can =
        can_be_backed_up(gate, facts) && facts.in_force.is_some() && gate.open_gap().is_none();
    can.then_some(facts.persisted.assignment.epoch)
}

/// The repositories from which the present data can be restored or that cannot be read, and the others.
fn by_soundness(gate: &ArchiveGate) -> (Vec<u32>, Vec<u32>) {
    let lineage = gate.facts.borrow().as_ref().map(|it| it.persisted.assignment.lineage.clone());
    let (history, condition) =
        (lineage.as_ref().and_then(GroupHistory::present), gate.condition.borrow());
    condition.repositories.iter().partition(|number| {
        let mut own =
            condition.catalog.iter().flatten().filter(|it| it.repository == Some(**number));
        condition.unlisted.contains(number)
            || history.is_none_or(|history| own.any(|it| history.restores_from(it)))
    })
}

fn can_be_backed_up(gate: &ArchiveGate, facts: &GateFacts) -> bool {
    is_confirmed_primary(&facts.persisted) && facts.checkpointed && gate.lease.serves()
}

/// `done`: the repositories that need no backup.
async fn retry(gate: &ArchiveGate, epoch: Epoch, mut done: Vec<u32>) {
    let is_first = gate.condition.borrow().known.backed_up < epoch;
    let which = if is_first {
        format!("after the promotion to epoch {epoch}")
    } else {
        "for a repository without a usable one".to_owned()
    };
    let mut failures = 0;
    loop {
        let began = Instant::now();
        match back_up(gate, None, &mut done).await {
            Ok(taken) => {
                let ms = began.elapsed().as_millis();
                if taken {
                    tracing::info!(
                        duration_ms = ms,
                        "the backup {which} is complete after {ms} ms"
                    );
                }
                gate.condition.send_modify(|condition| {
                    // A restore from this backup does not need the missing WAL before it.
                    if taken {
                        condition.gap = None;
                    }
                    condition.backup = None;
                });
                gate.remember(|known| known.backed_up = epoch).await;
                return;
            }
            Err(why) => {
                let text = format!("the backup {which} failed, retrying: {why}");
                let before = gate.condition.borrow().backup.clone();
                if before.as_ref().is_none_or(|before| before.error != text) {
                    tracing::warn!("{text}");
                }
                let failure = FailingWork::again(before.as_ref(), text);
                gate.condition.send_modify(|condition| condition.backup = Some(failure));
            }
        }
        let mut condition = gate.condition.subscribe();
        let recovers = async {
            drop(condition.wait_for(|it| it.probe.is_some() || it.push.is_some()).await);
            drop(condition.wait_for(|it| it.probe.is_none() && it.push.is_none()).await);
        };
        drop(tokio::time::timeout(RETRY.next(&mut failures), recovers).await);
    }
}

/// Takes a backup into each repository that is not in `done`, and adds it there. `requested` is `None` for one that
/// neither an operator nor the schedule has asked for. Returns whether there is a program for it.
pub(super) async fn back_up(
    gate: &ArchiveGate,
    requested: Option<BackupKind>,
    done: &mut Vec<u32>,
) -> Result<bool, ArchiveError> {
    let is_ready =
        |facts: &Option<GateFacts>| facts.as_ref().is_some_and(|it| can_be_backed_up(gate, it));
    drop(gate.facts.clone().wait_for(is_ready).await);
    let _backing_up = gate.backing_up.lock().await;
    stanza::check_known(gate).await?;
    stanza::prepare(gate).await?;
    if !gate.archive.takes_backups() {
        return Ok(false);
    } else if gate.open_gap().is_some() {
        return Err(ArchiveError::OpenGap);
    }
    // The declaration needs the stanza, so that comes first.
    let is_declared =
        |facts: &Option<GateFacts>| facts.as_ref().is_some_and(|it| !is_undeclared(&it.persisted));
    drop(gate.facts.clone().wait_for(is_declared).await);
    // A backup also expires earlier ones.
    if let Some(database) = gate.session().await?.lost_database().await? {
        return Err(ArchiveError::LostDatabase(database));
    }
    probe::check_owner(gate).await?;
    if !gate.archive.is_pgbackrest() {
        let started_at = chrono::Utc::now();
        let expiry = requested.and(retention(gate)).map_or(BackupExpiry::None, BackupExpiry::Keeps);
        run(gate, requested.unwrap_or(BackupKind::Incremental), 1, expiry).await?;
        let taken =
            StoredBackup { started_at, finished_at: chrono::Utc::now(), ..StoredBackup::default() };
        gate.condition.send_modify(|condition| condition.catalog = Some(vec![taken]));
        return Ok(true);
    }
    let (info, mut result) = (StanzaInfo::read(&gate.archive, &gate.owner).await?, Ok(true));
    let due: Vec<_> = info.repositories().into_iter().filter(|it| !done.contains(it)).collect();
    for repository in due {
        match into_repository(gate, &info, repository, requested).await {
            Ok(()) => done.push(repository),
            Err(error) => result = result.and(Err(error)),
        }
    }
    if let Err(why) = survey(gate).await {
        tracing::warn!("{why}");
    }
    result
}

async fn into_repository(
    gate: &ArchiveGate,
    info: &StanzaInfo,
    repository: u32,
    requested: Option<BackupKind>,
) -> Result<(), ArchiveError> {
    let known = gate.condition.borrow().catalog.clone().unwrap_or_default();
    let newest = known.iter().rfind(|it| it.repository == Some(repository));
    // Any other kind would depend on the lost files.
    let is_damaged = newest.is_some_and(StoredBackup::is_damaged);
    let kind =
        if is_damaged { BackupKind::Full } else { requested.unwrap_or(BackupKind::Incremental) };
    if requested.is_none() {
        return run(gate, kind, repository, BackupExpiry::None).await;
    }
    let full = info.full_backups(repository, &known, kind == BackupKind::Full);
    let all = u32::try_from(full.len()).unwrap_or_default();
    let expiry = match retention(gate) {
        Some(wanted) if repository == 1 => BackupExpiry::Keeps(to_keep(&full, wanted)),
        _ if to_keep(&full, all) == all => BackupExpiry::Configured,
        _ => configured_retention(&gate.archive, &gate.owner, repository)
            .await?
            .map_or(BackupExpiry::Configured, |wanted| {
                BackupExpiry::Raised(to_keep(&full, wanted))
            }),
    };
    run(gate, kind, repository, expiry).await
}

fn retention(gate: &ArchiveGate) -> Option<u32> {
    gate.orders.borrow().as_ref()?.assigned.retention
}

async fn run(
    gate: &ArchiveGate,
    kind: BackupKind,
    repository: u32,
    expiry: BackupExpiry,
) -> Result<(), ArchiveError> {
    let (instance, passfile) = (gate.instance(), passfile(&gate.state_dir));
    let Some(call) = gate.archive.backup(&server(&instance, &passfile), kind, repository, expiry)
    else {
        return Ok(());
    };
    let what = if repository == 1 {
        "the backup".to_owned()
    } else {
        format!("the backup into repo{repository}")
    };
    stanza::run(gate, &call, &what).await
}
