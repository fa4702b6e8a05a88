//! The task of one group. It alone holds the group's record and the observations of its nodes. It decides with
//! `fsm::rules::step`, and sends a decision to keepers only after it has been stored.
//!
//! The task never blocks on the database: it waits for a commit together with commands and timers. Meanwhile, and
//! while the database is unavailable, it answers keepers (and renews leases) from the stored record; only new
//! decisions have to wait.
//!
//! On a monitor that does not lead, the task takes in reports and stored decisions, and neither probes nor decides.

mod answers;
mod command;
mod feed;
mod following;
mod handle;
mod work;

pub use command::{GroupCommand, JoinReply, ReportHold, ReportRefused, ReportReply, WatchedGroup};
pub use feed::EventFeed;
pub use following::GroupLoad;
pub use handle::{ClosedConnection, GroupHandle};

use crate::clock;
use crate::leadership::{LeadPeriod, Leadership};
use crate::metrics::MonitorMetrics;
use crate::positions::StoredPositions;
use crate::probe::{GroupProber, ProbeFinding};
use crate::store::{RecordStore, RequestReceipt};
use crate::trace::MonitorTrace;
use answers::HeldAnswers;
use fsm::group::{GroupRecord, GroupSnapshot, GroupView, detector};
use fsm::trace::DecisionCause;
use fsm::{Millis, Now, rules};
use shared::api::{ApiError, ErrorReason, RolePasswords};
use shared::ids::NodeId;
use shared::report::NodeReport;
use shared::settings::GroupTimers;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tls::trust::TrustedAuthorities;
use tokio::sync::{mpsc, watch};
use work::{DatabaseWork, DecisionRequest};

/// Requests that wait for the previous decision; further ones are rejected and have to be retried.
const REQUESTS_WAITING: usize = 256;
/// Decisions in a row without a new observation. A group settles within a few; more means that two rules undo each
/// other, which must not fill the disk with events.
const ROUNDS: u32 = 32;
/// The shortest interval between two checks of the timers.
const SHORTEST_TICK_MS: u64 = 25;

/// What a group's task shares with the rest of the process.
#[derive(Debug)]
pub struct TaskContext {
    /// The store for decisions.
    pub store: RecordStore,
    /// The metrics.
    pub metrics: Arc<MonitorMetrics>,
    /// The passwords of the formation's roles.
    pub passwords: RolePasswords,
    /// The authorities of the nodes' certificates.
    pub nodes: TrustedAuthorities,
    /// Becomes true when the process is shutting down.
    pub stopping: watch::Receiver<bool>,
    /// The trace of decisions, if a test has enabled it.
    pub trace: Option<MonitorTrace>,
    /// The highest known positions of the logs.
    pub positions: Arc<StoredPositions>,
    /// Whether this monitor leads.
    pub leadership: Arc<Leadership>,
}

struct GroupTask {
    context: Arc<TaskContext>,
    record: GroupRecord,
    view: GroupView,
    answers: HeldAnswers,
    prober: GroupProber,
    feed: Arc<EventFeed>,
    watched: watch::Sender<WatchedGroup>,
    /// Counts observations and decisions.
    seen: watch::Sender<u64>,
    work: DatabaseWork,
    requests: VecDeque<DecisionRequest>,
    /// The answers to the newest requests with an idempotency key.
    receipts: VecDeque<RequestReceipt>,
    rounds: u32,
    /// `None`: this monitor does not lead.
    period: Option<LeadPeriod>,
    /// When each node last reported without the help of another monitor.
    direct: BTreeMap<NodeId, Millis>,
    load: watch::Sender<GroupLoad>,
    /// The ticket of this period is stored. Before that, no message is sent (rule 2).
    started: bool,
    /// When the task last began to wait, and for how long at most.
    waiting: (Millis, u64),
    /// The group was dropped.
    gone: bool,
}

