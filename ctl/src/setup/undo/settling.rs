//! Collects the facts by which [`fsm::node::release`] decides whether this host's server may be released.

use super::files;
use crate::config::state_dir;
use crate::failure::CommandFailure;
use crate::setup::applied::content;
use crate::setup::cluster::keeper_report;
use crate::setup::host_files::KEEPER;
use crate::setup::plan::facts::UnitState;
use crate::setup::{refused, services, unusable};
use fsm::node::release::{ConfiguredRole, ReleaseFacts, ReleaseObstacle, check_assignment};
use fsm::node::view::PersistedState;
use postgres::config::ManagedConfig;
use postgres::datadir::DataDir;
use serde::Deserialize;
use shared::report::NodeReport;
use shared::spec::SyncSpec;
use std::path::{Path, PathBuf};

/// The server of this host, and the last report of its keeper.
pub struct SettlingServer<'a> {
    pub dir: &'a DataDir,
    report: Option<Box<NodeReport>>,
}

#[derive(Deserialize)]
struct StateFile {
    persisted: Option<PersistedState>,
}

pub fn state_file(dir: &DataDir) -> PathBuf {
    state_dir(dir.path()).join("keeper.json")
}

/// The monitors refuse the same, unless they are lost.
pub fn check_site(dir: &DataDir) -> Result<(), CommandFailure> {
    let Some(persisted) = persisted(&state_file(dir))? else { return Ok(()) };
    check_assignment(&persisted.assignment)
        .map_err(|why| refused("site_is_active", format!("nothing was changed, since {why}")))
}

impl<'a> SettlingServer<'a> {
    pub fn new(dir: &'a DataDir) -> Self {
        Self { dir, report: None }
    }

    /// Returns an obstacle if the keeper runs and does not answer.
    pub async fn read_report(&mut self, host: &str, port: u16) -> Option<String> {
        self.report = keeper_report(host, port).await;
        let is_silent = self.report.is_none() && services::state(KEEPER) == UnitState::Active;
        is_silent.then(|| format!("it does not answer at port {port}"))
    }

    /// After the end of the keeper, which may have taken another step since its report.
    pub fn check_still_settled(&self, needs_stream: bool) -> Result<(), CommandFailure> {
        let Some(why) = self.obstacle(needs_stream)? else { return Ok(()) };
        Err(refused("busy", format!("the keeper continues, since {why}: try again")))
    }

    pub fn obstacle(&self, needs_stream: bool) -> Result<Option<ReleaseObstacle>, CommandFailure> {
        let Some(managed) = files::managed(self.dir)? else { return Ok(None) };
        let persisted = persisted(&state_file(self.dir))?;
        let facts = ReleaseFacts {
            persisted: persisted.as_ref(),
            report: self.report.as_deref(),
            role: role(self.dir, &managed),
            needs_stream,
        };
        Ok(facts.check().err())
    }
}

fn role(dir: &DataDir, managed: &ManagedConfig) -> ConfiguredRole {
    let setting = |name| managed.setting(name).unwrap_or_default();
    if !dir.join("postmaster.pid").exists() {
        ConfiguredRole::Stopped
    } else if dir.is_standby() && setting("primary_conninfo").is_empty() {
        ConfiguredRole::SealedStandby
    } else if dir.is_standby() {
        ConfiguredRole::Standby
    } else if setting("synchronous_standby_names") == SyncSpec::blocking_setting() {
        ConfiguredRole::BlockedPrimary
    } else {
        ConfiguredRole::Primary
    }
}

fn persisted(path: &Path) -> Result<Option<PersistedState>, CommandFailure> {
    let text = content(path)?;
    if text.is_empty() {
        return Ok(None);
    }
    let file: StateFile = serde_json::from_str(&text)
        .map_err(|error| unusable(format!("cannot use {}: {error}", path.display())))?;
    Ok(file.persisted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_each_release_shows_the_lease_of_its_site() {
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released");
        for (release, has_lease) in [("6a19d26", false), ("8b7536a", true), ("c8672615", false)] {
            let is_refused = ["node1", "node2"].into_iter().any(|node| {
                let path = released.join(release).join(node).join("keeper.json");
                check_assignment(&persisted(&path).unwrap().unwrap().assignment).is_err()
            });
            assert_eq!(is_refused, has_lease, "{release}");
        }
    }

    #[test]
    fn a_standby_without_an_upstream_is_not_released() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path());
        let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).unwrap();
        write("postmaster.pid", "");
        write("standby.signal", "");
        let server = SettlingServer::new(&dir);
        write(postgres::config::FILE, "primary_conninfo = ''");
        assert_eq!(server.obstacle(true).unwrap(), Some(ReleaseObstacle::NoStream));
        write(postgres::config::FILE, "primary_conninfo = 'host=db1'");
        assert_eq!(server.obstacle(true).unwrap(), None);
    }
}
