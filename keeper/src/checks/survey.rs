//! The checks that need new connections, and so run rarely and beside the observations: a login at each member as after an
//! election, and a visit of each database.

use super::collations::of_collation;
use crate::clock;
use crate::disk::disk_in_task;
use crate::limits::SQL_LIMIT;
use crate::member::LocalMember;
use crate::roles::lock_waits::end_lock_waits;
use crate::server::LocalServer;
use fsm::Millis;
use futures::future::join_all;
use postgres::instance::ServerInstance;
use postgres::programs::PostgresProgram;
use postgres::run::{self, ProgramError};
use postgres::session::conditions::LibraryPlaces;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use program::tasks::{OwnedTask, spawn_owned};
use shared::goal::GroupMember;
use shared::ids::{NodeId, SystemIdentifier};
use shared::report::{FailedCondition, FailedLogin, ReadyCondition};
use std::collections::BTreeMap;
use std::time::Duration;

/// The first survey after a change of the members or the primary waits until they have settled.
const FIRST_MS: u64 = 30_000;
/// The time between two surveys, and between two attempts at what has failed.
const PAUSE_MS: u64 = 300_000;
const RETRY_MS: u64 = 10_000;
/// With many databases, the pause is so many times as long as their visit.
const PAUSE_PER_VISIT: u64 = 200;
/// The time before a login is tried for the second time.
const SECOND_ATTEMPT: Duration = Duration::from_secs(1);
/// Longer than the `connect_timeout` of replication.
const LOGIN_LIMIT: Duration = Duration::from_secs(15);
/// Thousands of databases may lack the same.
const MOST_FINDINGS: usize = 5;

const CHECK: &str = "databases";

#[derive(Debug, Default)]
pub(super) struct SurveyWatch {
    /// The members for which the next survey is planned.
    members: Vec<GroupMember>,
    logins_due: Millis,
    databases_due: Millis,
    /// When the first failed attempt began, and the last error.
    logins: BTreeMap<NodeId, (Millis, String)>,
    /// The running survey, and the requested check that it answers.
    running: Option<(Option<u64>, OwnedTask<SurveyResult>)>,
    pub(super) checked: Option<u64>,
}

#[derive(Debug)]
struct SurveyResult {
    /// `None` for each part that was not due, or had no result.
    logins: Option<BTreeMap<NodeId, (Millis, String)>>,
    databases: Option<(Vec<FailedCondition>, u64)>,
}

impl SurveyWatch {
    pub(super) fn is_to_begin(&self, check: Option<u64>) -> bool {
        check > self.checked && self.running.is_none()
    }

    pub(super) fn failed_logins(&self, now: Millis) -> Vec<FailedLogin> {
        let failed = |(at, (began, error)): (&NodeId, &(Millis, String))| FailedLogin {
            at: *at,
            error: error.clone(),
            age_ms: now.since(*began),
        };
        self.logins.iter().map(failed).collect()
    }

    /// Takes the result of a survey, and begins the next one if it is due.
    pub(super) async fn poll(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        check: Option<u64>,
    ) {
        self.end_survey(local).await;
        let (Some(known), Some(postmaster)) = (&local.state().persisted, server.running()) else {
            return;
        };
        let now = clock::now();
        if self.members != known.assignment.members {
            self.members.clone_from(&known.assignment.members);
            let first = now.plus(if self.logins.is_empty() { FIRST_MS } else { 0 });
            (self.logins_due, self.databases_due) = (first, now.plus(FIRST_MS));
        }
        let is_requested = self.is_to_begin(check);
        let has_logins = is_requested || now >= self.logins_due;
        let has_databases = is_requested || now >= self.databases_due;
        if self.running.is_some() || !(has_logins || has_databases) {
            return;
        }
        let others = known
            .assignment
            .members
            .iter()
            .filter(|member| member.id != local.id() && !local.state().lacks_roles);
        let logins: Vec<_> = others
            .map(|member| MemberLogin::at(local, server.instance().clone(), member))
            .collect();
        let target = server.target();
        let task = spawn_owned(async move {
            // A lock on a catalog is replicated, and a session that waits for it stays after its client has left.
            let session = match PostgresSession::connect(&target, SQL_LIMIT).await {
                Ok(session) => session,
                Err(error) => return interrupted(&error, postmaster.pid()).await,
            };
            let logins = if has_logins { Some(log_in_at_all(&logins).await) } else { None };
            let began = clock::now();
            let databases = match has_databases.then(|| visit_databases(&session, &target)) {
                None => None,
                Some(visit) => match visit.await {
                    Ok(failed) => Some((failed, clock::now().since(began))),
                    Err(error) => interrupted(&error, postmaster.pid()).await.databases,
                },
            };
            SurveyResult { logins, databases }
        });
        self.running = Some((check, task));
        // These hold if the survey has no result.
        for due in [&mut self.logins_due, &mut self.databases_due] {
            *due = (*due).max(now.plus(FIRST_MS));
        }
    }

