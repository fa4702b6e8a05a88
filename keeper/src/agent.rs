//! The keeper's main loop: observe the node, plan, report, act. One task owns the node. Events wake the loop; a timer
//! only limits the wait.

mod acting;
mod answers;
mod describe;
mod ending;
mod idle;
mod lease;
mod other_keepers;
mod returning;

use crate::archive::{ArchiveClient, OpenGate};
use crate::fencing::guard::LeaseGuard;
use crate::fencing::watchdog::HostWatchdog;
use crate::link::health::HealthFindings;
use crate::link::is_urgent;
use crate::link::state::LinkState;
use crate::node::LocalNode;
use crate::node::observe::ObservationContext;
use crate::scope::ScopedValue;
use crate::server::facts::NodeObservation;
use crate::state::attachment::MonitorAttachment;
use crate::trace::KeeperTrace;
use crate::{clock, hooks};
use describe::disk_space;
use fsm::Millis;
use fsm::node::balancer::BalancerChecks;
use fsm::node::delay::MonitorContact;
use fsm::node::readers::ReadService;
use fsm::node::right::{RightEnd, RightSource};
use fsm::node::standstill::Standstill;
use fsm::node::view::PostmasterState;
use fsm::node::word::OwnWord;
use fsm::node::{LocalView, NextAction, NodePlan};
use idle::WakeCause;
use postgres::postmaster::ServerSignal;
use postgres::storage::FreeSpace;
use program::notify::NotifyLine;
use shared::application::ApplicationReport;
use shared::report::{NodeReport, StepView};
use std::time::Duration;
use tokio::sync::watch;

/// How long a planned stop waits for the monitor's consent. The checkpoint before a switchover does not count.
pub(crate) const STOP_TIMEOUT_MS: u64 = 30_000;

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
    /// The node was given up, and the next process joins as a new one.
    JoinsAgain,
    /// The monitor has accepted another process for this node.
    Displaced,
    /// The only node has lost the disk with its data and its state, which another host may have now.
    DiskLost,
}

/// What the keeper does or waits for.
#[derive(Clone, Debug)]
pub struct ShownStep {
    pub view: StepView,
    /// It is a stop before which load balancers send no new connections.
    pub is_announced_stop: bool,
}

/// The agent's ends of the channels to the other tasks.
#[derive(Debug)]
pub struct AgentChannels {
    /// The thread for tasks on which the lease depends.
    pub reporting: std::sync::Arc<program::thread::OwnThread>,
    /// The latest answers of the monitor.
    pub link: watch::Receiver<LinkState>,
    /// The monitor that the link calls.
    pub attachment: watch::Receiver<MonitorAttachment>,
    /// Reports for the link to send.
    pub outgoing: watch::Sender<Option<NodeReport>>,
    /// The start of the last observation. The REST interface uses it to detect a hanging keeper.
    pub observed_at: watch::Sender<Millis>,
    /// The step that is running, for the status.
    pub step: watch::Sender<Option<ShownStep>>,
    /// Free space on the disks of the node.
    pub disks: watch::Receiver<Vec<FreeSpace>>,
    /// Whether PostgreSQL accepts new sessions.
    pub health: watch::Receiver<HealthFindings>,
    /// The stop request, from the signal handler.
    pub ending: watch::Receiver<StopMode>,
    /// Changes when PostgreSQL has to reload its configuration.
    pub reload: watch::Receiver<()>,
    /// The result of the assigned application.
    pub application: watch::Receiver<Option<ApplicationReport>>,
    /// When load balancers last asked for the role of this node.
    pub balancer_checks: watch::Sender<BalancerChecks>,
    /// For the other keepers.
    pub word: watch::Sender<OwnWord>,
    /// For the checks of load balancers.
    pub reads: watch::Sender<ReadService>,
}

#[derive(Debug)]
pub struct KeeperAgent {
    node: LocalNode,
    channels: AgentChannels,
    lease: LeaseGuard,
    /// Disarmed when the agent ends.
    watchdog: Option<HostWatchdog>,
    hooks: hooks::HookClient,
    /// `None` if WAL is not archived.
    archive: Option<ArchiveClient>,
    /// The connection to the service manager.
    line: NotifyLine,
    /// Records the run for a replay; only in tests.
    trace: Option<KeeperTrace>,
    action: acting::CurrentAction,
    standstill: Standstill,
    steady: ScopedValue<idle::SteadyServer>,
    /// Set from the start, as long as this may be a primary whose log has to be confirmed.
    is_returning: bool,
    log_ends: returning::LogEnds,
    /// Set while this is the primary, or no monitor has answered.
    keepers: Option<other_keepers::KeeperWatch>,
    started_at: Millis,
    /// When this process last claimed a lease (rule 13).
    claimed_at: Millis,
    /// When a planned stop was requested, or its checkpoint last ran.
    leaving_since: Option<Millis>,
    /// The node had the right to serve when its PostgreSQL was last seen running.
    has_served: bool,
}

