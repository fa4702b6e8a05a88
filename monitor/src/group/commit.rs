//! The database calls of a group's task, and how it processes their results.
//!
//! If the outcome of a commit is unknown, the record is read again before the next decision. It is then either
//! unchanged or the result of that commit.

use super::command::JoinReply;
use super::{GroupTask, TaskContext, WatchedGroup};
use crate::clock;
use crate::error::{internal, store_unavailable};
use crate::store::{CommitError, RequestReceipt, StoreError};
use fsm::group::{ActionOrigin, GroupDecision, GroupRecord};
use fsm::requests::{self, RequestReply};
use fsm::trace::DecisionCause;
use fsm::{Millis, Now};
use futures::future::BoxFuture;
use shared::api::{ApiError, JoinRequest, OperationResult, OperatorAction};
use shared::backoff::RetryDelays;
use shared::ids::Revision;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The delay before the next attempt after a database failure: initial and maximum.
const RETRY: RetryDelays = RetryDelays::from_millis(50, 1000);
/// Only for requests that are repeated while the first is being processed; older ones are in the database.
const RECEIPTS_KEPT: usize = 64;

/// A request that needs a decision.
pub(super) enum DecisionRequest {
    Action {
        action: OperatorAction,
        key: Option<String>,
        origin: ActionOrigin,
        reply: oneshot::Sender<Result<OperationResult, ApiError>>,
    },
    Join {
        request: Box<JoinRequest>,
        reply: oneshot::Sender<JoinReply>,
    },
}

impl DecisionRequest {
    /// Answers with an error. The client may have closed the connection, here and below.
    pub(super) fn refuse(self, error: ApiError) {
        match self {
            Self::Action { reply, .. } => drop(reply.send(Err(error))),
            Self::Join { reply, .. } => drop(reply.send(Err(error))),
        }
    }
}

/// The client that is answered once a decision is stored.
pub(super) enum DecisionAsker {
    Action { result: OperationResult, reply: oneshot::Sender<Result<OperationResult, ApiError>> },
    Join { answer: JoinReply, reply: oneshot::Sender<JoinReply> },
}

impl DecisionAsker {
    fn tell(self) {
        match self {
            Self::Action { result, reply } => drop(reply.send(Ok(result))),
            Self::Join { answer, reply } => drop(reply.send(answer)),
        }
    }

    fn refuse(self, error: ApiError) {
        match self {
            Self::Action { reply, .. } => drop(reply.send(Err(error))),
            Self::Join { reply, .. } => drop(reply.send(Err(error))),
        }
    }
}

/// A decision to be stored, and the client to answer.
pub(super) struct DecisionProposal {
    decision: Box<GroupDecision>,
    asker: Option<DecisionAsker>,
    receipt: Option<RequestReceipt>,
}

impl From<GroupDecision> for DecisionProposal {
    fn from(decision: GroupDecision) -> Self {
        Self { decision: Box::new(decision), asker: None, receipt: None }
    }
}

/// The result of a database call.
#[expect(clippy::large_enum_variant, reason = "at most one is in progress, and it is moved once")]
pub(super) enum WorkDone {
    Committed {
        decision: Box<GroupDecision>,
        asker: Option<DecisionAsker>,
        begun: Millis,
        receipt: Option<RequestReceipt>,
        result: Result<(), CommitError>,
    },
    Loaded(Result<Option<GroupRecord>, StoreError>),
}

/// The state of a group's database calls.
pub(super) struct DatabaseWork {
    under_way: Option<BoxFuture<'static, WorkDone>>,
    /// When to retry after a failure.
    unavailable_until: Option<Millis>,
    /// The failed attempts in a row.
    failures: u32,
    /// The decision whose commit has an unknown outcome.
    unsettled: Option<Box<GroupDecision>>,
}

impl DatabaseWork {
    pub(super) fn new() -> Self {
        Self { under_way: None, unavailable_until: None, failures: 0, unsettled: None }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.under_way.is_some()
    }

    pub(super) fn is_unavailable(&self) -> bool {
        self.unavailable_until.is_some()
    }

    pub(super) fn may_retry(&self, now: Millis) -> bool {
        self.unavailable_until.is_some_and(|at| now >= at)
    }

    /// Starts to store a decision that was made on this revision.
    pub(super) fn commit(
        &mut self,
        context: &Arc<TaskContext>,
        expected: Revision,
        proposal: DecisionProposal,
    ) {
        let DecisionProposal { decision, asker, receipt } = proposal;
        let (store, begun) = (context.store.clone(), clock::millis());
        self.under_way = Some(Box::pin(async move {
            let result = store.commit(expected, &decision, receipt.as_ref()).await;
            WorkDone::Committed { decision, asker, begun, receipt, result }
        }));
    }

