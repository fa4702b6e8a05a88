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
mod commit;
mod connection;
mod feed;
mod following;
mod handle;
pub mod hook_errors;
pub mod passwords;
pub mod probe;
mod waking;

pub use command::{GroupCommand, ReportHold, ReportRefused, WatchedGroup};
pub use connection::{ChannelGuard, ClosedConnection};
pub use feed::EventFeed;
pub use following::GroupLoad;
pub use handle::GroupHandle;

use crate::catalogues::SharedCatalogues;
use crate::clock;
use crate::leadership::{LeadPeriod, Leadership};
use crate::metrics::{MonitorMetrics, RunningChange};
use crate::positions::StoredPositions;
use crate::store::{RecordStore, RequestReceipt};
use crate::trace::MonitorTrace;
use answers::HeldAnswers;
use command::ProbeFinding;
use commit::{DatabaseWork, DecisionRequest};
use fsm::group::{GroupRecord, GroupSnapshot, GroupView, detector};
use fsm::trace::DecisionCause;
use fsm::{Millis, Now, rules};
use futures::stream::{StreamExt as _, unfold};
use passwords::GroupPasswords;
use probe::{GroupProber, SharedProbes};
use shared::api::{ApiError, ErrorReason};
use shared::ids::NodeId;
use shared::report::NodeReport;
use shared::settings::GroupTimers;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Requests that wait for the previous decision; further ones are rejected and have to be retried.
const REQUESTS_WAITING: usize = 256;
/// Decisions in a row without a new observation. A group settles within a few; more means that two rules undo each
/// other, which must not fill the disk with events.
const ROUNDS: u32 = 32;

/// What a group's task shares with the rest of the process.
#[derive(Debug)]
pub struct TaskContext {
    /// The store for decisions.
    pub store: RecordStore,
    /// The metrics.
    pub metrics: Arc<MonitorMetrics>,
    /// The passwords of the formation's roles.
    pub passwords: Arc<GroupPasswords>,
    /// The clients and limits of probes.
    pub probes: Arc<SharedProbes>,
    /// The catalogues of all groups.
    pub catalogues: Arc<SharedCatalogues>,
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
    /// It may check its timers frequently.
    may_hurry: bool,
    /// The group was dropped.
    gone: bool,
    change: Option<RunningChange>,
}

impl GroupTask {
    async fn run(mut self, mut commands: mpsc::Receiver<GroupCommand>) {
        let mut stopping = self.context.stopping.clone();
        let leadership = Arc::clone(&self.context.leadership);
        // All groups wait for these two, so each registers once, not at every turn.
        let mut stopped = pin!(async { drop(stopping.wait_for(|stopping| *stopping).await) });
        let mut roles = pin!(unfold(leadership.role(), |mut role| async {
            role.changed().await.ok().map(|()| ((), role))
        }));
        self.turn(&mut commands);
        while !self.gone {
            let wait = self.next_wake();
            let unconfirmed = self.unconfirmed();
            tokio::select! {
                biased;
                () = &mut stopped => break,
                done = self.work.finished() => self.handle_work(done, clock::now()),
                _ = roles.next() => {}
                () = following::confirmation(&leadership, unconfirmed) => {}
                command = commands.recv() => match command {
                    Some(command) => self.take(command),
                    None => break,
                },
                () = tokio::time::sleep(Duration::from_millis(wait)) => {
                    if !self.needs_turn() {
                        self.answer(clock::millis());
                        continue;
                    }
                }
            }
            self.notice_freeze();
            self.turn(&mut commands);
        }
        self.answers.release_all();
        self.answer(clock::millis());
        tracing::debug!(formation.id = %self.record.formation, "the cluster's task has stopped");
    }

