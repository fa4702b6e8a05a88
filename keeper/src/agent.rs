//! The keeper's main loop: observe the node, plan, report, act. One task owns the node. Events wake the loop; a timer
//! only limits the wait.

mod acting;
mod calm;
mod describe;
mod lease;
mod returning;
mod starting;

pub use returning::PrimaryReturn;

use crate::archive::ArchiveClient;
use crate::attachment::MonitorAttachment;
use crate::clock;
use crate::guard::LeaseGuard;
use crate::health::HealthFindings;
use crate::hooks;
use crate::link::{LinkNews, is_news};
use crate::node::LocalNode;
use crate::node::look::{LocalLook, LookContext};
use crate::trace::KeeperTrace;
use calm::WakeCause;
use describe::room;
use fsm::Millis;
use fsm::node::archive::stores_after_stop;
use fsm::node::plan::NextAction;
use fsm::node::view::{LogProof, OutOfOrder, PersistedState, PostmasterState};
use fsm::node::{NodePlan, PlanStep, plan};
use postgres::postmaster::ServerSignal;
use postgres::storage::FreeSpace;
use program::notify::NotifyLine;
use shared::report::NodeReport;
use shared::state::NodeState;
use std::time::Duration;
use tokio::sync::watch;

/// How long a planned stop waits for the monitor's consent. The checkpoint before a switchover does not count.
pub(crate) const STOP_PATIENCE_MS: u64 = 30_000;

/// The requested way to stop the keeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum StopMode {
    /// No stop was requested.
    #[default]
    No,
    /// Hand over, leave the sync set, then stop PostgreSQL.
    Planned,
    /// Stop PostgreSQL with a fast shutdown.
    Fast,
    /// Stop PostgreSQL with an immediate shutdown.
    Immediate,
    /// Stop the keeper only; PostgreSQL continues to run.
    LeavePostgres,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentEnd {
    /// A stop was requested.
    Requested,
    /// The node was dropped from its group.
    Dropped,
    /// The node was dropped, and its data directory was deleted.
    Destroyed,
}

#[derive(Debug)]
pub struct KeeperAgent {
    pub node: LocalNode,
    /// The latest answers of the monitor, from the link.
    pub heard: watch::Receiver<LinkNews>,
    /// The monitor that the link calls.
    pub attachment: watch::Receiver<MonitorAttachment>,
    /// Reports for the link to send.
    pub outgoing: watch::Sender<Option<NodeReport>>,
    /// Start time of the last look at the node. The REST interface uses it to detect a hanging keeper.
    pub looked: watch::Sender<Millis>,
    pub lease: LeaseGuard,
    /// Free space on the disks of the node.
    pub room: watch::Receiver<Vec<FreeSpace>>,
    /// Whether PostgreSQL accepts new sessions.
    pub health: watch::Receiver<HealthFindings>,
    /// The stop request, from the signal handler.
    pub ending: watch::Receiver<StopMode>,
    /// The last failed step and its error.
    pub trouble: Option<(PlanStep, String)>,
    /// The last step was refused because a disk is full.
    pub refused: bool,
    /// The current step or wait, and its start time.
    pub since: (String, Millis),
    /// When this process last claimed a lease (rule 13).
    pub claimed_at: Millis,
    /// When a planned stop was requested, or its checkpoint last ran.
    pub leaving_since: Option<Millis>,
    /// Records the run for a replay; only in tests.
    pub trace: Option<KeeperTrace>,
    /// The connection to the service manager.
    pub line: NotifyLine,
    /// Changes when PostgreSQL has to reload its configuration.
    pub reload: watch::Receiver<()>,
    pub hooks: hooks::HookClient,
    /// `None` if WAL is not archived.
    pub archive: Option<ArchiveClient>,
    /// Set from the start, as long as this may be a primary whose log has to be confirmed.
    pub returning: Option<PrimaryReturn>,
    pub started_at: Millis,
    /// Since when a long recovery waits for a change of the primary.
    pub yields_since: Option<Millis>,
    /// The node had the right to serve when its PostgreSQL was last seen running.
    pub has_served: bool,
}

