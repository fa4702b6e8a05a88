//! The steps of a primary: a new cluster, promotion (rules 7 and 8), start (rule 13) and the sync spec (rule 9).
//!
//! The first checkpoint after a promotion is requested at once, since pg_rewind reads the timeline of its source from
//! the control file. A keeper that has just started promotes only after an answer of the monitor, since its stored
//! assignment may be from a snapshot.
//!
//! A candidate that was promoted by hand is restarted as a sealed standby, and reports that it cannot serve. Otherwise
//! its log would contain a timeline of no epoch. Neither it nor its copies would ever have a position again (rule 4).
//!
//! A promotion that is interrupted after PostgreSQL has taken the reserved number cannot be repeated, since PostgreSQL
//! would take another number. The node reports that it cannot run, and a new election reserves a new number. The start
//! of the abandoned timeline is taken from the history of a later primary that went through it.

use super::seal::sealed_standby;
use super::standby::is_known;
use super::step::{NextAction, NodePlan, PlanStep};
use super::view::{
    HookAnswer, LocalData, LocalView, LogEnd, LogProof, ManagedFile, PersistedState,
    PostmasterState, SyncProgress, UpstreamMissing,
};
use shared::goal::NodeGoal;
use shared::history::{Lineage, ServerHistory};
use shared::ids::{Epoch, TimelineId};
use shared::lsn::Lsn;
use shared::report::VerifiedPromotion;
use shared::spec::SyncSpec;
use shared::state::NodeState;

/// What an elected node waits for if its log continues on a timeline that is not the group's.
const PROMOTED_OUTSIDE: &str = "another primary: this node was promoted outside pgtandem";

/// What an elected node waits for if its new timeline begins too early.
const FORKED_EARLY: &str = "another primary: the promotion of this node has left out WAL";

/// Why a primary does not continue to serve.
const FOREIGN: &str = "PostgreSQL ran here without the keeper, and the log that this primary wrote is gone: another node has to prove what was committed";

/// The same reason, if the monitor has more information about the log than the local files.
const SET_BACK: &str =
    "this node has less than it was elected with: its data was set back to an older state";

/// What a primary waits for that runs as a standby, and whose keeper has lost the record of its promotion.
const FORGOTTEN: &str =
    "an election: its keeper's state is lost, and with it what it was promoted to";

/// The steps to become the primary of the assignment's epoch under `spec`.
pub(super) fn be_primary(
    view: &LocalView,
    persisted: &PersistedState,
    timeline: Option<TimelineId>,
    spec: &SyncSpec,
) -> NodePlan {
    let assignment = &persisted.assignment;
    match &view.data {
        // An interrupted initdb may have left a partial cluster. There is no other node to copy from yet.
        LocalData::Empty | LocalData::Rebuilding
            if timeline.is_none() && assignment.system_identifier.is_none() =>
        {
            return if view.is_primary() {
                NodePlan::step(NodeState::Init, PlanStep::StopImmediate)
            } else if view.heard {
                NodePlan::step(NodeState::Init, PlanStep::Initialise)
            } else {
                NodePlan::wait(NodeState::Init, "the monitor's answer")
            };
        }
        // An empty cluster is never created under an existing identity (rule 11).
        LocalData::Empty | LocalData::Rebuilding => {
            return NodePlan::wait(
                NodeState::Demoted,
                "another primary: the data of this one is lost",
            );
        }
        // An operator may repair it.
        LocalData::Unusable => {
            return NodePlan::wait(NodeState::Demoted, "a data directory that can be used");
        }
        LocalData::Present { .. } => {}
    }
    if is_foreign(persisted) {
        return if view.is_primary() {
            NodePlan::step(NodeState::Demoted, PlanStep::StopImmediate)
        } else {
            NodePlan::wait(NodeState::Demoted, "another primary: the log of this node has diverged")
        };
    }
    let promoted = persisted.is_promoted();
    match timeline {
        Some(_) if is_set_back(view, persisted) => {
            NodePlan::wait(NodeState::Demoted, "another primary: this one was set back")
        }
        Some(timeline) if !promoted => promote(view, persisted, timeline),
        Some(_) | None => serve(view, persisted, promoted, spec),
    }
}

