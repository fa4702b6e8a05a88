//! The part of a keeper's report on which the monitor's decisions depend. It is derived from the observed and the
//! saved state, so that the keepers of the simulator report by the same rules.

use super::archive::is_confirmed_primary;
use super::primary::cannot_serve;
use super::standby::{diverged_log, needs_primary};
use super::step::NodePlan;
use super::view::{LocalData, LocalView, PersistedState, PostmasterState, SyncProgress};
use shared::goal::NodeGoal;
use shared::history::ServerHistory;
use shared::report::{
    AcceptedAssignment, DataState, InForce, KeptData, NodeReport, SavedState, SealedLog,
    VerifiedPromotion,
};
use shared::upgrade::UpgradeReport;

/// The report of a node. `measured` contains the fields that are not decided here: the numbers of the report, the
/// answers of PostgreSQL, the state of the host.
pub fn report(
    view: &LocalView,
    persisted: Option<&PersistedState>,
    plan: &NodePlan,
    measured: NodeReport,
) -> NodeReport {
    let report = NodeReport {
        state: plan.state,
        data: data_state(&view.data),
        streaming: view.server.as_ref().is_some_and(|server| server.streaming),
        needs_primary: needs_primary(plan),
        is_stale: view.process == PostmasterState::Running
            && view.is_primary()
            && measured.postgres.lsn.is_none(),
        ..measured
    };
    let Some(persisted) = persisted else { return report };
    let (assignment, why_kept) = (&persisted.assignment, persisted.why_kept(view));
    // Its comparison may still succeed, so no operator is needed yet.
    let is_unchecked =
        why_kept == Some(KeptData::Unproven) && *plan != NodePlan::keeping(KeptData::Unproven);
    NodeReport {
        accepted: Some(AcceptedAssignment { order: assignment.order, epoch: assignment.epoch }),
        sealed: sealed_log(view, persisted),
        in_force: in_force(view, persisted),
        promoted: if view.is_writable() { promotion(persisted) } else { None },
        failed: cannot_serve(view, persisted).map(str::to_owned).or(report.failed),
        diverged: diverged_log(view, persisted),
        interrupted: interrupted(view, persisted),
        behind: persisted.is_behind(view),
        early_fork: persisted.early_fork(view).filter(|early| {
            persisted.promoted.as_ref().is_none_or(|promoted| promoted.epoch < early.epoch)
        }),
        old_data: persisted.has_old_data(view),
        kept: if is_unchecked { None } else { why_kept },
        is_unchecked: is_unchecked && matches!(assignment.goal, NodeGoal::Follow { .. }),
        end: persisted.reported_end(view),
        awaits_end: assignment.goal == NodeGoal::Seal { drain: false }
            && view.established().is_none(),
        upgrade: report.upgrade.map(|measured| {
            Box::new(UpgradeReport {
                progress: super::upgrade::progress(view, persisted),
                ..*measured
            })
        }),
        ..report
    }
}

/// The monitor needs the earlier timelines only until it has recorded the promotion. An old cluster has hundreds.
fn promotion(persisted: &PersistedState) -> Option<VerifiedPromotion> {
    let promoted = persisted.promoted.as_ref()?;
    let ancestors =
        if is_confirmed_primary(persisted) { Vec::new() } else { promoted.ancestors.clone() };
    Some(VerifiedPromotion { ancestors, ..*promoted })
}

fn interrupted(view: &LocalView, persisted: &PersistedState) -> Option<Box<ServerHistory>> {
    let epoch = sealed_log(view, persisted)?.position?.epoch;
    let is_unknown = persisted.assignment.lineage.entry(epoch)?.start.is_none();
    view.history().filter(|_| is_unknown).cloned().map(Box::new)
}

/// The seal is effective once no commit can be acknowledged any more: PostgreSQL is stopped, or is a standby whose log
/// cannot grow.
fn sealed_log(view: &LocalView, persisted: &PersistedState) -> Option<SealedLog> {
    let ticket = persisted.sealed?;
    let is_stopped = view.process == PostmasterState::Stopped && view.receiver.is_none();
    let is_quiet = is_stopped || view.established().is_some();
    is_quiet.then(|| SealedLog { ticket, position: persisted.position(view) })
}

fn in_force(view: &LocalView, persisted: &PersistedState) -> Option<InForce> {
    match view.sync {
        SyncProgress::InForce(generation) if view.is_writable() => {
            Some(InForce { epoch: persisted.assignment.epoch, generation })
        }
        SyncProgress::InForce(_)
        | SyncProgress::Unknown
        | SyncProgress::Overridden
        | SyncProgress::Blocked
        | SyncProgress::Set(_) => None,
    }
}

fn data_state(data: &LocalData) -> DataState {
    match data {
        LocalData::Empty => DataState::Empty,
        LocalData::Rebuilding => DataState::Rebuilding,
        LocalData::Present { system_identifier, .. } => {
            DataState::Present { system_identifier: *system_identifier }
        }
        LocalData::Unusable => DataState::Unusable,
    }
}

impl PersistedState {
    /// The data that a monitor needs if it has lost its record (rule 14).
    pub fn to_saved(&self) -> SavedState {
        SavedState {
            assignment: self.assignment.clone(),
            sealed: self.sealed,
            promoted: self.promoted.clone(),
        }
    }
}