impl GroupTask {
    async fn run(mut self, mut commands: mpsc::Receiver<GroupCommand>) {
        let mut stopping = self.context.stopping.clone();
        let leadership = Arc::clone(&self.context.leadership);
        let mut role = leadership.role();
        role.mark_changed();
        while !self.gone {
            let wait = self.next_wake();
            let unconfirmed = self.unconfirmed();
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => break,
                done = self.work.finished() => self.take_work(done, clock::now()),
                _ = role.changed() => {}
                () = following::confirmation(&leadership, unconfirmed) => {}
                command = commands.recv() => match command {
                    Some(command) => self.take(command),
                    None => break,
                },
                () = tokio::time::sleep(Duration::from_millis(wait)) => self.rounds = 0,
            }
            self.notice_freeze();
            // Read before the commands, which then include all decisions of the previous leader (rule 17).
            let period = role.borrow_and_update().period();
            self.set_period(period);
            // Take in everything that has arrived before making a decision.
            for _ in 0..commands.len() {
                if let Ok(command) = commands.try_recv() {
                    self.take(command);
                }
            }
            let now = clock::now();
            self.view.track_replicas(&self.record, now.mono);
            self.view.detect_isolation(&self.timers(), now.mono);
            self.view.follow_failover(&self.record, now.mono);
            self.publish_load(now.mono);
            match period {
                Some(period) => self.lead(period, now),
                None => self.follow(now.mono),
            }
        }
        if let Some(period) = self.period
            && self.started
        {
            self.answers.release_all();
            let confirmed = leadership.confirmed(period);
            self.answers.answer(&self.record, &mut self.view, confirmed, clock::millis());
        }
        tracing::debug!(formation.id = %self.record.formation, "the group's task has stopped");
    }

    fn lead(&mut self, period: LeadPeriod, now: Now) {
        self.advance(now);
        if self.started {
            self.answers.refresh(&GroupSnapshot::new(&self.record, &self.view, now));
            let confirmed = self.context.leadership.confirmed(period);
            self.answers.answer(&self.record, &mut self.view, confirmed, now.mono);
        }
        self.probe(now);
    }

    fn snapshot(&self, now: Now) -> GroupSnapshot<'_> {
        GroupSnapshot::new(&self.record, &self.view, now)
    }

    fn timers(&self) -> GroupTimers {
        self.record.settings.timers()
    }

    /// How long the task can wait before the next check, in milliseconds.
    fn next_wake(&mut self) -> u64 {
        let tick = (self.timers().report_interval_ms / 4).max(SHORTEST_TICK_MS);
        let now = clock::millis();
        let deadline = if self.started { self.answers.next_deadline() } else { None };
        let wait = deadline.map_or(tick, |deadline| deadline.since(now).clamp(1, tick));
        self.waiting = (now, wait);
        wait
    }

    /// After the process was paused or the machine was suspended, observations are out of date.
    fn notice_freeze(&mut self) {
        let now = clock::millis();
        let (since, wait) = self.waiting;
        let late = now.since(since).saturating_sub(wait);
        if late > self.timers().node_timeout_ms / 2 {
            self.view.woke(now);
            tracing::warn!(
                formation.id = %self.record.formation,
                duration_ms = late,
                "the monitor was paused for {late} ms; failure detection restarts"
            );
        }
    }

    fn take(&mut self, command: GroupCommand) {
        let now = clock::millis();
        match command {
            GroupCommand::Report(incoming) => {
                let (node, report) = (incoming.node, incoming.report.clone());
                let is_direct = !incoming.hold.is_forwarded;
                if self.answers.admit(&self.record, &self.view, incoming, now) {
                    if is_direct {
                        self.direct.insert(node, now);
                    }
                    self.take_report(node, report, now);
                }
            }
            GroupCommand::Closed(closed) => {
                self.take_closed(&closed);
                self.show();
            }
            GroupCommand::Found(finding) => {
                self.take_finding(finding);
                self.show();
            }
            GroupCommand::Inspect(look) => look(&self.snapshot(clock::now())),
            GroupCommand::Action { action, key, origin, reply } => {
                self.queue(DecisionRequest::Action { action, key, origin, reply });
            }
            GroupCommand::Join { request, reply } => {
                self.queue(DecisionRequest::Join { request, reply });
            }
            GroupCommand::Stored { decision, receipt } => {
                self.take_stored(*decision, receipt.map(|receipt| *receipt), clock::now());
                // The leader's own decisions are no observations.
                return;
            }
            GroupCommand::Gone => self.gone = true,
        }
        self.rounds = 0;
    }

    fn take_report(&mut self, node: NodeId, report: NodeReport, now: Millis) {
        self.context.metrics.report();
        if !self.view.take_report(&self.record, node, report, now) {
            tracing::debug!(node.id = node.0, "a late report of node {node} is ignored");
        }
        if self.started {
            self.context.positions.note(&self.record, &self.view.reached);
        }
        self.show();
    }

    /// Wakes the clients that follow the status.
    fn show(&self) {
        self.seen.send_modify(|seen| *seen = seen.wrapping_add(1));
    }

    /// A keeper, or its host, has closed the connection of a held report.
    fn take_closed(&mut self, closed: &ClosedConnection) {
        if let Some(evidence) = self.view.nodes.get_mut(&closed.node)
            && evidence.report.as_ref().is_some_and(|report| closed.is_of(report))
        {
            evidence.closed = true;
            tracing::debug!(
                formation.id = %self.record.formation,
                node.id = closed.node.0,
                "node {} closed its connection",
                closed.node
            );
        }
    }

    fn take_finding(&mut self, finding: ProbeFinding) {
        match finding {
            ProbeFinding::Keeper { node, probe } => {
                if let Some(evidence) = self.view.nodes.get_mut(&node) {
                    evidence.keeper = probe;
                }
            }
            ProbeFinding::Postgres { node, probe } => {
                if let Some(evidence) = self.view.nodes.get_mut(&node) {
                    evidence.postgres = probe;
                }
            }
            ProbeFinding::Peer { node, peer, probe } => {
                if let Some(evidence) = self.view.nodes.get_mut(&node) {
                    evidence.peers.insert(peer, probe);
                }
            }
            ProbeFinding::Monitor { node, contact } => self.view.take_contact(node, contact),
            ProbeFinding::Finished { node } => self.prober.finished(node),
        }
    }

    fn queue(&mut self, request: DecisionRequest) {
        if self.requests.len() >= REQUESTS_WAITING {
            let message = "too many requests are waiting for this formation: try again";
            request.refuse(ApiError::new(ErrorReason::Busy, message));
        } else {
            self.requests.push_back(request);
        }
    }

    /// Makes the decisions that are due, unless one is being stored.
    fn advance(&mut self, now: Now) {
        if self.work.is_busy() {
            return;
        }
        if self.work.is_away() {
            // A request is decided on the present state, not on that of the last attempt.
            if self.work.may_retry(now.mono) || !self.requests.is_empty() {
                self.work.reload(&self.context, &self.record);
            }
            return;
        }
        if !self.started {
            self.take_over(now);
            return;
        }
        while let Some(request) = self.requests.pop_front() {
            self.serve_request(request, now);
            if self.work.is_busy() {
                return;
            }
        }
        if self.rounds >= ROUNDS {
            return;
        }
        let tie_break = rand::random();
        if let Some(decision) = rules::step(&self.snapshot(now), tie_break) {
            self.note(|| DecisionCause::Rule(tie_break), &decision, now);
            self.rounds += 1;
            if self.rounds == ROUNDS {
                tracing::error!(
                    formation.id = %self.record.formation,
                    "the group did not settle after {ROUNDS} consecutive decisions: waiting"
                );
            }
            self.commit(decision);
        } else {
            self.rounds = 0;
        }
    }

    fn probe(&mut self, now: Now) {
        for id in self.record.nodes.keys() {
            let group = GroupSnapshot::new(&self.record, &self.view, now);
            let is_suspect = detector::wants_probe(&self.view, *id, &group.timers, now.mono)
                || group.is_address_in_doubt(*id);
            if is_suspect && let Some(asked) = self.prober.start(&group, *id) {
                // Remove the old answers of peers that are no longer probed.
                let evidence = self.view.nodes.entry(*id).or_default();
                evidence.peers.retain(|peer, _| asked.contains(peer));
            }
        }
    }
}
