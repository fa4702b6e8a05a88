//! The effects of a keeper's steps on the observed state of its node. Used by the simulator and by the property tests
//! of `fsm::node::plan`.

use fsm::node::consent::HookAnswer;
use fsm::node::seal::ReplayStall;
use fsm::node::view::{LogProof, PendingCommand, PersistedState, ProvenAdmission, UpstreamMissing};
use fsm::node::{
    ArchiveState, ConfiguredUpstream, LocalData, LocalView, LogEnd, ManagedFile, PlanStep,
    PostmasterState, ServerState, StopCheckpoint, SyncProgress, primary,
};
use shared::history::ServerHistory;
use shared::ids::{NodeId, SystemIdentifier, TimelineId};
use shared::lsn::Lsn;

/// The system identifier of every simulated cluster.
pub const SYSTEM: SystemIdentifier = SystemIdentifier(7_300_000_000_000_000_001);

/// An empty data directory without a process.
pub fn empty_view() -> LocalView {
    LocalView {
        data: LocalData::Empty,
        process: PostmasterState::Stopped,
        server: None,
        file: ManagedFile { upstream: None, spec: None, current: false, restore: false },
        sync: SyncProgress::Unknown,
        settled: false,
        end: LogEnd::Open,
        stall: ReplayStall::default(),
        promoting: false,
        stop_checkpoint: StopCheckpoint::Done,
        checkpointed: false,
        heard: false,
        may_write: false,
        awaits_archive: false,
        least_replayed: None,
        returning: false,
        fault: None,
        stopping: false,
        adopted: false,
        broken: false,
        upstream_lacks: None,
        due: None,
        hook: HookAnswer::Clear,
        archive: ArchiveState::None,
    }
}

/// Applies a complete step; `upstream` is the history of the primary that is copied.
pub fn apply(
    view: &mut LocalView,
    persisted: &mut PersistedState,
    step: &PlanStep,
    upstream: &ServerHistory,
) {
    persisted.restored &= !step.brings_other_wal();
    match step {
        PlanStep::Initialise => initialise(view),
        PlanStep::Adopt => {
            view.adopted = true;
            configure(view, &blocking_file());
        }
        PlanStep::Configure(file) => configure(view, file),
        PlanStep::StartStandby => start(view, true),
        PlanStep::StartPrimary => start(view, false),
        PlanStep::StopFast => stop(view, true),
        PlanStep::Restart => {
            stop(view, true);
            view.due = None;
        }
        PlanStep::StopImmediate => stop(view, false),
        PlanStep::Admit { upstream, admission } => {
            let epoch = persisted.assignment.epoch;
            persisted.admitted =
                Some(ProvenAdmission { upstream: *upstream, epoch, admission: *admission });
            persisted.restored = false;
            view.upstream_lacks = view.upstream_lacks.filter(|lack| *lack != UpstreamMissing::Slot);
        }
        PlanStep::CompareLogs { .. } => prove(view, persisted),
        PlanStep::CatchUp => {
            persisted.admitted = None;
            persisted.restored = true;
            configure(view, &ManagedFile { restore: true, ..blocking_file() });
        }
        PlanStep::Clone { from } | PlanStep::Rewind { from } => {
            begin_copy(view, persisted);
            finish_copy(view, persisted, *from, upstream);
            view.due = view.due.filter(|due| *due != PendingCommand::Copy);
        }
        PlanStep::Restore => {
            begin_copy(view, persisted);
            finish_restore(view, persisted, upstream);
            view.due = view.due.filter(|due| *due != PendingCommand::Copy);
            view.broken = false;
        }
        // A simulated keeper has no copy. The result of one is modelled as a promotion by hand.
        PlanStep::InstallRestored => view.due = None,
        PlanStep::Promote { timeline } => promote(view, *timeline),
        PlanStep::ConfirmPromotion => {
            let assignment = &persisted.assignment;
            if let Some(server) = &view.server {
                let promoted =
                    primary::promotion(&server.history, &assignment.lineage, assignment.epoch);
                persisted.promoted = Some(promoted);
                persisted.admitted = None;
                persisted.proof = LogProof::Proven;
            }
        }
        PlanStep::Block => {
            configure(view, &blocking_file());
            view.sync = SyncProgress::Blocked;
        }
        PlanStep::Set(spec) => {
            let file = ManagedFile { spec: Some(spec.clone()), ..blocking_file() };
            configure(view, &file);
            view.sync = SyncProgress::Set(spec.generation);
        }
        PlanStep::Barrier(spec) => {
            view.sync = SyncProgress::InForce(spec.generation);
            view.settled = true;
        }
        PlanStep::Checkpoint => view.checkpointed = true,
        PlanStep::PrepareStop => view.stop_checkpoint = StopCheckpoint::Done,
        PlanStep::ReleaseReplay => view.stall = ReplayStall { ms: 0, released: true },
    }
}

