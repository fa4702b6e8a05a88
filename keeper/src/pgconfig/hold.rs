//! Rule 34: keeps the library that holds commits on, as long as this server can load it.
//!
//! What must hold: the library is turned on only after a session of this server has loaded it. Each run of the server
//! repeats that trial. Until its result, an earlier trial with the same programs counts.

use super::access::JUST_STARTED;
use super::given::GivenSettings;
use crate::clock;
use crate::disk::disk;
use crate::limits::SQL_LIMIT;
use crate::member::LocalMember;
use crate::scope::{ScopedValue, ValidityScope};
use crate::server::LocalServer;
use fsm::Millis;
use fsm::node::{PostmasterState, ServerFault};
use postgres::durable::WriteResult;
use postgres::hold::{HoldError, HoldFiles, SETTING};
use postgres::layout::OwnSettings;
use postgres::session::{PostgresSession, SessionError};
use program::tasks::{OwnedTask, spawn_owned};
use shared::report::{FailedCondition, ReadyCondition};
use shared::settings::GroupSettings;
use std::time::Duration;

/// How long an observation waits for a trial that it has begun. A later one gets the result of a slower trial.
const FIRST_WAIT: Duration = Duration::from_millis(100);
/// The time until a trial is repeated that got no session, or that has failed.
const UNANSWERED_MS: u64 = 500;
const FAILED_MS: u64 = 60_000;

const CHECK: &str = "commit library";
pub(super) const OLDER_SESSIONS: &str = "older sessions";

#[derive(Debug)]
pub(super) struct CommitHold {
    trial: ScopedValue<LibraryTrial>,
}

#[derive(Debug, Default)]
struct LibraryTrial {
    running: Option<OwnedTask<Result<(), SessionError>>>,
    /// The last answer of the server.
    result: Option<Result<(), String>>,
    due_at: Millis,
}

impl CommitHold {
    pub(super) fn new(run: &ValidityScope) -> Self {
        Self { trial: run.value() }
    }

    /// `own` has the operator's libraries. Reloads the server after a change.
    pub(super) async fn maintain(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        process: PostmasterState,
        own: &str,
    ) {
        if process == PostmasterState::Stopped {
            local.notices().clear(OLDER_SESSIONS);
        }
        let files = files(local, server);
        let wanted = if is_wanted(local) {
            self.may_turn_on(server, &files, process).await
        } else {
            Ok(false)
        };
        let changed =
            disk(|| if wanted == Ok(true) { files.turn_on(own) } else { files.turn_off() });
        let why = wanted.err().or_else(|| changed.as_ref().err().map(ToString::to_string));
        let failed = why.and_then(|why| {
            let remedy =
                "correct that, or accept it with `pgtandem set formation hold-commits false`";
            unheld(local, &format!("the library that holds commits is off: {why}; {remedy}"))
        });
        local.notices().set_failed(CHECK, failed);
        if matches!(changed, Ok(WriteResult::Changed)) {
            server.reload();
        }
    }

    /// An error says why the server cannot load the library.
    async fn may_turn_on(
        &mut self,
        server: &LocalServer,
        files: &HoldFiles<'_>,
        process: PostmasterState,
    ) -> Result<bool, String> {
        disk(|| files.install()).map_err(|error: HoldError| error.to_string())?;
        if process == PostmasterState::Running {
            self.trial.advance(server, files).await;
        }
        match &self.trial.result {
            Some(result) => result.clone().map(|()| true),
            None => Ok(disk(|| files.on_since()).is_some()),
        }
    }
}

