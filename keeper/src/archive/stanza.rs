//! Prepares the archive for a backup.
//!
//! What must hold: a repository that has had backups gets a new stanza only from an operator. It may just not be mounted.

use super::direct;
use super::gate::{ArchiveGate, passfile};
use crate::disk::disk_in_task;
use crate::engine::catalog::StanzaInfo;
use crate::engine::error::ArchiveError;
use crate::engine::{ArchiveCall, ArchivedServer, server};
use crate::roles::KEEPER;
use fsm::node::archive::is_undeclared;
use postgres::conninfo::write_passfile;
use postgres::transfer::{RunningTransfer, TransferError};
use shared::site::DeclaredTerm;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The exit code of pgBackRest if another process has a lock.
const LOCKED: i32 = 50;
const LOCK_WAIT: Duration = Duration::from_secs(10);
const LOCK_POLL: Duration = Duration::from_secs(1);

/// Fails if a repository with backups lacks the stanza, unless the operator has named another stanza or a new archive.
pub(super) async fn check_known(gate: &ArchiveGate) -> Result<(), ArchiveError> {
    let (Some(stanza), Some(persisted)) = (gate.archive.stanza(), gate.persisted()) else {
        return Ok(());
    };
    let known = persisted.assignment.archive.as_ref().map_or(&[][..], |it| &it.repositories);
    let is_renamed = gate.condition.borrow().known.stanza.as_ref().is_some_and(|it| it != stanza);
    if known.is_empty() || is_renamed || is_undeclared(&persisted) {
        return Ok(());
    }
    let info = StanzaInfo::read(&gate.archive, &gate.owner).await?;
    known
        .iter()
        .find(|it| info.is_missing_in(**it))
        .map_or(Ok(()), |it| Err(ArchiveError::LostRepository(*it)))
}

/// The cause of a failure, if that is a repository without the stanza.
pub(super) async fn why_missing(gate: &ArchiveGate) -> Option<ArchiveError> {
    gate.archive.stanza()?;
    gate.persisted()?.assignment.archive?.repositories.first()?;
    if let Err(lost @ ArchiveError::LostRepository(_)) = check_known(gate).await {
        return Some(lost);
    }
    let info = StanzaInfo::read(&gate.archive, &gate.owner).await.ok()?;
    info.repositories()
        .into_iter()
        .find(|it| info.is_missing_in(*it))
        .map(ArchiveError::NewRepository)
}

/// Writes the password file for the engine, and creates the stanza where it is missing.
pub(super) async fn prepare(gate: &ArchiveGate) -> Result<(), ArchiveError> {
    let password = gate.passwords.borrow().passwords.first().map(|set| set.keeper.clone());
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
        create(gate, prepare).await?;
    }
    Ok(())
}

/// It needs all locks of the stanza, so any other call of the keeper may be in its way for a moment.
async fn create(gate: &ArchiveGate, call: &ArchiveCall) -> Result<(), ArchiveError> {
    let began = Instant::now();
    loop {
        match run(gate, call, "stanza-create").await {
            Err(ArchiveError::Backup(TransferError::Failed { status, .. }))
                if status.code() == Some(LOCKED) && began.elapsed() < LOCK_WAIT =>
            {
                tracing::info!("stanza-create waits for another process of pgBackRest");
                sleep(LOCK_POLL).await;
            }
            ended => return ended,
        }
    }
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
    let info = StanzaInfo::read(&gate.archive, &gate.owner).await?;
    let is_former = info
        .repositories()
        .into_iter()
        .filter_map(|it| info.system(it))
        .any(|it| versions.former_systems.contains(&it));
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
pub(super) async fn run(
    gate: &ArchiveGate,
    call: &ArchiveCall,
    what: &str,
) -> Result<(), ArchiveError> {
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