/// Whether another process can observe this step or its effects.
pub(crate) fn is_visible(step: &PlanStep) -> bool {
    match step {
        PlanStep::Initialise
        | PlanStep::Admit { .. }
        | PlanStep::Clone { .. }
        | PlanStep::Restore
        | PlanStep::InstallRestored
        | PlanStep::Rewind { .. }
        | PlanStep::Promote { .. }
        | PlanStep::Block
        | PlanStep::Set(_)
        | PlanStep::Barrier(_)
        | PlanStep::StopFast
        | PlanStep::Restart => true,
        PlanStep::Adopt
        | PlanStep::CatchUp
        | PlanStep::CompareLogs { .. }
        | PlanStep::Configure(_)
        | PlanStep::StartStandby
        | PlanStep::StartPrimary
        | PlanStep::StopImmediate
        | PlanStep::ConfirmPromotion
        | PlanStep::Checkpoint
        | PlanStep::PrepareStop
        | PlanStep::ReleaseReplay => false,
    }
}

fn blocking_file() -> ManagedFile {
    ManagedFile { upstream: None, spec: None, current: true, restore: false }
}

fn initialise(view: &mut LocalView) {
    view.data = LocalData::Present {
        system_identifier: SYSTEM,
        standby_signal: false,
        history: ServerHistory { ancestors: Vec::new(), timeline: TimelineId(1) },
        clean_end: Some(Lsn(100)),
    };
    view.adopted = true;
    configure(view, &blocking_file());
}

/// Writes the managed file. A running PostgreSQL reloads it.
pub fn configure(view: &mut LocalView, file: &ManagedFile) {
    view.file = file.clone();
    view.stall = ReplayStall::default();
    if gets_wal(file) && view.process != PostmasterState::Stopped {
        view.end = LogEnd::Open;
    }
    if let Some(server) = &mut view.server {
        server.streaming = false;
    }
}

fn gets_wal(file: &ManagedFile) -> bool {
    file.upstream.is_some() || file.restore
}

/// Starts PostgreSQL; it accepts connections later, see [`become_ready`].
pub fn start(view: &mut LocalView, standby: bool) {
    if view.process != PostmasterState::Stopped {
        return;
    }
    if let LocalData::Present { standby_signal, clean_end, .. } = &mut view.data {
        *standby_signal = standby;
        *clean_end = None;
        let end = view.end;
        forget_server(view);
        if standby && !gets_wal(&view.file) {
            view.end = end;
        }
        view.process = PostmasterState::Starting;
    }
}

/// Stops PostgreSQL. After a fast shutdown of a primary the end of its log is known.
pub fn stop(view: &mut LocalView, fast: bool) {
    let end = view.server.as_ref().filter(|server| !server.in_recovery).and_then(|s| s.end);
    if view.process != PostmasterState::Stopped
        && let LocalData::Present { clean_end, .. } = &mut view.data
    {
        *clean_end = if fast { end } else { None };
    }
    view.process = PostmasterState::Stopped;
    forget_server(view);
}

