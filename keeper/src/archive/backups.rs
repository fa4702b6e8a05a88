//! Takes and lists backups. One follows each promotion, in the background; the plan of the node does not wait for it.
//!
//! The confirmed primary takes it after the first checkpoint since the promotion. Before that, the control file names
//! the old timeline, and pgBackRest fails (docs/reference/archive.md). A failed backup is retried after increasing
//! delays. It is cancelled if the node is no longer allowed to take it.

use super::condition::FailingWork;
use super::direct;
use super::gate::{ArchiveGate, GateFacts, passfile};
use super::probe::{self, list};
use crate::disk::disk_in_task;
use crate::engine::error::ArchiveError;
use crate::engine::{ArchiveCall, ArchivedServer, catalog, server};
use crate::roles::KEEPER;
use fsm::node::archive::{is_confirmed_primary, is_undeclared};
use postgres::conninfo::write_passfile;
use postgres::transfer::RunningTransfer;
use shared::backoff::RetryDelays;
use shared::backup::{BackupKind, StoredBackup};
use shared::ids::Epoch;
use shared::site::DeclaredTerm;
use std::sync::Arc;
use std::time::Instant;

/// The first and the longest delay between two attempts.
const RETRY: RetryDelays = RetryDelays::from_millis(2000, 600_000);

/// Runs until the keeper ends.
pub async fn take(gate: Arc<ArchiveGate>) {
    let mut facts = gate.facts.clone();
    loop {
        let due = {
            let facts = facts.borrow_and_update();
            facts.as_ref().and_then(|facts| due(&gate, facts))
        };
        if let Some(epoch) = due {
            tokio::select! {
                () = retry(&gate, epoch) => {}
                () = over(&gate, epoch) => {
                    tracing::warn!("cancelled the backup of epoch {epoch}: this node is no longer the primary");
                    gate.condition.send_modify(|condition| condition.backup = None);
                }
            }
        }
        if facts.changed().await.is_err() {
            return;
        }
    }
}

/// The epoch for which a backup is due.
fn due(gate: &ArchiveGate, facts: &GateFacts) -> Option<Epoch> {
    let epoch = facts.persisted.assignment.epoch;
    let can = can_be_backed_up(gate, facts) && facts.in_force.is_some();
    (can && gate.condition.borrow().known.backed_up < epoch).then_some(epoch)
}

fn can_be_backed_up(gate: &ArchiveGate, facts: &GateFacts) -> bool {
    is_confirmed_primary(&facts.persisted) && facts.checkpointed && gate.lease.serves()
}

/// Waits until this node is no longer the primary of the epoch.
pub(super) async fn over(gate: &ArchiveGate, epoch: Epoch) {
    let mut facts = gate.facts.clone();
    let goes_on = |facts: &Option<GateFacts>| {
        facts.as_ref().is_some_and(|facts| {
            facts.persisted.assignment.epoch == epoch && is_confirmed_primary(&facts.persisted)
        })
    };
    drop(facts.wait_for(|facts| !goes_on(facts)).await);
}

