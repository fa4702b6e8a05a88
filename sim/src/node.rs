//! The observed state of a node, and what changes it. Used by the simulator and by the property tests of
//! `fsm::node::plan`.

use fsm::node::view::{LogDifference, LogEvent, PersistedState, ProvenAdmission};
use fsm::node::{
    ArchiveState, ConfiguredUpstream, HookAnswer, LocalData, LocalView, LogEnd, ManagedFile,
    PostmasterState, ReplayStall, ServerState, StopCheckpoint, SyncProgress,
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
        receiver: None,
        is_far_behind: false,
        promoting: false,
        stop_checkpoint: StopCheckpoint::Done,
        checkpointed: false,
        heard: false,
        may_write: false,
        stored_assignment: fsm::node::word::StoredAssignment::default(),
        is_bound_by_promise: false,
        end_on_disk: None,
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
        upgrade: fsm::node::UpgradeView::default(),
    }
}

pub(crate) fn blocking_file() -> ManagedFile {
    ManagedFile { upstream: None, spec: None, current: true, restore: false }
}

pub(crate) fn initialise(view: &mut LocalView) {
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

pub(crate) fn prove(view: &LocalView, persisted: &mut PersistedState) {
    match persisted.claimed_position(view) {
        Some(end) => persisted.record(LogEvent::Matched(end)),
        None => persisted.record(LogEvent::Differed(LogDifference::Unknown)),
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
    persisted.record(LogEvent::CopyBegun { min_position: None });
}

/// Completes a copy or rewind, after the upstream has admitted this node. The managed file was copied from the source
/// and is not valid here.
pub fn finish_copy(
    view: &mut LocalView,
    persisted: &mut PersistedState,
    from: NodeId,
    history: &ServerHistory,
) {
    bring_copy(view, persisted, history);
    let assignment = &persisted.assignment;
    let own = persisted.own.and_then(|own| assignment.member(own));
    if let Some(admission) = own.map(|member| member.admission) {
        let admission = ProvenAdmission { upstream: from, epoch: assignment.epoch, admission };
        persisted.record(LogEvent::Admitted(admission));
    }
}

/// Completes a copy from a backup. Its log must still be proved.
pub fn finish_restore(
    view: &mut LocalView,
    persisted: &mut PersistedState,
    history: &ServerHistory,
) {
    bring_copy(view, persisted, history);
    persisted.record(LogEvent::Restored);
}

/// The data of a new version replace the old ones, and keep their configuration.
pub(crate) fn switch_version(
    view: &mut LocalView,
    persisted: &mut PersistedState,
    system: SystemIdentifier,
    history: &ServerHistory,
) {
    stop(view, false);
    persisted.record(LogEvent::CopyBegun { min_position: None });
    view.data = LocalData::Present {
        system_identifier: system,
        standby_signal: true,
        history: history.clone(),
        clean_end: None,
    };
    (view.file.current, view.upgrade) = (false, fsm::node::UpgradeView::default());
}

pub(crate) fn bring_copy(
    view: &mut LocalView,
    persisted: &PersistedState,
    history: &ServerHistory,
) {
    let assignment = &persisted.assignment;
    let upgraded = if assignment.versions.former_systems.is_empty() {
        None
    } else {
        assignment.system_identifier
    };
    view.data = LocalData::Present {
        system_identifier: upgraded.unwrap_or(SYSTEM),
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
        && view.receiver.is_none()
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