/// Rule 7: from the elected, sealed standby to a verified new timeline.
fn promote(view: &LocalView, persisted: &PersistedState, reserved: TimelineId) -> NodePlan {
    let (state, lineage) = (NodeState::PreparePromotion, &persisted.assignment.lineage);
    if has_forked_early(view, persisted) {
        return if view.is_primary() {
            NodePlan::step(NodeState::Demoted, PlanStep::StopImmediate)
        } else {
            NodePlan::wait(NodeState::Demoted, FORKED_EARLY)
        };
    }
    match &view.server {
        Some(server) if !server.in_recovery => {
            // A server on another timeline is either a primary of an older epoch that was elected again, which needs
            // a promotion too, or was promoted outside pgtandem.
            let promoted = server.history.timeline == reserved && is_ours(lineage, &server.history);
            let next = if promoted { PlanStep::ConfirmPromotion } else { PlanStep::StopImmediate };
            NodePlan::step(state, next)
        }
        Some(_) | None if view.promoting => NodePlan::wait(state, "the end of recovery"),
        Some(_) | None => match standby_history(view) {
            Some(history) if history.timeline == reserved => {
                NodePlan::wait(state, "another timeline number: the promotion was interrupted")
            }
            Some(history)
                if !is_ours(lineage, history) || persisted.has_strayed_since_election(view) =>
            {
                NodePlan::wait(state, PROMOTED_OUTSIDE)
            }
            Some(_) | None => sealed_standby(view, state).unwrap_or_else(|| begin(view, reserved)),
        },
    }
}

fn has_forked_early(view: &LocalView, persisted: &PersistedState) -> bool {
    persisted.early_fork(view).is_some_and(|early| early.epoch == persisted.assignment.epoch)
}

/// Promotes a standby that has replayed its log, unless a hook objects.
fn begin(view: &LocalView, timeline: TimelineId) -> NodePlan {
    let state = NodeState::PreparePromotion;
    // The stored assignment may be from a snapshot, and its timeline already used.
    if !view.heard {
        return NodePlan::wait(state, "the monitor's answer");
    }
    if view.is_bound_by_promise {
        return NodePlan::wait(state, "the end of the former primary's lease");
    }
    match view.hook {
        HookAnswer::Clear => NodePlan::step(state, PlanStep::Promote { timeline }),
        HookAnswer::Running => NodePlan::wait(state, "the pre_promote hook"),
        HookAnswer::Refused => {
            NodePlan::wait(state, "another primary: the pre_promote hook rejects the promotion")
        }
    }
}

/// The history of a running standby that is not being promoted. It need not answer queries.
fn standby_history(view: &LocalView) -> Option<&ServerHistory> {
    let in_recovery = match &view.server {
        Some(server) => server.in_recovery,
        None => matches!(view.end, LogEnd::Replayed(_)),
    };
    if in_recovery && !view.promoting { view.history() } else { None }
}

/// Whether a log belongs to the group up to its very end, and so is the one with which its node was elected. If it
/// contained a timeline of no epoch, it could never have a position again (rule 4). Then neither the new primary nor
/// a copy of it could be a witness, or be proved to follow.
fn is_ours(lineage: &Lineage, history: &ServerHistory) -> bool {
    lineage.position(history, Lsn(u64::MAX)).is_some()
}

/// Whether the assigned epoch already had a running primary.
fn has_begun(persisted: &PersistedState) -> bool {
    let assignment = &persisted.assignment;
    assignment.lineage.entry(assignment.epoch).is_some_and(|entry| entry.start.is_some())
}

