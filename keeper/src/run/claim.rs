//! The claim on the data directory: a file in it that names the keeper that uses it. Two hosts may mount the same
//! directory from a network share, and PostgreSQL detects a second server only on its own host.
//!
//! A keeper that finds the claim of another one replaces it and waits. If the other keeper uses the directory, it
//! detects that and writes its claim again. In a copied directory, no keeper does so. So nothing depends on file
//! locks, on the network or on clocks, and a keeper that finds its own claim does not wait.
//!
//! Not here: two keepers with the same identity, which the monitor tells apart.

use crate::failure::KeeperFailure;
use crate::options::config::KeeperConfig;
use crate::state::KeeperState;
use postgres::datadir::DataDir;
use postgres::durable::{self, DurableError};
use postgres::instance::ServerInstance;
use postgres::owner::SystemUser;
use postgres::postmaster::Postmaster;
use serde::{Deserialize, Serialize};
use shared::api::ApiError;
use shared::ids::NodeName;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// In the data directory, so copies of the directory contain it too.
const FILE: &str = "pgtandem.claim";
/// How often the owner reads its claim, a small file. No event reports a write from another host.
const POLL: Duration = Duration::from_secs(2);
/// How long the owner has to restore its claim: two checks, and the delay of a busy host.
const OBJECTION: Duration = Duration::from_secs(5);
/// How often a waiting keeper checks whether its claim was replaced.
const WAIT: Duration = Duration::from_millis(250);
/// After this many foreign claims in a row, two keepers are using the directory.
const CONTESTED: u32 = 3;

/// The content of the claim file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClaimFile {
    /// The keeper, see [`KeeperState::claim`].
    by: String,
    /// The boot ID of the host.
    boot: String,
    name: NodeName,
    host: String,
    port: u16,
}

impl ClaimFile {
    fn of(config: &KeeperConfig, state: &KeeperState) -> Self {
        Self {
            by: state.claim.clone(),
            boot: crate::clock::boot_id(),
            name: config.name.clone(),
            host: config.host.clone(),
            port: config.port,
        }
    }

    /// Whether the same keeper wrote the other claim: since the last boot of this host, or at the same address.
    /// The name alone is not enough, since two hosts may also share the state directory.
    fn is_of_same_keeper(&self, other: &Self) -> bool {
        let is_same_place = (&self.host, self.port) == (&other.host, other.port);
        self.by == other.by && (self.boot == other.boot || is_same_place)
    }
}

#[derive(Clone, Debug)]
struct ClaimedDirectory {
    data_dir: DataDir,
    owner: SystemUser,
    claim: ClaimFile,
}

/// A claim of a keeper that the monitor may still reject. When it is dropped, the directory is left as it was found.
#[derive(Debug)]
pub(super) struct UnconfirmedClaim {
    claimed: ClaimedDirectory,
    before: FormerFile,
}

/// The claim file before this keeper wrote it. A rejected node must leave nothing in the directory.
#[derive(Debug)]
enum FormerFile {
    /// The file was not written, or it stays.
    Kept,
    Missing,
    Content(Vec<u8>),
}

impl UnconfirmedClaim {
    /// Defends the claim as long as the keeper runs.
    pub(super) fn keep(
        mut self,
        server: watch::Receiver<Option<Postmaster>>,
    ) -> impl Future<Output = ()> + Send + use<> {
        self.before = FormerFile::Kept;
        self.claimed.clone().keep(server)
    }
}

impl Drop for UnconfirmedClaim {
    fn drop(&mut self) {
        if self.claimed.read().as_ref() != Some(&self.claimed.claim) {
            return;
        }
        let path = self.claimed.data_dir.join(FILE);
        let left = match &self.before {
            FormerFile::Kept => return,
            FormerFile::Missing => std::fs::remove_file(&path).is_ok(),
            FormerFile::Content(content) => {
                durable::write(&path, content, 0o600, &self.claimed.owner).map(drop).is_ok()
            }
        };
        if !left {
            tracing::debug!("{} stays", path.display());
        }
    }
}

/// Claims the data directory for this keeper. Fails if another keeper uses it.
pub(super) async fn take(
    config: &KeeperConfig,
    instance: &ServerInstance,
    state: &KeeperState,
    running: bool,
) -> Result<UnconfirmedClaim, ApiError> {
    let (data_dir, owner) = (instance.data_dir.clone(), instance.owner.clone());
    let claimed = ClaimedDirectory { data_dir, owner, claim: ClaimFile::of(config, state) };
    let mut taken = UnconfirmedClaim { claimed: claimed.clone(), before: FormerFile::Kept };
    let found = claimed.read();
    let is_cluster = has_cluster(&claimed.data_dir);
    if !is_cluster || found.as_ref() == Some(&claimed.claim) {
        return Ok(taken);
    }
    let content = std::fs::read(claimed.data_dir.join(FILE)).ok();
    taken.before = content.map_or(FormerFile::Missing, FormerFile::Content);
    // An unwritable disk is reported after the node has started.
    if let Err(error) = claimed.write() {
        tracing::warn!("cannot claim the data directory: {error}");
        return Ok(taken);
    }
    let user = match found {
        Some(found) if claimed.claim.is_of_same_keeper(&found) => return Ok(taken),
        Some(found) => format!("{} at {}:{}", found.name, found.host, found.port),
        // The server has crashed here, or runs on another host whose keeper has not claimed the directory yet.
        None if claimed.names_server() && !running => "a server that was not shut down".to_owned(),
        None => return Ok(taken),
    };
    tracing::info!(
        "{} was last used by {user}; waiting {} s in case its keeper still runs",
        config.pgdata.display(),
        OBJECTION.as_secs()
    );
    let deadline = Instant::now() + OBJECTION;
    while Instant::now() < deadline {
        sleep(WAIT).await;
        if let Some(owner) = claimed.read().filter(|now| *now != claimed.claim) {
            return Err(in_use(config, &owner));
        }
    }
    Ok(taken)
}

