//! Decides the next step on a node from its observed state and its assignment: a step, a wait with a reason, or
//! "reached". Every goal must be reachable from every state; the decision depends on no remembered progress.

use super::step::{NextAction, NodePlan, PlanStep};
use super::view::{
    HookAnswer, LocalData, LocalView, PendingCommand, PersistedState, PostmasterState, ReplayStall,
    ServerFault, StopCheckpoint,
};
use super::{archive, primary, receiver, seal, standby, upgrade};
use shared::goal::{self, NodeGoal};
use shared::state::NodeState;

/// What a primary waits for before it stops and another node takes over.
const PRE_DEMOTE: &str = "the pre_demote hook";

/// Decides the next action. It has a result for every view and every assignment.
pub fn plan(view: &LocalView, persisted: Option<&PersistedState>) -> NodePlan {
    let plan = match persisted {
        _ if view.stopping => stop(view, persisted),
        // A replay that is meant to stand still needs no remedy.
        Some(persisted)
            if persisted.assignment.replay_delay_ms > Some(0) || persisted.spares_readers(view) =>
        {
            for_goal(&LocalView { stall: ReplayStall::default(), ..view.clone() }, persisted)
        }
        Some(persisted) => for_goal(view, persisted),
        None => NodePlan::wait(NodeState::Init, "the monitor's first answer"),
    };
    let stop = view.fault.and_then(|fault| fault.stop(&persisted?.assignment.goal));
    let plan = match stop {
        // A primary without a lease must not get a slower stop.
        Some(stop)
            if view.process != PostmasterState::Stopped
                && plan.next != NextAction::Do(PlanStep::StopImmediate) =>
        {
            NodePlan::step(plan.state, stop)
        }
        Some(_) | None => plan,
    };
    receiver::ended_before(plan, view, persisted)
}

impl ServerFault {
    /// The stop that ends it; `None` if the goal leaves the server alone.
    pub fn stop(self, goal: &NodeGoal) -> Option<PlanStep> {
        let follows = matches!(goal, NodeGoal::Follow { .. } | NodeGoal::FollowArchive { .. });
        let (applies, step) = match self {
            Self::LowSettings => (follows, PlanStep::StopFast),
            Self::SkippedTimeline | Self::ReplacedPrograms => {
                (follows || matches!(goal, NodeGoal::FastForward { .. }), PlanStep::StopFast)
            }
            Self::BrokenSessions | Self::WithoutLibrary => {
                (follows || matches!(goal, NodeGoal::Primary { .. }), PlanStep::StopFast)
            }
            Self::AllCommitsWait => (matches!(goal, NodeGoal::Primary { .. }), PlanStep::StopFast),
            Self::WrongListening => {
                let is_left_alone =
                    matches!(goal, NodeGoal::Wait | NodeGoal::Maintenance | NodeGoal::Dropped);
                (!is_left_alone, PlanStep::StopFast)
            }
            Self::ReplacedTablespace => (*goal != NodeGoal::Maintenance, PlanStep::StopImmediate),
            // A sealed node would only start it again.
            Self::Inconsistent => (follows, PlanStep::StopImmediate),
        };
        applies.then_some(step)
    }
}

fn for_goal(view: &LocalView, persisted: &PersistedState) -> NodePlan {
    if persisted.is_to_take_back(view) {
        return NodePlan::step(NodeState::Catchingup, PlanStep::TakeBackData);
    }
    if let Some(plan) = make_room(view, persisted).or_else(|| ordered(view, persisted)) {
        return plan;
    }
    let plan = upgrade::plan(view, persisted).unwrap_or_else(|| towards_goal(view, persisted));
    let discards = matches!(view.data, LocalData::Present { .. })
        && matches!(
            plan.next,
            NextAction::Do(PlanStep::Clone { .. } | PlanStep::Rewind { .. } | PlanStep::Restore)
        );
    if discards && let Some(why) = persisted.why_kept(view) {
        return NodePlan::keeping(why);
    }
    plan
}

fn towards_goal(view: &LocalView, persisted: &PersistedState) -> NodePlan {
    match &persisted.assignment.goal {
        NodeGoal::Wait => NodePlan::new(persisted.assignment.goal_state, NextAction::Reached),
        NodeGoal::Dropped => drop_out(view),
        NodeGoal::Maintenance if view.is_primary() => {
            NodePlan::step(NodeState::PrepareMaintenance, PlanStep::StopImmediate)
        }
        NodeGoal::Maintenance => NodePlan::new(NodeState::Maintenance, NextAction::Reached),
        NodeGoal::Seal { drain } => seal(view, persisted, *drain),
        NodeGoal::FastForward { source, target } => {
            standby::fast_forward(view, persisted, *source, *target)
        }
        NodeGoal::Follow { upstream } => standby::follow(view, persisted, upstream),
        NodeGoal::FollowArchive { leader } => standby::follow_archive(view, persisted, *leader),
        NodeGoal::Primary { timeline, spec } => {
            primary::be_primary(view, persisted, *timeline, spec)
        }
    }
}

