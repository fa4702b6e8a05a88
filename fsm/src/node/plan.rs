//! Decides the next step on a node from its observed state and its assignment: a step, a wait with a reason, or
//! "reached". Every goal must be reachable from every state; the decision depends on no remembered progress.

use super::consent::HookAnswer;
use super::view::{
    ConfiguredUpstream, LocalData, LocalView, ManagedFile, PendingCommand, PersistedState,
    PostmasterState, ServerFault, StopCheckpoint,
};
use super::{primary, seal, standby};
use serde::{Deserialize, Serialize};
use shared::goal::{self, NodeGoal};
use shared::ids::{NodeId, Ticket, TimelineId};
use shared::spec::SyncSpec;
use shared::state::NodeState;

/// What a primary waits for before it stops and another node takes over.
const PRE_DEMOTE: &str = "the pre_demote hook";

/// One step. Each step is idempotent and safe to repeat after a crash at any point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanStep {
    /// Create a new cluster.
    Initialise,
    /// Set up a cluster that pgtandem did not create: roles, include line, HBA block.
    Adopt,
    /// Write the managed configuration, and reload it if PostgreSQL is running.
    Configure(ManagedFile),
    /// Start PostgreSQL as a standby, with the settings of the managed file.
    StartStandby,
    /// Start PostgreSQL as a primary, with the settings of the managed file.
    StartPrimary,
    /// Stop PostgreSQL after the standbys have received all WAL.
    StopFast,
    /// Stop PostgreSQL immediately.
    StopImmediate,
    /// Stop PostgreSQL for a restart that the operator requested.
    Restart,
    /// Create the admission slot on the upstream, and store the proof.
    Admit {
        /// The upstream.
        upstream: NodeId,
        /// The ticket in the slot's name.
        admission: Ticket,
    },
    /// Make a fresh copy of the primary.
    Clone {
        /// The primary.
        from: NodeId,
    },
    /// Restore the newest backup from the archive.
    Restore,
    /// Stop, and replace the data by the copy that a restore has prepared.
    InstallRestored,
    /// Compare the local log with the primary's, byte by byte, as far as both exist.
    CompareLogs {
        /// The primary.
        with: NodeId,
    },
    /// Disconnect from the upstream, and replay WAL from the archive. The earlier proof of the log no longer holds.
    CatchUp,
    /// Stop, and rewind the local log to the point where it left the upstream's history. This is one step, since the
    /// end of the log, and so the divergence, is only known while PostgreSQL is running.
    Rewind {
        /// The primary.
        from: NodeId,
    },
    /// Promote onto this timeline (rule 8).
    Promote {
        /// The reserved number.
        timeline: TimelineId,
    },
    /// Store a verified promotion.
    ConfirmPromotion,
    /// Rule 9, (i): block all commits.
    Block,
    /// Rule 9, (ii): let the members of this spec acknowledge commits.
    Set(SyncSpec),
    /// Rule 9, (iii): wait until they have passed the barrier.
    Barrier(SyncSpec),
    /// Checkpoint, so that pg_rewind sees the new timeline in the control file.
    Checkpoint,
    /// Checkpoint, so that the stop which follows is short.
    PrepareStop,
    /// End what holds up the replay of a standby without an upstream: a pause, and queries.
    ReleaseReplay,
}

/// What a step does to PostgreSQL, for code that handles several steps alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// Replaces the data, in the background.
    Copy,
    /// Starts PostgreSQL.
    Start,
    /// Stops PostgreSQL.
    Stop,
    /// Writes the configuration and reloads it.
    Configure,
    /// Anything else.
    Other,
}

impl PlanStep {
    /// The name for people.
    pub fn name(&self) -> &'static str {
        self.facts().0
    }

    /// What the step does to PostgreSQL.
    pub fn kind(&self) -> StepKind {
        self.facts().1
    }

    /// Whether the log may get WAL that does not come from the archive, so that it is no longer `restored`.
    pub fn brings_other_wal(&self) -> bool {
        match self {
            Self::Promote { .. } | Self::StartPrimary => true,
            Self::Configure(file) => file.upstream.is_some() && !file.restore,
            Self::Initialise
            | Self::Adopt
            | Self::StartStandby
            | Self::StopFast
            | Self::StopImmediate
            | Self::Restart
            | Self::Admit { .. }
            | Self::Clone { .. }
            | Self::Restore
            | Self::InstallRestored
            | Self::CompareLogs { .. }
            | Self::CatchUp
            | Self::Rewind { .. }
            | Self::ConfirmPromotion
            | Self::Block
            | Self::Set(_)
            | Self::Barrier(_)
            | Self::Checkpoint
            | Self::PrepareStop
            | Self::ReleaseReplay => false,
        }
    }

    fn facts(&self) -> (&'static str, StepKind) {
        match self {
            Self::Initialise => ("initdb", StepKind::Other),
            Self::Adopt => ("adopt", StepKind::Configure),
            Self::Configure(_) => ("configure", StepKind::Configure),
            Self::StartStandby => ("start as a standby", StepKind::Start),
            Self::StartPrimary => ("start as the primary", StepKind::Start),
            Self::StopFast => ("stop (fast)", StepKind::Stop),
            Self::StopImmediate => ("stop (immediate)", StepKind::Stop),
            Self::Restart => ("restart", StepKind::Stop),
            Self::Admit { .. } => ("admission", StepKind::Other),
            Self::Clone { .. } => ("clone", StepKind::Copy),
            Self::Restore => ("restore", StepKind::Copy),
            Self::InstallRestored => ("install the restored copy", StepKind::Stop),
            Self::CompareLogs { .. } => ("compare logs", StepKind::Other),
            Self::CatchUp => ("catch up from the archive", StepKind::Configure),
            Self::Rewind { .. } => ("rewind", StepKind::Copy),
            Self::Promote { .. } => ("promote", StepKind::Other),
            Self::ConfirmPromotion => ("confirm promotion", StepKind::Other),
            Self::Block => ("block commits", StepKind::Configure),
            Self::Set(_) => ("set sync spec", StepKind::Configure),
            Self::Barrier(_) => ("wait for the barrier", StepKind::Other),
            Self::Checkpoint => ("checkpoint", StepKind::Other),
            Self::PrepareStop => ("checkpoint before the stop", StepKind::Other),
            Self::ReleaseReplay => ("release replay", StepKind::Other),
        }
    }
}

