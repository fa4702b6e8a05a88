//! Checks that the files of the cluster are complete and undamaged: tablespaces and page checksums.
//!
//! PostgreSQL starts without a tablespace and serves the rest (docs/internals/postgres-facts.md, section 15). If the
//! directory of a tablespace is missing, a standby ends before it replays a change in it. It loses nothing, continues
//! when the disk is back, and its log stays valid. If there is an empty directory instead, the standby creates new
//! files in it, and the replayed changes are lost when the disk is back. So a standby runs only if there is no
//! directory in that place, and a primary is not started at all. The monitor decides the consequences for commits and
//! elections.
//!
//! A primary that lacks files is no source for a copy or a rewind. Files that only this node has are not overwritten,
//! unless an operator orders a new copy. The keeper flushes the directory of a tablespace before it remembers it. One
//! that it has not seen may be empty if it is newer than the last checkpoint, since recovery creates it again.

mod tablespaces;

use crate::clock;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use crate::server::observe::ServerFacts;
use crate::state::file::{load_json, save_json};
use fsm::Millis;
use fsm::node::{LocalData, ServerFault};
use postgres::session::{PostgresSession, SessionError};
use postgres::wal::WalFiles;
use shared::report::DataDamage;
use std::collections::BTreeMap;
use std::path::PathBuf;
use tablespaces::{KnownTablespaces, MissingTablespace};

/// In the state directory of the keeper.
const FILE: &str = "tablespaces.json";
/// The checksum failures by database, since PostgreSQL forgets them at a crash.
const CHECKSUMS_FILE: &str = "checksums.json";
/// How often the server is queried for checksum failures, which no event reports.
const CHECKSUM_INTERVAL_MS: u64 = 2000;

#[derive(Debug, Default)]
pub struct DamageWatch {
    found: DataDamage,
    /// When PostgreSQL was last queried for checksum failures.
    checksums_at: Option<Millis>,
    /// The WAL was searched for drops of the tablespaces that are missing.
    has_searched: bool,
}

impl DamageWatch {
    pub fn load(local: &LocalMember) -> Self {
        let path = local.passfile().with_file_name(CHECKSUMS_FILE);
        let checksum_failures = disk(|| load_json(&path)).unwrap_or_else(|_| {
            tracing::warn!(
                "cannot read {}: earlier checksum failures are forgotten",
                path.display()
            );
            BTreeMap::new()
        });
        Self { found: DataDamage { checksum_failures, ..DataDamage::default() }, ..Self::default() }
    }

    /// The failures of the old data say nothing about the next copy. A rewind keeps most pages.
    pub fn expect_new_data(&mut self, local: &LocalMember, server: &LocalServer) {
        self.store_failures(local, server, BTreeMap::new());
    }

    fn store_failures(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        failures: BTreeMap<String, u64>,
    ) {
        let path = local.passfile().with_file_name(CHECKSUMS_FILE);
        if failures != self.found.checksum_failures
            && let Err(error) = disk(|| save_json(&path, &failures, &server.instance().owner))
        {
            tracing::warn!("{error}");
        }
        self.found.checksum_failures = failures;
    }

    pub fn found(&self) -> &DataDamage {
        &self.found
    }

    /// Checks for missing tablespaces.
    pub fn check_tablespaces(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        facts: &ServerFacts,
    ) {
        let missing = match facts.data {
            LocalData::Present { .. } => {
                let mut missing = missing_tablespaces(local, server, facts.state.is_some(), &[]);
                self.has_searched &= !missing.is_empty();
                if !missing.is_empty() && !self.has_searched && server.running().is_none() {
                    self.has_searched = true;
                    let dropped = disk(|| dropped_by_recovery(server)).unwrap_or_default();
                    missing = missing_tablespaces(local, server, false, &dropped);
                }
                missing
            }
            LocalData::Unusable | LocalData::Empty | LocalData::Rebuilding => Vec::new(),
        };
        let is_standby = facts.state.as_ref().is_some_and(|state| state.in_recovery);
        if is_standby
            && missing.iter().any(|space| space.is_replaced)
            && server.record_fault(local, ServerFault::ReplacedTablespace)
        {
            tracing::error!(
                node.id = local.id().0,
                "stopping PostgreSQL, it would replay into the wrong directory: {}",
                sentences(&missing).join("; ")
            );
        }
        self.found.missing = sentences(&missing);
    }

