//! The steps of a standby: sealed, fetching WAL, or following. Its PostgreSQL is never writable.
//!
//! If a rewind is interrupted or fails, a copy follows. So it does if a node needs a new proof, and its own WAL ends
//! before it is consistent.
//!
//! A copy made by `pg_basebackup` from the primary is a prefix of the primary's log. A copy from a backup, or by a
//! command, may be older and on a timeline that the group has left. It needs the proof like any other log, from its
//! established end. The same holds for WAL from an archive. A node takes that only while it has no upstream: the keeper
//! first discards the earlier proof, and `restore_command` is off again before the end is established for the next
//! proof. Wrong contents in an archive can therefore cost a rewind or a copy, but no commit.

use super::discard::position_ahead;
use super::receiver;
use super::seal::{NEEDED_STALL_MS, StallLimits, sealed_standby};
use super::step::{AwaitedEvent, NextAction, NodePlan, PlanStep};
use super::view::{
    ArchiveState, ConfiguredUpstream, LocalData, LocalView, LogProof, ManagedFile, PersistedState,
    PostmasterState, ProvenAdmission, UpstreamMissing,
};
use super::word::StoredAssignment;
use shared::goal;
use shared::history::{Lineage, ServerHistory};
use shared::ids::{Epoch, NodeId};
use shared::lsn::{LogPosition, Lsn};
use shared::report::{DivergedLog, KeptData};
use shared::state::NodeState;

/// One file of an archive may take long.
const ARCHIVE_STALL: StallLimits = StallLimits { release_ms: 5000, restart_ms: 10_000 };

/// What the nodes of a site wait for after the other site has taken over.
const OTHER_TIMELINE: &str = "the first timeline of the other site in the archive";

/// Stays sealed, but fetches WAL up to `target` (rule 5).
pub(super) fn fast_forward(
    view: &LocalView,
    persisted: &PersistedState,
    source: NodeId,
    target: LogPosition,
) -> NodePlan {
    let state = NodeState::FastForward;
    if view.is_primary() {
        return NodePlan::step(state, PlanStep::StopImmediate);
    }
    match &view.data {
        LocalData::Empty | LocalData::Rebuilding | LocalData::Unusable => {
            return NodePlan::wait(state, "data to fetch into");
        }
        LocalData::Present { .. } => {}
    }
    let fetching = ConfiguredUpstream::Fetch { node: source };
    let end = view.server.as_ref().map_or(view.end_on_disk, |server| server.end);
    if view.file_is(Some(&fetching)) && view.process != PostmasterState::Stopped {
        return match end {
            Some(end) if end >= target.lsn => {
                NodePlan::step(state, PlanStep::Configure(ManagedFile::SEALED))
            }
            Some(_) | None => NodePlan::wait(state, "WAL from the source"),
        };
    }
    if let Some(plan) = sealed_standby(view, state) {
        return plan;
    }
    let Some((history, end)) = view.replayed() else {
        return NodePlan::wait(state, "the end of the local log");
    };
    let position = persisted.assignment.lineage.position(history, end);
    if position.is_some_and(|position| position >= target) {
        return NodePlan::new(state, NextAction::Reached);
    }
    // The monitor may have chosen this source before the log grew by the WAL of another one (C56).
    let is_continued =
        position.is_some_and(|own| persisted.assignment.lineage.is_prefix(own, target.epoch));
    if end >= target.lsn || !is_continued {
        return NodePlan::wait(state, "a log that the source's continues");
    }
    let file = ManagedFile { upstream: Some(fetching), ..ManagedFile::SEALED };
    NodePlan::step(state, PlanStep::Configure(file))
}

