//! Observes the node: files, process, and answers of PostgreSQL. It collects facts only and decides nothing.

mod files;
mod log;
mod process;

use crate::archive::FetchedSegments;
use crate::clock;
use crate::node::managed;
use crate::node::pgsettings::GivenSettings;
use crate::node::{CheckpointState, LocalNode, disk};
use files::DataFiles;
use fsm::node::consent::HookAnswer;
use fsm::node::crashes::is_broken;
use fsm::node::seal::ReplayStall;
use fsm::node::view::{PendingCommand, UpstreamMissing};
use fsm::node::{LocalData, LocalView, LogEnd, ManagedFile, PostmasterState, ServerState};
use log::FoundServer;
use postgres::config::ManagedConfig;
use postgres::postmaster::Postmaster;
use postgres::session::SessionError;
use postgres::session::overview::{ServerOverview, ServerRole, StandbyOverview};
use postgres::session::primary::WalsenderRow;
use shared::goal::NodeGoal;
use shared::history::ServerHistory;
use shared::ids::{NodeId, TimelineId};
use shared::lsn::Lsn;
use shared::report::{PostgresView, ReplicaRow};
use shared::spec::SyncSpec;
use std::time::Duration;

/// How long a look waits for PostgreSQL. If the answer is late, the next look queries again.
pub(crate) const LOOK_LIMIT: Duration = Duration::from_secs(1);

/// The result of a look: the view for the plan, and the rest for the report.
#[derive(Debug)]
pub struct LocalLook {
    pub view: LocalView,
    /// For the status and the failure detector.
    pub postgres: PostgresView,
    /// The standbys that are connected to this primary.
    pub walsenders: Vec<WalsenderRow>,
    /// The last overview that the server returned.
    pub overview: Option<ServerOverview>,
}

impl LocalLook {
    /// The group members that stream from this primary.
    pub fn streaming(&self) -> impl Iterator<Item = (NodeId, &WalsenderRow)> {
        streaming(&self.walsenders)
    }
}

/// The group members among these walsenders.
pub(crate) fn streaming(
    walsenders: &[WalsenderRow],
) -> impl Iterator<Item = (NodeId, &WalsenderRow)> {
    let streams = walsenders.iter().filter(|sender| sender.state == "streaming");
    streams.filter_map(|sender| Some((managed::member_of(&sender.application_name)?, sender)))
}

/// Facts that a look needs from other parts of the keeper.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, as in a view")]
pub struct LookContext {
    /// This process has received an answer of the monitor.
    pub heard: bool,
    /// A primary may start or continue.
    pub may_write: bool,
    /// It may not, because the lease of the site has ended without an answer of the archive.
    pub awaits_archive: bool,
    /// PostgreSQL has to be stopped, and the keeper ends.
    pub stopping: bool,
    /// A disk is full, which explains why the server does not run.
    pub full: bool,
    /// The state of restoring from the archive, if there is one.
    pub fetched: Option<FetchedSegments>,
    /// The process ID of the postmaster that the guard has stopped.
    pub fenced: Option<i32>,
}

impl LocalNode {
    pub async fn look(&mut self, circumstances: LookContext) -> LocalLook {
        self.take_address();
        let postmaster = self.find_postmaster(circumstances.fenced).await;
        let (managed, mut walsenders) = (self.managed(), Vec::new());
        let (process, mut postgres, mut answered) =
            self.look_at_server(postmaster.as_ref(), managed.as_ref(), &mut walsenders).await;
        // During a promotion, the answer of a standby and the files of a primary do not belong together.
        answered.take_if(|it| self.seen.promoting && matches!(it.role, ServerRole::Standby(_)));
        // Read after the query: a history that is older than a position may assign the wrong timeline to it.
        let role = answered.as_ref().map(|overview| &overview.role);
        if let Some(ServerRole::Primary { flushed, .. }) = role {
            self.written = Some(*flushed);
        }
        let files = self.read_files(role).await;
        let mut data = self.data(&files);
        let is_stopped = process == PostmasterState::Stopped;
        if is_stopped && matches!(data, LocalData::Present { .. }) && !self.awaits_failover() {
            self.look_beneath().await;
        }
        if data == LocalData::Unusable && role.is_none() {
            self.crashes.is_kept_down(clock::now());
        }
        let file = managed.as_ref().map(managed::read);
        let on_disk =
            self.look_at_log(FoundServer { data: &data, file: file.as_ref(), process, role }).await;
        let server = role.map(|role| self.server(role, &files, on_disk, &mut postgres));
        if server.is_none() {
            self.describe_files(&mut data, process, on_disk, &mut postgres);
        }
        self.look_at_encryption(managed.as_ref(), server.is_some()).await;
        if managed.is_some() {
            self.know_own_settings();
        }
        let file = self.file_in(managed.as_ref());
        self.check_consistency(&file, process).await;
        let upstream_lacks = self.upstream_lacks(&file, process, server.as_ref()).await;
        let archive = self.look_at_archive(&file, server.as_ref(), circumstances.fetched);
        if server.as_ref().is_some_and(|server| server.streaming || self.follows_archive()) {
            self.leads_somewhere();
        }
        let due = self.due();
        let view = LocalView {
            stall: self.stall(&file, server.as_ref(), upstream_lacks),
            stop_checkpoint: self.stop_checkpoint(postgres.in_recovery == Some(false), due),
            data,
            process,
            server,
            file,
            sync: self.seen.sync,
            settled: self.seen.settled,
            // A promotion continues the log.
            end: if self.seen.promoting { LogEnd::Open } else { self.seen.log.end() },
            promoting: self.seen.promoting,
            checkpointed: self.is_checkpointed(&postgres).await,
            heard: circumstances.heard,
            may_write: circumstances.may_write,
            awaits_archive: circumstances.awaits_archive,
            // Set by the agent, which has the answers of the monitor.
            returning: false,
            stopping: circumstances.stopping,
            adopted: managed.is_some(),
            broken: !circumstances.full && self.is_broken(),
            upstream_lacks,
            due,
            // Set by the agent, from the state of the hooks.
            hook: HookAnswer::Clear,
            archive,
            least_replayed: self.least_replayed(),
        };
        LocalLook { view, postgres, walsenders, overview: answered }
    }