    fn turn(&mut self, commands: &mut mpsc::Receiver<GroupCommand>) {
        // Read before the commands, which then include all decisions of the previous leader (rule 17).
        let period = self.context.leadership.period();
        self.set_period(period);
        // Take in everything that has arrived before making a decision.
        for _ in 0..commands.len() {
            if let Ok(command) = commands.try_recv() {
                self.take(command);
            }
        }
        let now = clock::now();
        self.view.track_replicas(&self.record, now.mono);
        self.view.track_service(&self.record, now);
        self.view.detect_isolation(&self.timers(), now.mono);
        self.view.follow_failover(&self.record, now.mono);
        self.publish_load(now.mono);
        self.feed.expire(now.wall);
        match period {
            Some(_) => self.lead(now),
            None => self.follow(now),
        }
    }

    fn lead(&mut self, now: Now) {
        self.advance(now);
        if self.started {
            self.answers.refresh(&GroupSnapshot::new(&self.record, &self.view, now), &self.context);
        }
        self.answer(now.mono);
        self.probe(now);
    }

    fn answer(&mut self, now: Millis) {
        if let Some(period) = self.period
            && self.started
        {
            let confirmed = self.context.leadership.confirmed(period);
            self.answers.answer(&self.record, &mut self.view, confirmed, now);
        }
    }

    fn snapshot(&self, now: Now) -> GroupSnapshot<'_> {
        GroupSnapshot::new(&self.record, &self.view, now)
    }

    fn timers(&self) -> GroupTimers {
        self.record.settings.timers()
    }

    fn take(&mut self, command: GroupCommand) {
        let now = clock::millis();
        match command {
            GroupCommand::Report(incoming) => {
                let (node, is_direct) = (incoming.node, !incoming.hold.is_forwarded);
                if let Some(report) = self.answers.admit(&self.record, &self.view, *incoming, now) {
                    if is_direct {
                        self.direct.insert(node, now);
                    }
                    self.handle_report(node, *report, now);
                }
            }
            GroupCommand::Closed(closed) => {
                self.handle_closed(&closed);
                self.show();
            }
            GroupCommand::Found(finding) => {
                self.handle_finding(finding);
                self.show();
            }
            GroupCommand::Inspect(query) => query(&self.snapshot(clock::now())),
            GroupCommand::Check(number) => {
                self.answers.check = self.answers.check.max(Some(number));
            }
            GroupCommand::Action { action, key, origin, reply } => {
                self.answers.requests_catalogue = true;
                self.queue(DecisionRequest::Action { action: *action, key, origin, reply });
            }
            GroupCommand::Join { request, reply } => {
                self.queue(DecisionRequest::Join { request, reply });
            }
            GroupCommand::Stored { decision, receipt } => {
                self.handle_stored(*decision, receipt.map(|receipt| *receipt), clock::now());
                // The leader's own decisions are no observations.
                return;
            }
            GroupCommand::Gone => self.gone = true,
        }
        self.rounds = 0;
    }

    fn handle_report(&mut self, node: NodeId, report: NodeReport, now: Millis) {
        if let Some(node) = self.record.nodes.get(&node) {
            program::names::refresh(&node.host, crate::peers::ADDRESS_AGE);
        }
        self.context.metrics.reports.inc();
        let has_catalogue = report.catalogue.is_some();
        if !self.view.handle_report(&self.record, node, report, now) {
            tracing::debug!(node.id = node.0, "a late report of node {node} is ignored");
        }
        if has_catalogue {
            for catalogue in self.view.catalogues.values_mut() {
                self.context.catalogues.share(catalogue);
            }
        }
        if self.started {
            self.context.positions.note(&self.record, &self.view.reached);
        }
        self.show();
    }

    /// Wakes the clients that follow the status.
    fn show(&self) {
        // The handle has one receiver.
        if self.seen.receiver_count() > 1 {
            self.seen.send_modify(|seen| *seen = seen.wrapping_add(1));
        }
    }

    /// A keeper, or its host, has closed the connection of its newest report.
    fn handle_closed(&mut self, closed: &ClosedConnection) {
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

    fn handle_finding(&mut self, finding: ProbeFinding) {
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
            let message = "too many requests are waiting for this cluster: try again";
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
        if self.work.is_unavailable() {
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
                    "the cluster did not settle after {ROUNDS} consecutive decisions: waiting"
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