/// Streams from `upstream` (rule 10).
pub(super) fn follow(
    view: &LocalView,
    persisted: &PersistedState,
    upstream: &goal::StandbyUpstream,
) -> NodePlan {
    let state = NodeState::Catchingup;
    if view.is_primary() {
        return NodePlan::step(NodeState::Demoted, PlanStep::StopImmediate);
    }
    if let Some(next) = before_first_answer(view, persisted) {
        return NodePlan::new(state, next);
    }
    match &view.data {
        LocalData::Empty | LocalData::Rebuilding => {
            return rebuild(upstream, |from| PlanStep::Clone { from });
        }
        LocalData::Unusable if !persisted.log.awaits_copy() => {
            return NodePlan::wait(state, "a data directory that can be used");
        }
        LocalData::Present { .. } | LocalData::Unusable => {}
    }
    // An unproven log first continues to its comparison. The plan allows no copy in place of that.
    if let Some(why) = persisted.why_kept(view)
        && (why != KeptData::Unproven || persisted.log.proof() == LogProof::Refuted)
    {
        // It runs, so that an operator can read its rows.
        return sealed_standby(view, state).unwrap_or(NodePlan::keeping(why));
    }
    if persisted.log.awaits_copy() {
        return rebuild(upstream, |from| PlanStep::Clone { from });
    }
    let Some(wanted) = wanted(persisted, upstream) else {
        return NodePlan::wait(state, "an assignment that names this node and its upstream");
    };
    let is_proven = persisted.log.proof() == LogProof::Proven;
    if is_proven
        && persisted.log.admitted() == Some(wanted)
        && !has_left(view, persisted, wanted.epoch)
        && !receiver::is_needed_again(view, persisted, upstream)
    {
        return receiver::beside_receiver(view).unwrap_or_else(|| stream(view, wanted, upstream));
    }
    admit(view, persisted, wanted, upstream)
}

/// A standby that was down may be from a snapshot, and would acknowledge commits for a replaced primary (C74). So it only
/// serves reads until its assignment is confirmed.
fn before_first_answer(view: &LocalView, persisted: &PersistedState) -> Option<NextAction> {
    let is_stopped = view.process == PostmasterState::Stopped;
    if view.heard || !is_stopped && view.file.upstream.is_some() {
        return None;
    }
    let is_readable = persisted.is_readable(view);
    match view.stored_assignment {
        StoredAssignment::Confirmed if is_readable || !is_stopped => None,
        StoredAssignment::Unconfirmed | StoredAssignment::Outdated if is_readable && is_stopped => {
            sealed_standby(view, NodeState::Catchingup).map(|plan| plan.next)
        }
        StoredAssignment::AwaitsMonitor
        | StoredAssignment::Unconfirmed
        | StoredAssignment::Outdated
        | StoredAssignment::Confirmed => Some(NextAction::wait("the monitor's answer")),
    }
}

/// A copy or a rewind. Its source is the primary, so that has to be the upstream (C15).
pub(super) fn rebuild(
    upstream: &goal::StandbyUpstream,
    step: impl FnOnce(NodeId) -> PlanStep,
) -> NodePlan {
    let state = NodeState::Catchingup;
    match upstream {
        goal::StandbyUpstream::Primary { node } => NodePlan::step(state, step(*node)),
        goal::StandbyUpstream::Standby { .. } => {
            NodePlan::new(state, NextAction::Wait(AwaitedEvent::Attachment))
        }
    }
}

/// Whether the log has continued, since it was proved, on a timeline that is not in the upstream's history: this
/// standby was promoted outside pgtandem. The proof then refers to another log.
fn has_left(view: &LocalView, persisted: &PersistedState, epoch: Epoch) -> bool {
    let lineage = &persisted.assignment.lineage;
    view.history().is_some_and(|history| !is_known(lineage, history, epoch))
}

/// Whether a node that is assigned to follow a standby can do nothing until it is assigned to follow the primary.
pub fn needs_primary(plan: &NodePlan) -> bool {
    plan.next == NextAction::Wait(AwaitedEvent::Attachment)
}

/// The report of a log that continues on a timeline of no epoch. An operator can accept that timeline.
pub fn diverged_log(view: &LocalView, persisted: &PersistedState) -> Option<DivergedLog> {
    let history = view.history()?;
    persisted.assignment.lineage.strays(history)?;
    let end = view.established().map(|(_, end)| end);
    Some(DivergedLog { history: history.clone(), end })
}

