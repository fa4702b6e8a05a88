//! The record that is rebuilt from the keepers' saved state after the monitor has lost its own. Each premise is also
//! removed once.

use fsm::group::join::join;
use fsm::group::record::GroupPhase;
use fsm::group::view::NodeEvidence;
use fsm::group::{GroupRecord, GroupSnapshot, GroupView, goals};
use fsm::recovery::{MissingEvidence, RebuiltRecord, rebuild};
use fsm::requests::{RequestReply, apply};
use fsm::{Millis, rules};
use shared::api::{JoinRequest, NodeIdentity, OperatorAction};
use shared::goal::{
    Assignment, AssignmentVersion, CascadeState, GroupMember, MonitorBackup, NodeGoal, NodePolicy,
    PendingCommands, StandbyUpstream,
};
use shared::history::{EpochStart, Lineage, LineageEntry};
use shared::ids::{Epoch, Gen, GroupId, NodeId, SystemIdentifier, Ticket, TimelineId};
use shared::lsn::Lsn;
use shared::pgsettings::{NodeSettings, PostgresSettings};
use shared::report::{
    AcceptedAssignment, DataState, InForce, NodeReport, PostgresView, SavedState, VerifiedPromotion,
};
use shared::settings::GroupSettings;
use shared::spec::SyncSpec;
use shared::state::NodeState;
use sim::at;
use sim::node::SYSTEM;
use sim::world::{present, request};
use std::collections::{BTreeMap, BTreeSet};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
/// Long after the monitor has started.
const NOW: u64 = 10_000;

/// The last assignment of the lost monitor to a node, and the node's report.
#[derive(Clone)]
struct LastAssignment {
    id: NodeId,
    assignment: Assignment,
    report: NodeReport,
    sealed: Option<Ticket>,
    promoted: Option<VerifiedPromotion>,
}

fn spec() -> SyncSpec {
    SyncSpec {
        generation: Gen(7),
        epoch: Epoch(2),
        primary: A,
        required: 1,
        standbys: [B, C].into(),
    }
}

fn lineage() -> Lineage {
    let start =
        |parent: Option<u64>, lsn| Some(EpochStart { parent: parent.map(Epoch), lsn: Lsn(lsn) });
    Lineage(vec![
        LineageEntry { start: start(None, 0), ..LineageEntry::reserved(Epoch(1), TimelineId(1)) },
        LineageEntry {
            start: start(Some(1), 100),
            ..LineageEntry::reserved(Epoch(2), TimelineId(3))
        },
    ])
}

fn member(id: NodeId) -> GroupMember {
    let plain = request(id.0);
    GroupMember {
        id,
        name: plain.name,
        host: plain.host,
        port: plain.port,
        rest: plain.rest,
        admission: Ticket(9),
        certified: shared::goal::CertifiedServers::default(),
    }
}

fn keepsake() -> MonitorBackup {
    let standing = NodePolicy {
        preferences: shared::settings::NodePreferences::new(Some("east".to_owned()), 70, true),
        maintenance: false,
        dropping: false,
        cascade: CascadeState { replicate_from: Some(C), upstream: None, failed_attempts: 1 },
    };
    let settings = GroupSettings {
        node_timeout_ms: 4000,
        number_sync_standbys: Some(1),
        ..GroupSettings::default()
    };
    let values = [("work_mem".to_owned(), "8MB".to_owned())].into();
    MonitorBackup {
        settings,
        postgres: PostgresSettings { formation: values, ..PostgresSettings::default() },
        paused: true,
        nodes: [A, B, C].into_iter().map(|id| (id, standing.clone())).collect(),
        next_node: NodeId(9),
        demands_standby: true,
        standby_of: None,
        follows_outside: false,
        is_way_back: false,
        foreign_timeline: None,
    }
}

fn assignment(goal: NodeGoal) -> Assignment {
    Assignment {
        versions: shared::upgrade::GroupVersions::default(),
        application: None,
        replay_delay_ms: None,
        archive: None,
        elected_at: None,
        order: AssignmentVersion { ticket: Ticket(20), generation: Gen(7) },
        epoch: Epoch(2),
        goal_state: NodeState::Secondary,
        goal,
        members: vec![member(A), member(B), member(C)],
        lineage: lineage(),
        system_identifier: Some(SYSTEM),
        timers: keepsake().settings.timers(),
        may_stop: false,
        settings: NodeSettings::default(),
        orders: PendingCommands { restart: 4, ..PendingCommands::default() },
        site: None,
        backup: Some(Box::new(keepsake())),
    }
}

