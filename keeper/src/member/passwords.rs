//! The passwords of pgtandem's roles. A role has one password, and a standby gets a new one only when it replays that
//! change. So the keeper also keeps the former ones, and uses the newest that a server accepts.

use super::LocalMember;
use crate::clock;
use crate::disk::disk;
use crate::limits::SQL_LIMIT;
use crate::options::config::KeeperConfig;
use crate::roles::{self, KnownLogins, KnownPasswords};
use crate::state::KeeperState;
use crate::state::file::StateError;
use fsm::Millis;
use futures::future::join_all;
use postgres::scram;
use postgres::session::PostgresSession;
use program::tasks::{OwnedTask, spawn_owned};
use shared::api::RolePasswords;
use shared::goal::GroupMember;
use shared::ids::NodeId;
use shared::report::HeldPasswords;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// So many former sets stay once all servers have the present one, for a standby that is made from a backup.
const MOST_FORMER: usize = 4;
/// The interval of the checks while a server may lack the present passwords.
const CHECK_MS: u64 = 1000;

/// Which passwords the servers have.
#[derive(Debug)]
pub struct PasswordWatch {
    known: watch::Sender<KnownLogins>,
    /// The own server has the present ones.
    is_current: bool,
    /// The position in `known` of the set that each member has accepted.
    accepted: BTreeMap<NodeId, usize>,
    logins: Option<OwnedTask<Vec<(NodeId, usize)>>>,
    checked_at: Option<Millis>,
}

impl PasswordWatch {
    pub(super) fn new(logins: KnownLogins) -> Self {
        Self {
            known: watch::Sender::new(logins),
            is_current: false,
            accepted: BTreeMap::new(),
            logins: None,
            checked_at: None,
        }
    }

    pub fn subscribe(&self) -> KnownPasswords {
        self.known.subscribe()
    }

    /// The members that do not accept the present password of the replicator yet, with the one that they accept.
    pub fn behind(&self) -> Vec<(NodeId, String)> {
        let known = self.known.borrow();
        let behind = self.accepted.iter().filter(|(_, position)| **position > 0);
        behind
            .filter_map(|(id, at)| Some((*id, known.passwords.get(*at)?.replicator.clone())))
            .collect()
    }
}

pub(super) fn logins(state: &KeeperState, config: &KeeperConfig) -> KnownLogins {
    let stand_in = state.lacks_roles.then(|| config.superuser.clone());
    KnownLogins { passwords: state.known_passwords(), stand_in }
}

impl LocalMember {
    /// Stores the passwords that the monitor has sent. Returns whether they are new.
    pub fn set_passwords(&mut self, sent: &RolePasswords) -> bool {
        if self.state.passwords.as_ref() == Some(sent) {
            return false;
        }
        if let Err(error) = self.persist(|state| state.set_passwords(sent.clone())) {
            tracing::error!("cannot store the new passwords of the roles: {error}");
            return false;
        }
        tracing::info!("the monitor has sent new passwords of the roles");
        let known = self.passwords.known.clone();
        known.send_replace(logins(&self.state, &self.config));
        self.passwords = PasswordWatch { known, ..PasswordWatch::new(KnownLogins::default()) };
        self.store_passfile();
        true
    }

    pub fn set_lacks_roles(&mut self, lacks: bool) -> Result<(), StateError> {
        self.persist(|state| state.lacks_roles = lacks)?;
        self.passwords.known.send_replace(logins(&self.state, &self.config));
        Ok(())
    }

    pub fn held_passwords(&self) -> Option<HeldPasswords> {
        let is_pending = !self.state.former_passwords.is_empty() && !self.passwords.is_current;
        Some(HeldPasswords { tag: self.state.passwords.as_ref()?.tag(), is_pending })
    }

    /// Finds out which servers have the present passwords, until all have.
    pub async fn follow_passwords(&mut self, session: Option<&PostgresSession>) {
        if self.state.former_passwords.is_empty() {
            return;
        }
        if let Some(logins) = self.passwords.logins.take_if(|logins| logins.is_finished()) {
            self.passwords.accepted.extend(logins.await.unwrap_or_default());
            self.store_passfile();
        }
        let now = clock::now();
        if self.passwords.checked_at.is_some_and(|at| now.since(at) < CHECK_MS) {
            return;
        }
        self.passwords.checked_at = Some(now);
        if let Some(session) = session
            && !self.passwords.is_current
        {
            self.passwords.is_current = self.has_present_password(session).await.unwrap_or(false);
        }
        if self.passwords.logins.is_none() {
            self.passwords.logins = self.begin_logins();
        }
        if self.passwords.is_current
            && self.passwords.logins.is_none()
            && self.state.former_passwords.len() > MOST_FORMER
            && let Err(error) = self.persist(|state| state.former_passwords.truncate(MOST_FORMER))
        {
            tracing::warn!("{error}");
        }
    }

    /// All roles change in one transaction.
    async fn has_present_password(&self, session: &PostgresSession) -> Option<bool> {
        let present = self.state.passwords.clone()?;
        let [(needs, password), ..] = roles::role_list(&present);
        let role = session.role(&needs).await.ok()??;
        Some(scram::matches(&role.verifier?, password))
    }

    fn begin_logins(&self) -> Option<OwnedTask<Vec<(NodeId, usize)>>> {
        let is_open = |member: &&GroupMember| {
            member.id != self.id && self.passwords.accepted.get(&member.id) != Some(&0)
        };
        let members = self.persisted()?.assignment.members.iter().filter(is_open);
        let logins = members.map(|member| {
            let (id, target) = (member.id, self.replicator_at(member));
            async move {
                let session = PostgresSession::connect(&target, SQL_LIMIT).await.ok()?;
                Some((id, session.accepted_password()))
            }
        });
        let logins: Vec<_> = logins.collect();
        if logins.is_empty() {
            return None;
        }
        Some(spawn_owned(async { join_all(logins).await.into_iter().flatten().collect() }))
    }

    /// The check of the files repeats a write that fails.
    fn store_passfile(&self) {
        if let Err(error) = disk(|| self.write_passfile()) {
            tracing::warn!("{}", error.in_full());
        }
    }
}