impl KeeperAgent {
    /// Runs until a stop is requested or the node is dropped.
    pub async fn run(mut self) -> AgentEnd {
        self.claim_lease(self.node.state.claimed);
        loop {
            self.follow_attachment();
            self.take_assignment();
            self.obey_site_without_archive();
            if let Some(ended) = self.should_end().await {
                return ended;
            }
            let rebuilding = self.node.look_after_job().await;
            let circumstances = self.circumstances();
            let crashes = self.node.crashes.newest();
            let began = clock::now();
            let mut look = self.node.look(circumstances).await;
            self.node.check_continuity(&look.view);
            let acknowledged = self.heard.borrow().answer.as_ref().and_then(|it| it.acknowledged);
            self.node.note_acknowledged(&look.view, acknowledged);
            self.node.report_other_history();
            look.view.returning = self.is_returning(&look.view);
            look.view.hook = self.hooks.asked(&look.view, self.node.persisted());
            self.note_proofs(&look);
            if let Some(archive) = &self.archive {
                archive.show(&self.node, &look, self.spec_in_force(&look));
            }
            let plan = if rebuilding {
                NodePlan { state: NodeState::Catchingup, next: NextAction::Wait("the copy") }
            } else {
                plan(&look.view, self.node.persisted())
            };
            if let Some(trace) = &mut self.trace {
                trace.looked(&look.view, self.node.persisted(), &plan, rebuilding);
            }
            let takes_writes = self.spec_in_force(&look).is_some();
            if look.view.process != PostmasterState::Stopped {
                self.has_served = self.lease.serves();
            }
            self.hooks.note(&look.view, self.node.persisted(), takes_writes);
            self.node.look_for_damage(&look).await;
            self.report(&look, &plan);
            self.claim_for_recovery(&look, self.node.crashes.newest() > crashes);
            self.looked.send_replace(began);
            self.line.ready(plan.state.as_str());
            self.line.alive();
            self.reload();
            if let Some(ended) = Self::is_over(&plan, circumstances) {
                self.node.await_exit().await;
                if self.has_served && self.node.persisted().is_some_and(stores_after_stop) {
                    self.store_rest_of_log().await;
                }
                return ended;
            }
            let pause = self.act(&plan, &look, rebuilding).await;
            self.keep_in_force(&look).await;
            if plan.next == NextAction::Reached && look.overview.is_some() && self.is_calm() {
                self.rest(&look, &plan, pause).await;
            } else {
                self.wait(pause).await;
            }
        }
    }

    /// Stores the configured monitor and whether the lease is suspended. An operator suspends the lease if the
    /// monitor is lost; the suspension ends when another monitor has answered.
    fn follow_attachment(&mut self) {
        let attachment = self.attachment.borrow().clone();
        let answered = self.heard.borrow().since_attached;
        let suspended = match attachment.detached {
            Some(_) => true,
            None => self.node.state.suspended && !answered,
        };
        if suspended && !self.node.state.suspended {
            tracing::warn!(
                "lease suspended: under an asynchronous spec this primary continues without one until a monitor answers"
            );
        }
        let given: Vec<_> = self.node.config.monitors.iter().map(ToString::to_string).collect();
        let listed = self.heard.borrow().listed.clone();
        let rank = self.heard.borrow().answer.as_ref().and_then(|answer| answer.monitor_rank);
        let stored = self.node.persist(|state| {
            state.suspended = suspended;
            state.take_up(&attachment, &given);
            if let Some(urls) = listed.of(&attachment) {
                state.monitors = urls.to_vec();
                state.monitor_rank = rank.or(state.monitor_rank);
                state.take_authority(listed.authority.clone());
            }
        });
        if let Err(error) = stored {
            tracing::error!("{error}");
        }
    }

    /// Accepts the newest assignment. It is stored before the keeper acts on it.
    fn take_assignment(&mut self) {
        let heard = self.heard.borrow_and_update().clone();
        let Some(answer) = heard.answer else { return };
        // A lease granted before the claim does not show the present state of the group.
        let granted = answer.lease.is_some() && heard.at > Some(self.claimed_at);
        if granted && let Err(error) = self.node.persist(|state| state.claimed = false) {
            tracing::warn!("{error}");
        }
        if let Some(passwords) = &answer.passwords {
            self.node.take_passwords(passwords);
        }
        self.node.backoff.assigned(&answer.assignment);
        match PersistedState::accept(self.node.persisted(), &answer.assignment) {
            Ok(None) => {}
            Ok(Some(mut next)) => {
                if let Err(error) = self.node.disown_for(&next.assignment) {
                    return tracing::error!("cannot carry out the assignment: {}", error.in_full());
                }
                next.own = Some(self.node.id);
                if self.node.persisted().is_none() && self.node.brings_data() {
                    next.proof = LogProof::Pending;
                }
                let (goal, epoch) = (next.assignment.goal_state, next.assignment.epoch);
                let before = self.node.persisted().map(|p| p.assignment.goal_state);
                if let Err(error) = self.node.persist(|state| state.persisted = Some(next)) {
                    tracing::error!("cannot carry out the assignment: {error}");
                    return;
                }
                if before != Some(goal) {
                    tracing::info!(node.id = self.node.id.0, epoch = epoch.0, "the goal is {goal}");
                }
            }
            Err(OutOfOrder) => {
                tracing::warn!("{OutOfOrder}: ticket {}", answer.assignment.order.ticket);
            }
        }
    }