fn report() -> NodeReport {
    NodeReport {
        seq: 1,
        nonce: 1,
        revision: shared::ids::Revision(300),
        state: NodeState::Secondary,
        data: present(),
        postgres: PostgresView {
            running: true,
            in_recovery: Some(true),
            timeline: Some(TimelineId(3)),
            ..PostgresView::default()
        },
        streaming: true,
        ..NodeReport::of_new_node("keeper")
    }
}

/// A is the primary of epoch 2 under `ANY 1 (B, C)`; B and C stream.
fn saved_assignments() -> Vec<LastAssignment> {
    let promoted = VerifiedPromotion {
        epoch: Epoch(2),
        timeline: TimelineId(3),
        parent: Some(Epoch(1)),
        start: Lsn(100),
        ancestors: Vec::new(),
    };
    let primary = LastAssignment {
        id: A,
        assignment: assignment(NodeGoal::Primary { timeline: Some(TimelineId(3)), spec: spec() }),
        report: NodeReport {
            in_force: Some(InForce { epoch: Epoch(2), generation: Gen(7) }),
            streaming: false,
            postgres: PostgresView { in_recovery: Some(false), ..report().postgres },
            ..report()
        },
        sealed: None,
        promoted: Some(promoted),
    };
    let follow = NodeGoal::Follow { upstream: StandbyUpstream::Primary { node: A } };
    let standby = |id| LastAssignment {
        id,
        assignment: assignment(follow.clone()),
        report: report(),
        sealed: None,
        promoted: None,
    };
    vec![primary, standby(B), standby(C)]
}

fn lost() -> GroupRecord {
    GroupRecord::lost("default".parse().unwrap(), GroupId(0), GroupSettings::default())
}

/// Each keeper joins with its existing identity, then reports with its saved state.
fn heard(reported: &[LastAssignment]) -> (GroupRecord, GroupView) {
    heard_by(lost(), reported)
}

fn heard_by(mut record: GroupRecord, reported: &[LastAssignment]) -> (GroupRecord, GroupView) {
    let mut view = GroupView::starting(Millis(0), 2000);
    for LastAssignment { id, assignment, report, sealed, promoted } in reported {
        let identity = NodeIdentity {
            formation: record.formation.clone(),
            node_id: *id,
            secret: format!("secret of {id}"),
        };
        let again = JoinRequest { identity: Some(identity), ..request(id.0) };
        if let Some(decision) = join(&record, &again, "none", at(1)).unwrap().decision {
            record = decision.record;
        }
        let offer = SavedState {
            assignment: assignment.clone(),
            sealed: *sealed,
            promoted: promoted.clone(),
        };
        let accepted =
            Some(AcceptedAssignment { order: assignment.order, epoch: assignment.epoch });
        let report = NodeReport { accepted, saved: Some(Box::new(offer)), ..report.clone() };
        assert!(view.handle_report(&record, *id, report, Millis(NOW)));
    }
    (record, view)
}

fn adopted(reported: &[LastAssignment]) -> RebuiltRecord {
    let (record, view) = heard(reported);
    let adopted = rebuild(&GroupSnapshot::new(&record, &view, at(NOW)))
        .unwrap_or_else(|missing| panic!("{missing:?}"));
    adopted.record.validate().unwrap();
    assert!(!adopted.record.quarantined);
    adopted
}

fn missing(reported: &[LastAssignment]) -> Vec<MissingEvidence> {
    let (record, view) = heard(reported);
    rebuild(&GroupSnapshot::new(&record, &view, at(NOW))).unwrap_err()
}

fn code(reported: &[LastAssignment]) -> &'static str {
    missing(reported).first().unwrap().code
}

