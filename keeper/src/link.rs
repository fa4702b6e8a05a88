//! The connection to the monitor: one call, repeated continuously. It sends the newest report, the monitor holds
//! it until there is something new, and the answer contains the assignment and the lease.
//!
//! It never waits for the agent: while the agent is busy, the last report is repeated, and the lease is renewed.

mod copies;
mod distances;
pub mod health;
pub mod ports;
pub(crate) mod scripted;
pub mod state;
pub mod state_disk;
mod urgent_changes;
pub(crate) mod urls;

pub use urgent_changes::is_urgent;

use crate::clock;
use crate::fencing::guard::LeaseGuard;
use crate::state::attachment::MonitorAttachment;
use client::{ClientError, MonitorClient, MonitorUrl, parse_monitor_urls};
use copies::{CallTimes, ReportCopies};
use fsm::Millis;
use fsm::node::balancer::BalancerChecks;
use fsm::node::lease::is_refused;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use health::HealthFindings;
use shared::api::ErrorReason;
use shared::api::{JoinRequest, NodeIdentity};
use shared::ids::Revision;
use shared::report::{MonitorRank, NodeReport, ReportAnswer};
use state::{LinkState, ListedUrls};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use urgent_changes::is_returning;

/// A fraction of the report interval: the delay after a failed call, and the tolerance before an answer counts as
/// overdue.
const RETRY_SHARE: u32 = 4;
/// An urgent report waits while so many calls are open: one that the monitor holds, and one with an earlier change.
const CALLS: usize = 2;

#[derive(Debug)]
pub struct MonitorLink {
    pub client: MonitorClient,
    /// The node that the reports belong to.
    pub identity: NodeIdentity,
    /// The join request for a monitor that does not have this node in its records, with the highest rank so far.
    pub join: Arc<JoinRequest>,
    pub attachment: watch::Receiver<MonitorAttachment>,
    /// A random identifier of this process.
    pub keeper: String,
    /// The newest report. Receivers are notified only of urgent changes.
    pub outgoing: watch::Receiver<Option<NodeReport>>,
    /// When the agent began its last observation; `None` without an agent.
    pub observed_at: Option<watch::Receiver<Millis>>,
    /// Whether PostgreSQL answers. The agent may be blocked and unable to report it.
    pub health: watch::Receiver<HealthFindings>,
    pub balancer_checks: watch::Receiver<BalancerChecks>,
    pub link_state: watch::Sender<LinkState>,
    pub lease: LeaseGuard,
}

/// The calls in progress, and when the next one begins.
struct OpenCalls {
    calls: FuturesUnordered<BoxFuture<'static, CallResult>>,
    copies: ReportCopies,
    /// The URLs from the operator.
    named: Vec<MonitorUrl>,
    due: Instant,
    /// The `seq` of the last call.
    newest: u64,
    /// The last call failed or is overdue.
    problem: bool,
}

impl OpenCalls {
    fn new(named: Vec<MonitorUrl>) -> Self {
        let (calls, copies) = (FuturesUnordered::new(), ReportCopies::default());
        Self { calls, copies, named, due: Instant::now(), newest: 0, problem: false }
    }
}