/// Whether the first primary of the group runs as a standby, and its keeper has lost the record that it was the
/// primary.
fn has_forgotten(view: &LocalView, persisted: &PersistedState) -> bool {
    let is_standby = matches!(&view.data, LocalData::Present { standby_signal: true, .. });
    let is_sealed = view.server.as_ref().is_some_and(|server| server.in_recovery);
    is_standby && is_sealed && has_begun(persisted) && !persisted.is_promoted()
}

/// Why this node cannot reach the goal that an election gave it. Another node is elected then, or the same one with a
/// new timeline number. A promotion that was interrupted after it had used the number cannot be repeated, since
/// PostgreSQL would assign another one. The node may also have been promoted outside pgtandem since.
pub fn cannot_serve(view: &LocalView, persisted: &PersistedState) -> Option<&'static str> {
    const NO_FIT: &str = "its promotion was interrupted, or it was promoted outside pgtandem: it needs another timeline";
    let assignment = &persisted.assignment;
    if persisted.has_other_version(view) && assignment.goal.spec().is_some() {
        return Some(super::upgrade::OTHER_VERSION);
    }
    if is_foreign(persisted) {
        return Some(FOREIGN);
    }
    if is_set_back(view, persisted) {
        return Some(SET_BACK);
    }
    if assignment.goal.spec().is_some() && has_forked_early(view, persisted) {
        return Some("its promotion has left out WAL");
    }
    let sealed = standby_history(view);
    let spoiled = match &assignment.goal {
        NodeGoal::Primary { .. } if persisted.is_promoted() => {
            view.process == PostmasterState::Stopped && is_elsewhere(view, persisted)
        }
        NodeGoal::Primary { timeline: Some(reserved), .. } => sealed.is_some_and(|history| {
            history.timeline == *reserved
                || !is_ours(&assignment.lineage, history)
                || persisted.has_strayed_since_election(view)
        }),
        NodeGoal::FastForward { .. } if view.upstream_lacks == Some(UpstreamMissing::Wal) => {
            return Some("the source no longer has the WAL that this node lacks");
        }
        // A keeper of an earlier release counts the bytes of an incomplete record.
        NodeGoal::FastForward { target, .. } if ends_within_record(view, target.lsn) => {
            return Some("the log of the source ends with an incomplete record");
        }
        // The server is on the same timeline, but the source does not have it.
        NodeGoal::FastForward { target, .. } => sealed.is_some_and(|history| {
            !is_known(&assignment.lineage, history, target.epoch)
                && !has_empty_promotion(view, &assignment.lineage)
        }),
        NodeGoal::Primary { timeline: None, .. } if has_forgotten(view, persisted) => {
            return Some("its keeper's state is lost, and with it what it was promoted to");
        }
        NodeGoal::Primary { timeline: None, .. }
        | NodeGoal::Wait
        | NodeGoal::Follow { .. }
        | NodeGoal::Seal { .. }
        | NodeGoal::FollowArchive { .. }
        | NodeGoal::Maintenance
        | NodeGoal::Dropped => false,
    };
    spoiled.then_some(NO_FIT)
}

/// Whether the log may end before the first record of its own promotion. The keeper removes that timeline before a fetch.
fn has_empty_promotion(view: &LocalView, lineage: &Lineage) -> bool {
    view.history().is_some_and(|history| {
        let is_empty = view.established().is_none_or(|(_, end)| end <= history.start());
        is_empty && is_ours(lineage, history) && lineage.is_unfinished(history.timeline)
    })
}

/// Whether a standby has received all WAL up to `target`, and its last complete record ends before that.
fn ends_within_record(view: &LocalView, target: Lsn) -> bool {
    let received = view.server.as_ref().and_then(|server| server.end);
    received >= Some(target) && view.replayed().is_some_and(|(_, end)| end < target)
}

