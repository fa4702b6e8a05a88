//! The keeper's state on disk: the identity of the node, the last accepted assignment, and whether the data directory
//! is incomplete. It is one small JSON file, which is replaced atomically and synced before the keeper acts on its
//! content.
//!
//! Without this file, the keeper is a new node for the monitor, whatever the data directory contains.

pub mod attachment;
pub mod file;
pub mod reserve;
mod stored;

use crate::member::adopted_sync::AdoptedSync;
use attachment::{AttachedMonitor, MonitorAttachment};
use file::{StateError, load_json, save_json};
use fsm::node::continuity::{LastServer, LogLandmark};
use fsm::node::stored_right::StoredRight;
use fsm::node::view::{LogEvent, LogTrust, PersistedState};
use net::fingerprint::fingerprints;
use net::token::TokenText;
use postgres::durable;
use postgres::owner::SystemUser;
use serde::{Deserialize, Serialize};
use shared::api::{NeededTokens, NodeIdentity, RolePasswords};
use shared::goal::{NodeGoal, PendingCommands};
use shared::ids::{NodeId, NodeName};
use shared::report::MonitorRank;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// In the state directory.
const FILE: &str = "keeper.json";
/// The least time between two writes in the background. A busy node has a reason for one at any time.
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(2);

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct KeeperState {
    #[serde(skip_deserializing)]
    pub format: stored::StateFormat,
    /// Assigned by the monitor at the first join.
    pub identity: Option<NodeIdentity>,
    /// The number of keeper processes with this identity. A copy of this file continues the count from the time of
    /// the copy.
    pub starts: u64,
    /// When the node got its present address, see [`shared::api::KeeperProcess::since`].
    pub since: u64,
    /// The last keeper process, and the identifier of the state directory that it had locked.
    pub last_process: Option<(String, String)>,
    /// A random value that marks the data directory as this keeper's (`run/claim.rs`).
    pub claim: String,
    pub passwords: Option<RolePasswords>,
    /// Those before the last rotations, the newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_passwords: Vec<RolePasswords>,
    /// The monitor's URLs according to its last answer.
    pub monitors: Vec<String>,
    /// The rank of the monitors that answered last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monitor_rank: Option<MonitorRank>,
    /// Which of their clients need a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needed_tokens: Option<NeededTokens>,
    /// The certificate (PEM) of the authority by which the monitor is recognized.
    pub authority: Option<String>,
    /// The fingerprints of authorities that were replaced. A token that names one may still be in the configuration.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_authorities: BTreeSet<String>,
    /// The part that `fsm::node` uses.
    pub persisted: Option<PersistedState>,
    /// What was known of the log when the node lost its membership, until it has joined again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_log: Option<LogTrust>,
    /// The last server that a keeper has observed in the data directory.
    pub last_server: LastServer,
    /// A checkpoint record by which the log of this (former) primary can be recognized.
    pub landmark: Option<LogLandmark>,
    /// A copy or a rewind of the data directory has started and is not complete.
    pub rebuilding: bool,
    /// The external WAL directory that was empty before this node used it, so that its content belongs to the node.
    pub wal_dir: Option<PathBuf>,
    /// The method that made the data from a backup, until the standby has streamed.
    pub made_by: Option<String>,
    /// The tablespaces that were empty before this node used them.
    pub tablespaces: BTreeSet<PathBuf>,
    /// The slots of other programs that this node has had as a primary, or has copied from one.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub shared_slots: BTreeSet<String>,
    /// The source of a complete clone, while that is moved into the place of the old data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub installs_clone: Option<NodeId>,
    /// What the next keeper process needs to know of the lease.
    pub right: StoredRight,
    /// The newest of the operator's commands that were carried out.
    pub done: PendingCommands,
    /// The node's data in its last join request.
    pub announced: Option<AnnouncedNode>,
    /// The content of [`crate::state::attachment`] that was last applied.
    pub attached: Option<AttachedMonitor>,
    /// The node was dropped and never starts again with this identity.
    pub dropped: bool,
    /// Set from the adoption of a primary with synchronous standbys until its first spec that has standbys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adopted_sync: Option<AdoptedSync>,
    /// The data are a copy of an outside primary, and have not got the roles of pgtandem yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_roles: bool,
    /// From where the operator's own `archive_command` may not have stored the WAL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unarchived_from: Option<shared::lsn::Lsn>,
    /// The newest segment that the archive of that command lacks, until a backup has begun after it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unarchived_gap: Option<String>,
}

/// Options that are also stored at the monitor, where an operator may change them. The latest change takes
/// precedence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnouncedNode {
    pub name: NodeName,
    /// The address of PostgreSQL.
    pub host: String,
    /// The port of PostgreSQL.
    pub port: u16,
    pub zone: Option<String>,
}

