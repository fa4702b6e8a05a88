//! The keeper's plan has a result for every input and converges: from every state of a large enumeration, every goal
//! is reached, or the plan ends at a wait that names what is missing.

mod assignments;
mod bodies;
mod examples;

use crate::rig::{NodeRig, RigOutcome};
use assignments::{assignment, goals, spec};
use bodies::{bodies, files};
use fsm::node::view::{LogEvent, PersistedState, ProvenAdmission, UpstreamMissing};
use fsm::node::{
    ArchiveState, ConfiguredUpstream, HookAnswer, LocalData, LocalView, ManagedFile, NextAction,
    PostmasterState, SyncProgress, plan,
};
use shared::goal::{Assignment, NodeGoal};
use shared::ids::{Epoch, Gen, NodeId, Ticket, TimelineId};
use shared::lsn::{LogPosition, Lsn};
use shared::report::VerifiedPromotion;
use shared::spec::SyncSpec;
use sim::node::empty_view;
use std::collections::BTreeSet;

const OWN: NodeId = NodeId(2);
const UPSTREAM: NodeId = NodeId(1);
/// Epoch 1 on timeline 1; 2 on 3, from 500 on; 3 is reserved timeline 5 and has not begun.
const NEW: TimelineId = TimelineId(5);
/// The waits at which a plan may end, for any goal.
pub const WAITS: &[&str] = &[
    "the monitor's answer",
    "a lease from the monitor",
    "data to be sealed",
    "data to fetch into",
    "WAL from the source",
    "a log that the source's continues",
    "a data directory that can be used",
    "a primary of an epoch that is not older than the own log",
    "the primary as its upstream",
    "the archive options of the cluster that it is to follow",
    "another primary: the data of this one is lost",
    "another primary: this node was promoted outside pgtandem",
    "another primary: the log of this one is another",
    "another primary: this one was set back",
    "another primary: the promotion of this node has left out WAL",
    "another timeline number: the promotion was interrupted",
    "a cluster that is not a standby: the first node must bring a primary",
    "an election: its keeper's state is lost, and with it what it was promoted to",
    "the end of crash recovery",
    "the signs that the walreceiver has ended",
];

/// The possible saved states of a keeper, besides its assignment.
fn memories(assignment: &Assignment) -> Vec<PersistedState> {
    let promoted = |epoch: u64, timeline| VerifiedPromotion {
        epoch: Epoch(epoch),
        timeline,
        parent: None,
        start: Lsn(0),
        ancestors: Vec::new(),
    };
    let own = assignment.lineage.entry(assignment.epoch).unwrap().timeline;
    let admitted = |epoch, admission| ProvenAdmission {
        upstream: UPSTREAM,
        epoch,
        admission: Ticket(admission),
    };
    let mut memories = Vec::new();
    for promoted in
        [None, Some(promoted(assignment.epoch.0, own)), Some(promoted(0, TimelineId(9)))]
    {
        for admitted in
            [None, Some(admitted(assignment.epoch, 9)), Some(admitted(assignment.epoch, 3))]
        {
            for sealed in [None, Some(Ticket(12))] {
                let mut memory = PersistedState {
                    own: Some(OWN),
                    sealed,
                    promoted: promoted.clone(),
                    ..PersistedState::of(assignment.clone())
                };
                if let Some(admission) = admitted {
                    memory.record(LogEvent::Admitted(admission));
                }
                memories.push(memory);
            }
        }
    }
    memories
}

/// Whether the state is consistent: a streaming standby has an upstream, a sealed one has none, and an admission
/// belongs to a log that was proved to be a prefix.
fn is_coherent(view: &LocalView, persisted: &PersistedState, end: Lsn) -> bool {
    let server = view.server.as_ref();
    let streaming = server.is_some_and(|server| server.streaming);
    let sealed = view.end != fsm::node::LogEnd::Open;
    let member = matches!(view.file.upstream, Some(ConfiguredUpstream::Member { .. }));
    if streaming && !member || sealed && view.file.upstream.is_some() {
        return false;
    }
    let lineage = &persisted.assignment.lineage;
    let LocalData::Present { history, .. } = &view.data else { return true };
    let position = lineage.position(history, end);
    let follows = position.is_some_and(|position| {
        lineage.is_prefix(position, persisted.assignment.epoch)
            && lineage.epoch_of(history.timeline).is_some_and(|epoch| {
                let start = LogPosition { epoch, lsn: history.start() };
                lineage.is_prefix(start, persisted.assignment.epoch)
            })
    });
    persisted.log.admitted().is_none() || follows
}