impl KeeperAgent {
    pub fn new(
        node: LocalNode,
        channels: AgentChannels,
        lease: LeaseGuard,
        watchdog: Option<HostWatchdog>,
        gate: Option<OpenGate>,
    ) -> Self {
        let (local, server) = (node.local(), node.server());
        Self {
            trace: KeeperTrace::begin(local.id()),
            hooks: hooks::HookClient::open(
                local.id(),
                local.config(),
                &server.instance().owner,
                lease.fences(),
            ),
            archive: gate
                .map(|gate| gate.serve(local, server, channels.link.clone(), lease.clone())),
            line: NotifyLine::open(),
            action: acting::CurrentAction::default(),
            standstill: Standstill::default(),
            steady: server.scopes().configuration.value(),
            is_returning: true,
            log_ends: returning::LogEnds::default(),
            keepers: None,
            started_at: clock::now(),
            claimed_at: Millis(0),
            leaving_since: None,
            has_served: false,
            node,
            channels,
            lease,
            watchdog,
        }
    }

    pub fn hooks(&self) -> &hooks::HookClient {
        &self.hooks
    }

    /// Runs until a stop is requested or the node is dropped.
    pub async fn run(mut self) -> AgentEnd {
        let ended = self.reconcile().await;
        self.node.end_receiver().await;
        self.node.leave_upgrade().await;
        ended
    }

    async fn reconcile(&mut self) -> AgentEnd {
        let is_marked = self.node.local().state().right.may_have_promised;
        self.channels.word.send_replace(OwnWord::starting(
            self.node.persisted(),
            is_marked,
            clock::now(),
        ));
        self.recall_later_epoch();
        self.claim_lease();
        loop {
            self.follow_attachment();
            self.accept_assignment();
            self.watch_keepers();
            self.obey_site_without_archive();
            if let Some(ended) = self.should_end().await {
                return ended;
            }
            self.node.update().await;

            let observed = self.observe().await;
            let plan = self.plan(&observed.view);
            self.report(&observed, &plan).await;
            if observed.view.stopping && plan.next == NextAction::Reached {
                self.complete_stop().await;
                return AgentEnd::Requested;
            }
            self.act(&observed, &plan).await;
        }
    }

    async fn observe(&mut self) -> NodeObservation {
        let mut observed = self.node.observe(self.context()).await;
        let acknowledged =
            self.channels.link.borrow().answer.as_ref().and_then(|it| it.acknowledged);
        self.node.store_findings(&observed.view, acknowledged);
        self.node.decide_access(&mut observed.view);
        self.exchange_words(&mut observed.view);
        observed.view.returning = self.is_returning(&observed.view);
        observed.view.hook = self.hooks.asked(&observed.view, self.node.persisted());
        observed
    }

    fn plan(&mut self, view: &LocalView) -> NodePlan {
        let is_copying = self.node.job().is_some();
        let plan = if is_copying {
            NodePlan::COPYING
        } else {
            fsm::node::plan(view, self.node.persisted())
        };
        if let Some(trace) = &mut self.trace {
            trace.planned(view, self.node.persisted(), &plan, is_copying);
        }
        plan
    }

    /// Passes the facts to the guard, the archive, the hooks, the monitor and the service manager.
    async fn report(&mut self, observed: &NodeObservation, plan: &NodePlan) {
        self.record_proofs(observed);
        if let Some(own) = self.node.persisted() {
            self.channels.reads.send_modify(|reads| {
                reads.observe(&observed.view, own, plan.state, observed.began);
                reads.access = self.node.pgconfig().access();
            });
        }
        if observed.view.process != PostmasterState::Stopped {
            self.has_served = self.lease.serves();
        }
        let in_force = self.spec_in_force(observed);
        self.hooks.note(&observed.view, self.node.persisted(), in_force.is_some());
        if let Some(archive) = &self.archive
            && let Some(facts) = archive.gate_facts(
                self.node.local(),
                self.node.server(),
                observed,
                self.node.job().is_some(),
            )
        {
            archive.show(facts, in_force);
        }
        if observed.view.server.is_some() && observed.view.fault.is_none() {
            self.node.observe_statistics().await;
        }
        if let Some(job) = self.node.job() {
            self.show_step(job.step.name(), *job.progress.borrow(), job.began);
        }
        self.send_report(observed, plan);
        self.claim_for_recovery(observed);
        self.channels.observed_at.send_replace(observed.began);
        self.line.ready(plan.state.as_str());
        self.line.alive();
    }

