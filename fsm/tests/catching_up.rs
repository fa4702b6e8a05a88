//! WAL from an archive, and copies that are older than their primary. WAL from an archive is proved before it counts,
//! and a node that has not reached its minimum position is no witness (docs/internals/safety.md, rules 10 and 11).

use crate::rig::{NodeRig, history_of};
use fsm::node::cache::{CacheDuty, duty};
use fsm::node::view::{LogDifference, LogEvent, PersistedState, ProvenAdmission, UpstreamMissing};
use fsm::node::{
    ArchiveState, ConfiguredUpstream, LocalData, LocalView, LogEnd, NextAction, PlanStep,
    PostmasterState, ReplayStall, ServerState, plan,
};
use shared::goal::{self, Assignment, AssignmentVersion, GroupMember, NodeGoal, PendingCommands};
use shared::history::{EpochStart, Lineage, LineageEntry};
use shared::ids::{Epoch, Gen, NodeId, Ticket, TimelineId};
use shared::lsn::{LogPosition, Lsn};
use shared::pgsettings::{NodeSettings, PostgresSettings};
use shared::settings::{GroupSettings, NodePreferences};
use shared::state::NodeState;
use sim::node::{SYSTEM, empty_view};

const OWN: NodeId = NodeId(2);
const PRIMARY: NodeId = NodeId(1);

/// Epoch 2 on timeline 3 continues epoch 1 at 500.
fn assignment() -> Assignment {
    let entry = |epoch, timeline, parent: Option<u64>, lsn| LineageEntry {
        start: Some(EpochStart { parent: parent.map(Epoch), lsn: Lsn(lsn) }),
        ..LineageEntry::reserved(Epoch(epoch), TimelineId(timeline))
    };
    let member = |id: NodeId| GroupMember {
        id,
        name: format!("n{id}").parse().unwrap(),
        host: format!("host-{id}"),
        port: 5432,
        rest: format!("host-{id}:6432"),
        admission: Ticket(9),
        certified: goal::CertifiedServers::default(),
    };
    Assignment {
        versions: shared::upgrade::GroupVersions::default(),
        application: None,
        replay_delay_ms: None,
        archive: None,
        elected_at: None,
        order: AssignmentVersion { ticket: Ticket(12), generation: Gen(7) },
        epoch: Epoch(2),
        goal_state: NodeState::Secondary,
        goal: NodeGoal::Follow { upstream: goal::StandbyUpstream::Primary { node: PRIMARY } },
        members: vec![member(PRIMARY), member(OWN)],
        lineage: Lineage(vec![entry(1, 1, None, 0), entry(2, 3, Some(1), 500)]),
        system_identifier: Some(SYSTEM),
        timers: GroupSettings::default().timers(),
        may_stop: false,
        settings: NodeSettings::default(),
        orders: PendingCommands::default(),
        site: None,
        backup: None,
    }
}

fn admitted() -> ProvenAdmission {
    ProvenAdmission { upstream: PRIMARY, epoch: Epoch(2), admission: Ticket(9) }
}

fn at(epoch: u64, lsn: u64) -> LogPosition {
    LogPosition { epoch: Epoch(epoch), lsn: Lsn(lsn) }
}

/// A standby whose log ends at `end`, on the timeline of this epoch.
fn standby(epoch: u64, end: u64) -> NodeRig {
    let assignment = assignment();
    let history = history_of(&assignment.lineage, Epoch(epoch));
    let data = LocalData::Present {
        system_identifier: SYSTEM,
        standby_signal: true,
        history: history.clone(),
        clean_end: None,
    };
    let server = ServerState { in_recovery: true, history, end: Some(Lsn(end)), streaming: false };
    let (server, process) = (Some(server), PostmasterState::Running);
    let view = LocalView { data, process, server, heard: true, adopted: true, ..empty_view() };
    let view = LocalView { end: LogEnd::Replayed(Lsn(end)), ..view };
    let persisted = PersistedState { own: Some(OWN), ..PersistedState::of(assignment) };
    NodeRig { view, persisted, end: Lsn(end), monitor: true, lease: false, stuck: false }
}

/// A stopped standby that was just restored from a backup.
fn restored(epoch: u64, end: u64) -> NodeRig {
    let mut rig = standby(epoch, end);
    (rig.view.server, rig.view.process) = (None, PostmasterState::Stopped);
    rig.view.end = LogEnd::Open;
    rig.persisted.record(LogEvent::CopyBegun { min_position: Some(at(2, 700)) });
    rig.persisted.record(LogEvent::Restored);
    rig
}