    async fn end_survey(&mut self, local: &LocalMember) {
        let Some((check, task)) = self.running.take_if(|(_, task)| task.is_finished()) else {
            return;
        };
        self.checked = self.checked.max(check);
        let (now, Ok(SurveyResult { logins, databases })) = (clock::now(), task.await) else {
            return;
        };
        if let Some(logins) = logins {
            self.logins_due = now.plus(if logins.is_empty() { PAUSE_MS } else { RETRY_MS });
            self.logins = logins;
        }
        if let Some((failed, took_ms)) = databases {
            let pause = if failed.is_empty() { PAUSE_MS } else { FIRST_MS };
            self.databases_due = now.plus(pause.max(took_ms.saturating_mul(PAUSE_PER_VISIT)));
            local.notices().set_failed(CHECK, failed);
        }
    }
}

async fn interrupted(error: &SessionError, postmaster: i32) -> SurveyResult {
    tracing::debug!("cannot complete the checks: {error}");
    if matches!(error, SessionError::Timeout { .. }) {
        end_lock_waits(postmaster).await;
    }
    SurveyResult { logins: None, databases: None }
}

/// The two connections that a standby opens to its upstream.
struct MemberLogin {
    member: NodeId,
    instance: ServerInstance,
    /// That of its walreceiver.
    conninfo: String,
    /// That of its keeper.
    target: SessionTarget,
    cluster: Option<SystemIdentifier>,
}

impl MemberLogin {
    fn at(local: &LocalMember, instance: ServerInstance, member: &GroupMember) -> Self {
        let source = local.source(member);
        Self {
            member: member.id,
            instance,
            conninfo: source.conninfo("pgtandem-check", &[("replication", "true")]),
            target: local.replicator_at(member),
            cluster: local.persisted().and_then(|known| known.assignment.system_identifier),
        }
    }

