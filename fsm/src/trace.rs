//! Traces of keepers and monitors, as one JSON object per line. Each decision in a trace can be repeated and
//! compared.
//!
//! A line must contain all inputs of the decision, and no secrets.

use crate::group::{GroupDecision, GroupRecord, GroupSnapshot, GroupView};
use crate::node::NextAction;
use crate::node::view::PersistedState;
use crate::node::{LocalView, NodePlan, PlanStep};
use crate::requests::{self, RequestReply};
use crate::{Millis, Now, rules};
use serde::{Deserialize, Serialize};
use shared::api::{JoinRequest, OperatorAction};
use shared::ids::NodeId;
use shared::state::NodeState;

/// A line in the trace of a keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeeperLine {
    /// The time on the clock that all processes of a machine share.
    pub at: Millis,
    /// The keeper's node.
    pub node: NodeId,
    /// The event.
    pub what: KeeperDeed,
}

/// An event in the trace of a keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeeperDeed {
    /// A process has started and has not observed anything yet.
    Started,
    /// It has observed its node and planned the next step.
    Looked(Box<LoopPass>),
    /// It has carried out the planned step.
    Acted(PlanStep, StepOutcome),
}

/// One pass of the keeper's loop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoopPass {
    /// The observed state.
    pub view: LocalView,
    /// The saved state.
    pub persisted: Option<PersistedState>,
    /// A copy or rewind is running, so nothing is planned.
    pub copying: bool,
    /// The state that the node reports.
    pub state: NodeState,
    /// The next action.
    pub next: PlannedAction,
}

/// [`NextAction`] in a form that can be deserialized.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlannedAction {
    /// See [`NextAction::Do`].
    Do(PlanStep),
    /// See [`NextAction::Wait`].
    Wait(String),
    /// See [`NextAction::Reached`].
    Reached,
}

impl From<&NextAction> for PlannedAction {
    fn from(next: &NextAction) -> Self {
        match next {
            NextAction::Do(step) => Self::Do(step.clone()),
            NextAction::Wait(what) => Self::Wait(what.text().to_owned()),
            NextAction::Reached => Self::Reached,
        }
    }
}

impl LoopPass {
    /// Whether this is the same plan.
    pub fn is(&self, plan: &NodePlan) -> bool {
        self.state == plan.state && self.next == PlannedAction::from(&plan.next)
    }
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepOutcome {
    /// The step is complete; for a copy or rewind: it has begun.
    Done,
    /// Another step is needed first.
    NotYet,
    /// The step failed, and none, some or all of its effect may have happened.
    Failed,
}

/// A line in the trace of a monitor: a decision before it is stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MonitorLine {
    /// The time of the decision.
    pub now: Now,
    /// The reason for the decision.
    pub cause: DecisionCause,
    /// The monitor's view.
    pub view: GroupView,
    /// The old record.
    pub before: GroupRecord,
    /// The decision.
    pub decision: GroupDecision,
}

/// The reason for a decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DecisionCause {
    /// The monitor process has started.
    Started,
    /// A rule could fire, with this random number.
    Rule(u64),
    /// An operator's request.
    Action(OperatorAction),
    /// A keeper joins.
    Join(Box<JoinRequest>),
}

/// The replacement for every secret.
const HIDDEN: &str = "-";

/// An empty secret stays empty, since that is information too.
fn hide(secret: &mut String) {
    if !secret.is_empty() {
        HIDDEN.clone_into(secret);
    }
}

impl MonitorLine {
    /// The line without secrets, which have no effect after they have been compared, and without large fields that
    /// the decision did not use.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        for record in [&mut self.before, &mut self.decision.record] {
            let nodes = record.nodes.values_mut().map(|node| &mut node.secret);
            nodes.chain(record.dropped.values_mut()).for_each(hide);
        }
        if let DecisionCause::Join(request) = &mut self.cause {
            (request.token, request.passwords) = (None, None);
            if let Some(identity) = &mut request.identity {
                hide(&mut identity.secret);
            }
        }
        // Only one kind of request uses this field, which is by far the largest part of a line.
        let asks = matches!(self.cause, DecisionCause::Action(OperatorAction::Configure { .. }));
        if !asks {
            self.view.catalogues.clear();
        }
        self
    }

    /// Repeats the decision with the same inputs.
    pub fn decided_again(&self) -> Option<GroupDecision> {
        let Self { now, view, before, .. } = self;
        let group = GroupSnapshot::new(before, view, *now);
        match &self.cause {
            DecisionCause::Started => Some(before.monitor_started(*now)),
            DecisionCause::Rule(tie_break) => rules::step(&group, *tie_break),
            DecisionCause::Action(action) => match requests::apply(&group, action).ok()? {
                RequestReply::Already(_) => None,
                RequestReply::Decided(decision, _) => Some(*decision),
            },
            DecisionCause::Join(request) => {
                requests::join(&group, request, HIDDEN).ok()?.decision.map(|decision| *decision)
            }
        }
    }
}