#[test]
fn consistent_states_restore_the_serving_primary() {
    let RebuiltRecord { record, absent, .. } = adopted(&saved_assignments());
    assert!(absent.is_empty());
    assert_eq!(
        (record.phase.clone(), record.primary, record.epoch),
        (GroupPhase::Serving, Some(A), Epoch(2))
    );
    assert_eq!((record.specs.clone(), record.confirmed), (vec![spec()], Some(Gen(7))));
    assert!(record.ticket > Ticket(20) && record.next_generation > Gen(7));
    assert_eq!((record.lineage.clone(), record.system_identifier), (lineage(), Some(SYSTEM)));
    assert!(record.highest_timeline >= TimelineId(3) && record.next_operation > 4);
    assert_eq!(record.next_node, NodeId(9), "that of a dropped node is not given again");
    for (id, node) in &record.nodes {
        assert_eq!(node.secret, format!("secret of {id}"));
        assert_eq!(
            (node.admission, node.preferences.candidate_priority, node.joined),
            (Ticket(9), 70, None)
        );
        assert_eq!(
            node.preferences.zone.as_deref(),
            Some("east"),
            "not that of the keeper's option"
        );
        assert_eq!((node.cascade.replicate_from, node.cascade.failed_attempts), (Some(C), 1));
    }
    let kept = keepsake();
    assert_eq!((record.settings.clone(), record.postgres.clone()), (kept.settings, kept.postgres));
    assert!(record.paused.is_some());
}

/// The new assignments require no action: no node is restarted. This includes a node with a pending restart, since
/// that operation is cancelled.
#[test]
fn a_timeline_of_another_server_stays_taken() {
    let mut saved = saved_assignments();
    saved[1].assignment.backup.as_mut().unwrap().foreign_timeline = Some(TimelineId(9));
    let record = adopted(&saved).record;
    assert_eq!(record.highest_timeline, TimelineId(9));
    let view = heard(&saved).1;
    let assignment = GroupSnapshot::new(&record, &view, at(NOW)).assignment(B).unwrap();
    assert_eq!(assignment.backup.unwrap().foreign_timeline, Some(TimelineId(9)));
}

#[test]
fn the_goals_do_not_change() {
    let reported = saved_assignments();
    let (record, view) = heard(&reported);
    assert!(record.nodes.keys().all(|id| goals::lease(&record, *id).is_none()));
    let decision = rules::step(&GroupSnapshot::new(&record, &view, at(NOW)), 0).unwrap();
    assert_eq!(decision.events.first().unwrap().rule, "adopted");
    for LastAssignment { id, assignment, .. } in &reported {
        let now = GroupSnapshot::new(&decision.record, &view, at(0)).assignment(*id).unwrap();
        assert!(now.order > assignment.order);
        assert_eq!(
            (&now.goal, &now.members, now.orders),
            (&assignment.goal, &assignment.members, PendingCommands::default())
        );
    }
}

/// If no spec is known to be in force, the first one has a new generation. Until it is in force, an election needs
/// all nodes.
#[test]
fn a_blocked_primary_gets_a_new_spec() {
    let mut reported = saved_assignments();
    reported[0].report.in_force = None;
    let record = adopted(&reported).record;
    assert_eq!((record.phase.clone(), record.confirmed), (GroupPhase::Serving, None));
    let newest = record.newest_spec().unwrap();
    assert!(newest.generation > Gen(7));
    assert_eq!((newest.primary, newest.required, &newest.standbys), (A, 1, &[B, C].into()));
    for id in [A, B, C] {
        let others = [A, B, C].into_iter().filter(|other| *other != id).collect();
        assert!(!record.specs.iter().all(|spec| spec.is_covered_by(&others)), "without {id}");
    }
    // The old spec is in force, and a newer one had been accepted.
    let mut reported = saved_assignments();
    reported[0].report.in_force = Some(InForce { epoch: Epoch(2), generation: Gen(6) });
    assert_eq!(adopted(&reported).record.confirmed, None);
}

#[test]
fn a_fenced_primary_is_still_the_primary() {
    let mut reported = saved_assignments();
    reported[0].report.postgres = PostgresView::default();
    reported[0].report.in_force = None;
    assert_eq!(adopted(&reported).record.primary, Some(A));
}