fn has_cluster(data_dir: &DataDir) -> bool {
    data_dir.join("PG_VERSION").exists()
}

fn in_use(config: &KeeperConfig, owner: &ClaimFile) -> ApiError {
    let message = format!(
        "{} is in use by the keeper of {} at {}:{}: two servers in one data directory destroy it; give this node a --pgdata of its own",
        config.pgdata.display(),
        owner.name,
        owner.host,
        owner.port
    );
    KeeperFailure::DataDirectoryInUse.error(message)
}

impl ClaimedDirectory {
    fn read(&self) -> Option<ClaimFile> {
        serde_json::from_slice(&std::fs::read(self.data_dir.join(FILE)).ok()?).ok()
    }

    fn names_server(&self) -> bool {
        self.data_dir.join("postmaster.pid").exists()
    }

    fn write(&self) -> Result<(), DurableError> {
        let text = serde_json::to_vec(&self.claim).unwrap_or_default();
        durable::write(&self.data_dir.join(FILE), &text, 0o600, &self.owner).map(drop)
    }

    /// Replaces the claims of other keepers as long as this one runs. A copy of the primary's data contains the
    /// primary's claim, which is replaced in the same way.
    async fn keep(self, mut server: watch::Receiver<Option<Postmaster>>) {
        let (mut missing, mut foreign) = (false, 0);
        loop {
            tokio::select! {
                () = sleep(POLL) => {}
                // A directory in which a server starts is complete. Without the claim, the next keeper would wait.
                Ok(()) = server.changed() => {
                    if server.borrow().is_none() {
                        continue;
                    }
                    // Each new copy brings the claim of its source.
                    (missing, foreign) = (true, 0);
                }
            }
            let claimed = self.clone();
            let observed_at = tokio::task::spawn_blocking(move || claimed.observe(missing)).await;
            let Ok(found) = observed_at else { return };
            missing = found == FoundClaim::Missing;
            foreign = if found == FoundClaim::Foreign { foreign + 1 } else { 0 };
            if foreign == CONTESTED {
                tracing::error!(
                    "another keeper repeatedly claims {}: stop one of the two immediately",
                    self.data_dir.path().display()
                );
            }
        }
    }

    /// Does not write into a directory that is being filled or removed: a missing claim is written only if it was
    /// also missing at the last check.
    fn observe(&self, was_missing: bool) -> FoundClaim {
        let found = match self.read() {
            Some(found) if found == self.claim => return FoundClaim::Own,
            Some(_) if has_cluster(&self.data_dir) => FoundClaim::Foreign,
            // A copy may have brought the claim of its source so far.
            Some(_) | None => FoundClaim::Missing,
        };
        let is_due = found == FoundClaim::Foreign || was_missing;
        if is_due
            && has_cluster(&self.data_dir)
            && let Err(error) = self.write()
        {
            tracing::debug!("cannot claim the data directory: {error}");
        }
        found
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FoundClaim {
    Own,
    Foreign,
    Missing,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(by: &str, boot: &str, host: &str) -> ClaimFile {
        let name = "node1".parse().unwrap();
        ClaimFile {
            by: by.to_owned(),
            boot: boot.to_owned(),
            name,
            host: host.to_owned(),
            port: 5432,
        }
    }

    #[test]
    fn damaged_claims_are_ignored_or_round_trip() {
        damage::check_json::<ClaimFile>(FILE);
    }

    #[test]
    fn a_keeper_recognizes_its_own_claim() {
        let own = claim("a", "1", "host1");
        assert!(own.is_of_same_keeper(&claim("a", "2", "host1")), "the host was booted");
        assert!(own.is_of_same_keeper(&claim("a", "1", "host2")), "the node got another address");
        assert!(!own.is_of_same_keeper(&claim("b", "1", "host1")));
        assert!(!own.is_of_same_keeper(&claim("a", "2", "host2")), "the state is shared as well");
    }

    #[test]
    fn the_owner_restores_its_claim_but_not_during_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let of = |claim| ClaimedDirectory {
            data_dir: DataDir::new(dir.path()),
            owner: SystemUser::current(),
            claim,
        };
        let (owner, other) = (of(claim("a", "1", "host1")), of(claim("b", "2", "host2")));
        assert_eq!(owner.observe(true), FoundClaim::Missing);
        assert_eq!(owner.read(), None, "initdb needs an empty directory");
        other.write().unwrap();
        assert_eq!(owner.observe(true), FoundClaim::Missing, "a long copy is no other keeper");
        std::fs::remove_file(dir.path().join(FILE)).unwrap();
        std::fs::write(dir.path().join("PG_VERSION"), "15\n").unwrap();
        assert_eq!((owner.observe(false), owner.read()), (FoundClaim::Missing, None));
        assert_eq!(
            (owner.observe(true), owner.observe(true)),
            (FoundClaim::Missing, FoundClaim::Own)
        );
        other.write().unwrap();
        assert_eq!(owner.observe(false), FoundClaim::Foreign);
        assert_eq!(other.read(), Some(owner.claim));
    }
}
