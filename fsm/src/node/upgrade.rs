//! A node's steps in a major upgrade (docs/internals/safety.md, rule 26).
//!
//! What must hold: relation files get the new catalogs only in the state of the primary's shutdown. The new data start
//! only after the decision. Data of another version than the group's have no position, and never stream or serve.

use super::seal::sealed_standby;
use super::standby::rebuild;
use super::step::{NextAction, NodePlan, PlanStep};
use super::view::{LocalData, LocalView, LogProof, PersistedState, PostmasterState};
use serde::{Deserialize, Serialize};
use shared::goal::NodeGoal;
use shared::ids::{NodeId, SystemIdentifier};
use shared::lsn::{LogPosition, Lsn};
use shared::state::NodeState;
use shared::upgrade::{MajorUpgrade, UpgradePackage, UpgradeProgress, UpgradeStage};

/// Why a node with the data of another version is no primary.
pub(super) const OTHER_VERSION: &str = "its data are of another major version than the cluster's";

/// What a keeper observes for the assigned upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UpgradeView {
    /// `None` before its first step, and after the switch.
    pub progress: Option<UpgradeProgress>,
    /// The checkpoint in the control file, if that says `shut down in recovery`. Only then have all replayed changes
    /// reached the relation files.
    pub shut_down_at: Option<Lsn>,
}

impl PersistedState {
    /// Whether the data are from before an upgrade, or from before its rollback.
    pub fn has_other_version(&self, view: &LocalView) -> bool {
        system_of(view).is_some_and(|own| self.assignment.versions.former_systems.contains(&own))
    }

    /// Whether the data of the group's version are complete beside the present ones.
    pub(super) fn can_switch(&self, view: &LocalView) -> bool {
        let decided = self.assignment.versions.at(UpgradeStage::Decided);
        let both = decided.zip(view.upgrade.progress.as_ref());
        // Another server may have changed the relation files, which both directories share.
        self.log.proof() == LogProof::Proven
            && both.is_some_and(|(upgrade, it)| it.is_ready_for(upgrade))
    }

    /// Where the log ends, whichever version has written it.
    fn proven_end(&self, view: &LocalView) -> Option<LogPosition> {
        let (history, end) = view.established()?;
        let position = self.assignment.lineage.position(history, end);
        if self.is_proven(view) { position } else { None }
    }
}

/// The step that comes before those of the goal, if there is one.
pub(super) fn plan(view: &LocalView, persisted: &PersistedState) -> Option<NodePlan> {
    let assignment = &persisted.assignment;
    if persisted.has_other_version(view) {
        return with_other_version(view, persisted);
    }
    let upgrade = assignment.versions.in_outage()?;
    if view.is_primary() || !matches!(assignment.goal, NodeGoal::Seal { .. }) {
        return None;
    }
    let state = assignment.goal_state;
    if persisted.own == Some(upgrade.source) {
        return convert(view, persisted, upgrade).map(|next| NodePlan::new(state, next));
    }
    let package = if upgrade.kept == persisted.own { None } else { upgrade.package.as_ref() };
    assemble(view, persisted, package?, upgrade.source)
}

/// Afterwards the server starts as a sealed standby, from which the others read the package.
fn convert(
    view: &LocalView,
    persisted: &PersistedState,
    upgrade: &MajorUpgrade,
) -> Option<NextAction> {
    match &view.upgrade.progress {
        None | Some(UpgradeProgress::Checked | UpgradeProgress::Prepared { .. }) => {
            let end = persisted.position(view)?;
            upgrade.package.is_none().then_some(NextAction::Do(PlanStep::Convert { end }))
        }
        Some(UpgradeProgress::Running { .. }) => Some(NextAction::wait("pg_upgrade")),
        Some(UpgradeProgress::Converted { .. } | UpgradeProgress::Ready { .. }) => {
            let mut others = persisted.assignment.members.iter().map(|member| member.id);
            let is_read = others.any(|id| id != upgrade.source && Some(id) != upgrade.kept);
            (!is_read).then_some(NextAction::Reached)
        }
        Some(UpgradeProgress::Failed { .. } | UpgradeProgress::Analyzed { .. }) => None,
    }
}