impl KeeperState {
    /// See [`PersistedState::record`].
    pub fn record(&mut self, event: LogEvent) {
        if let Some(persisted) = &mut self.persisted {
            persisted.record(event);
        }
    }

    /// Lets a command on this host read the whole report at `/node`. It reveals nothing of the node's secret.
    pub fn rest_key(&self) -> String {
        let secret = self.identity.as_ref().map_or_default(NodeIdentity::as_token);
        hex::encode(net::token::hash(&format!("rest {secret}")))
    }

    /// The newest first.
    pub fn known_passwords(&self) -> Vec<RolePasswords> {
        self.passwords.iter().chain(&self.former_passwords).cloned().collect()
    }

    pub fn set_passwords(&mut self, present: RolePasswords) {
        self.former_passwords = self.known_passwords();
        self.former_passwords.retain(|former| *former != present);
        self.passwords = Some(present);
    }

    /// Whether a keeper has used the data directory with this state, under its present identity or a former one.
    pub fn has_been_member(&self) -> bool {
        self.identity.is_some() || self.passwords.is_some()
    }

    /// Whether a node that the monitor has dropped was given up in its absence. Otherwise an operator has sent it away.
    pub fn was_given_up(&self) -> bool {
        self.persisted.as_ref().is_none_or(|it| it.assignment.goal != NodeGoal::Dropped)
    }

    /// Makes this the state of a new node with the same directories and monitors. Its log needs a new proof (rule 19).
    pub fn forget_membership(&mut self) {
        let former = std::mem::take(self);
        *self = Self {
            identity: None,
            persisted: None,
            former_log: former.persisted.as_ref().map(|it| it.log).or(former.former_log),
            announced: None,
            since: 0,
            last_server: LastServer::default(),
            landmark: None,
            installs_clone: None,
            right: StoredRight::default(),
            adopted_sync: None,
            done: PendingCommands::default(),
            ..former
        };
    }

    /// Applies a change of the monitor. The URLs and the rank of the former one are discarded.
    pub fn apply_attachment(&mut self, attachment: &MonitorAttachment, given: &[String]) {
        let known = self.attached.as_ref().map(|attached| &attached.to);
        if !attachment.monitors.is_empty() && known != Some(&attachment.monitors) {
            let (to, instead_of) = (attachment.monitors.clone(), given.to_vec());
            self.attached = Some(AttachedMonitor { to, instead_of });
            self.monitors.clear();
            self.monitor_rank = None;
        }
    }

    /// Stores the certificates (PEM) of the authorities, if the monitor has sent them.
    pub fn set_authority(&mut self, sent: Option<String>) {
        if sent.is_none() || sent == self.authority {
            return;
        }
        let names = |certificates: &Option<String>| -> Vec<String> {
            let all = certificates.as_deref().and_then(|pem| fingerprints(pem).ok());
            all.iter().flatten().map(ToString::to_string).collect()
        };
        self.former_authorities.extend(names(&self.authority));
        for present in names(&sent) {
            self.former_authorities.remove(&present);
        }
        self.authority = sent;
    }

    /// Whether a token names another authority than those that this node trusts.
    pub fn has_other_authority_than(&self, token: &str) -> bool {
        let named = TokenText::authority_in(token).ok().flatten();
        let trusted = self.authority.as_deref().and_then(|pem| fingerprints(pem).ok());
        named.zip(trusted).is_some_and(|(named, trusted)| !trusted.contains(&named))
    }

    /// Whether a token names an authority that must not be trusted again.
    pub fn has_replaced_authority_of(&self, token: &str) -> bool {
        let named = TokenText::authority_in(token).ok().flatten();
        named.is_some_and(|named| self.former_authorities.contains(&named.to_string()))
    }
}

/// The state directory, locked for this process.
#[derive(Debug)]
pub struct StateDirectory {
    dir: PathBuf,
    owner: SystemUser,
    /// The last write in the background, and its start.
    background: Mutex<Option<(JoinHandle<()>, Instant)>>,
    _lock: File,
}

