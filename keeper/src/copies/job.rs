//! A copy or rewind that runs in the background.

use super::aside::ReplacementRequest;
use super::error::CopyError;
use crate::clock;
use crate::error::StepError;
use crate::member::LocalMember;
use fsm::Millis;
use fsm::node::PlanStep;
use postgres::session::SessionTarget;
use program::tasks::OwnedTask;
use shared::goal::CopyOrigin;
use shared::ids::NodeId;
use tokio::sync::watch;

/// A copy or rewind that runs in the background.
#[derive(Debug)]
pub struct BackgroundJob {
    /// The step that started it.
    pub step: PlanStep,
    /// The source and the epoch that it was started for. The job is cancelled if one of them changes.
    pub purpose: (CopyOrigin, shared::ids::Epoch),
    pub began: Millis,
    /// Bytes done and bytes in total.
    pub progress: watch::Receiver<Option<(u64, u64)>>,
    /// How a copy reaches its source. Passwords and certificates may change while it runs.
    pub source: Option<watch::Sender<SessionTarget>>,
    /// For a clone beside old data.
    pub replacement: Option<ReplacementRequest>,
    pub task: OwnedTask<Result<JobResult, CopyError>>,
    pub outcome: Option<Result<JobResult, CopyError>>,
}

impl BackgroundJob {
    pub(super) fn update_source(&self, local: &LocalMember) {
        if let (Some(source), CopyOrigin::Node(from)) = (&self.source, self.purpose.0)
            && let Some(member) = local.assignment().ok().and_then(|it| it.member(from))
        {
            source.send_replace(local.replicator_at(member));
        }
    }

    /// The primary that it clones, if it is a clone.
    pub(super) fn cloned_node(&self) -> Option<NodeId> {
        if let PlanStep::Clone { from } = self.step { Some(from) } else { None }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.outcome.is_some() || self.task.is_finished()
    }

    /// Waits for the end of the job. Safe to cancel and to call again.
    pub async fn ended(&mut self) {
        if self.outcome.is_none() {
            let ended = (&mut self.task).await;
            self.outcome = Some(ended.unwrap_or_else(|error| Err(error.into())));
        }
    }
}

/// The result of a copy or rewind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobResult {
    /// A clone of the primary. Its log is a prefix of the primary's.
    Cloned,
    /// The same, but it may become consistent only by streaming.
    Rewound,
    /// A promoted copy of another cluster.
    OfNewGroup,
    /// Older data, for example from a backup.
    Restored {
        /// The operator's name for the method.
        way: String,
    },
}

pub(super) fn begin_job(
    local: &LocalMember,
    step: PlanStep,
    from: CopyOrigin,
    progress: watch::Receiver<Option<(u64, u64)>>,
    task: OwnedTask<Result<JobResult, CopyError>>,
) -> Result<BackgroundJob, StepError> {
    let epoch = local.assignment()?.epoch;
    let source = match from {
        CopyOrigin::Node(from) => format!("node {from}"),
        CopyOrigin::Archive if local.follows_outside() => "the outside primary".to_owned(),
        CopyOrigin::Archive => "the archive".to_owned(),
    };
    tracing::info!(node.id = local.id().0, "{} from {source} started", step.name());
    let began = clock::now();
    Ok(BackgroundJob {
        step,
        purpose: (from, epoch),
        began,
        progress,
        source: None,
        replacement: None,
        task,
        outcome: None,
    })
}