/// The steps until the new data are complete; `None` if this node cannot make them.
fn assemble(
    view: &LocalView,
    persisted: &PersistedState,
    package: &UpgradePackage,
    from: NodeId,
) -> Option<NodePlan> {
    let state = persisted.assignment.goal_state;
    let state = if state == NodeState::Secondary { NodeState::Catchingup } else { state };
    match &view.upgrade.progress {
        Some(UpgradeProgress::Failed { .. }) => return None,
        Some(UpgradeProgress::Running { .. }) => {
            return Some(NodePlan::wait(state, "the new data"));
        }
        Some(UpgradeProgress::Ready { .. }) => {
            return Some(NodePlan::new(state, NextAction::Reached));
        }
        None
        | Some(
            UpgradeProgress::Checked
            | UpgradeProgress::Prepared { .. }
            | UpgradeProgress::Converted { .. }
            | UpgradeProgress::Analyzed { .. },
        ) => {}
    }
    if system_of(view).is_none() || view.broken || lacks_log(view, persisted, package) {
        return None;
    }
    let is_written = view.upgrade.shut_down_at == Some(package.checkpoint);
    if view.process == PostmasterState::Stopped && is_written && view.established().is_some() {
        return Some(NodePlan::step(state, PlanStep::Assemble { from }));
    }
    Some(sealed_standby(view, state).unwrap_or(NodePlan::step(state, PlanStep::StopFast)))
}

/// Whether the log is known to be another one than the primary's at its shutdown.
fn lacks_log(view: &LocalView, persisted: &PersistedState, package: &UpgradePackage) -> bool {
    view.established().is_some() && persisted.proven_end(view) != Some(package.end)
}

fn with_other_version(view: &LocalView, persisted: &PersistedState) -> Option<NodePlan> {
    let (assignment, versions) = (&persisted.assignment, &persisted.assignment.versions);
    let is_stopped = view.process == PostmasterState::Stopped;
    if assignment.goal == NodeGoal::Dropped {
        return None;
    }
    if view.is_primary() {
        return Some(NodePlan::step(NodeState::Demoted, PlanStep::StopImmediate));
    }
    if persisted.own.is_some_and(|own| versions.keeps(own)) {
        let next =
            if is_stopped { NextAction::Reached } else { NextAction::Do(PlanStep::StopFast) };
        return Some(NodePlan::new(NodeState::Maintenance, next));
    }
    if persisted.can_switch(view) && assignment.goal != NodeGoal::Maintenance {
        return Some(NodePlan::step(NodeState::Catchingup, PlanStep::SwitchVersion));
    }
    match &assignment.goal {
        NodeGoal::Follow { upstream } => {
            let upgrade = versions.at(UpgradeStage::Decided);
            let late = upgrade.filter(|it| Some(it.old_system) == system_of(view));
            let package = late.and_then(|it| it.package.as_ref());
            let plan = package.and_then(|it| assemble(view, persisted, it, upstream.primary()));
            let plan = plan.filter(|plan| plan.next != NextAction::Reached);
            Some(plan.unwrap_or_else(|| rebuild(upstream, |from| PlanStep::Clone { from })))
        }
        NodeGoal::FollowArchive { .. } => {
            let is_shut_down = assignment.site.as_ref().is_some_and(|site| site.is_shut_down);
            (!is_shut_down).then(|| NodePlan::step(NodeState::Catchingup, PlanStep::Restore))
        }
        NodeGoal::Primary { .. } | NodeGoal::FastForward { .. } => Some(NodePlan::wait(
            NodeState::Demoted,
            "another primary: this node has another version",
        )),
        NodeGoal::Seal { .. }
            if view.upgrade.progress.as_ref().is_some_and(|it| it.step().is_some()) =>
        {
            Some(NodePlan::wait(assignment.goal_state, "the new data"))
        }
        NodeGoal::Seal { .. } | NodeGoal::Wait | NodeGoal::Maintenance | NodeGoal::Dropped => None,
    }
}

/// The progress for the report. A standby that lacks the end of the log has nothing to wait for.
pub(super) fn progress(
    view: &LocalView,
    persisted: &PersistedState,
) -> Option<(u64, UpgradeProgress)> {
    let upgrade = persisted.assignment.versions.upgrade.as_deref()?;
    let is_due = upgrade.stage == UpgradeStage::Assembling && persisted.own != Some(upgrade.source);
    if is_due && upgrade.package.as_ref().is_some_and(|it| lacks_log(view, persisted, it)) {
        let text = "its log is not that of the primary at its shutdown".to_owned();
        return Some((upgrade.id, UpgradeProgress::Failed { text }));
    }
    Some((upgrade.id, view.upgrade.progress.clone()?))
}

fn system_of(view: &LocalView) -> Option<SystemIdentifier> {
    match view.data {
        LocalData::Present { system_identifier, .. } => Some(system_identifier),
        LocalData::Empty | LocalData::Rebuilding | LocalData::Unusable => None,
    }
}