impl StateDirectory {
    /// Opens and locks the directory; creates it if it does not exist.
    pub fn open(dir: &Path, owner: SystemUser) -> Result<Self, StateError> {
        durable::create_dir(dir, 0o700, &owner)?;
        let path = dir.join("keeper.lock");
        let io_error = |source| StateError::Read { path: path.clone(), source };
        let open =
            || File::options().create(true).truncate(false).read(true).write(true).open(&path);
        let lock = open().or_else(|error| {
            // An earlier keeper may have run as root.
            if error.kind() != ErrorKind::PermissionDenied || is_locked(dir) {
                return Err(error);
            }
            fs::remove_file(&path)?;
            open()
        });
        let lock = lock.map_err(io_error)?;
        owner.chown(&path).map_err(durable::DurableError::from)?;
        let exclusive = rustix::fs::FlockOperation::NonBlockingLockExclusive;
        if rustix::fs::flock(&lock, exclusive).is_err() {
            return Err(StateError::Locked(dir.to_owned()));
        }
        fs::write(&path, format!("{}\n", std::process::id())).map_err(io_error)?;
        Ok(Self { dir: dir.to_owned(), owner, background: Mutex::default(), _lock: lock })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The owner of the files in the directory.
    pub fn owner(&self) -> &SystemUser {
        &self.owner
    }

    /// The stored state; the default if there is none.
    pub fn load(&self) -> Result<KeeperState, StateError> {
        load(&self.dir)
    }

    /// Writes the state and syncs it. Blocks on the disk.
    pub fn save(&self, state: &KeeperState) -> Result<(), StateError> {
        self.await_background();
        let save = || save_json(&self.dir.join(FILE), state, &self.owner);
        save().or_else(|error| if reserve::release(&self.dir) { save() } else { Err(error) })
    }

    /// Whether the last write in the background has ended, and is long enough ago.
    pub fn may_save_in_background(&self) -> bool {
        let last = self.background();
        last.as_ref()
            .is_none_or(|(write, at)| write.is_finished() && at.elapsed() > BACKGROUND_INTERVAL)
    }

    /// For a change that no action has to wait for. If the write fails, the next one stores that change too.
    pub fn save_in_background(&self, state: KeeperState) {
        self.await_background();
        let (path, owner) = (self.dir.join(FILE), self.owner.clone());
        let write = thread::Builder::new().spawn(move || {
            if let Err(error) = save_json(&path, &state, &owner) {
                tracing::debug!("{error}");
            }
        });
        *self.background() = write.ok().map(|write| (write, Instant::now()));
    }

    /// An older state must not replace a newer one.
    fn await_background(&self) {
        if let Some((write, _)) = self.background().take() {
            drop(write.join());
        }
    }

    fn background(&self) -> MutexGuard<'_, Option<(JoinHandle<()>, Instant)>> {
        self.background.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for StateDirectory {
    /// The next keeper may write as soon as the lock is free.
    fn drop(&mut self) {
        self.await_background();
    }
}

/// Whether a keeper is running with this state directory. Changes nothing, and accepts a missing directory.
pub fn is_locked(dir: &Path) -> bool {
    let shared = rustix::fs::FlockOperation::NonBlockingLockShared;
    File::open(dir.join("keeper.lock")).is_ok_and(|lock| rustix::fs::flock(&lock, shared).is_err())
}

/// Reads the state without locking the directory.
pub fn load(dir: &Path) -> Result<KeeperState, StateError> {
    load_json(&dir.join(FILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_states_are_rejected_or_round_trip() {
        damage::check_json::<KeeperState>(FILE);
    }

    #[test]
    fn a_token_does_not_bring_back_a_replaced_authority() {
        let [old, new] =
            [(); 2].map(|()| net::authority::StoredAuthority::create().unwrap().certificate);
        let token = |pem: &str| format!("pgt1.{}.id.secret", fingerprints(pem).unwrap()[0]);
        let mut state = KeeperState::default();
        for sent in [Some(old.clone()), Some(format!("{new}{old}")), None] {
            state.set_authority(sent);
            assert!(!state.has_replaced_authority_of(&token(&old)));
        }
        state.set_authority(Some(new.clone()));
        assert!(state.has_replaced_authority_of(&token(&old)));
        assert!(!state.has_replaced_authority_of(&token(&new)));
    }

    #[test]
    fn a_failed_write_names_its_cause() {
        let dir = tempfile::tempdir().unwrap();
        let error =
            save_json(&dir.path().join("gone/file"), &0, &SystemUser::current()).unwrap_err();
        assert!(error.to_string().contains("No such file"), "{error}");
    }

    #[test]
    fn former_passwords_are_kept_once_each() {
        let set = |number: u8| {
            let text = number.to_string();
            RolePasswords { replicator: text.clone(), monitor: text.clone(), keeper: text }
        };
        let mut state = KeeperState::default();
        for number in [1, 1, 2, 3, 4, 5, 6, 4, 4] {
            state.set_passwords(set(number));
        }
        assert_eq!(state.known_passwords(), [4, 6, 5, 3, 2, 1].map(set));
    }
}
