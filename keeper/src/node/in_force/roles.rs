//! The roles of pgtandem. The primary's keeper restores them, and the standbys replicate that.

use crate::clock;
use crate::node::{LocalNode, managed, superuser};
use fsm::Millis;
use postgres::scram;
use postgres::session::SessionError;
use shared::api::RolePasswords;
use shared::goal::NodeGoal;
use shared::report::ReadyCondition;
use std::collections::BTreeSet;
use tokio::task::JoinHandle;

/// No event reports a change of a role.
const CHECK_MS: u64 = 10_000;
/// The same while the keeper cannot log in.
const RETRY_MS: u64 = 2000;

pub(super) const LOGIN: &str = "login";
const REPAIR: &str = "roles";

#[derive(Debug, Default)]
pub(super) struct RoleWatch {
    checked_at: Option<Millis>,
    /// The verifiers that match, since a comparison takes milliseconds.
    verified: BTreeSet<String>,
    /// Why the server rejects the keeper.
    rejection: Option<String>,
    /// A repair as the cluster's own superuser, and its cause.
    repair: Option<(String, JoinHandle<Result<(), String>>)>,
}

impl RoleWatch {
    pub(super) fn forget(&mut self) {
        (self.checked_at, self.rejection) = (None, None);
    }
}

impl LocalNode {
    /// Notes the result of a query of the keeper.
    pub(in crate::node) fn note_login(&mut self, error: Option<&SessionError>) {
        let rejection = error.filter(|error| error.is_rejection()).map(ToString::to_string);
        // Before the adoption, the roles do not exist.
        let rejection = rejection.filter(|_| self.hba.is_some());
        let failed = rejection.as_ref().map(|why| {
            ReadyCondition::Roles.fails(format!(
                "PostgreSQL runs and rejects its keeper: {why}; the keeper of the primary restores the role {} if pg_hba.conf admits the superuser over the socket",
                managed::KEEPER
            ))
        });
        self.in_force.found(LOGIN, failed);
        self.in_force.roles.rejection = rejection;
    }

    pub(super) async fn keep_roles(&mut self, is_answering: bool, is_requested: bool) {
        self.end_repair().await;
        let goal = self.persisted().map(|known| &known.assignment.goal);
        let is_primary = matches!(goal, Some(NodeGoal::Primary { .. }));
        let Some(passwords) = self.state.passwords.clone().filter(|_| is_primary) else {
            return self.in_force.found(REPAIR, None);
        };
        let (now, roles) = (clock::now(), &mut self.in_force.roles);
        let pause = if roles.rejection.is_some() { RETRY_MS } else { CHECK_MS };
        let is_due = is_requested || roles.checked_at.is_none_or(|at| now.since(at) >= pause);
        if !is_due || roles.repair.is_some() {
            return;
        }
        roles.checked_at = Some(now);
        if let Some(why) = roles.rejection.clone() {
            return self.begin_repair(why, &passwords);
        }
        if !is_answering || !self.is_primary() {
            return;
        }
        match self.restore_roles(&passwords).await {
            Ok(()) => self.in_force.found(REPAIR, None),
            Err(error) if error.code().is_some() => {
                self.begin_repair(error.to_string(), &passwords);
            }
            Err(error) => tracing::debug!("cannot check the roles: {error}"),
        }
    }

    /// Uses the open session, which outlasts a new password or `NOLOGIN` of its role.
    async fn restore_roles(&mut self, passwords: &RolePasswords) -> Result<(), SessionError> {
        let (mut faults, mut is_rotated) = (Vec::new(), false);
        for (needs, password) in managed::role_list(passwords) {
            let fault = match self.session().await?.role(&needs).await? {
                None => Some("it was dropped".to_owned()),
                Some(role) if self.has_password(role.verifier.as_deref(), password) => role.fault,
                Some(role) if self.is_former_password(role.verifier.as_deref()) => {
                    is_rotated = true;
                    role.fault
                }
                Some(_) => Some("it had another password".to_owned()),
            };
            faults.extend(fault.map(|fault| format!("{} ({fault})", needs.name)));
        }
        if is_rotated || !faults.is_empty() {
            self.session().await?.execute(&managed::roles(passwords)).await?;
            self.in_force.roles.verified.clear();
        }
        if is_rotated {
            self.in_force
                .repaired("the keeper has given the roles of pgtandem their new passwords");
        }
        if !faults.is_empty() {
            self.in_force.repaired(format!(
                "the keeper has restored {}: exempt the roles of pgtandem from scripts that change roles",
                faults.join(", ")
            ));
        }
        Ok(())
    }

    fn is_former_password(&self, verifier: Option<&str>) -> bool {
        let mut former = self.state.former_passwords.iter().flat_map(managed::role_list);
        verifier.is_some_and(|it| former.any(|(_, password)| scram::matches(it, password)))
    }

    fn has_password(&mut self, verifier: Option<&str>, password: &str) -> bool {
        let Some(verifier) = verifier else { return false };
        let verified = &mut self.in_force.roles.verified;
        let key = format!("{password} {verifier}");
        verified.contains(&key) || scram::matches(verifier, password) && verified.insert(key)
    }

    /// It runs beside the looks, since it may wait for a lock.
    fn begin_repair(&mut self, why: String, passwords: &RolePasswords) {
        let Some(server) = self.running() else { return };
        let (name, sql) = (self.config.superuser.clone(), managed::roles(passwords));
        let task = async move { superuser::make_roles(server.instance(), &name, &sql).await };
        self.in_force.roles.repair = Some((why, tokio::spawn(task)));
    }

    async fn end_repair(&mut self) {
        let repair = self.in_force.roles.repair.take_if(|(_, task)| task.is_finished());
        let Some((why, task)) = repair else { return };
        match task.await.unwrap_or_else(|error| Err(error.to_string())) {
            // If the cause is another, the rejection stays and is reported.
            Ok(()) if self.in_force.roles.rejection.is_some() => {}
            Ok(()) => {
                self.in_force.found(REPAIR, None);
                self.in_force.repaired(format!(
                    "the keeper has restored the roles of pgtandem; the fault was: {why}"
                ));
            }
            Err(error) => {
                let text = format!(
                    "the keeper cannot restore the roles of pgtandem as {0}: {error}; admit {0} over the socket with `local all {0} peer` in pg_hba.conf",
                    self.config.superuser
                );
                self.in_force.found(REPAIR, [ReadyCondition::Roles.fails(text)]);
            }
        }
    }
}