fn prove(view: &LocalView, persisted: &mut PersistedState) {
    match persisted.claimed_position(view) {
        Some(end) => persisted.prove_log(end),
        None => persisted.proof = LogProof::Refuted,
    }
}

fn forget_server(view: &mut LocalView) {
    view.server = None;
    view.sync = SyncProgress::Unknown;
    view.settled = false;
    (view.end, view.stall) = (LogEnd::Open, ReplayStall::default());
    view.stop_checkpoint = StopCheckpoint::Done;
    view.checkpointed = false;
}

/// Begins a copy or rewind. Earlier proofs of the old log no longer count.
pub fn begin_copy(view: &mut LocalView, persisted: &mut PersistedState) {
    stop(view, false);
    view.data = LocalData::Rebuilding;
    persisted.forget_log();
}

/// Completes a copy or rewind, after the upstream has admitted this node. The managed file was copied from the source
/// and is not valid here.
pub fn finish_copy(
    view: &mut LocalView,
    persisted: &mut PersistedState,
    from: NodeId,
    history: &ServerHistory,
) {
    bring_copy(view, history);
    let assignment = &persisted.assignment;
    let own = persisted.own.and_then(|own| assignment.member(own));
    persisted.admitted = own.map(|member| ProvenAdmission {
        upstream: from,
        epoch: assignment.epoch,
        admission: member.admission,
    });
}

/// Completes a copy from a backup. Its log must still be proved.
pub fn finish_restore(
    view: &mut LocalView,
    persisted: &mut PersistedState,
    history: &ServerHistory,
) {
    bring_copy(view, history);
    persisted.restored = true;
}

fn bring_copy(view: &mut LocalView, history: &ServerHistory) {
    view.data = LocalData::Present {
        system_identifier: SYSTEM,
        standby_signal: true,
        history: history.clone(),
        clean_end: None,
    };
    view.file = ManagedFile { spec: view.file.spec.take(), current: false, ..blocking_file() };
    view.adopted = true;
    view.upstream_lacks = None;
}

/// A standby leaves recovery on this timeline.
pub fn promote(view: &mut LocalView, timeline: TimelineId) {
    let Some(server) = &mut view.server else { return };
    let end = server.end.unwrap_or_default();
    let before = shared::history::HistorySegment { timeline: server.history.timeline, end };
    server.history.ancestors.push(before);
    server.history.timeline = timeline;
    server.end = Some(Lsn(end.0 + 100));
    server.in_recovery = false;
    server.streaming = false;
    view.end = LogEnd::Open;
    view.sync = SyncProgress::Unknown;
    view.checkpointed = false;
    let new = server.history.clone();
    if let LocalData::Present { standby_signal, history, .. } = &mut view.data {
        *standby_signal = false;
        *history = new;
    }
}

/// PostgreSQL has started and accepts connections.
pub fn become_ready(view: &mut LocalView) {
    let LocalData::Present { standby_signal, history, .. } = &view.data else { return };
    if view.process != PostmasterState::Stopped && view.server.is_none() {
        view.process = PostmasterState::Running;
        view.server = Some(ServerState {
            in_recovery: *standby_signal,
            history: history.clone(),
            end: Some(Lsn(history.start().0 + 100)),
            streaming: false,
        });
    }
}

/// The mark of rule 3 appears, and the keeper reads the end of the log.
pub fn show_mark(view: &mut LocalView, is_replayed: bool) {
    let standby = view.server.as_ref().filter(|server| server.in_recovery);
    if let Some(end) = standby.and_then(|server| server.end)
        && !gets_wal(&view.file)
    {
        view.end = if is_replayed { LogEnd::Replayed(end) } else { LogEnd::Final(end) };
    }
}

/// The upstream to which the file connects a standby as a member.
pub fn member_upstream(file: &ManagedFile) -> Option<(NodeId, shared::ids::Ticket)> {
    match &file.upstream {
        Some(ConfiguredUpstream::Member { node, admission }) => Some((*node, *admission)),
        Some(ConfiguredUpstream::Fetch { .. }) | None => None,
    }
}