/// A standby that needs WAL which its primary no longer has.
fn left_behind() -> NodeRig {
    let mut rig = standby(1, 400);
    rig.view.file.upstream =
        Some(ConfiguredUpstream::Member { node: PRIMARY, admission: Ticket(9) });
    rig.view.file.current = true;
    rig.view.upstream_lacks = Some(UpstreamMissing::Wal);
    rig.persisted.record(LogEvent::Admitted(admitted()));
    rig.view.end = LogEnd::Open;
    rig
}

fn names(rig: &mut NodeRig) -> Vec<&'static str> {
    rig.run().unwrap().steps.iter().map(PlanStep::name).collect()
}

#[test]
fn a_long_replay_that_commits_wait_for_leads_back_to_the_admission() {
    let next = |lacks| {
        let mut rig = left_behind();
        (rig.view.upstream_lacks, rig.view.is_far_behind) = (lacks, true);
        plan(&rig.view, Some(&rig.persisted)).next
    };
    let seal = NextAction::Do(PlanStep::Configure(fsm::node::ManagedFile::SEALED));
    assert_eq!(next(Some(UpstreamMissing::Stream)), seal);
    assert_eq!(next(None), NextAction::wait("the stream from its upstream"));
}

#[test]
fn a_held_replay_is_released_once_and_only_if_commits_wait_for_the_stream() {
    let next = |lacks, released| {
        let mut rig = left_behind();
        rig.view.upstream_lacks = lacks;
        rig.view.stall = ReplayStall { ms: 60_000, released };
        plan(&rig.view, Some(&rig.persisted)).next
    };
    let waits = NextAction::wait("the stream from its upstream");
    assert_eq!(next(Some(UpstreamMissing::Stream), false), NextAction::Do(PlanStep::ReleaseReplay));
    assert_eq!(next(Some(UpstreamMissing::Stream), true), waits, "a delay stays");
    assert_eq!(next(None, false), waits);
}

#[test]
fn a_short_stall_does_not_end_the_receiver_that_confirms_commits() {
    let next = |ms| {
        let mut rig = left_behind();
        (rig.view.file.upstream, rig.view.upstream_lacks) = (None, None);
        rig.view.receiver = Some(fsm::node::receiver::ReceiverState::Replaying);
        rig.view.stall = ReplayStall { ms, released: true };
        plan(&rig.view, Some(&rig.persisted)).next
    };
    assert!(matches!(next(10_000), NextAction::Wait(_)), "{:?}", next(10_000));
    assert_eq!(next(60_000), NextAction::Do(PlanStep::StopImmediate));
}

#[test]
fn the_warming_of_a_cache_outlasts_a_late_answer_but_not_a_stop() {
    let (mut rig, warm) = (standby(2, 700), CacheDuty::Warm(PRIMARY));
    rig.view.server = None;
    assert_eq!(duty(&rig.view, &rig.persisted, warm), warm);
    rig.view.process = PostmasterState::Stopped;
    assert_eq!(duty(&rig.view, &rig.persisted, warm), CacheDuty::Nothing);
}

#[test]
fn the_warming_of_a_cache_begins_with_the_stream_and_outlasts_its_break() {
    let (mut rig, warm) = (standby(2, 700), CacheDuty::Warm(PRIMARY));
    let policy = goal::NodePolicy {
        preferences: NodePreferences::new(None, 50, true),
        maintenance: false,
        dropping: false,
        cascade: goal::CascadeState::default(),
    };
    rig.persisted.assignment.backup = Some(Box::new(goal::MonitorBackup {
        settings: GroupSettings::default(),
        postgres: PostgresSettings::default(),
        paused: false,
        nodes: [(OWN, policy)].into(),
        next_node: NodeId(3),
        demands_standby: false,
        standby_of: None,
        follows_outside: false,
        is_way_back: false,
        foreign_timeline: None,
    }));
    assert_eq!(duty(&rig.view, &rig.persisted, CacheDuty::Nothing), CacheDuty::Nothing);
    assert_eq!(duty(&rig.view, &rig.persisted, warm), warm);
}

#[test]
fn a_restored_node_catches_up_before_it_is_admitted() {
    let mut rig = restored(1, 400);
    rig.view.archive = ArchiveState::Unasked;
    let steps = names(&mut rig);
    let all = ["configure", "start as a standby", "configure", "admission", "configure"];
    assert_eq!(steps, all);
    assert!(!rig.view.file.restore, "the archive is read no longer");
    // Without an archive the copy must contain all WAL that it needs.
    let all = ["configure", "start as a standby", "admission", "configure"];
    assert_eq!(names(&mut restored(1, 400)), all);
}