/// A standby follows in the current epoch and is not sealed, so no other node can have been elected.
#[test]
fn a_missing_member_is_not_needed_if_the_others_are_enough() {
    let reported = &saved_assignments()[..2];
    let RebuiltRecord { record, absent, .. } = adopted(reported);
    assert_eq!((record.primary, absent), (Some(A), [C].into()));
    // While A was being promoted, B was sealed under the ticket under which it now follows.
    let mut remembers = reported.to_vec();
    remembers[1].sealed = Some(Ticket(20));
    assert_eq!(adopted(&remembers).record, record);
    assert_eq!((record.specs.clone(), record.confirmed), (vec![spec()], Some(Gen(7))));
    let node = &record.nodes[&C];
    assert!(node.absent && node.secret.is_empty() && node.preferences.candidate_priority == 70);
}

#[test]
fn each_premise_of_that_proof_is_needed() {
    let all = saved_assignments();
    let without = |change: &dyn Fn(&mut Vec<LastAssignment>)| {
        let mut reported = all[..2].to_vec();
        change(&mut reported);
        code(&reported)
    };
    assert_eq!(without(&|reported| reported[1].report.streaming = false), "not_heard");
    assert_eq!(without(&|reported| reported[1].assignment.epoch = Epoch(1)), "not_heard");
    assert_eq!(
        without(&|reported| reported[1].assignment.goal = NodeGoal::Seal { drain: false }),
        "not_heard"
    );
    assert_eq!(without(&|reported| reported[0].sealed = Some(Ticket(20))), "not_heard");
    assert_eq!(without(&|reported| reported[0].report.in_force = None), "not_heard");
    assert_eq!(without(&|reported| reported[0].promoted = None), "not_heard");
    let asynchronous = |reported: &mut Vec<LastAssignment>| {
        let spec = SyncSpec { required: 0, standbys: [].into(), ..spec() };
        reported[0].assignment.goal = NodeGoal::Primary { timeline: Some(TimelineId(3)), spec };
    };
    assert_eq!(without(&asynchronous), "not_heard");
    // Two standbys are needed, and one is available.
    let two = |reported: &mut Vec<LastAssignment>| {
        let spec = SyncSpec { required: 2, ..spec() };
        reported[0].assignment.goal = NodeGoal::Primary { timeline: Some(TimelineId(3)), spec };
    };
    assert_eq!(without(&two), "not_heard");
    // A standby for which no commit waits proves nothing.
    let other = |reported: &mut Vec<LastAssignment>| {
        let spec = SyncSpec { standbys: [C].into(), ..spec() };
        reported[0].assignment.goal = NodeGoal::Primary { timeline: Some(TimelineId(3)), spec };
    };
    assert_eq!(without(&other), "not_heard");
    assert_eq!(code(&all[1..]), "not_heard", "without the primary");
}

#[test]
fn a_rebuild_needs_recent_reports_and_waits_for_others() {
    let (record, mut view) = heard(&saved_assignments()[..2]);
    let late = rebuild(&GroupSnapshot::new(&record, &view, at(NOW + 60_000))).unwrap_err();
    assert_eq!(late.first().unwrap().code, "not_heard");
    view.watching_since = Millis(NOW - 1000);
    let early = rebuild(&GroupSnapshot::new(&record, &view, at(NOW))).unwrap_err();
    assert_eq!(early.first().unwrap().code, "not_heard_yet");
}

#[test]
fn two_clusters_are_a_contradiction() {
    let mut reported = saved_assignments();
    reported[2].report.data =
        DataState::Present { system_identifier: SystemIdentifier(SYSTEM.0 + 1) };
    assert_eq!(code(&reported), "contradiction");
    let mut reported = saved_assignments();
    reported[2].assignment.system_identifier = Some(SystemIdentifier(SYSTEM.0 + 1));
    assert_eq!(code(&reported), "contradiction");
}

#[test]
fn two_primaries_and_two_lineages_are_contradictions() {
    let mut reported = saved_assignments();
    reported[2].assignment.goal =
        NodeGoal::Follow { upstream: StandbyUpstream::Primary { node: B } };
    assert_eq!(code(&reported), "contradiction");
    let mut reported = saved_assignments();
    reported[2].assignment.lineage.0[1].timeline = TimelineId(5);
    assert_eq!(code(&reported), "contradiction");
    let mut reported = saved_assignments();
    reported[2].assignment.lineage.0[1].start =
        Some(EpochStart { parent: Some(Epoch(1)), lsn: Lsn(99) });
    assert_eq!(code(&reported), "contradiction");
    // That a node has not received the start of the epoch yet is no contradiction.
    let mut reported = saved_assignments();
    reported[0].assignment.lineage.0[1].start = None;
    assert_eq!(adopted(&reported).record.lineage, lineage());
}