/// For `restore --in-place`. During an election the data stay, since it may need them.
fn make_room(view: &LocalView, persisted: &PersistedState) -> Option<NodePlan> {
    let assignment = &persisted.assignment;
    let follows = matches!(assignment.goal, NodeGoal::Follow { .. });
    let has_room = view.data == LocalData::Rebuilding && persisted.aside.is_none();
    // The copy is complete, and the primary is still stopping.
    let awaits_election = has_room && follows && archive::has_restored(assignment);
    if !archive::restores_in_place(assignment) && !awaits_election
        || !follows && assignment.members.len() > 1
    {
        return None;
    }
    if let Some(why) = persisted.why_kept(view) {
        return Some(NodePlan::keeping(why));
    }
    let next = if has_room {
        NextAction::wait("the restore")
    } else if !view.heard {
        // The restore may have ended while this keeper was down.
        return None;
    } else if view.process == PostmasterState::Stopped {
        NextAction::Do(PlanStep::GiveUpData)
    } else {
        NextAction::Do(PlanStep::StopFast)
    };
    Some(NodePlan::new(if follows { NodeState::Catchingup } else { NodeState::Demoted }, next))
}

/// A one-shot command of an operator, if the goal allows it now.
fn ordered(view: &LocalView, persisted: &PersistedState) -> Option<NodePlan> {
    let assignment = &persisted.assignment;
    match (view.due?, &assignment.goal) {
        (
            PendingCommand::Copy,
            NodeGoal::Follow { upstream: goal::StandbyUpstream::Primary { node } },
        ) => Some(NodePlan::step(NodeState::Catchingup, PlanStep::Clone { from: *node })),
        (PendingCommand::Copy, NodeGoal::FollowArchive { .. }) => {
            Some(NodePlan::step(NodeState::Catchingup, PlanStep::Restore))
        }
        (
            PendingCommand::Restart,
            NodeGoal::Primary { .. } | NodeGoal::Follow { .. } | NodeGoal::FollowArchive { .. },
        ) if view.server.is_some() => {
            let next = prepare_stop(view).unwrap_or(NextAction::Do(PlanStep::Restart));
            Some(NodePlan::new(assignment.goal_state, next))
        }
        (PendingCommand::Restore, NodeGoal::Seal { drain: false }) => {
            // The election may have ended while this keeper was down.
            let next = if view.heard {
                NextAction::Do(PlanStep::InstallRestored)
            } else {
                NextAction::wait("the monitor's answer")
            };
            Some(NodePlan::new(assignment.goal_state, next))
        }
        (
            PendingCommand::Copy | PendingCommand::Restart | PendingCommand::Restore,
            NodeGoal::Wait
            | NodeGoal::Primary { .. }
            | NodeGoal::Follow { .. }
            | NodeGoal::Seal { .. }
            | NodeGoal::FastForward { .. }
            | NodeGoal::FollowArchive { .. }
            | NodeGoal::Maintenance
            | NodeGoal::Dropped,
        ) => None,
    }
}

/// A planned stop, after the primary has handed over if another node can take over. A server that was running before
/// its keeper, and is not adopted yet, keeps running.
fn stop(view: &LocalView, persisted: Option<&PersistedState>) -> NodePlan {
    let state = persisted.map_or(NodeState::Init, |persisted| persisted.assignment.goal_state);
    match view.process {
        PostmasterState::Stopped => NodePlan::new(state, NextAction::Reached),
        PostmasterState::Starting | PostmasterState::Running if !view.adopted => {
            NodePlan::new(state, NextAction::Reached)
        }
        PostmasterState::Starting | PostmasterState::Running => {
            NodePlan::step(state, PlanStep::StopFast)
        }
    }
}

fn drop_out(view: &LocalView) -> NodePlan {
    match view.process {
        PostmasterState::Stopped => NodePlan::new(NodeState::Dropped, NextAction::Reached),
        PostmasterState::Starting | PostmasterState::Running => {
            NodePlan::step(NodeState::Secondary, PlanStep::StopFast)
        }
    }
}

/// Rule 3. The seal was already persisted together with the assignment.
fn seal(view: &LocalView, persisted: &PersistedState, drain: bool) -> NodePlan {
    let (done, doing) = if persisted.was_primary() {
        (NodeState::Demoted, if drain { NodeState::Draining } else { NodeState::Demoted })
    } else {
        (NodeState::ReportLsn, NodeState::ReportLsn)
    };
    if view.is_primary() {
        let next = if drain { drained(view) } else { NextAction::Do(PlanStep::StopImmediate) };
        return NodePlan::new(doing, next);
    }
    // Only a stop withdraws the request for a promotion.
    if view.promoting {
        return NodePlan::step(doing, PlanStep::StopImmediate);
    }
    match &view.data {
        LocalData::Empty | LocalData::Rebuilding | LocalData::Unusable => {
            return NodePlan::new(
                persisted.assignment.goal_state,
                NextAction::wait("data to be sealed"),
            );
        }
        LocalData::Present { .. } => {}
    }
    // A drained primary can report the end of its log without being started again, which keeps a switchover short
    // (rule 3). It is started when it is elected or assigned to follow.
    if drain && view.process == PostmasterState::Stopped && view.replayed().is_some() {
        return NodePlan::new(doing, NextAction::Reached);
    }
    let prepare = seal::sealed_standby(view, done);
    prepare.unwrap_or_else(|| NodePlan::new(persisted.assignment.goal_state, NextAction::Reached))
}

/// The steps to a clean stop of a primary. Clients work until the last one.
fn drained(view: &LocalView) -> NextAction {
    prepare_stop(view).unwrap_or(match view.hook {
        HookAnswer::Running => NextAction::wait(PRE_DEMOTE),
        HookAnswer::Clear | HookAnswer::Refused => NextAction::Do(PlanStep::StopFast),
    })
}

fn prepare_stop(view: &LocalView) -> Option<NextAction> {
    match view.stop_checkpoint {
        StopCheckpoint::Due => Some(NextAction::Do(PlanStep::PrepareStop)),
        StopCheckpoint::Running => Some(NextAction::wait("the checkpoint before the stop")),
        StopCheckpoint::Done => None,
    }
}