impl MonitorLink {
    /// Calls the monitor until the keeper ends. If an answer is overdue, a second call shows whether the network is at
    /// fault (`net::channel`). Further ones follow at the usual interval, so a late monitor gets no more reports than a
    /// punctual one.
    pub async fn run(mut self) {
        let mut open = OpenCalls::new(self.client.monitors());
        let (mut seq, mut is_urgent_due) = (0, false);
        loop {
            tokio::select! {
                changed = self.attachment.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.turn();
                    // Pending answers of the former monitor must not count for the new one.
                    (open, is_urgent_due) = (OpenCalls::new(self.client.monitors()), true);
                }
                changed = self.outgoing.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    is_urgent_due = true;
                }
                changed = self.health.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    is_urgent_due = true;
                }
                Some(called) = open.calls.next(), if !open.calls.is_empty() => {
                    self.end_call(&mut open, called);
                }
                (leader, called) = open.copies.answered() => {
                    if !self.client.prefers(&leader) {
                        self.client.prefer(&leader);
                        open.calls.clear();
                    }
                    self.end_call(&mut open, called);
                }
                () = sleep_until(open.due) => {}
            }
            if self.attachment.borrow().detached.is_some() {
                (open.due, is_urgent_due) = (Instant::now() + self.interval(), false);
                continue;
            }
            if Instant::now() >= open.due || (is_urgent_due && open.calls.len() < CALLS) {
                let Some(report) = self.newest(seq + 1) else {
                    if self.outgoing.changed().await.is_err() {
                        return;
                    }
                    continue;
                };
                seq += 1;
                let serves_after = std::mem::take(&mut is_urgent_due) && is_returning(&report);
                self.begin_call(&mut open, report, serves_after);
            }
        }
    }

    fn begin_call(&self, open: &mut OpenCalls, mut report: NodeReport, is_urgent: bool) {
        let is_overdue = Instant::now() >= open.due && !open.calls.is_empty();
        // On the same channel, the second call releases the answer to the first, and simply is the next report.
        let is_held =
            !open.problem && !is_urgent && (!is_overdue || open.copies.monitors().is_empty());
        if is_overdue {
            open.problem = true;
            // The monitor may be overloaded, and this is by far the largest part.
            report.catalogue = None;
            if !open.copies.monitors().is_empty() {
                // A follower forwards the report if only the path to the leader is lost.
                self.client.prefer_next();
            }
        }
        let interval = self.interval();
        let usual = self.stretched(&report).unwrap_or(interval);
        let wait = if is_held { usual } else { Duration::ZERO };
        report.stretched = usual > interval;
        let times = CallTimes { wait, interval: usual };
        if !open.problem || open.copies.are_older_than(interval) {
            open.copies.send(&self.client, &self.identity, &report, times);
        }
        let (client, identity) = (self.client.clone(), self.identity.clone());
        open.newest = report.seq;
        open.calls.push(Box::pin(call(client, identity, Arc::clone(&self.join), report, times)));
        let max_wait = if is_overdue && !is_held { usual } else { wait + usual / RETRY_SHARE };
        open.due = Instant::now() + max_wait;
    }

    fn end_call(&mut self, open: &mut OpenCalls, called: CallResult) {
        let before = self.link_state.borrow().quarantined;
        let is_newest = called.seq == open.newest;
        let has_urls = called.outcome.as_ref().is_ok_and(|answer| {
            open.copies.set_monitors(&answer.report_to) || !answer.monitors.is_empty()
        });
        let pause = self.take(called);
        if has_urls {
            self.call_listed(open);
        }
        if is_newest && pause.is_zero() {
            // The older calls are lost, and must not count as overdue.
            open.calls.clear();
        }
        if !before && self.link_state.borrow().quarantined {
            // An answer of a lost monitor must be processed before this node sends its stored state, or not at all.
            open.calls.clear();
            open.copies = ReportCopies::default();
        }
        if is_newest || open.calls.is_empty() {
            open.due = Instant::now() + pause;
        }
        open.problem = !pause.is_zero();
    }

    /// Switches to the monitor that an operator has set, or to none.
    fn turn(&mut self) {
        let attachment = self.attachment.borrow_and_update().clone();
        if let Ok(monitors) = parse_monitor_urls(&attachment.monitors.join(",")) {
            self.client.set_monitors(monitors);
        }
        if let Some(Err(error)) =
            attachment.token.as_deref().map(|token| self.client.credentials().trust_token(token))
        {
            tracing::error!("{error}");
        }
        let join = Arc::make_mut(&mut self.join);
        join.token = attachment.token.or(join.token.take());
        join.monitor_rank = None;
        let unreachable =
            attachment.detached.map(|_| "detached from the monitor by an operator".to_owned());
        self.link_state.send_modify(|link_state| {
            link_state.unreachable = unreachable;
            link_state.quarantined = false;
            link_state.since_attached = false;
            link_state.listed = Arc::default();
        });
    }

    /// Also calls the URLs that the monitor lists. The URLs from the operator come first and are kept: the monitor's
    /// own URLs may not work from this host.
    fn call_listed(&self, open: &OpenCalls) {
        let link_state = self.link_state.borrow();
        let Ok(listed) = parse_monitor_urls(&link_state.listed.urls.join(",")) else { return };
        let is_present = link_state.listed.of(&self.attachment.borrow()).is_some();
        if let Some(authority) = link_state.listed.authority.as_deref()
            && is_present
            && let Err(error) = self.client.credentials().trust_only(authority)
        {
            tracing::warn!("the monitor has sent a CA that cannot be used: {error}");
        }
        let all = urls::in_order(&[open.named.clone(), open.copies.monitors()].concat(), &listed);
        if all != self.client.monitors() {
            self.client.set_monitors(all);
        }
    }

    /// The report to send, if there is one yet.
    fn newest(&mut self, seq: u64) -> Option<NodeReport> {
        let age_ms = self.observed_at.as_ref().map(|at| clock::now().since(*at.borrow()));
        let mut report = self.outgoing.borrow_and_update().clone()?;
        if age_ms > Some(self.link_state.borrow().timers().fresh_report_ms()) {
            report.is_stale = true;
        }
        // The agent observes nothing during a step, which may include a stop. After that time it stands still itself.
        let stop_ms =
            u64::try_from(crate::limits::LONGEST_IMMEDIATE_STOP.as_millis()).unwrap_or_default();
        let blocked_ms = age_ms.unwrap_or_default().saturating_sub(stop_ms);
        report.standstill_ms = report.standstill_ms.map(|ms| ms + blocked_ms);
        self.health.borrow_and_update().clone().add_to(&mut report, clock::now());
        report.seq = seq;
        if let Some(readiness) = &mut report.readiness {
            readiness.balancers = Some(self.balancer_checks.borrow().report(clock::now()));
        }
        report.keeper.clone_from(&self.keeper);
        report.nonce = rand::random();
        report.monitor_rank = self.join.monitor_rank;
        report.monitors = Some(self.link_state.borrow().listed.urls.clone());
        report.revision =
            self.link_state.borrow().answer.as_ref().map_or(Revision(0), |a| a.revision);
        Some(report)
    }

    /// The longer interval that a monitor with many nodes requests of a standby.
    fn stretched(&self, report: &NodeReport) -> Option<Duration> {
        let link_state = self.link_state.borrow();
        let answer =
            link_state.answer.as_ref().filter(|answer| answer.stretches && report.streaming)?;
        Some(Duration::from_millis(answer.assignment.timers.stretched_interval_ms()))
    }

    fn interval(&self) -> Duration {
        let link_state = self.link_state.borrow();
        let timers = link_state.answer.as_ref().map(|answer| answer.assignment.timers);
        timers.map_or(Duration::from_millis(500), |timers| timers.report_interval())
    }

    /// Processes the result of a call; returns the delay before the next one.
    fn take(&mut self, CallResult { sent, says_end, outcome, .. }: CallResult) -> Duration {
        match outcome {
            Ok(answer) => {
                if !self.handle_rank(answer.monitor_rank) {
                    return self.interval() / RETRY_SHARE;
                }
                // The older answer may contain a lease without an end that the monitor has revoked since.
                let known = |known: &ReportAnswer| answer.is_older_than(known);
                if self.link_state.borrow().answer.as_ref().is_some_and(known) {
                    return Duration::ZERO;
                }
                let accepted = self.outgoing.borrow().as_ref().and_then(|report| report.accepted);
                if let Some(accepted) = accepted
                    && is_refused(Some(accepted.order), &answer)
                {
                    let (ticket, known) = (answer.assignment.order.ticket, accepted.order.ticket);
                    self.record_error(format!(
                        "its answer was rejected: the assignment of ticket {ticket} is older than that of ticket {known}, which this node has accepted; the monitor's database may be an old copy"
                    ));
                    return self.interval() / RETRY_SHARE;
                }
                if let Some(passwords) = answer.passwords.as_deref() {
                    Arc::make_mut(&mut self.join).passwords = Some(passwords.clone());
                }
                if answer.needed_tokens.is_some() && answer.needed_tokens != self.join.needed_tokens
                {
                    Arc::make_mut(&mut self.join).needed_tokens.clone_from(&answer.needed_tokens);
                }
                self.lease.update(|lease| lease.grant(answer.lease, answer.assignment.order, sent));
                let listed = if answer.monitors.is_empty() {
                    Arc::clone(&self.link_state.borrow().listed)
                } else {
                    let attached = self.attachment.borrow().monitors.clone();
                    let authority = answer.authority.clone();
                    Arc::new(ListedUrls { urls: answer.monitors.clone(), authority, attached })
                };
                self.link_state.send_replace(LinkState {
                    knows_end: says_end && !answer.awaits_standbys,
                    answer: Some(answer),
                    at: Some(sent),
                    unreachable: None,
                    quarantined: false,
                    since_attached: true,
                    dropped: false,
                    is_displaced: false,
                    listed,
                    stored_timers: None,
                });
                Duration::ZERO
            }
            Err(ClientError::Dropped) => {
                self.link_state.send_modify(|link_state| link_state.dropped = true);
                self.interval()
            }
            Err(error) if is_about(&error, &[ErrorReason::Copy]) => {
                self.link_state.send_modify(|link_state| link_state.is_displaced = true);
                self.interval()
            }
            Err(error) => {
                // With simultaneous calls, one may fail after a newer one was answered.
                let answered = self.link_state.borrow().at.is_some_and(|at| at > sent);
                let text = error.to_string();
                let quarantined = is_about(&error, &[ErrorReason::Quarantine]);
                if quarantined != self.link_state.borrow().quarantined && !answered {
                    self.link_state.send_modify(|link_state| link_state.quarantined = quarantined);
                }
                if !answered && !self.is_repeated(&error) {
                    self.record_error(text);
                }
                self.interval() / RETRY_SHARE
            }
        }
    }

    /// Whether an answer of this rank counts (rule 20).
    fn handle_rank(&mut self, rank: Option<MonitorRank>) -> bool {
        if rank > self.join.monitor_rank {
            Arc::make_mut(&mut self.join).monitor_rank = rank;
        } else if rank.is_some() && rank < self.join.monitor_rank {
            self.record_error(
                "its answer was rejected: later monitors have replaced it".to_owned(),
            );
            self.client.prefer_next();
            return false;
        }
        true
    }

    /// While no leader answers, each of several monitors fails in its own way, and so does each call to a lost host.
    fn is_repeated(&self, error: &ClientError) -> bool {
        let is_outage = matches!(error, ClientError::Unreachable { .. })
            || matches!(error, ClientError::Api { status: 503, .. })
                && self.client.monitors().len() > 1;
        is_outage && self.link_state.borrow().unreachable.is_some()
    }

    /// Logs a failure once until it changes.
    fn record_error(&self, text: String) {
        if self.link_state.borrow().unreachable.as_ref() != Some(&text) {
            tracing::warn!("a report to the monitor failed: {text}");
            self.link_state.send_modify(|link_state| link_state.unreachable = Some(text));
        }
    }
}