/// The admission that the assignment requires.
fn wanted(persisted: &PersistedState, upstream: &goal::StandbyUpstream) -> Option<ProvenAdmission> {
    let upstream = upstream.node();
    let assignment = &persisted.assignment;
    let own = persisted.own?;
    let admission = assignment.member(own)?.admission;
    assignment.member(upstream)?;
    Some(ProvenAdmission { upstream, epoch: assignment.epoch, admission })
}

impl ProvenAdmission {
    fn step(self, receives: bool) -> PlanStep {
        PlanStep::Admit { upstream: self.upstream, admission: self.admission, receives }
    }
}

/// The log is a prefix of the upstream's history, so the node can connect.
fn stream(
    view: &LocalView,
    admitted: ProvenAdmission,
    upstream: &goal::StandbyUpstream,
) -> NodePlan {
    let state = NodeState::Catchingup;
    let member =
        ConfiguredUpstream::Member { node: admitted.upstream, admission: admitted.admission };
    // PostgreSQL's receiver confirms what it has replayed. The keeper's may have failed to flush that, and an end is
    // established only with a flush.
    if receiver::is_beside_standby(view)
        && view.established().is_none()
        && let Some(plan) = sealed_standby(view, state)
    {
        return plan;
    }
    if !view.file_is(Some(&member)) {
        let file = ManagedFile { upstream: Some(member), ..ManagedFile::SEALED };
        let streams = view.server.as_ref().is_some_and(|server| server.streaming);
        let state = if streams && only_reloads(view, &file) { NodeState::Secondary } else { state };
        return NodePlan::step(state, PlanStep::Configure(file));
    }
    match (view.process, &view.server) {
        (PostmasterState::Stopped, _) => NodePlan::step(state, PlanStep::StartStandby),
        (PostmasterState::Starting | PostmasterState::Running, Some(server))
            if server.streaming =>
        {
            NodePlan::new(NodeState::Secondary, NextAction::Reached)
        }
        (PostmasterState::Starting | PostmasterState::Running, _) => match view.upstream_lacks {
            Some(UpstreamMissing::Wal)
                if !upstream.is_standby() && view.archive == ArchiveState::Unasked =>
            {
                NodePlan::step(state, PlanStep::CatchUp)
            }
            Some(UpstreamMissing::Wal) => rebuild(upstream, |from| PlanStep::Clone { from }),
            // The proof is still valid: all later WAL came from this upstream.
            Some(UpstreamMissing::Slot) => NodePlan::step(state, admitted.step(false)),
            // PostgreSQL connects only after it has replayed its log. A restart would not end a delay here.
            Some(UpstreamMissing::Stream) if view.stall.is_to_release(NEEDED_STALL_MS) => {
                NodePlan::step(state, PlanStep::ReleaseReplay)
            }
            Some(UpstreamMissing::Stream) | None => {
                NodePlan::wait(state, "the stream from its upstream")
            }
        },
    }
}

/// Whether `file` changes only parameters or access rules of a server that answers. The standby keeps its state then,
/// since each new member of the group causes such a change.
fn only_reloads(view: &LocalView, file: &ManagedFile) -> bool {
    view.process == PostmasterState::Running
        && view.server.is_some()
        && *file == ManagedFile { current: true, ..view.file.clone() }
}

/// Whether the history of `epoch` includes the server's timeline. If a promotion was interrupted before its first
/// record, the log may still be a prefix. But PostgreSQL requests its own timeline, which the upstream does not have.
pub fn is_known(lineage: &Lineage, history: &ServerHistory, epoch: Epoch) -> bool {
    if lineage.has_strayed(history, Lsn(u64::MAX)) {
        return false;
    }
    lineage.epoch_of(history.timeline).is_some_and(|own| {
        lineage.is_prefix(LogPosition { epoch: own, lsn: history.start() }, epoch)
    })
}