    /// Starts to read the record again.
    pub(super) fn reload(&mut self, context: &Arc<TaskContext>, record: &GroupRecord) {
        let store = context.store.clone();
        let (formation, group) = (record.formation.clone(), record.group);
        self.under_way =
            Some(Box::pin(
                async move { WorkDone::Loaded(store.load_record(&formation, group).await) },
            ));
    }

    /// Waits for the current call; forever if there is none. Cancel-safe.
    pub(super) async fn finished(&mut self) -> WorkDone {
        let done = match self.under_way.as_mut() {
            Some(work) => work.await,
            None => std::future::pending().await,
        };
        self.under_way = None;
        done
    }

    fn back_off(&mut self, now: Millis) {
        self.failures = self.failures.saturating_add(1);
        self.unavailable_until = Some(now.plus(RETRY.after_ms(self.failures)));
    }
}

impl GroupTask {
    /// Writes a decision to the trace, if there is one.
    pub(super) fn note(
        &self,
        cause: impl FnOnce() -> DecisionCause,
        decision: &GroupDecision,
        now: Now,
    ) {
        if let Some(trace) = &self.context.trace {
            trace.decided(cause(), (&self.record, &self.view), decision, now);
        }
    }

    /// Starts to store a decision on the present record.
    pub(super) fn commit(&mut self, proposal: impl Into<DecisionProposal>) {
        self.work.commit(&self.context, self.record.revision, proposal.into());
    }

    /// Applies a request of an operator or a keeper.
    pub(super) fn serve_request(&mut self, request: DecisionRequest, now: Now) {
        match request {
            DecisionRequest::Action { action, key, origin, reply } => {
                if let Some(result) = self.answered_before(key.as_deref()) {
                    drop(reply.send(Ok(result)));
                    return;
                }
                match fsm::advice::apply(&self.snapshot(now), &action) {
                    Err(error) => drop(reply.send(Err(error))),
                    Ok(RequestReply::Already(result)) => drop(reply.send(Ok(result))),
                    Ok(RequestReply::Decided(mut decision, result)) => {
                        self.note(|| DecisionCause::Action(action.clone()), &decision, now);
                        decision.requested_by(&origin);
                        let receipt = key.map(|key| receipt(key, &action, &result, now));
                        let asker = Some(DecisionAsker::Action { result, reply });
                        self.commit(DecisionProposal { decision, asker, receipt });
                    }
                }
            }
            DecisionRequest::Join { request, reply } => self.serve_join(&request, reply, now),
        }
    }

    fn serve_join(&mut self, request: &JoinRequest, reply: oneshot::Sender<JoinReply>, now: Now) {
        let joined = match requests::join(&self.snapshot(now), request, &net::token::new_secret()) {
            Ok(joined) => joined,
            Err(error) => return drop(reply.send(Err(error))),
        };
        self.view.record_join(joined.node, now.mono);
        if request.running {
            self.view.note_running_join(joined.node);
        }
        let next = joined.decision.as_ref().map_or(&self.record, |decision| &decision.record);
        let answer = next
            .identity_of(joined.node)
            .map(|identity| (identity, next.group, next.settings.timers()))
            .ok_or_else(|| internal("the node that joined is missing"));
        let asker = DecisionAsker::Join { answer, reply };
        match joined.decision {
            None => asker.tell(),
            Some(decision) => {
                let shown = || JoinRequest { passwords: None, ..request.clone() };
                self.note(|| DecisionCause::Join(Box::new(shown())), &decision, now);
                self.commit(DecisionProposal { decision, asker: Some(asker), receipt: None });
            }
        }
    }

    /// The answer to an earlier request with the same key, if the second was sent before the first was answered.
    fn answered_before(&self, key: Option<&str>) -> Option<OperationResult> {
        let key = key?;
        self.receipts.iter().find(|receipt| receipt.key == key).map(|r| r.result.clone())
    }

