//! This node as a member of its group: its options, its stored state with the assignment, and its credentials.

pub mod adopted_sync;
mod history;
mod passwords;

use crate::certificate::{self, CertificateWatch, NodeCertificate};
use crate::disk::disk;
use crate::error::StepError;
use crate::notices::NodeNotices;
use crate::options::config::KeeperConfig;
use crate::roles::{KnownPasswords, REPLICATOR};
use crate::state::file::StateError;
use crate::state::{KeeperState, StateDirectory};
use fsm::node::view::PersistedState;
use fsm::replaceable::Replaceability;
use postgres::conninfo::{CopySource, VerifiedSource};
use postgres::durable::WriteResult;
use postgres::session::SessionTarget;
use shared::goal::{Assignment, GroupMember, NodeGoal};
use shared::ids::NodeId;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug)]
pub struct LocalMember {
    id: NodeId,
    /// The options at the start of the keeper.
    config: KeeperConfig,
    /// The state on disk, which survives a crash.
    state: KeeperState,
    store: StateDirectory,
    passwords: passwords::PasswordWatch,
    certificate: CertificateWatch,
    notices: NodeNotices,
}

impl LocalMember {
    pub fn new(
        id: NodeId,
        config: KeeperConfig,
        store: StateDirectory,
        state: KeeperState,
        certificate: CertificateWatch,
    ) -> Self {
        let passwords = passwords::PasswordWatch::new(passwords::logins(&state, &config));
        Self { id, config, state, store, passwords, certificate, notices: NodeNotices::default() }
    }

    pub fn id(&self) -> NodeId {
        self.id
    }

    pub fn config(&self) -> &KeeperConfig {
        &self.config
    }

    pub fn state(&self) -> &KeeperState {
        &self.state
    }

    pub fn notices(&self) -> &NodeNotices {
        &self.notices
    }

    pub fn goal(&self) -> Option<&NodeGoal> {
        self.persisted().map(|persisted| &persisted.assignment.goal)
    }

    pub fn certificate(&self) -> Option<Arc<NodeCertificate>> {
        self.certificate.borrow().clone()
    }

    pub fn watch_certificate(&self) -> CertificateWatch {
        self.certificate.clone()
    }

    pub fn watch_passwords(&self) -> KnownPasswords {
        self.passwords.subscribe()
    }

    /// Changes the stored state and syncs it to disk.
    pub fn persist(&mut self, change: impl FnOnce(&mut KeeperState)) -> Result<(), StateError> {
        let mut next = self.state.clone();
        change(&mut next);
        if next != self.state {
            disk(|| self.store.save(&next))?;
            self.state = next;
        }
        Ok(())
    }

    /// The part of the stored state that `fsm::node` uses.
    pub fn persisted(&self) -> Option<&PersistedState> {
        self.state.persisted.as_ref()
    }

    pub fn assignment(&self) -> Result<&Assignment, StepError> {
        self.persisted()
            .map(|persisted| &persisted.assignment)
            .ok_or(StepError::NotYet("an assignment"))
    }

    /// Whether this node is the promoted primary of its epoch.
    pub fn is_primary(&self) -> bool {
        self.persisted().is_some_and(PersistedState::is_primary)
    }

    /// Whether an election may replace a primary on this node within `max-data-loss`.
    pub fn may_lose_commits(&self) -> bool {
        self.assignment().is_ok_and(|assignment| {
            Replaceability::of_assignment(assignment, None).after_lease.is_some()
        })
    }

    /// Whether this primary has to stop so that another node can take over.
    pub fn drains(&self) -> bool {
        self.persisted().is_some_and(|it| it.assignment.goal == NodeGoal::Seal { drain: true })
    }

    pub fn follows_standby(&self) -> Result<bool, StepError> {
        let goal = &self.assignment()?.goal;
        Ok(matches!(goal, NodeGoal::Follow { upstream } if upstream.is_standby()))
    }

    /// Whether this node replays the archive of another cluster.
    pub fn follows_archive(&self) -> bool {
        let goal = self.goal();
        matches!(goal, Some(NodeGoal::FollowArchive { .. }))
    }

    pub fn follows_outside(&self) -> bool {
        self.assignment().is_ok_and(Assignment::follows_outside)
    }

    /// Whether the group has no data yet, so that nothing depends on this node.
    pub fn is_restoring_origin(&self) -> bool {
        let is_new =
            self.persisted().is_some_and(|known| known.assignment.system_identifier.is_none());
        self.config.origin.is_some() && self.state.rebuilding && is_new
    }

    /// The password file for PostgreSQL's client programs.
    pub fn passfile(&self) -> PathBuf {
        self.store.dir().join("pgpass")
    }

    /// Writes the password for PostgreSQL's client programs. Blocks on the disk.
    pub fn write_passfile(&self) -> Result<WriteResult, StepError> {
        let Some(passwords) = &self.state.passwords else { return Ok(WriteResult::Unchanged) };
        let behind = self.passwords.behind().into_iter().filter_map(|(id, password)| {
            Some((self.source(self.persisted()?.assignment.member(id)?), password))
        });
        let (login, behind) = ((REPLICATOR, &*passwords.replicator), behind.collect::<Vec<_>>());
        Ok(postgres::conninfo::write_passfile(
            &self.passfile(),
            login,
            &behind,
            self.store.owner(),
        )?)
    }

    /// The connection of the replicator role to a member.
    pub fn source(&self, member: &GroupMember) -> CopySource {
        let certificate = if member.certified.postgres { self.certificate() } else { None };
        CopySource {
            verified: certificate.map(|certificate| VerifiedSource {
                name: certificate.name_of(member.id),
                authorities: certificate.authorities_file(),
            }),
            host: member.host.clone(),
            addresses: program::names::known(&member.host),
            port: member.port,
            user: REPLICATOR.to_owned(),
            passfile: Some(self.passfile()),
        }
    }

    /// A connection to a member with the replicator role.
    pub fn replicator_at(&self, member: &GroupMember) -> SessionTarget {
        let certificate = self.certificate();
        certificate::replicator_at(member, &self.state.known_passwords(), certificate.as_deref())
    }
}