/// Whether this node was set back since its election: its log ends earlier than at the election, or the assigned
/// epoch has begun and the node has nothing of it. Otherwise it would use the reserved timeline with another log,
/// perhaps for a second time (C6).
fn is_set_back(view: &LocalView, persisted: &PersistedState) -> bool {
    let assignment = &persisted.assignment;
    let NodeGoal::Primary { timeline: Some(reserved), .. } = &assignment.goal else { return false };
    let is_there = view.history().is_none_or(|history| history.timeline == *reserved);
    let end = persisted.claimed_position(view);
    let is_shorter = end.is_some_and(|end| Some(end) < assignment.elected_at);
    !persisted.is_promoted() && !is_there && (has_begun(persisted) || is_shorter)
}

/// Whether the log of a promoted primary may not be the one that it wrote. If it is the only node, there is no other
/// log to compare, and no node that could have more.
fn is_foreign(persisted: &PersistedState) -> bool {
    let assignment = &persisted.assignment;
    let is_primary = matches!(assignment.goal, NodeGoal::Primary { .. }) && persisted.is_promoted();
    is_primary && persisted.log.proof() != LogProof::Proven && assignment.members.len() > 1
}

/// Whether its log continues on another timeline than the one to which it was promoted.
fn is_elsewhere(view: &LocalView, persisted: &PersistedState) -> bool {
    let (present, promoted) = (view.history(), persisted.promoted.as_ref());
    present.zip(promoted).is_some_and(|(history, promoted)| promoted.timeline != history.timeline)
}

fn serve(
    view: &LocalView,
    persisted: &PersistedState,
    promoted: bool,
    spec: &SyncSpec,
) -> NodePlan {
    let state = persisted.assignment.goal_state;
    let down = if view.may_write || !promoted { state } else { NodeState::DemoteTimeout };
    if promoted && view.returning {
        return NodePlan::wait(down, "the monitor's answer");
    }
    if !view.adopted && view.process != PostmasterState::Starting {
        return NodePlan::step(state, PlanStep::Adopt);
    }
    if let Some(next) = super::readers::without_lease(view, persisted) {
        return NodePlan::new(down, next);
    }
    match (view.process, &view.server) {
        (PostmasterState::Stopped, _) if !view.may_write => {
            let what = if view.awaits_archive {
                "the archive: it has not answered within the lease of this site; if the other site cannot become active, `pgtandem site promote --lease none --fenced` continues without it"
            } else {
                super::readers::LEASE
            };
            NodePlan::wait(down, what)
        }
        (PostmasterState::Stopped, _) if promoted && is_elsewhere(view, persisted) => {
            NodePlan::wait(down, PROMOTED_OUTSIDE)
        }
        (PostmasterState::Stopped, _) => start(view, persisted, down),
        // The guard has suspended it.
        (PostmasterState::Running, None) if promoted && !view.may_write => {
            NodePlan::wait(down, super::readers::LEASE)
        }
        (PostmasterState::Starting | PostmasterState::Running, None) => {
            NodePlan::wait(down, "PostgreSQL to accept connections")
        }
        (PostmasterState::Starting | PostmasterState::Running, Some(server))
            if server.in_recovery =>
        {
            in_recovery(view, persisted, state, promoted)
        }
        (PostmasterState::Starting | PostmasterState::Running, Some(_)) => {
            run(view, persisted, promoted, spec)
        }
    }
}

/// A restarted primary uses the spec in its managed file if that belongs to its own epoch, otherwise the blocking
/// value (rule 9).
fn start(view: &LocalView, persisted: &PersistedState, state: NodeState) -> NodePlan {
    let kept = view.file.spec.clone().filter(|spec| spec.epoch == persisted.assignment.epoch);
    let file = ManagedFile { upstream: None, spec: kept, current: true, restore: false };
    if view.file == file {
        NodePlan::step(state, PlanStep::StartPrimary)
    } else {
        NodePlan::step(state, PlanStep::Configure(file))
    }
}