/// The primary has a spec with a higher generation than its assignment, so its state file is damaged. The monitor
/// could not store a record with that.
#[test]
fn a_damaged_spec_is_a_contradiction() {
    let mut reported = saved_assignments();
    let spec = SyncSpec { generation: Gen(255), ..spec() };
    reported[0].report.in_force = Some(InForce { epoch: Epoch(2), generation: Gen(255) });
    reported[0].assignment.goal = NodeGoal::Primary { timeline: Some(TimelineId(3)), spec };
    assert_eq!(code(&reported), "contradiction");
}

/// A record without the state of this member would be in quarantine again at once.
#[test]
fn a_member_of_a_later_epoch_must_send_its_state() {
    let (record, mut view) = heard(&saved_assignments());
    let evidence = view.nodes.get_mut(&C).unwrap();
    evidence.saved = None;
    evidence.report.as_mut().unwrap().accepted.as_mut().unwrap().epoch = Epoch(9);
    let missing = rebuild(&GroupSnapshot::new(&record, &view, at(NOW))).unwrap_err();
    assert_eq!((missing[0].code, &missing[0].nodes), ("not_heard", &[C].into()));
}

/// The nodes were sealed in an election without a known result, so another one is held.
#[test]
fn without_a_primary_all_are_sealed_and_one_is_elected() {
    let mut reported = saved_assignments();
    for node in &mut reported {
        node.assignment.goal = NodeGoal::Seal { drain: false };
        node.assignment.order.ticket = Ticket(21);
        node.sealed = Some(Ticket(21));
    }
    let record = adopted(&reported).record;
    assert!(matches!(record.phase, GroupPhase::Electing(_)), "{:?}", record.phase);
    assert!(record.ticket > Ticket(21));
    for id in [A, B, C] {
        let others = [A, B, C].into_iter().filter(|other| *other != id).collect();
        assert!(!record.specs.iter().all(|spec| spec.is_covered_by(&others)), "without {id}");
    }
    assert_eq!(code(&reported[..2]), "not_heard", "C may have been elected");
}

/// The monitor that assigned the maintenance may have lost its record before, and may have lacked data that only this
/// node has.
#[test]
fn a_member_in_maintenance_must_be_sealed_too() {
    let mut reported = saved_assignments();
    reported[0].assignment.goal = NodeGoal::Seal { drain: false };
    reported[0].sealed = Some(Ticket(21));
    reported[2].assignment.goal = NodeGoal::Maintenance;
    let RebuiltRecord { record, .. } = adopted(&reported);
    assert!(record.phase.election().is_some());
    let alone: BTreeSet<_> = record.specs.iter().map(|spec| spec.primary).collect();
    assert_eq!(alone, [A, B, C].into());
}

/// C was elected, and A has not received that.
#[test]
fn a_later_epoch_wins() {
    let mut reported = saved_assignments();
    let next = LineageEntry::reserved(Epoch(3), TimelineId(5));
    let spec = SyncSpec {
        generation: Gen(8),
        epoch: Epoch(3),
        primary: C,
        required: 1,
        standbys: [B].into(),
    };
    reported[2].assignment = Assignment {
        order: AssignmentVersion { ticket: Ticket(22), generation: Gen(8) },
        epoch: Epoch(3),
        goal: NodeGoal::Primary { timeline: Some(TimelineId(5)), spec },
        ..reported[2].assignment.clone()
    };
    reported[2].assignment.lineage.0.push(next);
    reported[1].sealed = Some(Ticket(21));
    reported[1].assignment.goal = NodeGoal::Seal { drain: false };
    // C has not been promoted yet, so there is an election in which its log counts like any other.
    let record = adopted(&reported).record;
    assert!(matches!(record.phase, GroupPhase::Electing(_)));
    assert_eq!(record.epoch, Epoch(3));
    reported[2].promoted = Some(VerifiedPromotion {
        epoch: Epoch(3),
        timeline: TimelineId(5),
        parent: Some(Epoch(2)),
        start: Lsn(200),
        ancestors: Vec::new(),
    });
    let record = adopted(&reported).record;
    assert_eq!((record.phase.clone(), record.primary), (GroupPhase::Serving, Some(C)));
    assert!(record.lineage.entry(Epoch(3)).unwrap().start.is_some());
    // Without C, the seal of B shows that another node may have been elected.
    assert_eq!(code(&reported[..2]), "not_heard");
    // Without that seal, A may have acknowledged commits that C lacks.
    reported[1] = saved_assignments().swap_remove(1);
    assert_eq!(code(&reported), "two_histories");
}