    /// Processes the result of a database call.
    pub(super) fn handle_work(&mut self, done: WorkDone, now: Now) {
        match done {
            WorkDone::Committed { decision, asker, begun, receipt, result: Ok(()) } => {
                self.view.decision_ms = now.mono.since(begun);
                self.context
                    .metrics
                    .commits
                    .observe(program::gauges::seconds(self.view.decision_ms));
                self.handle_stored(*decision, receipt, now);
                self.started = true;
                self.work.failures = 0;
                self.store_is_back();
                if let Some(asker) = asker {
                    asker.tell();
                }
            }
            WorkDone::Committed { decision, asker, result: Err(error), .. } => {
                if let Some(asker) = asker {
                    asker.refuse(store_unavailable());
                }
                self.commit_failed(decision, &error, now);
            }
            WorkDone::Loaded(Ok(Some(record))) => self.handle_loaded(record, now),
            WorkDone::Loaded(Ok(None)) => {
                tracing::info!(formation.id = %self.record.formation, "the cluster no longer exists");
                self.gone = true;
            }
            WorkDone::Loaded(Err(error)) => {
                self.work.back_off(now.mono);
                for request in self.requests.drain(..) {
                    request.refuse(store_unavailable());
                }
                if !error.is_unavailable() {
                    self.log_failure(&error);
                }
            }
        }
    }

    fn commit_failed(&mut self, decision: Box<GroupDecision>, error: &CommitError, now: Now) {
        match error {
            CommitError::Store(store) => {
                if self.work.unavailable_until.is_none() && !matches!(store, StoreError::NotLeader)
                {
                    self.log_failure(store);
                }
                self.work.unsettled = Some(decision);
                self.work.back_off(now.mono);
            }
            CommitError::Stale(_) => {
                // The record is the same as the last time: another process writes it. Wait before the next attempt.
                self.work.back_off(now.mono);
                self.work.reload(&self.context, &self.record);
            }
            CommitError::Invalid(_) => {
                tracing::error!(formation.id = %self.record.formation, "{error}");
                self.work.unavailable_until = Some(now.mono.plus(RETRY.longest_ms()));
            }
        }
    }

    fn log_failure(&self, error: &StoreError) {
        let cause = std::error::Error::source(error).map_or_default(ToString::to_string);
        tracing::warn!(
            formation.id = %self.record.formation,
            "{error} ({cause}): no decisions until it is back; keepers still get answers"
        );
    }

    fn store_is_back(&mut self) {
        if self.work.unavailable_until.take().is_some() {
            tracing::info!(formation.id = %self.record.formation, "the monitor's database is available again");
        }
    }

    /// Takes over the record from the database, after an unknown outcome or a change by another process.
    fn handle_loaded(&mut self, record: GroupRecord, now: Now) {
        let unsettled = self.work.unsettled.take();
        let known: Revision = self.record.revision;
        if let Some(decision) = unsettled.filter(|decision| decision.record == record) {
            self.handle_stored(*decision, None, now);
            self.started = true;
        } else if record != self.record {
            if self.context.leadership.name().is_none() {
                tracing::error!(
                    formation.id = %self.record.formation,
                    "the record was changed by another program (revision {known} became {}): does a second monitor use this database without --shared-database?",
                    record.revision
                );
            }
            self.feed.clear();
            self.adopt(GroupDecision { record, events: Vec::new() }, now);
            // As after a start of the monitor, raise the ticket first.
            self.started = false;
        }
        self.store_is_back();
    }

    /// Applies a stored decision of this monitor or another one, unless it is known. Earlier ones may be missing.
    pub(super) fn handle_stored(
        &mut self,
        decision: GroupDecision,
        receipt: Option<RequestReceipt>,
        now: Now,
    ) {
        if decision.record.revision <= self.record.revision {
            return;
        }
        if decision.events.is_empty() && decision.record.next_event != self.record.next_event {
            self.feed.clear();
        }
        self.adopt(decision, now);
        self.receipts.extend(receipt);
        if self.receipts.len() > RECEIPTS_KEPT {
            self.receipts.pop_front();
        }
    }

    fn adopt(&mut self, decision: GroupDecision, now: Now) {
        let GroupDecision { record, events } = decision;
        self.view.follow_decision(&self.record, &record, now.mono);
        // A follower may apply events long after they happened.
        let own = if self.period.is_some() { events.as_slice() } else { &[] };
        if self.period.is_some() {
            self.context.metrics.decision(own);
            self.change =
                self.context.metrics.follow_change(self.change.take(), &self.record, &record);
        }
        for event in own {
            tracing::info!(
                formation.id = %record.formation,
                group.id = record.group.0,
                node.id = event.node_id.map(|id| id.0),
                rule = %event.rule,
                "{}",
                event.reason
            );
        }
        self.record = record;
        self.answers.record_changed();
        self.feed.push(events);
        self.watched.send_replace(WatchedGroup {
            revision: self.record.revision,
            newest_event: self.record.next_event.saturating_sub(1),
        });
        self.show();
    }
}

fn receipt(
    key: String,
    action: &OperatorAction,
    result: &OperationResult,
    now: Now,
) -> RequestReceipt {
    let request = serde_json::to_value(action).unwrap_or_default();
    RequestReceipt { key, request, result: result.clone(), at: now.wall }
}
