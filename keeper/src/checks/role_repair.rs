//! The roles of pgtandem. The primary's keeper restores them, and the standbys replicate that.

use crate::clock;
use crate::member::LocalMember;
use crate::roles;
use crate::roles::superuser::{self, SuperuserError};
use crate::scope::{ScopedValue, ValidityScope};
use crate::server::LocalServer;
use fsm::Millis;
use postgres::scram;
use postgres::session::SessionError;
use program::tasks::spawn_to_end;
use shared::api::RolePasswords;
use shared::goal::NodeGoal;
use shared::report::ReadyCondition;
use std::collections::BTreeSet;
use tokio::task::JoinHandle;

/// No event reports a change of a role.
const CHECK_MS: u64 = 10_000;
/// The same while the keeper cannot log in.
const RETRY_MS: u64 = 2000;

const LOGIN: &str = "login";
const REPAIR: &str = "roles";
const FUNCTION: &str = "stop function";

#[derive(Debug)]
pub(super) struct RoleWatch {
    checked_at: ScopedValue<Option<Millis>>,
    /// The verifiers that match, since a comparison takes milliseconds.
    verified: BTreeSet<String>,
    /// Why the server rejects the keeper.
    rejection: ScopedValue<Option<String>>,
    /// A repair as the cluster's own superuser, and its cause.
    repair: Option<(String, JoinHandle<Result<(), SuperuserError>>)>,
}

impl RoleWatch {
    pub(super) fn new(run: &ValidityScope) -> Self {
        Self {
            checked_at: run.value(),
            verified: BTreeSet::new(),
            rejection: run.value(),
            repair: None,
        }
    }

    pub(super) fn forget(&mut self) {
        (*self.checked_at, *self.rejection) = (None, None);
    }

    pub(super) async fn repair_roles(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        is_answering: bool,
        is_requested: bool,
    ) {
        self.end_repair(local).await;
        let goal = local.goal();
        let is_primary = matches!(goal, Some(NodeGoal::Primary { .. }));
        let passwords = if is_primary { local.state().passwords.clone() } else { None };
        let Some(passwords) = passwords else {
            local.notices().clear(FUNCTION);
            return local.notices().set_failed(REPAIR, None);
        };
        let now = clock::now();
        let pause = if self.rejection.is_some() { RETRY_MS } else { CHECK_MS };
        let is_due = is_requested || self.checked_at.is_none_or(|at| now.since(at) >= pause);
        let is_possible = self.rejection.is_some() || is_answering && local.is_primary();
        if !is_due || !is_possible || self.repair.is_some() {
            return;
        }
        *self.checked_at = Some(now);
        if let Some(why) = self.rejection.clone() {
            return self.begin_repair(local, server, why, &passwords);
        }
        match self.restore_roles(local, server, &passwords).await {
            Ok(()) => {
                local.notices().set_failed(REPAIR, None);
                ensure_stop_function(local, server).await;
            }
            Err(error) if error.code().is_some() => {
                self.begin_repair(local, server, error.to_string(), &passwords);
            }
            Err(error) => tracing::debug!("cannot check the roles: {error}"),
        }
    }

    pub(super) fn record_rejection(&mut self, local: &LocalMember, rejection: Option<&str>) {
        let failed = rejection.map(|why| {
            ReadyCondition::Roles.fails(format!(
                "PostgreSQL runs and rejects its keeper: {why}; the keeper of the primary restores the role {} if pg_hba.conf admits the superuser over the socket",
                roles::KEEPER
            ))
        });
        local.notices().set_failed(LOGIN, failed);
        *self.rejection = rejection.map(str::to_owned);
    }

    /// Uses the open session, which outlasts a new password or `NOLOGIN` of its role.
    async fn restore_roles(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        passwords: &RolePasswords,
    ) -> Result<(), SessionError> {
        let (mut faults, mut is_rotated) = (Vec::new(), false);
        for (needs, password) in roles::role_list(passwords) {
            let fault = match server.session().await?.role(&needs).await? {
                None => Some("it was dropped".to_owned()),
                Some(role) if self.has_password(role.verifier.as_deref(), password) => role.fault,
                Some(role) if is_former_password(local, role.verifier.as_deref()) => {
                    is_rotated = true;
                    role.fault
                }
                Some(_) => Some("it had another password".to_owned()),
            };
            faults.extend(fault.map(|fault| format!("{} ({fault})", needs.name)));
        }
        if is_rotated || !faults.is_empty() {
            server.session().await?.execute_unlogged(&roles::create_sql(passwords)).await?;
            self.verified.clear();
        }
        if is_rotated {
            local
                .notices()
                .repaired("the keeper has given the roles of pgtandem their new passwords");
        }
        if !faults.is_empty() {
            local.notices().repaired(format!(
                "the keeper has restored {}: exempt the roles of pgtandem from scripts that change roles",
                faults.join(", ")
            ));
        }
        Ok(())
    }

    fn has_password(&mut self, verifier: Option<&str>, password: &str) -> bool {
        let Some(verifier) = verifier else { return false };
        let verified = &mut self.verified;
        let key = format!("{password} {verifier}");
        verified.contains(&key) || scram::matches(verifier, password) && verified.insert(key)
    }

    /// It runs beside the observations, since it may wait for a lock.
    fn begin_repair(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        why: String,
        passwords: &RolePasswords,
    ) {
        let Some(postmaster) = server.running() else { return };
        let (name, sql) = (local.config().superuser.clone(), roles::create_sql(passwords));
        let task = async move { superuser::make_roles(postmaster.instance(), &name, &sql).await };
        self.repair = Some((why, spawn_to_end(task)));
    }

    async fn end_repair(&mut self, local: &LocalMember) {
        let repair = self.repair.take_if(|(_, task)| task.is_finished());
        let Some((why, task)) = repair else { return };
        match task.await.unwrap_or_else(|error| Err(SuperuserError::Process(error.into()))) {
            // If the cause is another, the rejection stays and is reported.
            Ok(()) if self.rejection.is_some() => {}
            Ok(()) => {
                local.notices().set_failed(REPAIR, None);
                local.notices().repaired(format!(
                    "the keeper has restored the roles of pgtandem; the fault was: {why}"
                ));
            }
            Err(error) => {
                let text = format!(
                    "the keeper cannot restore the roles of pgtandem as {0}: {error}; admit {0} over the socket with `local all {0} peer` in pg_hba.conf",
                    local.config().superuser
                );
                local.notices().set_failed(REPAIR, [ReadyCondition::Roles.fails(text)]);
            }
        }
    }
}

async fn ensure_stop_function(local: &LocalMember, server: &mut LocalServer) {
    match async { server.session().await?.ensure_stop_function().await }.await {
        Ok(()) => local.notices().clear(FUNCTION),
        Err(error) if error.code().is_some() => local.notices().warn(FUNCTION, format!(
            "cannot create pgtandem_stop_former_primary(), so a primary without its keeper would keep its clients after a failover: {error}"
        )),
        Err(error) => tracing::debug!("{error}"),
    }
}

fn is_former_password(local: &LocalMember, verifier: Option<&str>) -> bool {
    let mut former = local.state().former_passwords.iter().flat_map(roles::role_list);
    verifier.is_some_and(|it| former.any(|(_, password)| scram::matches(it, password)))
}