/// Whether the goal is reached.
fn holds(rig: &NodeRig) -> bool {
    let view = &rig.view;
    let server = view.server.as_ref();
    let stopped = view.process == PostmasterState::Stopped;
    match &rig.persisted.assignment.goal {
        NodeGoal::Wait => true,
        NodeGoal::Primary { spec, timeline } => {
            // With a log without a position, neither the node nor a copy of it could be a witness.
            let lineage = &rig.persisted.assignment.lineage;
            let has_position = server.is_some_and(|server| {
                let end = server.end.unwrap_or_default();
                lineage.position(&server.history, end).is_some()
            });
            (has_position || timeline.is_none())
                && view.is_writable()
                && view.sync == SyncProgress::InForce(spec.generation)
                && view.file.spec.as_ref() == Some(spec)
                && rig.persisted.promoted.as_ref().map(|p| p.epoch)
                    == Some(rig.persisted.assignment.epoch)
        }
        NodeGoal::Follow { .. } => server.is_some_and(|server| server.streaming),
        NodeGoal::Seal { drain } => {
            view.established().is_some()
                && (*drain && stopped || server.is_some() && view.replayed().is_some())
        }
        NodeGoal::FastForward { target, .. } => {
            rig.end >= target.lsn && server.is_some() && view.replayed().is_some()
        }
        NodeGoal::FollowArchive { .. } => server.is_some_and(|server| server.in_recovery),
        NodeGoal::Maintenance => !view.is_writable(),
        NodeGoal::Dropped => stopped,
    }
}

/// Whether this goal may end at this wait, given the initial state.
fn may_wait(rig: &NodeRig, what: &str) -> bool {
    let view = &rig.view;
    let (unusable, lost) = match view.data {
        LocalData::Empty | LocalData::Rebuilding => (false, true),
        LocalData::Unusable => (true, true),
        LocalData::Present { .. } => (false, false),
    };
    let lineage = &rig.persisted.assignment.lineage;
    let standby = matches!(view.data, LocalData::Present { standby_signal: true, .. });
    let timeline = match &view.data {
        LocalData::Present { history, .. } => Some(history.timeline),
        LocalData::Empty | LocalData::Rebuilding | LocalData::Unusable => None,
    };
    match (&rig.persisted.assignment.goal, what) {
        (NodeGoal::Follow { .. } | NodeGoal::Primary { .. }, "the monitor's answer") => {
            !rig.monitor
        }
        (NodeGoal::Primary { .. }, "a lease from the monitor") => !view.may_write,
        (
            NodeGoal::Primary { .. },
            "the archive: it has not answered within the lease of this site; if the other site cannot become active, `pgtandem site promote --lease none --fenced` continues without it",
        ) => !view.may_write && view.awaits_archive,
        (NodeGoal::Primary { .. }, "another primary: this node was promoted outside pgtandem") => {
            rig.persisted.promoted.as_ref().map(|p| p.timeline) != timeline
        }
        (NodeGoal::Primary { .. }, "another timeline number: the promotion was interrupted") => {
            timeline == Some(NEW) && rig.persisted.promoted.as_ref().map(|p| p.timeline) != timeline
        }
        // The monitor replaces this primary, or promotes it again.
        (
            NodeGoal::Primary { timeline: None, .. },
            "a cluster that is not a standby: the first node must bring a primary"
            | "an election: its keeper's state is lost, and with it what it was promoted to",
        ) => standby,
        (NodeGoal::Primary { .. }, "another primary: the data of this one is lost")
        | (NodeGoal::Seal { .. }, "data to be sealed")
        | (NodeGoal::FastForward { .. }, "data to fetch into") => lost,
        // Its log is no prefix, it cannot run, or its upstream lacks something: the monitor reattaches it.
        (NodeGoal::Follow { upstream }, "the primary as its upstream") => upstream.is_standby(),
        (
            NodeGoal::Follow { .. } | NodeGoal::FollowArchive { .. } | NodeGoal::Primary { .. },
            "a data directory that can be used",
        ) => unusable,
        (NodeGoal::Follow { .. }, "a primary of an epoch that is not older than the own log") => {
            timeline == Some(NEW)
        }
        (NodeGoal::FollowArchive { .. }, "the first timeline of the other site in the archive") => {
            lineage.entry(rig.persisted.assignment.epoch).is_none()
        }
        // Its log is no prefix of the other site's.
        (NodeGoal::FollowArchive { .. }, what) if what.contains("`pgtandem reinit`") => {
            let LocalData::Present { history, .. } = &view.data else { return false };
            let position = lineage.position(history, rig.end);
            rig.persisted.log.proof() != fsm::node::view::LogProof::Proven
                || position.is_none_or(|at| !lineage.is_prefix(at, Epoch(2)))
        }
        // The log is not a prefix of the source's.
        (NodeGoal::FastForward { target, .. }, "WAL from the source") => rig.end < target.lsn,
        (NodeGoal::FastForward { target, .. }, "a log that the source's continues") => {
            let position = view.history().and_then(|history| lineage.position(history, rig.end));
            position.is_none_or(|at| !lineage.is_prefix(at, target.epoch))
        }
        _ => false,
    }
}