    async fn attempt(&self) -> Result<(), String> {
        let mut psql = run::command(&self.instance, PostgresProgram::Psql);
        psql.args(["-X", "-A", "-t", "-w", "-c", "IDENTIFY_SYSTEM", "-d", &self.conninfo]);
        let answer = match run::run(psql, PostgresProgram::Psql, "", LOGIN_LIMIT).await {
            Ok(output) => output.stdout,
            Err(ProgramError::Failed { output, .. }) => return Err(cause(&output)),
            Err(error @ ProgramError::Timeout { .. }) => return Err(error.to_string()),
            // That is a fault of this host, and has its own condition.
            Err(ProgramError::Spawn { .. }) => return Ok(()),
        };
        if self.cluster.is_some_and(|own| !answer.starts_with(&format!("{own}|"))) {
            return Err("another cluster answers there".to_owned());
        }
        match PostgresSession::connect(&self.target, SQL_LIMIT).await {
            // The keeper of a new primary frees connections, and a lock has its own warning.
            Err(error) if !error.is_full() && !matches!(error, SessionError::Timeout { .. }) => {
                Err(error.to_string())
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// The first error in the output of psql, without the address.
fn cause(output: &str) -> String {
    let first = output.split("; ").next().unwrap_or(output).trim_start_matches("psql: error: ");
    let cause = first.split_once("failed: ").map_or(first, |(_, cause)| cause);
    // The severity is in the language of the server.
    cause.split_once(":  ").map_or(cause, |(_, message)| message).trim().to_owned()
}

async fn log_in_at_all(logins: &[MemberLogin]) -> BTreeMap<NodeId, (Millis, String)> {
    let failures = logins.iter().map(|login| async move {
        let began = clock::now();
        login.attempt().await.err()?;
        tokio::time::sleep(SECOND_ATTEMPT).await;
        Some((login.member, (began, login.attempt().await.err()?)))
    });
    join_all(failures).await.into_iter().flatten().collect()
}

async fn visit_databases(
    session: &PostgresSession,
    target: &SessionTarget,
) -> Result<Vec<FailedCondition>, SessionError> {
    let (places, mut failed) = (session.library_places().await?, Vec::new());
    for database in session.databases().await? {
        match visit(&target.clone().database(&database), &database, &places).await {
            Ok(found) => failed.extend(found),
            Err(error) if error.is_missing_locale() => {
                let text =
                    format!("database {database}: {error}; install the locales of the primary");
                failed.push(ReadyCondition::Collations.fails(text));
            }
            Err(error) if error.lacks_files() && session.databases().await?.contains(&database) => {
                failed.push(ReadyCondition::Files.fails(format!(
                    "database {database} has lost files: {error}; if this node is the primary, run `pgtandem switchover`; once a node with that database is the primary, replace these data with `pgtandem reinit`, or drop that database"
                )));
            }
            // It was dropped or closed meanwhile.
            Err(error) if error.is_rejection() => tracing::debug!("{error}"),
            Err(error) => return Err(error),
        }
        if failed.len() >= MOST_FINDINGS {
            break;
        }
    }
    failed.truncate(MOST_FINDINGS);
    Ok(failed)
}

async fn visit(
    target: &SessionTarget,
    database: &str,
    places: &LibraryPlaces,
) -> Result<Vec<FailedCondition>, SessionError> {
    let session = PostgresSession::connect(target, SQL_LIMIT).await?;
    let (needs, places) = (session.database_needs().await?, places.clone());
    let mut libraries = needs.libraries;
    let libraries = disk_in_task(move || {
        libraries.retain(|library| !places.has(library));
        libraries
    });
    let libraries = libraries.await.into_iter().map(|name| format!("the library {name}"));
    let extensions = needs.missing_extensions.iter().map(|name| format!("the extension {name}"));
    let missing: Vec<_> = extensions.chain(libraries).collect();
    let mut failed = Vec::new();
    if !missing.is_empty() {
        failed.push(ReadyCondition::Libraries.fails(format!(
            "database {database} uses what this host lacks: {}; install the packages",
            missing.join(", ")
        )));
    }
    if let Some(name) = session.lost_relation().await? {
        failed.push(ReadyCondition::Files.fails(format!(
            "database {database} has lost the file of {name}; if this node is the primary, run `pgtandem switchover`; once a node with that file is the primary, replace these data with `pgtandem reinit`; if no node has it, drop the table, or reindex the index"
        )));
    }
    for changed in session.changed_collations().await? {
        let what = format!("columns with {} in database {database}", changed.name);
        failed.push(of_collation(&changed, &what, &format!("COLLATION {} REFRESH", changed.name)));
    }
    Ok(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_of_a_failed_login_is_short() {
        let failed = "psql: error: connection to server at \"a\", port 1 failed: ";
        for (rest, expected) in [
            ("Connection refused; \tIs the server running?", "Connection refused"),
            ("FATAL:  no pg_hba.conf entry; connection to server", "no pg_hba.conf entry"),
        ] {
            assert_eq!(cause(&format!("{failed}{rest}")), expected);
        }
        assert_eq!(cause("psql: error: could not translate host"), "could not translate host");
    }
}