struct CallResult {
    seq: u64,
    /// When the report was sent.
    sent: Millis,
    /// The report contained the end of the log.
    says_end: bool,
    outcome: Result<ReportAnswer, ClientError>,
}

async fn call(
    client: MonitorClient,
    identity: NodeIdentity,
    join: Arc<JoinRequest>,
    report: NodeReport,
    times: CallTimes,
) -> CallResult {
    let wait_ms = u64::try_from(times.wait.as_millis()).unwrap_or_default();
    let sent = clock::now();
    let nonce = report.nonce;
    let outcome = match client.report(&identity, &report, wait_ms, times.limit()).await {
        // The monitor may have lost its data.
        Err(error)
            if is_about(
                &error,
                &[ErrorReason::UnknownNode, ErrorReason::UnknownFormation, ErrorReason::Duplicate],
            ) =>
        {
            let join = JoinRequest { data: report.data, ..Arc::unwrap_or_clone(join) };
            Box::pin(client.join(&join)).await.and(Err(error))
        }
        outcome => outcome,
    };
    // An answer to a different report is ignored (rule 2).
    let outcome = outcome.and_then(|answer| {
        if answer.nonce == nonce {
            Ok(answer)
        } else {
            Err(ClientError::Setup("the answer belongs to a different report".to_owned()))
        }
    });
    CallResult { seq: report.seq, sent, says_end: report.end.is_some(), outcome }
}

/// Whether the monitor returned one of these reasons. Some have several exit codes, which do not count here.
pub(crate) fn is_about(error: &ClientError, reasons: &[ErrorReason]) -> bool {
    match error {
        ClientError::Api { error, .. } => {
            reasons.iter().any(|reason| error.reason == reason.as_str())
        }
        ClientError::Unreachable { .. }
        | ClientError::Dropped
        | ClientError::Protocol { .. }
        | ClientError::BadToken(_)
        | ClientError::Setup(_) => false,
    }
}

#[cfg(test)]
mod tests;