/// A server in recovery that should be the primary. If it has already been promoted, it was started as a standby
/// outside pgtandem, and is restarted as a primary.
fn in_recovery(
    view: &LocalView,
    persisted: &PersistedState,
    state: NodeState,
    promoted: bool,
) -> NodePlan {
    if promoted {
        NodePlan::step(state, PlanStep::StopImmediate)
    } else if has_forgotten(view, persisted) {
        NodePlan::wait(state, FORGOTTEN)
    } else if matches!(&view.data, LocalData::Present { standby_signal: true, .. }) {
        NodePlan::wait(
            state,
            "a cluster that is not a standby: the first node must bring a primary",
        )
    } else {
        NodePlan::wait(state, "the end of archive recovery")
    }
}

/// A running primary: first its setup, then the spec, then the checkpoint.
fn run(view: &LocalView, persisted: &PersistedState, promoted: bool, spec: &SyncSpec) -> NodePlan {
    let state = persisted.assignment.goal_state;
    if !promoted {
        return NodePlan::step(state, PlanStep::ConfirmPromotion);
    }
    if is_elsewhere(view, persisted) {
        // It was promoted outside pgtandem: that timeline belongs to no epoch.
        return NodePlan::step(NodeState::Demoted, PlanStep::StopImmediate);
    }
    if view.file.upstream.is_some() || view.file.restore || !view.file.current {
        let file =
            ManagedFile { upstream: None, current: true, restore: false, ..view.file.clone() };
        return NodePlan::step(state, PlanStep::Configure(file));
    }
    let next = apply(view, spec);
    let shown = match next {
        NextAction::Reached => state,
        NextAction::Do(_) | NextAction::Wait(_) if view.settled => state,
        NextAction::Do(_) | NextAction::Wait(_) => NodeState::WaitPrimary,
    };
    // The checkpoint must not wait for the barrier. The barrier may need a standby that has to be rewound first, and
    // the rewind needs the checkpoint. Commits continue meanwhile.
    let late = matches!(next, NextAction::Reached | NextAction::Do(PlanStep::Barrier(_)));
    if late && !view.checkpointed {
        return NodePlan::step(shown, PlanStep::Checkpoint);
    }
    NodePlan::new(shown, next)
}

/// Rule 9. The file is never rewritten before its current content is known to be in effect.
pub fn apply(view: &LocalView, spec: &SyncSpec) -> NextAction {
    let target = spec.generation;
    match (view.sync, &view.file.spec) {
        (SyncProgress::InForce(generation), _) if generation == target => NextAction::Reached,
        (SyncProgress::Set(generation), _) if generation == target => {
            NextAction::Do(PlanStep::Barrier(spec.clone()))
        }
        (SyncProgress::Blocked, _) => NextAction::Do(PlanStep::Set(spec.clone())),
        // PostgreSQL or the keeper has just started: first verify that the content of the file is in effect.
        (SyncProgress::Unknown, Some(present)) => NextAction::Do(PlanStep::Set(present.clone())),
        // Every process uses the content of the file (or it blocks anyway), so the file can be rewritten. After a
        // value from elsewhere, only the probe commit shows that commits wait again.
        (SyncProgress::InForce(_) | SyncProgress::Set(_) | SyncProgress::Overridden, _)
        | (SyncProgress::Unknown, None) => NextAction::Do(PlanStep::Block),
    }
}

/// The completed promotion of a primary with this history, for the lineage entry.
pub fn promotion(history: &ServerHistory, lineage: &Lineage, epoch: Epoch) -> VerifiedPromotion {
    let first = lineage.0.first().is_none_or(|entry| entry.epoch == epoch);
    let parent = history.ancestors.last().and_then(|segment| lineage.epoch_of(segment.timeline));
    VerifiedPromotion {
        epoch,
        timeline: history.timeline,
        parent: if first { None } else { parent },
        start: history.start(),
        ancestors: history.ancestors.clone(),
    }
}