/// Replays all WAL that the archive has for this node. Meanwhile the node connects to no upstream. It stops reading
/// from the archive before the end of its log is established, since the WAL from there is not proved.
fn from_archive(view: &LocalView, upstream: &goal::StandbyUpstream) -> NodePlan {
    let state = NodeState::Catchingup;
    let file = ManagedFile::RESTORING;
    if view.archive == ArchiveState::None {
        // The archive was removed from the keeper's configuration.
        return NodePlan::step(state, PlanStep::Configure(ManagedFile::SEALED));
    }
    if view.file != file {
        return NodePlan::step(state, PlanStep::Configure(file));
    }
    match (view.process, &view.server) {
        (PostmasterState::Stopped, _) => NodePlan::step(state, PlanStep::StartStandby),
        // Without the WAL that the archive lacks, the server does not reach consistency and accepts no connections.
        (PostmasterState::Starting | PostmasterState::Running, None)
            if view.archive == ArchiveState::Exhausted =>
        {
            rebuild(upstream, |from| PlanStep::Clone { from })
        }
        (PostmasterState::Starting | PostmasterState::Running, Some(_))
            if view.archive == ArchiveState::Exhausted =>
        {
            NodePlan::step(state, PlanStep::Configure(ManagedFile::SEALED))
        }
        (PostmasterState::Starting | PostmasterState::Running, _) => {
            let step = if view.server.is_some() { view.stall.remedy(ARCHIVE_STALL) } else { None };
            let next = step.map_or(NextAction::wait("WAL from the archive"), NextAction::Do);
            NodePlan::new(state, next)
        }
    }
}

/// Replays the archive of another cluster. The nodes other than the leader also stream from it, and return to the
/// archive if it fails. All WAL comes from the archive, so nothing has to be proved.
pub(super) fn follow_archive(
    view: &LocalView,
    persisted: &PersistedState,
    leader: Option<NodeId>,
) -> NodePlan {
    let state = NodeState::Catchingup;
    if view.is_primary() {
        return NodePlan::step(NodeState::Demoted, PlanStep::StopImmediate);
    }
    if persisted.assignment.site.as_ref().is_some_and(|site| site.is_shut_down) {
        return match view.process {
            PostmasterState::Stopped => NodePlan::new(NodeState::Maintenance, NextAction::Reached),
            PostmasterState::Starting | PostmasterState::Running => {
                NodePlan::step(state, PlanStep::StopFast)
            }
        };
    }
    let is_outside = persisted.assignment.follows_outside();
    if view.archive == ArchiveState::None && !is_outside {
        return NodePlan::wait(state, "the archive options of the cluster that it is to follow");
    }
    match &view.data {
        LocalData::Empty | LocalData::Rebuilding => {
            return NodePlan::step(state, PlanStep::Restore);
        }
        LocalData::Unusable if !persisted.log.awaits_copy() => {
            return NodePlan::wait(state, "a data directory that can be used");
        }
        LocalData::Present { .. } | LocalData::Unusable => {}
    }
    if let Some(why) = persisted.why_kept(view) {
        return NodePlan::keeping(why);
    }
    if position_ahead(view, persisted).is_some() || persisted.log.awaits_copy() {
        return NodePlan::step(state, PlanStep::Restore);
    }
    if !is_outside && let Some(plan) = join_archive(view, persisted) {
        return plan;
    }
    // A copy burdens production, so only an operator repeats it for a server that does not start.
    if view.broken && view.process == PostmasterState::Stopped && !is_outside {
        // The cause may be a foreign timeline in the archive, and then the newest backup is foreign too.
        let has_served = persisted.promoted.is_some() || persisted.log.acknowledged().is_some();
        if !has_served {
            return NodePlan::step(state, PlanStep::Restore);
        }
    }
    let other = leader.filter(|leader| Some(*leader) != persisted.own);
    let upstream = other.map(|node| ConfiguredUpstream::Fetch { node });
    let file = ManagedFile { upstream, restore: true, ..ManagedFile::SEALED };
    if view.file != file {
        let state = if only_reloads(view, &file) { persisted.assignment.goal_state } else { state };
        return NodePlan::step(state, PlanStep::Configure(file));
    }
    match (view.process, &view.server) {
        (PostmasterState::Stopped, _) => NodePlan::step(state, PlanStep::StartStandby),
        (PostmasterState::Starting | PostmasterState::Running, None) => NodePlan::wait(
            state,
            if is_outside { "PostgreSQL to accept connections" } else { "WAL from the archive" },
        ),
        (PostmasterState::Starting | PostmasterState::Running, Some(_)) => {
            NodePlan::new(persisted.assignment.goal_state, NextAction::Reached)
        }
    }
}

