//! Checks that the files of the cluster are complete and undamaged: tablespaces and page checksums.
//!
//! PostgreSQL starts without a tablespace and serves the rest (docs/internals/postgres-facts.md, section 15). If the
//! directory of a tablespace is missing, a standby ends before it replays a change in it. It loses nothing, continues
//! when the disk is back, and its log stays valid. If there is an empty directory instead, the standby creates new
//! files in it, and the replayed changes are lost when the disk is back. So a standby runs only if there is no
//! directory in that place, and a primary is not started at all. The monitor decides the consequences for commits and
//! elections.

mod tablespaces;

use crate::clock;
use crate::node::look::LocalLook;
use crate::node::{LocalNode, disk};
use crate::state::{load_json, save_json};
use crate::steps::StepError;
use fsm::node::LocalData;
use postgres::session::{PostgresSession, SessionError};
use shared::goal::NodeGoal;
use std::path::PathBuf;
use tablespaces::{KnownTablespaces, MissingTablespace};

/// In the state directory of the keeper.
const FILE: &str = "tablespaces.json";
/// How often the server is queried for checksum failures, which no event reports.
const CHECKSUM_INTERVAL_MS: u64 = 2000;

impl LocalNode {
    /// Checks for missing or damaged data.
    pub(crate) async fn look_for_damage(&mut self, look: &LocalLook) {
        let missing = match look.view.data {
            LocalData::Present { .. } => self.missing_tablespaces(look.view.server.is_some()),
            LocalData::Unusable => Vec::new(),
            LocalData::Empty | LocalData::Rebuilding => {
                // The failures of the old data say nothing about the next copy.
                self.damage.checksum_failures.clear();
                self.checksums_at = None;
                Vec::new()
            }
        };
        let is_standby = look.view.server.as_ref().is_some_and(|server| server.in_recovery);
        if is_standby && missing.iter().any(|space| space.is_replaced) && self.is_managed() {
            tracing::error!(
                node.id = self.id.0,
                "stopping PostgreSQL, it would replay into the wrong directory: {}",
                sentences(&missing).join("; ")
            );
            if let Err(error) = self.stop_before_it_writes().await {
                tracing::warn!("cannot stop PostgreSQL: {}", error.in_full());
            }
        }
        self.damage.missing = sentences(&missing);
        if look.view.server.is_some()
            && let Err(error) = self.look_for_checksum_failures().await
        {
            tracing::debug!("cannot read the number of checksum failures: {error}");
        }
    }

    /// Whether the keeper controls PostgreSQL. In maintenance the operator does.
    fn is_managed(&self) -> bool {
        self.persisted().is_some_and(|persisted| persisted.assignment.goal != NodeGoal::Maintenance)
    }

    async fn look_for_checksum_failures(&mut self) -> Result<(), SessionError> {
        let now = clock::now();
        if self.checksums_at.is_some_and(|at| now.since(at) < CHECKSUM_INTERVAL_MS) {
            return Ok(());
        }
        self.checksums_at = Some(now);
        self.damage.checksum_failures = self.session().await?.checksum_failures().await?;
        Ok(())
    }

    /// Fails if PostgreSQL must not be started with the present tablespaces.
    pub(crate) fn check_tablespaces_to_start(&mut self, standby: bool) -> Result<(), StepError> {
        let missing = self.missing_tablespaces(false);
        if missing.is_empty() || standby && missing.iter().all(|space| !space.is_replaced) {
            return Ok(());
        }
        Err(StepError::NotSo(format!("{}; mount its disk", sentences(&missing).join("; "))))
    }

    /// Checks the tablespaces, and stores those that are present.
    fn missing_tablespaces(&mut self, is_running: bool) -> Vec<MissingTablespace> {
        let path = self.tablespaces_file();
        let before: KnownTablespaces = disk(|| load_json(&path)).unwrap_or_else(|error| {
            tracing::warn!("cannot read the list of known tablespaces: {error}");
            KnownTablespaces::default()
        });
        let mut known = before.clone();
        let missing = disk(|| known.look(&self.instance.data_dir, is_running));
        if known != before {
            match disk(|| save_json(&path, &known, &self.instance.owner)) {
                Ok(()) => drop(self.warnings.remove("tablespaces")),
                Err(error) => drop(self.warnings.insert("tablespaces", error.to_string())),
            }
        }
        missing
    }

    fn tablespaces_file(&self) -> PathBuf {
        self.passfile().with_file_name(FILE)
    }

    /// Fails if the primary lacks a tablespace that a copy or a rewind would take from it: this node may have the
    /// only copy. If an operator requests a new copy, the data here is given up.
    pub(crate) async fn check_source_is_sound(
        &self,
        source: &PostgresSession,
    ) -> Result<(), StepError> {
        let found = source.tablespace_files().await?;
        if let Some(lost) = found.iter().find(|space| !space.is_there) {
            return Err(StepError::NotSo(format!(
                "the primary lacks the files of tablespace {}: mount its disk there",
                lost.location.display()
            )));
        }
        let copy = self.persisted().map_or(0, |persisted| persisted.assignment.orders.copy);
        if self.state.rebuilding || copy > self.state.done.copy {
            return Ok(());
        }
        let name = &self.config.name;
        if let Some(missing) = self.damage.missing.first() {
            return Err(StepError::NotSo(format!(
                "{missing}; mount its disk, or replace the data of this node with `pgtandem reinit {name}`"
            )));
        }
        let known: KnownTablespaces = disk(|| load_json(&self.tablespaces_file()))?;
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

fn sentences(missing: &[MissingTablespace]) -> Vec<String> {
    missing.iter().map(|space| space.text.clone()).collect()
}