impl LibraryTrial {
    async fn advance(&mut self, server: &LocalServer, files: &HoldFiles<'_>) {
        let mut wait = Duration::ZERO;
        if self.running.is_none() && self.result != Some(Ok(())) && clock::now() >= self.due_at {
            let (target, library) = (server.target().without_preloads(), files.library());
            self.running = Some(spawn_owned(async move {
                PostgresSession::connect(&target, SQL_LIMIT).await?.load(&library).await
            }));
            // Only the first trial of a run holds up an observation.
            wait = if self.due_at == Millis::default() { FIRST_WAIT } else { wait };
        }
        let Some(running) = &mut self.running else { return };
        let Ok(ended) = tokio::time::timeout(wait, running).await else { return };
        self.running = None;
        let mut pause_ms = UNANSWERED_MS;
        match ended {
            Ok(Ok(())) => self.result = Some(Ok(())),
            Ok(Err(error)) if error.is_failed_load() => {
                self.result = Some(Err(error.to_string()));
                pause_ms = FAILED_MS;
            }
            Ok(Err(error)) => tracing::debug!("cannot try the library that holds commits: {error}"),
            Err(error) => tracing::debug!("the trial of the library has ended: {error}"),
        }
        self.due_at = clock::now().plus(pause_ms);
    }
}

fn files<'a>(local: &LocalMember, server: &'a LocalServer) -> HoldFiles<'a> {
    HoldFiles::new(server.instance(), &local.config().state_dir)
}

/// The libraries that sessions would load without the switch and without `ALTER SYSTEM`.
pub(super) fn own_libraries(given: &GivenSettings, own: &OwnSettings) -> String {
    given.values.get(SETTING).or(own.beneath.get(SETTING)).cloned().unwrap_or_default()
}

/// Finds the sessions and workers that lack the library although it is on. Those that are only old get a warning.
pub(super) async fn check_sessions(
    local: &LocalMember,
    server: &mut LocalServer,
) -> Result<Option<FailedCondition>, SessionError> {
    local.notices().clear(OLDER_SESSIONS);
    let Some(since) = disk(|| files(local, server).on_since()) else { return Ok(None) };
    let found = server.session().await?.unheld_sessions(since).await?;
    if found.older > 0 && local.is_primary() && waits_for_standbys(local) {
        let text = format!(
            "sessions from before the library that holds commits are still open, and a failover can lose a commit that they cancel: let the applications reconnect, or run `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend' AND backend_start < to_timestamp({since:.3})`"
        );
        local.notices().warn(OLDER_SESSIONS, text);
    }
    if let Some(place) = found.overridden_by {
        let text = format!(
            "ALTER {place} has replaced the library that holds commits; run `ALTER {place} RESET {SETTING}` and `SELECT pg_reload_conf()`; your own libraries belong into `pgtandem config set {SETTING}=...`"
        );
        return Ok(unheld(local, &text));
    }
    let Some(postmaster) = server.running().filter(|it| !it.is_holding()) else { return Ok(None) };
    if server.session().await?.subscriptions().await?.is_empty() {
        return Ok(None);
    }
    // The sessions of a primary have only just ended.
    let may_restart = postmaster
        .age_if_started_by_hand()
        .is_some_and(|age| !local.is_primary() || age < JUST_STARTED);
    if may_restart
        && waits_for_standbys(local)
        && server.record_fault(local, ServerFault::WithoutLibrary)
    {
        local.notices().repaired(
            "the keeper restarts PostgreSQL: it was started outside pgtandem, without the library that its subscriptions need",
        );
    }
    let text = "PostgreSQL was started without the library that holds commits, which subscriptions need; run `pgtandem restart --all`";
    Ok(unheld(local, text))
}

fn unheld(local: &LocalMember, why: &str) -> Option<FailedCondition> {
    waits_for_standbys(local).then(|| {
        ReadyCondition::Commits
            .fails(format!("a failover can lose a cancelled commit, since {why}"))
    })
}

pub(crate) fn is_wanted(local: &LocalMember) -> bool {
    settings(local).is_none_or(|settings| !settings.is_commit_hold_off)
}

fn waits_for_standbys(local: &LocalMember) -> bool {
    settings(local).is_none_or(|settings| settings.max_data_loss.is_none())
}

fn settings(local: &LocalMember) -> Option<&GroupSettings> {
    Some(&local.persisted()?.assignment.backup.as_ref()?.settings)
}