    async fn look_at_server(
        &mut self,
        postmaster: Option<&Postmaster>,
        managed: Option<&ManagedConfig>,
        walsenders: &mut Vec<WalsenderRow>,
    ) -> (PostmasterState, PostgresView, Option<ServerOverview>) {
        let stopped = (PostmasterState::Stopped, PostgresView::default(), None);
        let Some(postmaster) = postmaster else { return stopped };
        let mut postgres = PostgresView { pid: Some(postmaster.pid()), ..PostgresView::default() };
        let process = process::status(postmaster).await;
        // A starting server is not queried: each attempt would only add a line to its log.
        if process != PostmasterState::Running {
            return (process, postgres, None);
        }
        let answered = self.ask_in_time(managed, &mut postgres, walsenders).await;
        if self.exiting().is_some() { stopped } else { (process, postgres, answered) }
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
            *clean_end = end.filter(|_| is_clean);
            postgres.in_recovery = standby_signal.then_some(true);
            postgres.timeline = Some(end.map_or(history.timeline, |end| history.timeline_at(end)));
            postgres.lsn = end;
        }
    }

    /// Only a replay that something waits for counts.
    fn stall(
        &self,
        file: &ManagedFile,
        server: Option<&ServerState>,
        upstream_lacks: Option<UpstreamMissing>,
    ) -> ReplayStall {
        let holds_up_commits =
            upstream_lacks == Some(UpstreamMissing::Stream) && self.seen.replay.backlog.is_some();
        let is_awaited = (file.upstream.is_none() || holds_up_commits)
            && server.is_none_or(|server| server.in_recovery)
            && self.running().is_some()
            && !matches!(self.seen.log.end(), LogEnd::Replayed(_));
        if is_awaited { self.seen.replay.stall() } else { ReplayStall::default() }
    }

    fn due(&self) -> Option<PendingCommand> {
        let orders = self.persisted().map(|persisted| persisted.assignment.orders);
        orders
            .and_then(|orders| PendingCommand::of(orders, self.state.done))
            .or_else(|| self.listens_elsewhere().then_some(PendingCommand::Restart))
    }

    /// `None` if the server does not answer in time.
    async fn ask_in_time(
        &mut self,
        managed: Option<&ManagedConfig>,
        postgres: &mut PostgresView,
        walsenders: &mut Vec<WalsenderRow>,
    ) -> Option<ServerOverview> {
        if self.is_silent().await {
            return None;
        }
        match tokio::time::timeout(LOOK_LIMIT, self.ask(managed, postgres, walsenders)).await {
            Ok(Ok(answer)) => {
                self.note_ready();
                self.note_login(None);
                self.warnings.remove("lock");
                Some(answer)
            }
            Ok(Err(error)) => {
                tracing::debug!("PostgreSQL does not respond: {error}");
                self.session = None;
                self.note_login(Some(&error));
                if matches!(error, SessionError::NotNow { .. }) {
                    self.note_refusal().await;
                }
                None
            }
            // The server may have to be stopped next: the monitor's assignment has priority over its answers.
            Err(_) => {
                tracing::debug!("PostgreSQL does not respond in time");
                postgres.running = false;
                self.note_silence();
                None
            }
        }
    }

    async fn ask(
        &mut self,
        managed: Option<&ManagedConfig>,
        postgres: &mut PostgresView,
        walsenders: &mut Vec<WalsenderRow>,
    ) -> Result<ServerOverview, SessionError> {
        let overview = self.session().await?.overview().await?;
        if self.seen.version.is_none() {
            self.seen.version = Some(self.session().await?.server_version().await?);
        }
        postgres.running = true;
        postgres.version.clone_from(&self.seen.version);
        postgres.in_recovery = Some(matches!(overview.role, ServerRole::Standby(_)));
        if let ServerRole::Primary { .. } = overview.role {
            *walsenders = self.session().await?.replication().await?;
            let names = &overview.synchronous_standby_names;
            self.check_sync_set(managed, names).await?;
            postgres.synchronous_standby_names = Some(names.clone());
            self.seen.promoting = false;
        }
        Ok(overview)
    }

    /// Converts an answer to the view for the plan and the report.
    fn server(
        &self,
        role: &ServerRole,
        files: &DataFiles,
        on_disk: Option<Lsn>,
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
                let end = standby.end().max(on_disk);
                // The mark of a seal is read after this answer, and shows that the stream has ended since.
                let streaming = self.is_admitted(standby) && self.seen.log.end() == LogEnd::Open;
                postgres.lsn = end;
                postgres.complete = on_disk.filter(|end| Some(*end) > standby.replayed);
                postgres.received = standby.received;
                postgres.replayed = standby.replayed;
                let follows = streaming || self.follows_archive();
                postgres.upstream_end = standby.upstream_end.filter(|_| follows);
                postgres.timeline = end.map(|end| history.timeline_at(end));
                ServerState { in_recovery: true, history, end, streaming }
            }
        }
    }

    /// Whether this node replays the archive of another cluster.
    pub(crate) fn follows_archive(&self) -> bool {
        let goal = self.persisted().map(|persisted| &persisted.assignment.goal);
        matches!(goal, Some(NodeGoal::FollowArchive { .. }))
    }

    /// Whether the standby streams through its current admission slot.
    fn is_admitted(&self, standby: &StandbyOverview) -> bool {
        let assignment = self.persisted().map(|persisted| &persisted.assignment);
        let own = assignment.and_then(|assignment| assignment.member(self.id));
        let slot = own.map(|member| self.id.admission_slot(member.admission));
        slot.is_some() && standby.streams_from == slot
    }

    /// The managed configuration file.
    pub(crate) fn managed(&self) -> Option<ManagedConfig> {
        disk(|| ManagedConfig::read(&self.instance.data_dir)).ok().flatten()
    }

    /// Whether a standby would start without an upstream, according to the managed file.
    pub(crate) fn has_no_connection_info(&self) -> bool {
        self.managed().is_some_and(|found| managed::read(&found).upstream.is_none())
    }

    /// The spec in the managed file.
    pub fn written_spec(&self) -> Option<SyncSpec> {
        self.managed().and_then(|found| managed::read(&found).spec)
    }

    /// The content of the managed file, and whether it is up to date.
    fn file_in(&self, managed: Option<&ManagedConfig>) -> ManagedFile {
        let unwritten = ManagedFile { upstream: None, spec: None, current: false, restore: false };
        let Some(found) = managed else { return unwritten };
        let file = managed::read(found);
        let current = self.persisted().is_some_and(|persisted| {
            let given = self.settings_to_write(&persisted.assignment, &GivenSettings::read(found));
            managed::render(self, &persisted.assignment, &file, &given) == *found
                && self.hba == Some(managed::hba_rules(self, persisted, &given))
        });
        ManagedFile { current, ..file }
    }

    fn is_broken(&self) -> bool {
        let budget = self.persisted().map_or(0, |p| p.assignment.timers.restart_budget_ms);
        self.crashes.lacks_wal || is_broken(&self.crashes.times_as_standby(), clock::now(), budget)
    }

    async fn is_checkpointed(&mut self, postgres: &PostgresView) -> bool {
        if postgres.in_recovery != Some(false) {
            return false;
        }
        match &mut self.seen.checkpoint {
            CheckpointState::Running(task) if task.is_finished() => {
                let done = (&mut *task).await.unwrap_or_default();
                self.seen.checkpoint =
                    if done { CheckpointState::Done } else { CheckpointState::Unknown };
                done
            }
            CheckpointState::Done | CheckpointState::Running(_) => true,
            CheckpointState::Due => false,
            CheckpointState::Unknown => {
                let control = self.instance.control_data().await.ok();
                let done =
                    control.is_some_and(|control| Some(control.timeline) == postgres.timeline);
                if done {
                    self.seen.checkpoint = CheckpointState::Done;
                }
                done
            }
        }
    }

    /// The group members that replicate from this primary, for the report.
    pub fn replicas(&mut self, look: &LocalLook) -> Vec<ReplicaRow> {
        let now = clock::now();
        let end = look.postgres.lsn.unwrap_or_default();
        let mut replicas = Vec::new();
        for sender in &look.walsenders {
            let Some(node) = managed::member_of(&sender.application_name) else { continue };
            let flushed = sender.flush_lsn.unwrap_or_default();
            let moved = self.seen.moved.entry(node).or_insert((flushed, now));
            if flushed > moved.0 || flushed >= end {
                *moved = (flushed, now);
            }
            replicas.push(ReplicaRow {
                node,
                state: sender.state.clone(),
                slot: sender.slot_name.clone(),
                flushed: sender.flush_lsn,
                replayed: sender.replay_lsn,
                sync_state: sender.sync_state.clone(),
                stalled_ms: now.since(moved.1),
                replay_lag_ms: sender.replay_lag_ms.and_then(|ms| u64::try_from(ms).ok()),
            });
        }
        replicas
    }
}
