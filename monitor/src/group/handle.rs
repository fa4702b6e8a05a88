//! The interface to a group's task.

use super::command::{
    GroupCommand, IncomingReport, JoinReply, ReportHold, ReportReply, WatchedGroup,
};
use super::connection::{ChannelGuard, ConnectionGuard};
use super::hook_errors::HookErrors;
use super::probe::GroupProber;
use super::{DatabaseWork, EventFeed, GroupLoad, GroupTask, HeldAnswers, TaskContext};
use crate::error::unavailable;
use crate::rejections::RejectedKeepers;
use crate::store::RequestReceipt;
use crate::{clock, secret};
use fsm::group::{ActionOrigin, GroupDecision, GroupRecord, GroupSnapshot, GroupView};
use program::tasks::spawn_to_end;
use shared::api::{ApiError, JoinRequest, NodeIdentity, OperationResult, OperatorAction};
use shared::ids::{NodeId, NodeName};
use shared::report::{MonitorRank, NodeReport};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// The length of the command queue. The task takes all commands at each iteration, so only an overload fills the
/// queue; senders then wait.
const COMMANDS_WAITING: usize = 1024;
/// How long a request may wait for its decision: the limit of a store call and a margin.
const REQUEST_LIMIT: Duration = Duration::from_secs(15);

/// The handle of a group's task.
#[derive(Clone, Debug)]
pub struct GroupHandle(Arc<HandleParts>);

#[derive(Debug)]
struct HandleParts {
    commands: mpsc::Sender<GroupCommand>,
    watched: watch::Receiver<WatchedGroup>,
    seen: watch::Receiver<u64>,
    load: watch::Receiver<GroupLoad>,
    feed: Arc<EventFeed>,
    context: Arc<TaskContext>,
    errors: HookErrors,
    rejections: RejectedKeepers,
    /// Only a rescue changes it, for which the monitor is stopped.
    founded: u64,
    higher_ranks: HigherRanks,
}

impl GroupHandle {
    /// Starts the task of a group with a stored record.
    pub fn start(record: GroupRecord, context: TaskContext) -> Self {
        let (sender, receiver) = mpsc::channel(COMMANDS_WAITING);
        let (publish, watched) = watch::channel(WatchedGroup {
            revision: record.revision,
            newest_event: record.next_event.saturating_sub(1),
        });
        let (show, seen) = watch::channel(0);
        let (count, load) = watch::channel(GroupLoad::new(&record, 0));
        let (now, founded) = (clock::millis(), record.founded);
        let context = Arc::new(context);
        let feed = Arc::new(EventFeed::default());
        let task = GroupTask {
            view: GroupView {
                reached: context.positions.of(&record),
                ..GroupView::starting(now, record.settings.timers().lease_ms)
            },
            context: Arc::clone(&context),
            answers: HeldAnswers::default(),
            prober: GroupProber::new(sender.clone(), &context),
            feed: Arc::clone(&feed),
            watched: publish,
            seen: show,
            work: DatabaseWork::new(),
            requests: VecDeque::new(),
            receipts: VecDeque::new(),
            rounds: 0,
            period: None,
            direct: BTreeMap::new(),
            load: count,
            started: false,
            waiting: (now, 0),
            may_hurry: true,
            gone: false,
            change: None,
            record,
        };
        drop(spawn_to_end(program::tasks::named("group", task.run(receiver))));
        let (errors, rejections) = (HookErrors::default(), RejectedKeepers::default());
        Self(Arc::new(HandleParts {
            commands: sender,
            watched,
            seen,
            load,
            feed,
            context,
            errors,
            rejections,
            founded,
            higher_ranks: HigherRanks::default(),
        }))
    }

    /// Whether the task runs. It ends only with its formation, with the process, or because of a bug.
    pub fn is_running(&self) -> bool {
        !self.0.commands.is_closed()
    }

    /// Delivers a report and waits for its answer.
    pub async fn report(
        &self,
        NodeIdentity { node_id: node, secret, .. }: NodeIdentity,
        report: Box<NodeReport>,
        hold: ReportHold,
        channel: Option<&ChannelGuard>,
    ) -> Result<ReportReply, ApiError> {
        let (reply, answer) = oneshot::channel();
        let guard = ConnectionGuard::new(self.0.commands.clone(), node, &report);
        let incoming = Box::new(IncomingReport { node, secret, report, hold, reply });
        self.send(GroupCommand::Report(incoming)).await?;
        let answer = answer.await;
        match (&answer, channel) {
            (Ok(Ok(_)), Some(channel)) => channel.keep(guard),
            _ => guard.disarm(),
        }
        answer.map_err(|_| unavailable("the monitor is stopping"))
    }

