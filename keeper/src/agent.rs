//! The keeper's main loop: observe the node, plan, report, act. One task owns the node. Events wake the loop; a timer
//! only limits the wait.

mod calm;
mod describe;
mod returning;
mod starting;

use crate::archive::ArchiveClient;
use crate::attachment::MonitorAttachment;
use crate::backoff::is_heavy;
use crate::clock;
use crate::guard::{LeaseGuard, PrimaryStatus};
use crate::hooks;
use crate::link::{LinkNews, flushed, is_news};
use crate::node::LocalNode;
use crate::node::look::{LOOK_LIMIT, LocalLook, LookContext, streaming};
use crate::steps::{LONGEST_STEP, StepError};
use crate::trace::KeeperTrace;
use calm::WakeCause;
use describe::room;
use fsm::Millis;
use fsm::node::lease::WriteConditions;
use fsm::node::plan::NextAction;
use fsm::node::view::{LogProof, OutOfOrder, PersistedState};
use fsm::node::{NodePlan, PlanStep, PostmasterState, StepKind, plan};
use postgres::postmaster::ServerSignal;
use postgres::session::primary::WalsenderRow;
use postgres::storage::FreeSpace;
use program::notify::NotifyLine;
use shared::goal::NodeGoal;
use shared::ids::Epoch;
use shared::report::NodeReport;
use shared::spec::SyncSpec;
use shared::state::NodeState;
use std::time::Duration;
use tokio::sync::watch;

/// Poll interval while waiting for a condition that sends no event.
const LOOK_AGAIN: Duration = Duration::from_millis(10);
/// Poll interval while a copy is running.
const LOOK_AT_COPY: Duration = Duration::from_millis(100);
/// Poll interval of a primary that holds its lease only by the replies of its standbys. It must be shorter than the
/// time in which one of them could be sealed and promoted.
const LOOK_AT_STANDBYS: Duration = Duration::from_millis(100);
/// Longer than the usual waits in a change of the primary.
const SHORT_WAIT_MS: u64 = 250;
/// How long a planned stop waits for the monitor's consent.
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
    /// When a planned stop was requested.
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
    /// Set while a restarted primary waits for the monitor to confirm its log position.
    pub returning: bool,
    pub started_at: Millis,
}

impl KeeperAgent {
    /// Runs until a stop is requested or the node is dropped.
    pub async fn run(mut self) -> AgentEnd {
        self.claim_lease();
        self.note_return();
        loop {
            self.follow_attachment();
            self.take_assignment();
            if let Some(ended) = self.should_end().await {
                return ended;
            }
            let rebuilding = self.node.look_after_job().await;
            let circumstances = self.circumstances();
            let crashes = self.node.crashes.newest();
            let began = clock::now();
            let mut look = self.node.look(circumstances).await;
            self.node.check_continuity(&look.view);
            look.view.returning = self.is_returning();
            look.view.hook = self.hooks.asked(&look.view, self.node.persisted());
            if self.node.crashes.newest() > crashes && self.needs_standbys() {
                self.claim_lease();
            }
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
            self.hooks.note(&look.view, self.node.persisted(), takes_writes);
            self.node.look_for_damage(&look).await;
            self.report(&look, &plan);
            self.looked.send_replace(began);
            self.line.ready(plan.state.as_str());
            self.line.alive();
            self.reload();
            if let Some(ended) = Self::is_over(&plan, circumstances) {
                return ended;
            }
            let pause = self.act(&plan, &look, rebuilding).await;
            if plan.next == NextAction::Reached && look.overview.is_some() && self.is_calm() {
                self.rest(&look, &plan, pause).await;
            } else {
                self.wait(pause).await;
            }
        }
    }