fn circumstances() -> Vec<(bool, bool, bool)> {
    // (monitor, lease, stuck replay)
    vec![(true, true, false), (true, false, false), (false, false, false), (true, true, true)]
}

fn explain(rig: &NodeRig, before: &NodeRig, outcome: &RigOutcome) -> String {
    format!("{outcome:?}\nfrom {before:?}\nto {:?}", rig.view)
}

/// Runs one case, and collects the names of its steps.
fn try_case(rig: NodeRig, seen: &mut BTreeSet<&'static str>) {
    let before = rig.clone();
    let mut rig = rig;
    let outcome = match rig.run() {
        Ok(outcome) => outcome,
        Err(why) => panic!("{why}\nfrom {before:?}"),
    };
    seen.extend(outcome.steps.iter().map(fsm::node::PlanStep::name));
    match &outcome.plan.next {
        NextAction::Reached if rig.view.stopping => {
            // A server that is not adopted yet keeps running.
            let is_over = rig.view.process == PostmasterState::Stopped || !rig.view.adopted;
            assert!(is_over, "{}", explain(&rig, &before, &outcome));
        }
        NextAction::Reached => assert!(holds(&rig), "{}", explain(&rig, &before, &outcome)),
        NextAction::Wait(what) => {
            assert!(may_wait(&rig, what.text()), "{}", explain(&rig, &before, &outcome));
        }
        NextAction::Do(step) => panic!("{step:?} was not done"),
    }
}

#[test]
fn every_goal_is_reached_from_everywhere() {
    let mut seen = BTreeSet::new();
    let mut cases = 0_u64;
    let syncs = [
        SyncProgress::Unknown,
        SyncProgress::Overridden,
        SyncProgress::Blocked,
        SyncProgress::Set(Gen(7)),
        SyncProgress::Set(Gen(4)),
    ];
    let in_force = [SyncProgress::InForce(Gen(7)), SyncProgress::InForce(Gen(4))];
    let syncs: Vec<_> = syncs.into_iter().chain(in_force).collect();
    for assignment in goals() {
        let primary = matches!(assignment.goal, NodeGoal::Primary { .. });
        for persisted in memories(&assignment) {
            for (body, end) in bodies() {
                let syncs = if body.is_writable() && primary { &syncs[..] } else { &syncs[..1] };
                for file in files(assignment.epoch.0) {
                    for sync in syncs {
                        let view = LocalView { file: file.clone(), sync: *sync, ..body.clone() };
                        if !is_coherent(&view, &persisted, end) || !sync_fits(&view) {
                            continue;
                        }
                        for (monitor, lease, stuck) in circumstances() {
                            let mut view =
                                LocalView { adopted: file != empty_view().file, ..view.clone() };
                            give_archive(&assignment.goal, &mut view);
                            let persisted = persisted.clone();
                            cases += 1;
                            try_case(
                                NodeRig { view, persisted, end, monitor, lease, stuck },
                                &mut seen,
                            );
                        }
                    }
                }
            }
        }
    }
    assert!(cases > 100_000, "{cases} cases");
    assert_eq!(seen.len(), 19, "some steps are taken in no case: {seen:?}");
}

/// A node that is to follow an archive waits until its keeper has one.
fn give_archive(goal: &NodeGoal, view: &mut LocalView) {
    if matches!(goal, NodeGoal::FollowArchive { .. }) {
        view.archive = ArchiveState::Unasked;
    }
}

/// Whether the progress of rule 9 matches the file.
fn sync_fits(view: &LocalView) -> bool {
    let generation = view.file.spec.as_ref().map(|spec| spec.generation);
    match view.sync {
        SyncProgress::Unknown => true,
        SyncProgress::Overridden => generation.is_some(),
        SyncProgress::Blocked => generation.is_none(),
        SyncProgress::Set(seen) | SyncProgress::InForce(seen) => generation == Some(seen),
    }
}