    async fn should_end(&mut self) -> Option<AgentEnd> {
        let ending = *self.ending.borrow_and_update();
        if ending != StopMode::No {
            self.line.stopping();
            if self.node.is_restoring_origin() {
                return Some(AgentEnd::Requested);
            }
        }
        match ending {
            StopMode::LeavePostgres => return Some(AgentEnd::Requested),
            StopMode::Immediate => {
                if self.node.managed().is_some() {
                    // An interrupted stop may have lost track of the postmaster.
                    self.node.find_postmaster(self.lease.fenced()).await;
                    drop(self.node.carry_out(&PlanStep::StopImmediate).await);
                }
                self.hooks.note_end();
                return Some(AgentEnd::Requested);
            }
            StopMode::Planned if self.node.is_preparing_stop() => {
                self.leaving_since = Some(clock::now());
            }
            StopMode::Planned if self.leaving_since.is_none() => {
                let seconds = STOP_PATIENCE_MS / 1000;
                tracing::info!("waiting up to {seconds} s until no commit needs this node");
                self.leaving_since = Some(clock::now());
            }
            StopMode::Planned | StopMode::No | StopMode::Fast => {}
        }
        if self.heard.borrow().dropped {
            drop(self.node.carry_out(&PlanStep::StopFast).await);
            self.hooks.note_end();
            // The hooks may need files that are about to be deleted.
            self.hooks.last_moments().await;
            return Some(self.node.leave_for_good());
        }
        None
    }

    fn circumstances(&self) -> LookContext {
        let heard = self.heard.borrow();
        let ending = *self.ending.borrow();
        let consent = heard.answer.as_ref().is_some_and(|answer| answer.assignment.may_stop);
        let waited = self.leaving_since.map_or(0, |since| clock::now().since(since));
        let alone = heard.unreachable.is_some() || heard.answer.is_none();
        let stopping = ending == StopMode::Fast
            || self.leaving_since.is_some() && (consent || alone || waited > STOP_PATIENCE_MS);
        LookContext {
            heard: heard.answer.is_some(),
            may_write: self.may_write(heard.answer.is_some() || self.is_suspended()),
            awaits_archive: self.lease.awaits_archive(),
            stopping,
            full: self.room.borrow().iter().any(|found| !room(found).suffices()),
            fetched: self.archive.as_ref().map(|archive| archive.condition().fetched),
            fenced: self.lease.fenced(),
        }
    }

    fn report(&mut self, look: &LocalLook, plan: &NodePlan) {
        let report = self.describe(look, plan);
        self.outgoing.send_if_modified(|before| {
            let news = before.as_ref().is_none_or(|before| is_news(before, &report));
            *before = Some(report);
            news
        });
    }

    fn reload(&mut self) {
        let is_due = self.reload.has_changed().unwrap_or(false);
        let Some(running) = self.node.running().filter(|_| is_due) else { return };
        self.reload.mark_unchanged();
        match running.signal(ServerSignal::Reload) {
            Ok(()) => {
                tracing::info!(node.id = self.node.id.0, "PostgreSQL reloads its configuration");
            }
            Err(error) => {
                tracing::warn!("cannot reload PostgreSQL's configuration: {error}");
            }
        }
    }

    /// A request for an immediate stop ends this.
    async fn store_rest_of_log(&mut self) {
        let Some(archive) = &self.archive else { return };
        let mut ending = self.ending.clone();
        tokio::select! {
            () = self.line.alive_during(Duration::MAX, archive.store_rest()) => {}
            Ok(_) = ending.wait_for(|ending| *ending == StopMode::Immediate) => {}
        }
    }

    fn is_over(plan: &NodePlan, circumstances: LookContext) -> Option<AgentEnd> {
        (circumstances.stopping && plan.next == NextAction::Reached).then_some(AgentEnd::Requested)
    }

    fn interval(&self) -> Duration {
        let timers = self.node.persisted().map(|persisted| persisted.assignment.timers);
        timers.map_or(Duration::from_millis(500), |timers| timers.report_interval())
    }

    /// Waits for an event, at most for `pause`.
    async fn wait(&mut self, pause: Duration) -> WakeCause {
        if pause.is_zero() {
            return WakeCause::Event;
        }
        let postmaster = self.node.running();
        let ended = async {
            match &postmaster {
                Some(postmaster) => drop(postmaster.exited().await),
                None => std::future::pending().await,
            }
        };
        let job = async {
            match &mut self.node.job {
                Some(job) => job.ended().await,
                None => std::future::pending().await,
            }
        };
        let site_news = async {
            match &mut self.archive {
                Some(archive) => archive.site_news().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause.min(self.line.pause())) => return WakeCause::Time,
            () = site_news => {}
            _ = self.heard.changed() => return WakeCause::Answer,
            _ = self.attachment.changed() => {}
            _ = self.ending.changed() => {}
            () = ended => {}
            () = job => {}
            () = self.hooks.answered() => {}
        }
        WakeCause::Event
    }
}