/// A keeper without an assignment has acknowledged no commit, so the recovery does not wait for it.
#[test]
fn a_node_without_an_assignment_is_not_waited_for() {
    let reported = saved_assignments();
    let (mut record, mut view) = heard(&reported[..2]);
    let identity =
        NodeIdentity { formation: record.formation.clone(), node_id: C, secret: "c".to_owned() };
    let again = JoinRequest { identity: Some(identity), ..request(3) };
    record = join(&record, &again, "none", at(1)).unwrap().decision.unwrap().record;
    let fresh = NodeReport { data: DataState::Empty, ..report() };
    view.nodes.insert(C, NodeEvidence { report: Some(fresh), ..NodeEvidence::default() });
    let adopted = rebuild(&GroupSnapshot::new(&record, &view, at(NOW))).unwrap();
    assert!(adopted.absent.is_empty() && adopted.record.nodes[&C].joined.is_some());
}

/// The lost monitor had dropped C, whose keeper reports nevertheless.
#[test]
fn a_dropped_node_stays_dropped() {
    let mut reported = saved_assignments();
    for node in &mut reported[..2] {
        node.assignment.members.retain(|member| member.id != C);
        node.assignment.order.ticket = Ticket(22);
    }
    let record = adopted(&reported).record;
    assert_eq!(record.nodes.len(), 2);
    assert_eq!(record.dropped.get(&C).map(String::as_str), Some("secret of 3"));
}

#[test]
fn an_operator_can_give_up_a_member() {
    let mut reported = saved_assignments()[..2].to_vec();
    reported[0].report.in_force = None;
    let (record, view) = heard(&reported);
    let drop = |name: &str| {
        let action = OperatorAction::Drop {
            node: name.parse().unwrap(),
            force: true,
            destroy: false,
            fenced: false,
        };
        apply(&GroupSnapshot::new(&record, &view, at(NOW)), &action)
    };
    assert_eq!(drop("n2").unwrap_err().reason, "node_is_heard");
    assert_eq!(drop("n7").unwrap_err().reason, "unknown_node");
    let Ok(RequestReply::Decided(decision, _)) = drop("n3") else { panic!("refused") };
    let adopted = rebuild(&GroupSnapshot::new(&decision.record, &view, at(NOW))).unwrap();
    assert_eq!(adopted.record.nodes.len(), 2);
    assert_eq!(
        apply(&GroupSnapshot::new(&record, &view, at(NOW)), &OperatorAction::Pause)
            .unwrap_err()
            .reason,
        "quarantine"
    );
}

#[test]
fn after_a_rescue_a_member_is_given_up_only_if_it_is_fenced() {
    let before = adopted(&saved_assignments()).record;
    let rescued = before.rescued(at(NOW)).unwrap().record;
    assert!(rescued.founded > before.founded);
    assert!(rescued.rescued(at(NOW)).unwrap().record.founded > rescued.founded);
    let (record, view) = heard_by(rescued, &saved_assignments()[1..]);
    let drop = |fenced| {
        let node = "n1".parse().unwrap();
        let action = OperatorAction::Drop { node, force: true, destroy: false, fenced };
        apply(&GroupSnapshot::new(&record, &view, at(NOW)), &action)
    };
    assert!(drop(false).unwrap_err().message.contains("--fenced"));
    drop(true).unwrap();
}