    /// Ends when the next observation is due.
    async fn act(&mut self, observed: &NodeObservation, plan: &NodePlan) {
        self.reload();
        let pause = self.follow_plan(plan, observed).await;
        self.keep_in_force(observed).await;
        if self.node.server().fault() != observed.view.fault {
            return;
        }
        if plan.next == NextAction::Reached && observed.overview.is_some() && self.is_steady() {
            self.wait_while_steady(observed, plan, pause).await;
        } else {
            self.wait(pause).await;
        }
    }

    fn contact(&self) -> MonitorContact {
        let (link_state, now) = (self.channels.link.borrow(), clock::now());
        let is_first = link_state.answer.is_none() && link_state.unreachable.is_none();
        let both = link_state.answer.as_ref().zip(self.node.persisted());
        MonitorContact {
            first_call_ms: is_first.then(|| now.since(self.started_at)),
            answer_age_ms: link_state.at.map(|at| now.since(at)),
            has_new_assignment: link_state.has_changed()
                && both.is_some_and(|(answer, known)| *answer.assignment != known.assignment),
        }
    }

    fn context(&self) -> ObservationContext {
        let link_state = self.channels.link.borrow();
        let ending = *self.channels.ending.borrow();
        let consent = link_state.answer.as_ref().is_some_and(|answer| answer.assignment.may_stop);
        let waited = self.leaving_since.map_or(0, |since| clock::now().since(since));
        let alone = link_state.unreachable.is_some() || link_state.answer.is_none();
        let stopping = ending == StopMode::Fast
            || self.leaving_since.is_some() && (consent || alone || waited > STOP_TIMEOUT_MS);
        let right = self.lease.right();
        ObservationContext {
            has_answer: link_state.answer.is_some(),
            may_write: self.may_write(
                link_state.answer.is_some()
                    || self.is_waived()
                    || right.is_by(RightSource::Promises),
            ),
            awaits_archive: right.end == RightEnd::ArchiveSilent,
            stopping,
            full: self.channels.disks.borrow().iter().any(|found| !disk_space(found).suffices()),
            fetched: self.archive.as_ref().map(|archive| archive.condition().fetched),
            fenced: self.lease.fenced(),
        }
    }

    fn send_report(&mut self, observed: &NodeObservation, plan: &NodePlan) {
        let report = self.describe(observed, plan);
        self.channels.outgoing.send_if_modified(|before| {
            let is_due = before.as_ref().is_none_or(|before| is_urgent(before, &report));
            *before = Some(report);
            is_due
        });
    }

    fn reload(&mut self) {
        let is_due = self.channels.reload.has_changed().unwrap_or(false);
        if !is_due {
            return;
        }
        let Some(running) = self.node.server().running() else { return };
        self.channels.reload.mark_unchanged();
        match running.signal(ServerSignal::Reload) {
            Ok(()) => {
                tracing::info!(
                    node.id = self.node.local().id().0,
                    "PostgreSQL reloads its configuration"
                );
            }
            Err(error) => {
                tracing::warn!("cannot reload PostgreSQL's configuration: {error}");
            }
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
        let postmaster = self.node.server().running();
        let ended = async {
            match &postmaster {
                Some(postmaster) => drop(postmaster.exited().await),
                None => std::future::pending().await,
            }
        };
        let site_changed = async {
            match &mut self.archive {
                Some(archive) => archive.site_changed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause.min(self.line.pause())) => return WakeCause::Time,
            () = site_changed => {}
            _ = self.channels.link.changed() => return WakeCause::Answer,
            _ = self.channels.attachment.changed() => {}
            _ = self.channels.ending.changed() => {}
            Ok(()) = self.channels.application.changed() => {}
            () = ended => {}
            () = self.node.job_ended() => {}
            () = self.hooks.answered() => {}
        }
        WakeCause::Event
    }
}