    /// Claims a lease if this primary may do so (rule 13). The claim is stored before it takes effect, so that it is
    /// made only once.
    fn claim_lease(&mut self) {
        let Some(persisted) = self.node.persisted().cloned() else { return };
        if !persisted.may_claim_lease(self.node.state.claimed) {
            return;
        }
        if let Err(error) = self.node.persist(|state| state.claimed = true) {
            tracing::error!("cannot store the claim to the lease, so none is claimed: {error}");
            return;
        }
        self.claimed_at = clock::now();
        self.lease.update(|lease| lease.claim(&persisted, self.claimed_at));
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
        let stored = self.node.persist(|state| {
            state.suspended = suspended;
            state.take_up(&attachment, &given);
            if let Some(urls) = listed.of(&attachment) {
                state.monitors = urls.to_vec();
                state.authority = listed.authority.clone().or(state.authority.take());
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
        self.node.backoff.assigned(&answer.assignment);
        match PersistedState::accept(self.node.persisted(), &answer.assignment) {
            Ok(None) => {}
            Ok(Some(mut next)) => {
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
        }
        match ending {
            StopMode::LeavePostgres => return Some(AgentEnd::Requested),
            StopMode::Immediate => {
                if self.node.managed().is_some() {
                    // An interrupted stop may have lost track of the postmaster.
                    self.node.find_postmaster(true, self.lease.fenced()).await;
                    drop(self.node.carry_out(&PlanStep::StopImmediate).await);
                }
                self.hooks.note_end();
                return Some(AgentEnd::Requested);
            }
            StopMode::Planned => {
                self.leaving_since.get_or_insert(clock::now());
            }
            StopMode::No | StopMode::Fast => {}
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

    fn may_write(&self, is_heard: bool) -> bool {
        if self.node.running().is_none() && self.may_be_replaced() {
            return false;
        }
        let written_spec = self.node.written_spec();
        let conditions = WriteConditions {
            holds_lease: self.lease.lasts(),
            is_heard,
            is_running: self.node.running().is_some(),
            written_spec: written_spec.as_ref(),
        };
        conditions.allow()
    }

    /// Whether another site may have taken over while this node was down. The archive shows that.
    fn may_be_replaced(&self) -> bool {
        let assignment = self.node.persisted().map(|persisted| &persisted.assignment);
        let has_site = assignment.is_some_and(|assignment| assignment.site.is_some());
        has_site && self.archive.as_ref().is_some_and(ArchiveClient::is_unread)
    }

    /// Whether a commit on this node waits for a standby.
    fn needs_standbys(&self) -> bool {
        self.node.written_spec().is_some_and(|spec| !spec.is_asynchronous())
    }

    /// Whether an operator has suspended the lease. This applies only to a primary under an asynchronous spec: no
    /// other node can be elected then.
    fn is_suspended(&self) -> bool {
        if !self.node.state.suspended {
            return false;
        }
        let is_asynchronous = self.node.written_spec().is_some_and(|spec| spec.is_asynchronous());
        is_asynchronous && self.node.persisted().is_some_and(PersistedState::is_primary)
    }

    /// The epoch in which this node serves as the primary. `None` while its lease is only claimed: another node may
    /// have replaced it, so clients must not be sent here until the monitor or the standbys have confirmed it.
    fn primary_epoch(&self, look: &LocalLook) -> Option<Epoch> {
        let persisted = self.node.persisted()?;
        let is_ready = look.view.is_primary() && look.view.process == PostmasterState::Running;
        // The proof also clears the stored claim, but storing that can fail.
        let is_proven = !self.node.state.claimed || self.lease.is_proven();
        let serves = persisted.is_primary() && is_ready && is_proven && self.is_backed(look);
        serves.then_some(persisted.assignment.epoch)
    }

    /// Whether enough standbys stream for the spec in force. If the server does not answer, none is counted.
    fn is_backed(&self, look: &LocalLook) -> bool {
        let streaming = look.streaming().map(|(node, _)| node).collect();
        self.lease.is_backed(self.spec_in_force(look).as_ref(), &streaming)
    }

    fn spec_in_force(&self, look: &LocalLook) -> Option<SyncSpec> {
        self.node.persisted()?.in_force(&look.view.file, self.node.seen.sync)
    }

    /// Passes the status of the primary and the replies of its standbys to the guard.
    fn note_proofs(&mut self, look: &LocalLook) {
        let primary = self
            .node
            .persisted()
            .is_some_and(|persisted| matches!(persisted.assignment.goal, NodeGoal::Primary { .. }));
        let accepted = self.node.persisted().map(|persisted| persisted.assignment.order);
        self.lease.update(|lease| {
            if let Some(accepted) = accepted.filter(|_| !primary && !look.view.is_primary()) {
                lease.end(accepted);
            }
        });
        self.note_replies(&look.walsenders);
        let timers = self.node.persisted().map(|persisted| persisted.assignment.timers);
        self.lease.set_status(PrimaryStatus {
            // An adopted cluster has no lease until pgtandem has confirmed it as the primary.
            writable: look.view.is_primary()
                && self.node.persisted().is_some_and(|persisted| persisted.promoted.is_some()),
            primary_epoch: self.primary_epoch(look),
            in_force: self.spec_in_force(look),
            lease_ms: timers.map_or(0, |timers| timers.lease_ms),
            suspended: self.is_suspended(),
            timers,
        });
        if self.node.state.claimed
            && self.lease.is_proven()
            && let Err(error) = self.node.persist(|state| state.claimed = false)
        {
            tracing::warn!("{error}");
        }
    }

    fn note_replies(&self, walsenders: &[WalsenderRow]) {
        let now = clock::now();
        let stamps = streaming(walsenders).filter_map(|(id, it)| Some((id, it.reply_time?)));
        self.lease.update(|lease| stamps.for_each(|(id, at)| lease.saw_reply(id, at, now)));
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

    fn is_over(plan: &NodePlan, circumstances: LookContext) -> Option<AgentEnd> {
        (circumstances.stopping && plan.next == NextAction::Reached).then_some(AgentEnd::Requested)
    }

    /// Carries out the plan; returns how long to wait for an event afterwards.
    async fn act(&mut self, plan: &NodePlan, look: &LocalLook, rebuilding: bool) -> Duration {
        let interval = self.interval();
        match &plan.next {
            NextAction::Do(step) => self.act_on(step, look).await,
            NextAction::Wait(what) => {
                if !rebuilding {
                    self.begin(what);
                    if self.has_waited() {
                        self.look_after_settings(look).await;
                    }
                    let since = self.since.1;
                    self.node.show_step(what, None, since);
                }
                // A primary that has to drain may wait long for its hook and still needs its lease.
                self.ask_for_proof(look).await;
                if rebuilding { LOOK_AT_COPY } else { LOOK_AGAIN }
            }
            NextAction::Reached => {
                self.node.step.send_replace(None);
                self.trouble = None;
                if self.node.persisted().is_some_and(|it| it.sealed.is_some()) && !self.has_waited()
                {
                    return interval / 4;
                }
                self.look_after_settings(look).await;
                if look.view.server.is_some() {
                    self.node.look_after_origin();
                    let flushed = flushed(&self.heard.borrow());
                    self.node.look_after_slots(&flushed).await;
                }
                self.ask_for_proof(look).await;
                // No event reports that a standby starts or stops streaming.
                let alone = self.lease.serves() && !self.lease.is_granted();
                if alone { LOOK_AT_STANDBYS.min(interval / 4) } else { interval / 4 }
            }
        }
    }

    /// Whether the last step or wait began a while ago. Before that, other work could prolong a change of the primary.
    fn has_waited(&self) -> bool {
        clock::now().since(self.since.1) > SHORT_WAIT_MS
    }

    fn needs_proof(&self) -> bool {
        let has_monitor = self.heard.borrow().unreachable.is_none();
        self.lease.runs_out(has_monitor)
    }

    /// Requests replies from the standbys if the lease is about to end. Skipped if the server has not answered:
    /// waiting for it would delay the monitor's assignments.
    async fn ask_for_proof(&mut self, look: &LocalLook) {
        if self.needs_proof() && look.view.server.is_some() {
            drop(tokio::time::timeout(LOOK_LIMIT, self.node.ask_for_replies()).await);
        }
    }

    /// Checks whether the operator's settings are in force, and restarts the server if they need it.
    async fn look_after_settings(&mut self, look: &LocalLook) {
        let Some(overview) = &look.overview else { return };
        let wants_catalogue = self.wants_catalogue();
        self.node.look_after_settings(overview, wants_catalogue).await;
        if self.archive.as_mut().is_some_and(|archive| archive.is_due(clock::now())) {
            self.node.look_after_archiving().await;
        }
        let restarted = self.node.restart_if_stuck().await;
        if let Err(error) = restarted.and(self.node.restart_if_misled().await) {
            tracing::warn!("cannot restart PostgreSQL: {}", error.in_full());
        }
    }

    async fn act_on(&mut self, step: &PlanStep, look: &LocalLook) -> Duration {
        self.begin(step.name());
        let since = self.since.1;
        self.node.show_work(step, since);
        let left = self.node.backoff.left(step, clock::now());
        if left > 0 {
            self.show_wait(step);
            return Duration::from_millis(left);
        }
        if self.postpones(step, look) {
            return LOOK_AGAIN;
        }
        let Some(result) = self.carry_out(step).await else { return Duration::ZERO };
        self.refused = matches!(result, Err(StepError::NoRoom { .. }));
        if let Some(trace) = &mut self.trace {
            trace.acted(step, &result);
        }
        match result {
            Ok(()) => {
                // These steps only start a background job; its end is logged with the job.
                if step.kind() != StepKind::Copy {
                    tracing::info!(
                        node.id = self.node.id.0,
                        duration_ms = clock::now().since(since),
                        "{} done",
                        step.name()
                    );
                }
                self.trouble = None;
                if !is_heavy(step) {
                    self.node.backoff.succeeded(step);
                }
                Duration::ZERO
            }
            Err(StepError::NotYet(what)) => {
                tracing::debug!("{}: waiting for {what}", step.name());
                LOOK_AGAIN
            }
            Err(error) => {
                let text = error.in_full();
                let known = self.trouble.as_ref().is_some_and(|(_, known)| *known == text);
                if !known {
                    tracing::warn!(
                        node.id = self.node.id.0,
                        "{} failed, retrying: {text}",
                        step.name()
                    );
                }
                self.trouble = Some((step.clone(), text));
                self.note_failure(step)
            }
        }
    }

    /// Carries out a step. Returns `None` if an immediate stop was requested while a slower stop was running.
    async fn carry_out(&mut self, step: &PlanStep) -> Option<Result<(), StepError>> {
        let may_be_hurried = matches!(step, PlanStep::StopFast | PlanStep::Restart);
        let mut ending = self.ending.clone();
        tokio::select! {
            result = self.line.alive_during(LONGEST_STEP, self.node.carry_out(step)) => Some(result),
            Ok(_) = ending.wait_for(|ending| *ending == StopMode::Immediate), if may_be_hurried => None,
        }
    }

    /// Delays the next attempt of a failed step. If PostgreSQL is down, the failure is reported as the reason.
    fn note_failure(&mut self, step: &PlanStep) -> Duration {
        let now = clock::now();
        self.node.backoff.failed(step, now);
        if self.node.running().is_none() {
            self.node.crashes.is_kept_down(now);
        }
        Duration::from_millis(self.node.backoff.left(step, now))
    }

    /// Shows a step that was refused because a disk is full as a wait.
    fn show_wait(&self, step: &PlanStep) {
        if self.refused {
            let what = format!("room on the disk for the {}", step.name());
            self.node.show_step(&what, None, self.since.1);
        }
    }

    fn begin(&mut self, what: &str) {
        if self.since.0 != what {
            self.since = (what.to_owned(), clock::now());
        }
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