/// All hosts were moved to another network.
#[test]
fn an_address_that_changes_in_quarantine_is_kept() {
    let rescued = adopted(&saved_assignments()).record.rescued(at(NOW)).unwrap().record;
    let (record, view) = heard_by(rescued, &saved_assignments());
    let secret = format!("secret of {B}");
    let identity = Some(NodeIdentity { formation: record.formation.clone(), node_id: B, secret });
    let moved = JoinRequest { identity, host: "192.0.2.7".to_owned(), ..request(B.0) };
    let record = join(&record, &moved, "none", at(NOW)).unwrap().decision.unwrap().record;
    let rebuilt = rebuild(&GroupSnapshot::new(&record, &view, at(NOW))).unwrap().record;
    assert_eq!(rebuilt.nodes[&B].host, "192.0.2.7");
}

/// A copy from before the last failover: B was the primary of epoch 1.
#[test]
fn an_old_copy_of_the_record_is_detected_and_rebuilt() {
    let mut copy = adopted(&saved_assignments()).record;
    copy.epoch = Epoch(1);
    copy.ticket = Ticket(11);
    copy.next_generation = Gen(4);
    copy.primary = Some(B);
    copy.specs = vec![SyncSpec {
        generation: Gen(3),
        epoch: Epoch(1),
        primary: B,
        required: 1,
        standbys: [A, C].into(),
    }];
    copy.confirmed = Some(Gen(3));
    copy.lineage.0.truncate(1);
    let (record, view) = heard_by(copy, &saved_assignments());
    let old = rules::step(&GroupSnapshot::new(&record, &view, at(NOW)), 0).unwrap();
    assert_eq!(old.events.first().unwrap().rule, "record-is-old");
    assert!(old.record.quarantined);
    let made = rules::step(&GroupSnapshot::new(&old.record, &view, at(NOW)), 0).unwrap().record;
    assert_eq!((made.primary, made.epoch, made.specs.clone()), (Some(A), Epoch(2), vec![spec()]));
}

/// C was known only from the other nodes. It reports with a higher ticket and no later epoch.
#[test]
fn a_late_member_only_raises_the_ticket() {
    let record = adopted(&saved_assignments()[..2]).record;
    let mut reported = saved_assignments();
    let order = AssignmentVersion { ticket: Ticket(record.ticket.0 + 5), generation: Gen(7) };
    reported[2].assignment.order = order;
    let done = record.next_operation + 3000;
    reported[2].report.done.restart = done;
    let (record, view) = heard_by(record, &reported[2..]);
    assert_eq!(record.nodes[&C].secret, "secret of 3");
    let decision = rules::step(&GroupSnapshot::new(&record, &view, at(NOW)), 0).unwrap();
    assert_eq!(decision.events.first().unwrap().rule, "latecomer");
    let next = decision.record;
    assert!(next.ticket > order.ticket && !next.nodes[&C].absent);
    // The next command must have a higher number than the completed ones.
    assert_eq!(next.next_operation, done + 1);
    assert_eq!(
        (next.phase.clone(), next.specs.clone()),
        (record.phase.clone(), record.specs.clone())
    );
    // C reports a later epoch: the record was rebuilt from incomplete information.
    reported[2].assignment.epoch = Epoch(3);
    let (record, view) = heard_by(record, &reported[2..]);
    let decision = rules::step(&GroupSnapshot::new(&record, &view, at(NOW)), 0).unwrap();
    assert_eq!(decision.events.first().unwrap().rule, "record-is-old");
}

/// The rule that decides next, and the new record.
fn next(record: &GroupRecord, view: &GroupView) -> Option<(String, GroupRecord)> {
    let decision = rules::step(&GroupSnapshot::new(record, view, at(NOW)), 0)?;
    Some((decision.events.first().unwrap().rule.clone(), decision.record))
}