async fn retry(gate: &ArchiveGate, epoch: Epoch) {
    let mut failures = 0;
    loop {
        let began = Instant::now();
        match back_up(gate, BackupKind::Incremental).await {
            Ok(taken) => {
                let ms = began.elapsed().as_millis();
                if taken {
                    tracing::info!(
                        duration_ms = ms,
                        "the backup after the promotion to epoch {epoch} is complete after {ms} ms"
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
                let text = format!(
                    "the backup after the promotion to epoch {epoch} failed, retrying: {why}"
                );
                let before = gate.condition.borrow().backup.clone();
                if before.as_ref().is_none_or(|before| before.error != text) {
                    tracing::warn!("{text}");
                }
                let failure = FailingWork::again(before.as_ref(), text);
                gate.condition.send_modify(|condition| condition.backup = Some(failure));
            }
        }
        tokio::time::sleep(RETRY.next(&mut failures)).await;
    }
}

/// Takes a backup. Returns whether there is a program for it.
pub(super) async fn back_up(gate: &ArchiveGate, kind: BackupKind) -> Result<bool, ArchiveError> {
    let is_ready =
        |facts: &Option<GateFacts>| facts.as_ref().is_some_and(|it| can_be_backed_up(gate, it));
    drop(gate.facts.clone().wait_for(is_ready).await);
    let _backing_up = gate.backing_up.lock().await;
    let password = gate.passwords.borrow().first().map(|set| set.keeper.clone());
    let path = passfile(&gate.state_dir);
    if let Some(password) = password {
        let (path, owner) = (path.clone(), gate.owner.clone());
        let write = move || write_passfile(&path, (KEEPER, &password), &[], &owner);
        disk_in_task(write).await?;
    }
    let instance = gate.instance();
    let server = server(&instance, &path);
    let prepared = gate.archive.prepare_backup(&server);
    if let Some(prepare) = &prepared {
        follow_upgrade(gate, &server).await?;
        run(gate, prepare, "stanza-create").await?;
    }
    let retention = gate.orders.borrow().as_ref().and_then(|orders| orders.assigned.retention);
    let Some(backup) = gate.archive.backup(&server, kind, retention) else { return Ok(false) };
    // The declaration needs the stanza, so that comes first.
    let is_declared =
        |facts: &Option<GateFacts>| facts.as_ref().is_some_and(|it| !is_undeclared(&it.persisted));
    drop(gate.facts.clone().wait_for(is_declared).await);
    // A backup also expires earlier ones.
    probe::check_owner(gate).await?;
    let started_at = chrono::Utc::now();
    run(gate, &backup, "the backup").await?;
    if !gate.archive.is_pgbackrest() {
        let taken =
            StoredBackup { started_at, finished_at: chrono::Utc::now(), ..StoredBackup::default() };
        gate.condition.send_modify(|condition| condition.catalog = Some(vec![taken]));
    } else if let Err(why) = list(gate).await {
        tracing::warn!("{why}");
    }
    Ok(true)
}

/// After an upgrade or its rollback, the stanza still names the group's former cluster. Any other one is not replaced.
async fn follow_upgrade(
    gate: &ArchiveGate,
    server: &ArchivedServer<'_>,
) -> Result<(), ArchiveError> {
    let Some(assignment) = gate.persisted().map(|known| known.assignment) else { return Ok(()) };
    let versions = &assignment.versions;
    if versions.former_systems.is_empty() {
        return Ok(());
    }
    // A new archive has no stanza yet.
    let system = catalog::system(&gate.archive, &gate.owner).await.ok().flatten();
    let is_former = system.is_some_and(|system| versions.former_systems.contains(&system));
    if is_former {
        run(gate, &gate.archive.upgrade_stanza(server), "stanza-upgrade").await?;
    }
    // pgBackRest hides the files of the former cluster, and with them the declaration of this turn.
    let turn =
        assignment.site.as_ref().and_then(|site| Some((site.number, site.terms.of(site.number)?)));
    if let Some((number, turn)) = turn
        && (is_former || versions.upgrade.is_some() && turn.lease_ms.is_none())
    {
        direct::store(gate, &DeclaredTerm::file(turn.term, number), serde_json::to_vec(turn)?)
            .await?;
    }
    Ok(())
}

/// Runs a command without a time limit; dropping the future ends it. Errors omit the command, which may contain a
/// password.
async fn run(gate: &ArchiveGate, call: &ArchiveCall, what: &str) -> Result<(), ArchiveError> {
    let mut command = call.command(&gate.owner);
    command.current_dir(gate.data_dir.path());
    let begun = RunningTransfer::start(command, what, |_| None);
    match begun.map_err(|error| ArchiveError::NoProgram(error, call.program.clone()))?.wait().await
    {
        Ok(_) => Ok(()),
        Err(error) if needs_repository_host(&error.to_string()) => {
            Err(ArchiveError::RepositoryHost(error))
        }
        Err(error) => Err(ArchiveError::Backup(error)),
    }
}

fn needs_repository_host(output: &str) -> bool {
    output.contains("must be run on the repository host")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_error_of_a_repository_host_names_the_version_that_helps() {
        let error = "ERROR: [072]: backup command must be run on the repository host";
        assert!(super::needs_repository_host(error));
    }
}
