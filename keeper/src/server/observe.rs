//! Observes the process, the answers and the files of the server, in that order.

use super::LocalServer;
use super::files::DataFiles;
use super::log::FoundServer;
use crate::backoff::Backoff;
use crate::limits::QUERY_LIMIT;
use crate::member::LocalMember;
use fsm::node::{LocalData, LogEnd, ManagedFile, PostmasterState, ServerState};
use postgres::config::ManagedConfig;
use postgres::session::SessionError;
use postgres::session::overview::{ServerOverview, ServerRole, StandbyOverview};
use postgres::session::primary::WalsenderRow;
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use shared::report::PostgresView;

const SYNC_SET: &str = "synchronous_standby_names";

/// What the keeper has done to the server.
#[derive(Clone, Copy, Debug)]
pub struct ServerExpectation<'a> {
    /// `None` before the cluster is adopted.
    pub file: Option<&'a ManagedFile>,
    pub managed: Option<&'a ManagedConfig>,
    /// The process ID of the postmaster that the guard has stopped.
    pub fenced: Option<i32>,
}

#[derive(Debug)]
pub struct ServerFacts {
    pub data: LocalData,
    pub process: PostmasterState,
    pub state: Option<ServerState>,
    pub answers: ServerAnswers,
}

#[derive(Debug, Default)]
pub struct ServerAnswers {
    pub postgres: PostgresView,
    pub walsenders: Vec<WalsenderRow>,
    /// `None` unless all queries were answered in time.
    pub overview: Option<ServerOverview>,
    /// A primary runs with a sync set that does not come from the managed file (rule 9).
    pub has_foreign_sync_set: bool,
}

impl LocalServer {
    pub async fn observe(
        &mut self,
        local: &LocalMember,
        backoff: &mut Backoff,
        expected: ServerExpectation<'_>,
    ) -> ServerFacts {
        let (process, mut answers) = self.observe_process(backoff, expected).await;
        let ServerAnswers { postgres, overview, .. } = &mut answers;
        // During a promotion, the answer of a standby and the files of a primary do not belong together.
        overview.take_if(|it| self.run.promoting && matches!(it.role, ServerRole::Standby(_)));
        let role = overview.as_ref().map(|overview| &overview.role);
        if let Some(ServerRole::Primary { flushed, .. }) = role {
            self.written = Some(*flushed);
        }
        // Read after the query: a history that is older than a position may assign the wrong timeline to it.
        let files = self.read_files(local, role).await;
        let mut data = self.data(local, &files);
        if data == LocalData::Unusable && role.is_none() {
            self.record_start_failure(None);
        }
        let on_disk = self
            .observe_log(local, FoundServer { data: &data, file: expected.file, process, role })
            .await;
        postgres.lsn = on_disk;
        let state = role.map(|role| self.state_of(local, role, &files, postgres));
        if state.is_none() {
            self.describe_files(&mut data, process, on_disk, postgres);
        }
        ServerFacts { data, process, state, answers }
    }

    async fn observe_process(
        &mut self,
        backoff: &mut Backoff,
        expected: ServerExpectation<'_>,
    ) -> (PostmasterState, ServerAnswers) {
        let mut answers = ServerAnswers::default();
        let Some(postmaster) = self.find_postmaster(backoff, expected.fenced).await else {
            return (PostmasterState::Stopped, answers);
        };
        answers.postgres.pid = Some(postmaster.pid());
        let process = self.read_state(&postmaster).await;
        // A starting server is not queried: each attempt would only add a line to its log.
        if process != PostmasterState::Running {
            return (process, answers);
        }
        self.query_in_time(backoff, expected, &mut answers).await;
        if self.exiting().is_some() {
            return (PostmasterState::Stopped, ServerAnswers::default());
        }
        (process, answers)
    }

    async fn query_in_time(
        &mut self,
        backoff: &mut Backoff,
        expected: ServerExpectation<'_>,
        answers: &mut ServerAnswers,
    ) {
        if self.is_silent().await {
            return;
        }
        match tokio::time::timeout(QUERY_LIMIT, self.query(expected, answers)).await {
            Ok(Ok(())) => {
                self.record_ready(backoff);
                self.run.rejection = None;
                self.notices.clear("lock");
            }
            Ok(Err(error)) => {
                tracing::debug!("PostgreSQL does not respond: {error}");
                self.session = None;
                self.run.rejection = error.is_rejection().then(|| error.to_string());
                if matches!(error, SessionError::NotNow { .. }) {
                    self.record_refusal(backoff).await;
                }
            }
            // The server may have to be stopped next: the monitor's assignment has priority over its answers.
            Err(_) => {
                tracing::debug!("PostgreSQL does not respond in time");
                answers.postgres.running = false;
                self.record_silence();
            }
        }
    }