    pub async fn detect_checksum_failures(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
    ) -> Result<(), SessionError> {
        let now = clock::now();
        if self.checksums_at.is_some_and(|at| now.since(at) < CHECKSUM_INTERVAL_MS) {
            return Ok(());
        }
        self.checksums_at = Some(now);
        let known = &self.found.checksum_failures;
        let names: Vec<_> = known.keys().map(String::as_str).collect();
        let mut failures = BTreeMap::new();
        for (name, count) in server.session().await?.checksum_failures(&names).await? {
            let earlier = if count.was_reset { None } else { known.get(&name).copied() };
            failures.insert(name, count.failures.max(earlier.unwrap_or(0)));
        }
        failures.retain(|_, count| *count > 0);
        self.store_failures(local, server, failures);
        Ok(())
    }

    /// Fails if the primary lacks a tablespace or a database that a copy or a rewind would take from it: this node may have the
    /// only copy. If an operator requests a new copy, the data here is given up.
    pub async fn check_source_is_sound(
        &self,
        local: &LocalMember,
        source: &PostgresSession,
    ) -> Result<(), StepError> {
        let found = source.tablespace_files().await?;
        if let Some(lost) = found.iter().find(|space| !space.is_there) {
            return Err(StepError::NotSo(format!(
                "the primary lacks the files of tablespace {}: mount its disk there",
                lost.location.display()
            )));
        }
        if let Some(database) = source.lost_database().await? {
            return Err(StepError::NotSo(format!(
                "the primary has lost files of database {database}: run `pgtandem switchover`, or drop that database"
            )));
        }
        let copy = local.persisted().map_or(0, |persisted| persisted.assignment.orders.copy);
        if local.state().rebuilding || copy > local.state().done.copy {
            return Ok(());
        }
        let name = &local.config().name;
        if let Some(missing) = self.found.missing.first() {
            return Err(StepError::NotSo(format!(
                "{missing}; mount its disk, or replace the data of this node with `pgtandem reinit {name}`"
            )));
        }
        let known: KnownTablespaces = disk(|| load_json(&tablespaces_file(local)))?;
        let only_here = found
            .iter()
            .find(|space| !space.has_files && known.with_files().any(|oid| oid == space.oid));
        match only_here {
            Some(space) => Err(StepError::NotSo(format!(
                "tablespace {} has files here and none on the primary; if they are not needed, remove them with `pgtandem reinit {name}`",
                space.location.display()
            ))),
            None => Ok(()),
        }
    }
}

/// Fails if PostgreSQL must not be started with the present tablespaces.
pub fn check_tablespaces_to_start(
    local: &LocalMember,
    server: &LocalServer,
    standby: bool,
) -> Result<(), StepError> {
    let missing = missing_tablespaces(local, server, false, &[]);
    if missing.is_empty() || standby && missing.iter().all(|space| !space.is_replaced) {
        return Ok(());
    }
    Err(StepError::NotSo(format!("{}; mount its disk", sentences(&missing).join("; "))))
}

/// Checks the tablespaces, and stores those that are present.
fn missing_tablespaces(
    local: &LocalMember,
    server: &LocalServer,
    is_running: bool,
    dropped: &[u32],
) -> Vec<MissingTablespace> {
    let path = tablespaces_file(local);
    let before: KnownTablespaces = disk(|| load_json(&path)).unwrap_or_else(|error| {
        tracing::warn!("cannot read the list of known tablespaces: {error}");
        KnownTablespaces::default()
    });
    let mut known = before.clone();
    for oid in dropped {
        known.record_drop(*oid);
    }
    let missing = disk(|| known.observe(&server.instance().data_dir, is_running));
    if known != before {
        match disk(|| save_json(&path, &known, &server.instance().owner)) {
            Ok(()) => local.notices().clear("tablespaces"),
            Err(error) => local.notices().warn("tablespaces", error.to_string()),
        }
    }
    missing
}

fn dropped_by_recovery(server: &LocalServer) -> Option<Vec<u32>> {
    let (dir, control) = (&server.instance().data_dir, server.control()?);
    let history = postgres::timelines::own_history(dir, control).ok()?;
    WalFiles { dir, control, history: &history }.dropped_tablespaces().ok()
}

fn tablespaces_file(local: &LocalMember) -> PathBuf {
    local.passfile().with_file_name(FILE)
}

fn sentences(missing: &[MissingTablespace]) -> Vec<String> {
    missing.iter().map(|space| space.text.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_failures_of_the_last_release_open() {
        let dir =
            PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/released/529b6513/node2");
        let damage = DataDamage {
            checksum_failures: load_json(&dir.join(CHECKSUMS_FILE)).unwrap(),
            ..DataDamage::default()
        };
        assert_eq!(damage.checksum_failures, BTreeMap::from([("postgres".to_owned(), 1)]));
    }
}