/// The store has lost its last decisions, and the monitor was restarted since. The numbers that a keeper has from
/// these decisions are in the skipped range (C29).
#[test]
fn a_number_that_was_left_out_shows_a_lost_decision() {
    let reported = saved_assignments();
    let stored = adopted(&reported).record;
    for (ticket, generation) in [(1, 0), (999, 0), (0, 999)] {
        let started = stored.monitor_started(at(NOW)).record;
        let newest = stored.next_generation.0 - 1;
        let order = AssignmentVersion {
            ticket: Ticket(stored.ticket.0 + ticket),
            generation: Gen(newest + generation),
        };
        let mut lost = reported.clone();
        for reported in &mut lost {
            reported.assignment.order = order;
        }
        let (record, view) = heard_by(started, &lost);
        let (rule, record) = next(&record, &view).unwrap();
        assert_eq!((rule.as_str(), record.quarantined), ("record-is-old", true), "{order:?}");
        let (rule, record) = next(&record, &view).unwrap();
        assert_eq!((rule.as_str(), record.quarantined), ("adopted", false));
        // The assignments from which the record was rebuilt are expected, even after another start.
        for record in [record.clone(), record.monitor_started(at(NOW)).record] {
            assert_ne!(
                next(&record, &view).map(|(rule, _)| rule).as_deref(),
                Some("record-is-old")
            );
        }
    }
    // Healthy keepers have the numbers that the record used before the start.
    let started = stored.monitor_started(at(NOW)).record;
    let mut known = reported;
    for reported in &mut known {
        reported.assignment.order = stored.order();
    }
    let (record, view) = heard_by(started, &known);
    assert_ne!(next(&record, &view).map(|(rule, _)| rule).as_deref(), Some("record-is-old"));
}

/// The lost monitor had been started so often that its numbers are in a range that was skipped since.
#[test]
fn a_late_member_with_a_skipped_number() {
    let record = adopted(&saved_assignments()[..2]).record;
    let mut reported = saved_assignments();
    reported[2].assignment.order =
        AssignmentVersion { ticket: Ticket(record.ticket.0 + 5), generation: Gen(7) };
    let (record, view) = heard_by(record.monitor_started(at(NOW)).record, &reported[2..]);
    let (rule, record) = next(&record, &view).unwrap();
    assert_eq!(rule, "latecomer");
    assert_ne!(next(&record, &view).map(|(rule, _)| rule).as_deref(), Some("record-is-old"));
}

/// The node has another history with the same numbers, so it gets no assignments.
#[test]
fn a_late_member_with_another_lineage_is_rejected() {
    let record = adopted(&saved_assignments()[..2]).record;
    let mut reported = saved_assignments();
    reported[2].assignment.lineage.0[1].timeline = TimelineId(5);
    let (record, view) = heard_by(record, &reported[2..]);
    let decision = rules::step(&GroupSnapshot::new(&record, &view, at(NOW)), 0);
    let rule = decision.map(|decision| decision.events.first().unwrap().rule.clone());
    assert_ne!(rule.as_deref(), Some("latecomer"));
}

/// A keeper is accepted with its existing id only in quarantine, and no node can replace another.
#[test]
fn identities() {
    let reason = |record: &GroupRecord, request: &JoinRequest| {
        join(record, request, "new", at(1)).map(|_| ()).unwrap_err().reason
    };
    let as_node = |id: NodeId, secret: &str| {
        let formation = "default".parse().unwrap();
        let identity = Some(NodeIdentity { formation, node_id: id, secret: secret.to_owned() });
        JoinRequest { identity, ..request(id.0) }
    };
    let empty = GroupRecord::new("default".parse().unwrap(), GroupId(0), GroupSettings::default());
    assert_eq!(reason(&empty, &as_node(B, "b")), "unknown_node");
    assert_eq!(reason(&lost(), &request(1)), "quarantine", "a new node has to wait");
    let record = adopted(&saved_assignments()[..2]).record;
    assert_eq!(reason(&record, &as_node(C, "")), "bad_secret");
    let elsewhere =
        JoinRequest { name: "x".parse().unwrap(), host: "x".to_owned(), ..as_node(C, "c") };
    assert_eq!(reason(&record, &elsewhere), "bad_secret");
    let mut dropped = record.clone();
    dropped.dropped.insert(NodeId(5), "five".to_owned());
    assert_eq!(reason(&dropped, &as_node(NodeId(5), "five")), "dropped");
    assert_eq!(reason(&dropped, &as_node(NodeId(5), "another")), "unknown_node");
    let known: BTreeMap<_, _> = dropped.nodes;
    assert!(!known.contains_key(&NodeId(5)));
}