    async fn query(
        &mut self,
        expected: ServerExpectation<'_>,
        answers: &mut ServerAnswers,
    ) -> Result<(), SessionError> {
        let overview = self.session().await?.overview().await?;
        if self.run.version.is_none() {
            self.run.version = Some(self.session().await?.server_version().await?);
        }
        let postgres = &mut answers.postgres;
        postgres.running = true;
        postgres.version.clone_from(&self.run.version);
        postgres.in_recovery = Some(matches!(overview.role, ServerRole::Standby(_)));
        if let ServerRole::Primary { .. } = overview.role {
            answers.walsenders = self.session().await?.replication().await?;
            let names = &overview.synchronous_standby_names;
            answers.has_foreign_sync_set = self.is_foreign_sync_set(expected, names).await?;
            postgres.synchronous_standby_names = Some(names.clone());
            self.run.promoting = false;
        }
        answers.overview = Some(overview);
        Ok(())
    }

    /// `names` is the value of the server. Its source is queried only if it differs, since that query is slow. If it is
    /// the managed file, a reload is under way.
    async fn is_foreign_sync_set(
        &mut self,
        expected: ServerExpectation<'_>,
        names: &str,
    ) -> Result<bool, SessionError> {
        // With the blocking value in the file, the steps of rule 9 are still to come.
        let has_spec = expected.file.is_some_and(|file| file.spec.is_some());
        if !has_spec || expected.managed.and_then(|it| it.setting(SYNC_SET)) == Some(names) {
            return Ok(false);
        }
        let source = self.session().await?.setting(SYNC_SET).await?.and_then(|row| row.source_file);
        if source.is_some_and(|file| file.ends_with(postgres::config::FILE)) {
            return Ok(false);
        }
        tracing::warn!(node.id = self.id.0, "{SYNC_SET} was changed to '{names}' outside pgtandem");
        Ok(true)
    }

    /// What the files show of a server that does not answer.
    fn describe_files(
        &self,
        data: &mut LocalData,
        process: PostmasterState,
        end: Option<Lsn>,
        postgres: &mut PostgresView,
    ) {
        let is_clean = process == PostmasterState::Stopped && self.is_shut_down(data);
        if let LocalData::Present { history, clean_end, standby_signal, .. } = data {
            *clean_end = if is_clean { end } else { None };
            postgres.in_recovery = standby_signal.then_some(true);
            postgres.timeline = Some(end.map_or(history.timeline, |end| history.timeline_at(end)));
            postgres.lsn = end;
            postgres.complete = if self.is_receiving { end } else { None };
        }
    }

    /// Converts an answer to the view for the plan and the report. `postgres` has the end of the log on disk.
    fn state_of(
        &self,
        local: &LocalMember,
        role: &ServerRole,
        files: &DataFiles,
        postgres: &mut PostgresView,
    ) -> ServerState {
        let unknown = |timeline| ServerHistory { ancestors: Vec::new(), timeline };
        match role {
            ServerRole::Primary { timeline, flushed } => {
                let (timeline, flushed) = (*timeline, *flushed);
                (postgres.timeline, postgres.lsn) = (Some(timeline), Some(flushed));
                let history = files.written.clone().unwrap_or_else(|| unknown(timeline));
                let end = Some(flushed);
                ServerState { in_recovery: false, history, end, streaming: false }
            }
            ServerRole::Standby(standby) => {
                let history = files.history.clone().unwrap_or_else(|| unknown(TimelineId(0)));
                let on_disk = postgres.lsn;
                let end = standby.end().max(on_disk);
                // The mark of a seal is read after this answer, and shows that the stream has ended since.
                let streaming =
                    self.is_admitted(local, standby) && self.run.log.end() == LogEnd::Open;
                postgres.lsn = end;
                postgres.complete = on_disk.filter(|end| Some(*end) > standby.replayed);
                postgres.received = standby.received;
                postgres.replayed = standby.replayed;
                let follows = streaming || local.follows_archive();
                postgres.upstream_end = if follows { standby.upstream_end } else { None };
                postgres.timeline = end.map(|end| history.timeline_at(end));
                ServerState { in_recovery: true, history, end, streaming }
            }
        }
    }

    /// Whether the standby streams through its current admission slot.
    fn is_admitted(&self, local: &LocalMember, standby: &StandbyOverview) -> bool {
        let assignment = local.persisted().map(|persisted| &persisted.assignment);
        let own = assignment.and_then(|assignment| assignment.member(self.id));
        let slot = own.map(|member| self.id.admission_slot(member.admission));
        slot.is_some() && standby.streams_from == slot
    }
}