/// Establishes the end of a log that was in an active site, so that [`PersistedState::why_kept`] can compare it.
fn join_archive(view: &LocalView, persisted: &PersistedState) -> Option<NodePlan> {
    let state = NodeState::Catchingup;
    let assignment = &persisted.assignment;
    if persisted.is_of_archive(view) {
        return None;
    }
    if view.replayed().is_none() {
        let prepare = sealed_standby(view, state);
        return prepare.or(Some(NodePlan::wait(state, "the end of the local log")));
    }
    if assignment.lineage.entry(assignment.epoch).is_none() {
        return Some(NodePlan::wait(state, OTHER_TIMELINE));
    }
    Some(NodePlan::step(state, PlanStep::CatchUp))
}

/// The proof of rule 10 from an established end of the log. Its result is an admission, a rewind or a new copy.
fn admit(
    view: &LocalView,
    persisted: &PersistedState,
    wanted: ProvenAdmission,
    upstream: &goal::StandbyUpstream,
) -> NodePlan {
    let state = NodeState::Catchingup;
    // Data that cannot be started has no position and cannot be rewound, so a copy replaces it.
    if view.broken && view.process == PostmasterState::Stopped {
        return rebuild(upstream, |from| PlanStep::Clone { from });
    }
    if view.file.restore || persisted.log.is_restored() && view.archive == ArchiveState::Unasked {
        return from_archive(view, upstream);
    }
    let lineage = &persisted.assignment.lineage;
    let is_prefix = persisted.log.proof() == LogProof::Proven
        && view.established().is_some_and(|(history, end)| {
            lineage.position(history, end).is_some_and(|at| lineage.is_prefix(at, wanted.epoch))
                && is_known(lineage, history, wanted.epoch)
        });
    let receives = is_prefix && receiver::is_possible(view, persisted, upstream);
    let Some((history, end)) = view.replayed() else {
        return match sealed_standby(view, state) {
            // Commits need only the WAL on disk.
            Some(plan) if receives && plan.next == NextAction::Wait(AwaitedEvent::Replay) => {
                NodePlan::step(state, wanted.step(receives))
            }
            Some(plan) => plan,
            None => NodePlan::wait(state, "the end of the local log"),
        };
    };
    if lineage.has_strayed(history, end) || lineage.is_doubtful(history, end) {
        // Its timeline may have the same number as one of the group's: pg_rewind would find no divergence (C6).
        return rebuild(upstream, |from| PlanStep::Clone { from });
    }
    let position = lineage.position(history, end);
    // All of this needs the primary of an epoch that is not older than the last record of the local log.
    if position.is_some_and(|position| position.epoch > wanted.epoch) {
        return NodePlan::wait(state, "a primary of an epoch that is not older than the own log");
    }
    match persisted.log.proof() {
        LogProof::Proven => {}
        // pg_rewind compares timelines, not contents, so it would find no divergence here either.
        LogProof::Pending => return rebuild(upstream, |with| PlanStep::CompareLogs { with }),
        LogProof::Contradicted => return NodePlan::keeping(KeptData::OtherHistory),
        LogProof::Refuted => return rebuild(upstream, |from| PlanStep::Clone { from }),
    }
    if is_prefix {
        return NodePlan::step(state, wanted.step(receives));
    }
    rebuild(upstream, |from| PlanStep::Rewind { from })
}