/// The next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextAction {
    /// Do this.
    Do(PlanStep),
    /// Wait until this has happened.
    Wait(&'static str),
    /// The goal is reached.
    Reached,
}

/// The result of planning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodePlan {
    /// The state that the node reports.
    pub state: NodeState,
    /// The next action.
    pub next: NextAction,
}

impl NodePlan {
    /// The plan while a copy or a rewind runs.
    pub const COPYING: Self =
        Self { state: NodeState::Catchingup, next: NextAction::Wait("the copy") };

    pub(crate) fn new(state: NodeState, next: NextAction) -> Self {
        Self { state, next }
    }

    pub(crate) fn step(state: NodeState, step: PlanStep) -> Self {
        Self { state, next: NextAction::Do(step) }
    }

    pub(crate) fn wait(state: NodeState, what: &'static str) -> Self {
        Self { state, next: NextAction::Wait(what) }
    }
}

/// Decides the next action. It has a result for every view and every assignment.
pub fn plan(view: &LocalView, persisted: Option<&PersistedState>) -> NodePlan {
    let plan = match persisted {
        _ if view.stopping => stop(view, persisted),
        Some(persisted) => for_goal(view, persisted),
        None => NodePlan::wait(NodeState::Init, "the monitor's first answer"),
    };
    let stop = view.fault.and_then(|fault| fault.stop(&persisted?.assignment.goal));
    match stop {
        // A primary without a lease must not get a slower stop.
        Some(stop)
            if view.process != PostmasterState::Stopped
                && plan.next != NextAction::Do(PlanStep::StopImmediate) =>
        {
            NodePlan::step(plan.state, stop)
        }
        Some(_) | None => plan,
    }
}

impl ServerFault {
    /// The stop that ends it; `None` if the goal leaves the server alone.
    pub fn stop(self, goal: &NodeGoal) -> Option<PlanStep> {
        let follows = matches!(goal, NodeGoal::Follow { .. } | NodeGoal::FollowArchive { .. });
        let (applies, step) = match self {
            Self::LowSettings => (follows, PlanStep::StopFast),
            Self::SkippedTimeline => {
                (follows || matches!(goal, NodeGoal::FastForward { .. }), PlanStep::StopFast)
            }
            Self::BrokenSessions => {
                (follows || matches!(goal, NodeGoal::Primary { .. }), PlanStep::StopFast)
            }
            Self::ReplacedTablespace | Self::Inconsistent => {
                (*goal != NodeGoal::Maintenance, PlanStep::StopImmediate)
            }
        };
        applies.then_some(step)
    }
}

fn for_goal(view: &LocalView, persisted: &PersistedState) -> NodePlan {
    if let Some(plan) = ordered(view, persisted) {
        return plan;
    }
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
                NextAction::Wait("the monitor's answer")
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

/// Whether the file has this upstream and is up to date otherwise.
pub(crate) fn file_is(view: &LocalView, upstream: Option<&ConfiguredUpstream>) -> bool {
    let quiet = view.file.spec.is_none() && !view.file.restore;
    view.file.current && view.file.upstream.as_ref() == upstream && quiet
}

/// Rule 3. The seal was already persisted together with the assignment.
fn seal(view: &LocalView, persisted: &PersistedState, drain: bool) -> NodePlan {
    let is_old_primary = persisted.promoted.as_ref().is_some_and(|promoted| {
        Some(promoted.epoch) >= persisted.admitted.map(|admitted| admitted.epoch)
    });
    let (done, doing) = if is_old_primary {
        (NodeState::Demoted, if drain { NodeState::Draining } else { NodeState::Demoted })
    } else {
        (NodeState::ReportLsn, NodeState::ReportLsn)
    };
    if view.is_primary() {
        let next = if drain { drained(view) } else { NextAction::Do(PlanStep::StopImmediate) };
        return NodePlan::new(doing, next);
    }
    match &view.data {
        LocalData::Empty | LocalData::Rebuilding | LocalData::Unusable => {
            return NodePlan::new(
                persisted.assignment.goal_state,
                NextAction::Wait("data to be sealed"),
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
        HookAnswer::Running => NextAction::Wait(PRE_DEMOTE),
        HookAnswer::Clear | HookAnswer::Refused => NextAction::Do(PlanStep::StopFast),
    })
}

fn prepare_stop(view: &LocalView) -> Option<NextAction> {
    match view.stop_checkpoint {
        StopCheckpoint::Due => Some(NextAction::Do(PlanStep::PrepareStop)),
        StopCheckpoint::Running => Some(NextAction::Wait("the checkpoint before the stop")),
        StopCheckpoint::Done => None,
    }
}
