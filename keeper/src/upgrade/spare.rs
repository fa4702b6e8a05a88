//! While a node is kept, each node needs the old programs for a rollback, and the kept one also the new ones. Nothing
//! runs them for days, so somebody may remove them.

use super::programs_of;
use crate::disk::disk;
use crate::member::LocalMember;
use postgres::programs::{PostgresProgram, ProgramDirectory};
use shared::upgrade::UpgradeStage;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const WARNING: &str = "kept";

/// Each search runs `postgres --version`.
const SEARCH_AGAIN: Duration = Duration::from_secs(2);

/// The programs of each major version, or how to install them.
#[derive(Debug, Default)]
pub(super) struct SparePrograms(BTreeMap<u32, Result<ProgramDirectory, (String, Instant)>>);

impl SparePrograms {
    /// The major versions that were not found.
    pub(super) fn lacks(&self) -> Vec<u32> {
        self.0.iter().filter(|(_, found)| found.is_err()).map(|(major, _)| *major).collect()
    }

    pub(super) fn update(&mut self, local: &LocalMember) {
        let upgrade =
            local.persisted().and_then(|it| it.assignment.versions.at(UpgradeStage::Decided));
        let needed = match upgrade.and_then(|it| Some((it, it.kept?))) {
            Some((upgrade, kept)) if kept == local.id() => vec![upgrade.from, upgrade.options.to],
            Some((upgrade, _)) => vec![upgrade.from],
            None => Vec::new(),
        };
        self.0.retain(|major, found| {
            needed.contains(major)
                && match found {
                    Ok(programs) => disk(|| programs.path(PostgresProgram::Postgres).exists()),
                    Err((_, at)) => at.elapsed() < SEARCH_AGAIN,
                }
        });
        for major in needed {
            self.0.entry(major).or_insert_with(|| {
                disk(|| programs_of(major, local.config().bin_dir.as_deref()))
                    .map_err(|error| (error.in_full(), Instant::now()))
            });
        }
        match self.0.values().find_map(|found| found.as_ref().err()) {
            Some((why, _)) => local
                .notices()
                .warn(WARNING, format!("{why}; it needs that until the upgrade is finished")),
            None => local.notices().clear(WARNING),
        }
    }
}