/// All combinations of the flags that have little effect on other cases.
#[test]
fn flags_do_not_prevent_a_goal() {
    let mut seen = BTreeSet::new();
    for assignment in goals() {
        for (body, end) in bodies() {
            for bits in 0..64_u32 {
                let flag = |bit: u32| bits & (1 << bit) != 0;
                let memory = memories(&assignment).remove(0);
                let mut persisted = memory;
                if bits % 11 < 5 {
                    persisted.record(LogEvent::Restored);
                }
                let restore = bits % 13 < 4 && body.server.as_ref().is_none_or(|s| !s.streaming);
                let mut view = LocalView {
                    heard: flag(0),
                    may_write: flag(1),
                    stored_assignment: fsm::node::word::StoredAssignment::default(),
                    is_bound_by_promise: false,
                    end_on_disk: None,
                    awaits_archive: bits % 19 < 5,
                    stopping: flag(2),
                    adopted: flag(3),
                    broken: flag(4),
                    is_far_behind: bits % 11 < 4,
                    upstream_lacks: flag(5).then_some(match bits % 3 {
                        0 => UpstreamMissing::Wal,
                        1 => UpstreamMissing::Slot,
                        _ => UpstreamMissing::Stream,
                    }),
                    checkpointed: bits % 3 == 0,
                    settled: bits % 5 == 0,
                    due: match bits % 7 {
                        0 => Some(fsm::node::view::PendingCommand::Restart),
                        1 => Some(fsm::node::view::PendingCommand::Copy),
                        _ => None,
                    },
                    archive: match bits % 17 {
                        0..=5 => ArchiveState::None,
                        6..=11 => ArchiveState::Unasked,
                        _ => ArchiveState::Exhausted,
                    },
                    file: ManagedFile { restore, current: true, ..body.file.clone() },
                    ..body.clone()
                };
                give_archive(&assignment.goal, &mut view);
                if !is_coherent(&view, &persisted, end) {
                    continue;
                }
                for (monitor, lease, stuck) in circumstances() {
                    let (view, persisted) = (view.clone(), persisted.clone());
                    try_case(NodeRig { view, persisted, end, monitor, lease, stuck }, &mut seen);
                }
            }
        }
    }
}

/// Only a promotion and a hand-over wait for hooks, and only a promotion can be refused.
#[test]
fn hooks_delay_only_their_own_step() {
    let mut held = BTreeSet::new();
    for assignment in goals() {
        let drains = assignment.goal == NodeGoal::Seal { drain: true };
        for (persisted, (body, _)) in memories(&assignment)
            .iter()
            .flat_map(|known| bodies().into_iter().map(move |b| (known, b)))
        {
            for file in files(assignment.epoch.0) {
                let view = LocalView { file, heard: true, adopted: true, ..body.clone() };
                let clear = plan(&view, Some(persisted));
                for hook in [HookAnswer::Running, HookAnswer::Refused] {
                    let asked = plan(&LocalView { hook, ..view.clone() }, Some(persisted));
                    if asked == clear {
                        continue;
                    }
                    let NextAction::Wait(what) = asked.next else {
                        panic!("{clear:?} is {asked:?}")
                    };
                    let what = what.text();
                    let promotes =
                        matches!(clear.next, NextAction::Do(fsm::node::PlanStep::Promote { .. }));
                    let stops = clear.next == NextAction::Do(fsm::node::PlanStep::StopFast);
                    assert!(
                        promotes || stops && drains && hook == HookAnswer::Running,
                        "{clear:?}"
                    );
                    assert_eq!(asked.state, clear.state);
                    held.insert(what);
                }
            }
        }
    }
    let all = [
        "another primary: the pre_promote hook rejects the promotion",
        "the pre_demote hook",
        "the pre_promote hook",
    ];
    assert_eq!(held.into_iter().collect::<Vec<_>>(), all);
}

/// While a primary waits for its hook before it hands over, its standbys' replies still prove its role, since the
/// spec in force has not changed (rule 12).
#[test]
fn a_draining_primary_is_proved_by_the_spec_of_its_file() {
    let in_force = |goal, file: Option<SyncSpec>, sync| {
        let assignment = assignment(goal, 2);
        let known = PersistedState { own: Some(OWN), ..PersistedState::of(assignment) };
        known.in_force(
            &ManagedFile { upstream: None, spec: file, restore: false, current: true },
            sync,
        )
    };
    let drain = || NodeGoal::Seal { drain: true };
    let (ours, passed) = (|| Some(spec(7, 2)), SyncProgress::InForce(Gen(7)));
    assert_eq!(in_force(drain(), ours(), passed), ours());
    assert_eq!(in_force(drain(), ours(), SyncProgress::Set(Gen(7))), None);
    assert_eq!(in_force(drain(), None, passed), None);
    assert_eq!(in_force(NodeGoal::Seal { drain: false }, ours(), passed), None);
}

/// States for which the monitor's assignments are tested (see `decisions`).
pub fn samples() -> Vec<(LocalView, Lsn)> {
    bodies().into_iter().filter(|(view, _)| view.server.is_none() || view.is_writable()).collect()
}