    /// Reads the group's state between two changes.
    pub async fn inspect<T, F>(&self, query: F) -> Result<T, ApiError>
    where
        T: Send + 'static,
        F: FnOnce(&GroupSnapshot<'_>) -> T + Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        let query = Box::new(move |group: &GroupSnapshot<'_>| {
            // The client may have closed the connection.
            drop(reply.send(query(group)));
        });
        self.send(GroupCommand::Inspect(query)).await?;
        answer.await.map_err(|_| unavailable("the monitor is stopping"))
    }

    /// Carries out an operator's request.
    pub async fn act(
        &self,
        action: OperatorAction,
        key: Option<String>,
        origin: ActionOrigin,
    ) -> Result<OperationResult, ApiError> {
        let (reply, answer) = oneshot::channel();
        self.send(GroupCommand::Action { action: Box::new(action), key, origin, reply }).await?;
        decided(answer).await?
    }

    /// Requests a check of the conditions of a failover from the keepers, and returns its number.
    pub async fn check(&self) -> Result<u64, ApiError> {
        let number = clock::now().wall.timestamp_millis().unsigned_abs();
        self.send(GroupCommand::Check(number)).await?;
        Ok(number)
    }

    /// Registers a node.
    pub async fn join(&self, request: JoinRequest) -> JoinReply {
        let (reply, answer) = oneshot::channel();
        self.send(GroupCommand::Join { request: Box::new(request), reply }).await?;
        decided(answer).await?
    }

    /// Passes on a decision that the leader has stored. The formation may have been dropped since.
    pub async fn stored(&self, decision: Box<GroupDecision>, receipt: Option<RequestReceipt>) {
        drop(self.send(GroupCommand::Stored { decision, receipt: receipt.map(Box::new) }).await);
    }

    /// What the group adds to the status of this monitor.
    pub fn load(&self) -> GroupLoad {
        *self.0.load.borrow()
    }

    /// Ends the task: the formation has been dropped.
    pub async fn end(&self) {
        drop(self.0.commands.send(GroupCommand::Gone).await);
    }

    /// The state that clients can wait for.
    pub fn watch(&self) -> watch::Receiver<WatchedGroup> {
        self.0.watched.clone()
    }

    /// Changes with each observation and decision, which may change the status.
    pub fn seen(&self) -> watch::Receiver<u64> {
        self.0.seen.clone()
    }

    /// The problems of the hooks that receive this formation's events.
    pub fn errors(&self) -> &HookErrors {
        &self.0.errors
    }

    /// See [`shared::report::MonitorRank::founded`].
    pub(crate) fn founded(&self) -> u64 {
        self.0.founded
    }

    pub(crate) fn higher_ranks(&self) -> &HigherRanks {
        &self.0.higher_ranks
    }

    /// The name of the node, if this is the identity of a member.
    pub(crate) async fn member(&self, given: &NodeIdentity) -> Result<Option<NodeName>, ApiError> {
        let given = given.clone();
        let name = self.inspect(move |group| {
            let node = group.node(given.node_id)?;
            secret::equal(&given.secret, &node.secret).then(|| node.name.clone())
        });
        name.await
    }

    /// The recently rejected keepers.
    pub fn rejections(&self) -> &RejectedKeepers {
        &self.0.rejections
    }

    /// Warnings for `status` that do not come from observations of the nodes.
    pub fn warnings(&self) -> Vec<String> {
        self.0.errors.all().into_iter().chain(self.0.rejections.all()).collect()
    }

    /// The newest events.
    pub fn feed(&self) -> &EventFeed {
        &self.0.feed
    }

    /// What the group shares with the rest of the process.
    pub fn context(&self) -> &TaskContext {
        &self.0.context
    }

    async fn send(&self, command: GroupCommand) -> Result<(), ApiError> {
        self.0
            .commands
            .send(command)
            .await
            .map_err(|_| unavailable("the monitor is stopping, or the cluster has been dropped"))
    }
}

async fn decided<T>(answer: oneshot::Receiver<T>) -> Result<T, ApiError> {
    match tokio::time::timeout(REQUEST_LIMIT, answer).await {
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(_)) => Err(unavailable(
            "the monitor is stopping, or no longer leads; try again, with the same Idempotency-Key",
        )),
        Err(_) => Err(unavailable("the monitor's database did not answer in time")),
    }
}

/// The nodes of a group whose last call had a higher rank than the monitor.
#[derive(Debug, Default)]
pub(crate) struct HigherRanks(Mutex<BTreeMap<NodeId, (NodeName, Option<MonitorRank>)>>);

impl HigherRanks {
    pub fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (NodeName, Option<MonitorRank>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