#[test]
fn a_restored_node_may_have_diverged() {
    let mut rig = restored(1, 600);
    rig.view.archive = ArchiveState::Unasked;
    let steps = rig.run().unwrap().steps;
    let first =
        steps.iter().find(|step| matches!(step, PlanStep::Admit { .. } | PlanStep::Rewind { .. }));
    assert_eq!(first, Some(&PlanStep::Rewind { from: PRIMARY }));
}

/// A copy that does not reach consistency.
#[test]
fn a_backup_whose_wal_is_gone_is_replaced() {
    let mut rig = restored(1, 400);
    rig.view.file.current = true;
    rig.view.file.restore = true;
    (rig.view.process, rig.view.archive) = (PostmasterState::Starting, ArchiveState::Exhausted);
    let clone = NextAction::Do(PlanStep::Clone { from: PRIMARY });
    assert_eq!(plan(&rig.view, Some(&rig.persisted)).next, clone);
}

#[test]
fn wal_that_the_primary_lacks_may_be_in_the_archive() {
    let mut rig = left_behind();
    rig.view.archive = ArchiveState::Unasked;
    let first = plan(&rig.view, Some(&rig.persisted)).next;
    assert_eq!(first, NextAction::Do(PlanStep::CatchUp));
    sim::keeper::steps::apply(
        &mut rig.view,
        &mut rig.persisted,
        &PlanStep::CatchUp,
        &history_of(&assignment().lineage, Epoch(2)),
    );
    // The proof was for another log, and no WAL is received meanwhile.
    assert_eq!(rig.persisted.log.admitted(), None);
    assert_eq!((&rig.view.file.upstream, rig.view.file.restore), (&None, true));
    for archive in [ArchiveState::None, ArchiveState::Exhausted] {
        let mut rig = left_behind();
        rig.view.archive = archive;
        assert_eq!(names(&mut rig).first(), Some(&"clone"), "{archive:?}");
    }
}

/// The lost disk of C15, restored from a backup.
#[test]
fn an_old_copy_is_no_witness_until_it_has_what_it_may_have_acknowledged() {
    let rig = |epoch, end| {
        let mut rig = standby(epoch, end);
        rig.persisted.record(LogEvent::CopyBegun { min_position: Some(at(2, 700)) });
        (rig.persisted.position(&rig.view), rig.persisted.is_behind(&rig.view))
    };
    assert_eq!(rig(1, 400), (None, true));
    assert_eq!(rig(2, 699), (None, true));
    assert_eq!(rig(2, 700), (Some(at(2, 700)), false));
    let mut later = standby(2, 600);
    later.persisted.record(LogEvent::CopyBegun { min_position: Some(at(1, 900)) });
    assert_eq!(later.persisted.position(&later.view), Some(at(2, 600)), "of a later epoch");
}

#[test]
fn a_backup_replaces_broken_data_only_if_they_never_served() {
    let mut rig = restored(1, 100);
    rig.persisted.assignment.goal = NodeGoal::FollowArchive { leader: Some(OWN) };
    (rig.view.broken, rig.view.archive) = (true, ArchiveState::Unasked);
    let restores = NextAction::Do(PlanStep::Restore);
    assert_eq!(plan(&rig.view, Some(&rig.persisted)).next, restores);
    rig.persisted.record(LogEvent::Acknowledged(at(1, 100)));
    assert_ne!(plan(&rig.view, Some(&rig.persisted)).next, restores);
}

#[test]
fn a_node_that_was_down_during_a_restore_of_the_other_site_follows_it() {
    let mut rig = restored(1, 100);
    rig.persisted.assignment.goal = NodeGoal::FollowArchive { leader: Some(OWN) };
    let timeline = rig.persisted.assignment.lineage.0[0].timeline;
    rig.view.least_replayed = Some(shared::site::LogEnd { timeline, lsn: Lsn(9000) });
    rig.view.archive = ArchiveState::Unasked;
    let next = plan(&rig.view, Some(&rig.persisted)).next;
    assert!(matches!(next, NextAction::Wait(what) if what.text().contains("reinit")), "{next:?}");
    rig.persisted.assignment.lineage.0[1].accepts_loss = true;
    assert_eq!(plan(&rig.view, Some(&rig.persisted)).next, NextAction::Do(PlanStep::Restore));
}

#[test]
fn all_wal_of_a_refuted_log_is_worth_keeping() {
    let mut rig = standby(1, 400);
    let history = rig.view.history().unwrap().clone();
    assert_eq!(rig.persisted.unshared_from(&history, Lsn(400)), None);
    rig.persisted.record(LogEvent::Differed(LogDifference::Unknown));
    assert_eq!(rig.persisted.unshared_from(&history, Lsn(400)), Some(Lsn(0)));
}
