//! Elections compared with the definition of the promise: an elected node has every record that may have been
//! acknowledged.

use crate::group::{healthy, node, primary, standbys};
use fsm::group::GroupSnapshot;
use fsm::group::election::{ElectionChoice, ElectionWait, choose, covers};
use fsm::group::goals::{goal_of, lease};
use fsm::group::record::{ElectionKind, ElectionStage, ElectionState, LossAccepted};
use fsm::group::view::{NodeEvidence, ProbeResult};
use fsm::group::{GroupPhase, GroupRecord, GroupView};
use fsm::{Millis, Now};
use proptest::prelude::*;
use shared::Timestamp;
use shared::goal::NodeGoal;
use shared::history::{EpochStart, HistorySegment, Lineage, LineageEntry, ServerHistory};
use shared::ids::{Epoch, Gen, GroupId, NodeId, Ticket, TimelineId};
use shared::lsn::{LogPosition, Lsn};
use shared::report::{
    DataDamage, DataState, DivergedLog, NodeReport, PostgresView, ReplayBacklog, SealedLog,
};
use shared::settings::GroupSettings;
use shared::spec::SyncSpec;
use shared::state::NodeState;
use sim::node::SYSTEM;
use std::collections::{BTreeMap, BTreeSet};

const PRIMARY: NodeId = NodeId(1);
const NOW: u64 = 100_000;

/// The state of a node.
#[derive(Clone, Copy, Debug)]
struct TestNode {
    /// The end of its log.
    length: u64,
    alive: bool,
    sealed: bool,
    priority: u8,
    has_data: bool,
}

fn peer() -> impl Strategy<Value = TestNode> {
    let priority = prop_oneof![1 => Just(0_u8), 4 => 1..=100_u8];
    (0..6_u64, any::<bool>(), any::<bool>(), priority, prop::bool::weighted(0.9)).prop_map(
        |(length, alive, sealed, priority, has_data)| TestNode {
            length,
            alive,
            sealed,
            priority,
            has_data,
        },
    )
}

fn spec(generation: u64, required: usize, standbys: BTreeSet<NodeId>) -> SyncSpec {
    SyncSpec { generation: Gen(generation), epoch: Epoch(1), primary: PRIMARY, required, standbys }
}

/// The record with node 1 as the primary of epoch 1 and the others as its standbys.
fn record(peers: &[TestNode], specs: Vec<SyncSpec>) -> GroupRecord {
    let mut record =
        GroupRecord::new("default".parse().unwrap(), GroupId(0), GroupSettings::default());
    record.epoch = Epoch(1);
    record.ticket = Ticket(9);
    record.primary = Some(PRIMARY);
    record.next_generation = Gen(9);
    record.specs = specs;
    let start = Some(EpochStart { parent: None, lsn: Lsn(0) });
    record.lineage =
        Lineage(vec![LineageEntry { start, ..LineageEntry::reserved(Epoch(1), TimelineId(1)) }]);
    for (id, peer) in (1..).map(NodeId).zip(peers) {
        let mut node = node(id);
        node.preferences.candidate_priority = peer.priority;
        record.nodes.insert(id, node);
    }
    record.validate().unwrap();
    record
}

fn at(length: u64) -> LogPosition {
    LogPosition { epoch: Epoch(1), lsn: Lsn(length * 100) }
}

fn report(peer: &TestNode) -> NodeReport {
    let position = if peer.has_data { Some(at(peer.length)) } else { None };
    NodeReport {
        state: NodeState::ReportLsn,
        sealed: peer.sealed.then_some(SealedLog { ticket: Ticket(9), position }),
        data: if peer.has_data {
            DataState::Present { system_identifier: SYSTEM }
        } else {
            DataState::Empty
        },
        postgres: PostgresView {
            running: peer.has_data,
            timeline: Some(TimelineId(1)),
            lsn: Some(at(peer.length).lsn),
            ..PostgresView::default()
        },
        ..NodeReport::of_new_node("keeper")
    }
}

fn view(peers: &[TestNode]) -> GroupView {
    let mut view = GroupView::starting(Millis(0), 0);
    for (id, peer) in (1..).map(NodeId).zip(peers) {
        let refused =
            if peer.alive { ProbeResult::Unknown } else { ProbeResult::Refused(Millis(NOW)) };
        let evidence = NodeEvidence {
            report: Some(report(peer)),
            reported_at: Millis(NOW - 10),
            closed: !peer.alive,
            keeper: refused,
            postgres: refused,
            ..NodeEvidence::default()
        };
        view.nodes.insert(id, evidence);
    }
    view
}

fn election() -> ElectionState {
    ElectionState::because("primary-dead")
}

/// A time long after the grace period.
fn now() -> Now {
    Now { mono: Millis(NOW), wall: Timestamp::default() }
}

/// The length of the longest log that may have been acknowledged under a spec.
fn acknowledged(spec: &SyncSpec, peers: &[TestNode]) -> u64 {
    let length = |id: &NodeId| peers[usize::try_from(id.0).unwrap() - 1].length;
    let own = length(&PRIMARY);
    if spec.is_asynchronous() {
        return own;
    }
    let mut lengths: Vec<_> = spec.standbys.iter().map(length).collect();
    lengths.sort_unstable();
    lengths.reverse();
    own.min(lengths[spec.required - 1])
}

/// A group: its nodes, and one or two specs over subsets of its standbys.
fn group() -> impl Strategy<Value = (Vec<TestNode>, Vec<SyncSpec>)> {
    proptest::collection::vec(peer(), 2..=6).prop_flat_map(|peers| {
        let count = peers.len();
        let spec = move |generation| {
            (proptest::collection::vec(any::<bool>(), count - 1), 1..=count).prop_map(
                move |(chosen, required)| {
                    let standbys: BTreeSet<_> = (2..)
                        .map(NodeId)
                        .zip(&chosen)
                        .filter(|(_, chosen)| **chosen)
                        .map(|(id, _)| id)
                        .collect();
                    let required = required.min(standbys.len());
                    spec(generation, required, standbys)
                },
            )
        };
        (Just(peers), spec(3), proptest::option::of(spec(4))).prop_map(|(peers, first, second)| {
            (peers, [Some(first), second].into_iter().flatten().collect())
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn the_elected_has_every_acknowledged_commit(
        (peers, specs) in group(),
        preferred in proptest::option::of(1..=6_u64),
        planned: bool,
        tie_break: u64,
    ) {
        let record = record(&peers, specs.clone());
        let view = view(&peers);
        let preferred = preferred.map(NodeId).filter(|id| record.nodes.contains_key(id));
        let election = ElectionState { preferred, planned, ..election() };
        let choice = choose(&GroupSnapshot::new(&record, &view, now()), &election, tie_break);
        let peer = |id: NodeId| peers[usize::try_from(id.0).unwrap() - 1];
        let sealed = |peer: &TestNode| peer.sealed && peer.has_data;
        let living: BTreeMap<_, _> = (1..)
            .map(NodeId)
            .zip(&peers)
            .filter(|(_, peer)| peer.alive && sealed(peer))
            .map(|(id, peer)| (id, at(peer.length)))
            .collect();
        let furthest = living.values().max();
        match &choice {
            ElectionChoice::Elect { candidate, witnesses } => {
                let elected = peer(*candidate);
                prop_assert!(elected.alive && sealed(&elected));
                prop_assert!(elected.priority > 0 || preferred == Some(*candidate));
                prop_assert!(covers(&specs, witnesses));
                prop_assert!(witnesses.values().all(|witness| *witness <= at(elected.length)));
                for spec in &specs {
                    let acknowledged = acknowledged(spec, &peers);
                    prop_assert!(elected.length >= acknowledged, "{spec} acknowledged {acknowledged}");
                }
            }
            ElectionChoice::Forward { candidate, source, target } => {
                prop_assert!(peer(*candidate).alive && peer(*source).alive);
                prop_assert!(sealed(&peer(*candidate)) && sealed(&peer(*source)));
                prop_assert_eq!(*target, at(peer(*source).length));
                prop_assert!(*target > at(peer(*candidate).length));
                prop_assert_eq!(Some(target), furthest);
            }
            ElectionChoice::Wait(waiting) => {
                let best = living.iter().any(|(id, position)| {
                    Some(position) == furthest && peer(*id).priority > 0
                });
                prop_assert!(!(covers(&specs, &living) && best), "{waiting:?} of {living:?}");
            }
        }
        let again = choose(&GroupSnapshot::new(&record, &view, now()), &election, tie_break);
        prop_assert_eq!(choice, again);
    }
}

fn peers(lengths_and_priorities: &[(u64, u8)]) -> Vec<TestNode> {
    lengths_and_priorities
        .iter()
        .map(|(length, priority)| TestNode {
            length: *length,
            alive: true,
            sealed: true,
            priority: *priority,
            has_data: true,
        })
        .collect()
}

fn any_one_of(count: u64) -> Vec<SyncSpec> {
    vec![spec(3, 1, (2..2 + count).map(NodeId).collect())]
}

fn winner(peers: &[TestNode], election: &ElectionState, tie_break: u64) -> ElectionChoice {
    choose(
        &GroupSnapshot::new(&record(peers, any_one_of(2)), &view(peers), now()),
        election,
        tie_break,
    )
}

fn elected(choice: &ElectionChoice) -> Option<NodeId> {
    match choice {
        ElectionChoice::Elect { candidate, .. } => Some(*candidate),
        ElectionChoice::Forward { .. } | ElectionChoice::Wait(_) => None,
    }
}

/// A node whose hook refuses is not elected, but still counts as a witness.
#[test]
fn a_node_whose_hook_refuses_is_a_witness_and_no_candidate() {
    let peers = peers(&[(3, 50), (5, 50), (5, 90)]);
    let mut view = view(&peers);
    let election = election();
    let choose = |view: &GroupView| {
        choose(&GroupSnapshot::new(&record(&peers, any_one_of(2)), view, now()), &election, 0)
    };
    assert_eq!(elected(&choose(&view)), Some(NodeId(3)));
    let veto = |view: &mut GroupView, id: u64| {
        let report = view.nodes.get_mut(&NodeId(id)).unwrap().report.as_mut().unwrap();
        report.vetoes = Some("not yet".to_owned());
    };
    veto(&mut view, 3);
    let ElectionChoice::Elect { candidate, witnesses } = choose(&view) else {
        panic!("no candidate")
    };
    assert_eq!(candidate, NodeId(2));
    assert!(witnesses.contains_key(&NodeId(3)));
    for id in [1, 2] {
        veto(&mut view, id);
    }
    assert_eq!(choose(&view), ElectionChoice::Wait(ElectionWait::Candidate));
}

fn damage(view: &mut GroupView, id: u64) -> &mut DataDamage {
    let evidence = view.nodes.get_mut(&NodeId(id)).unwrap();
    &mut evidence.report.as_mut().unwrap().damage
}

/// Its log is complete: it proves which commits were acknowledged, and other nodes fetch from it.
#[test]
fn a_node_without_a_tablespace_is_a_witness_and_no_candidate() {
    let election = ElectionState { preferred: Some(NodeId(3)), ..election() };
    let choose = |peers: &[TestNode]| {
        let mut view = view(peers);
        damage(&mut view, 3).missing = vec!["tablespace /disk is missing".to_owned()];
        choose(&GroupSnapshot::new(&record(peers, any_one_of(2)), &view, now()), &election, 0)
    };
    let choice = choose(&peers(&[(3, 0), (5, 50), (5, 90)]));
    let ElectionChoice::Elect { candidate, witnesses } = choice else { panic!("{choice:?}") };
    assert_eq!(candidate, NodeId(2));
    assert!(witnesses.contains_key(&NodeId(3)));
    let (candidate, source, target) = (NodeId(2), NodeId(3), at(5));
    let behind = choose(&peers(&[(3, 0), (4, 50), (5, 90)]));
    assert_eq!(behind, ElectionChoice::Forward { candidate, source, target });
    let alone = choose(&peers(&[(3, 0), (4, 0), (5, 90)]));
    assert_eq!(alone, ElectionChoice::Wait(ElectionWait::Candidate));
}

#[test]
fn a_node_with_damaged_pages_ranks_below_a_sound_one() {
    let peers = peers(&[(3, 0), (5, 50), (5, 90)]);
    let mut view = view(&peers);
    let fails = || [("app".to_owned(), 1)].into();
    let choose = |view: &GroupView| {
        choose(&GroupSnapshot::new(&record(&peers, any_one_of(2)), view, now()), &election(), 0)
    };
    damage(&mut view, 3).checksum_failures = fails();
    assert_eq!(elected(&choose(&view)), Some(NodeId(2)));
    damage(&mut view, 2).checksum_failures = fails();
    assert_eq!(elected(&choose(&view)), Some(NodeId(3)));
}

/// A node that was promoted outside pgtandem and has written nothing since has all earlier records. But if it were
/// promoted again, that timeline would stay in its log permanently.
#[test]
fn a_manually_promoted_node_is_a_witness_and_no_candidate() {
    let peers = peers(&[(3, 50), (5, 50), (5, 90)]);
    let mut view = view(&peers);
    let before = HistorySegment { timeline: TimelineId(1), end: at(5).lsn };
    let history = ServerHistory { ancestors: vec![before], timeline: TimelineId(2) };
    let report = view.nodes.get_mut(&NodeId(3)).unwrap().report.as_mut().unwrap();
    report.diverged = Some(DivergedLog { history, end: Some(at(5).lsn) });
    let choice =
        choose(&GroupSnapshot::new(&record(&peers, any_one_of(2)), &view, now()), &election(), 0);
    let ElectionChoice::Elect { candidate, witnesses } = choice else { panic!("no candidate") };
    assert_eq!(candidate, NodeId(2));
    assert!(witnesses.contains_key(&NodeId(3)));
}

#[test]
fn the_higher_priority_wins_and_fetches_what_it_lacks() {
    let choice = winner(&peers(&[(3, 50), (5, 50), (4, 90)]), &election(), 0);
    let (candidate, source) = (NodeId(3), NodeId(2));
    assert_eq!(choice, ElectionChoice::Forward { candidate, source, target: at(5) });
    let choice = winner(&peers(&[(3, 50), (5, 50), (5, 90)]), &election(), 0);
    assert_eq!(elected(&choice), Some(NodeId(3)));
}

#[test]
fn a_candidate_that_cannot_fetch_is_replaced() {
    let cannot_fetch = ElectionState { cannot_fetch: [NodeId(3)].into(), ..election() };
    let choice = winner(&peers(&[(3, 50), (5, 50), (4, 90)]), &cannot_fetch, 0);
    assert_eq!(elected(&choice), Some(NodeId(2)));
    // Only the old primary has more, and it cannot be promoted.
    let behind = peers(&[(5, 0), (4, 50), (4, 90)]);
    let (candidate, source) = (NodeId(2), PRIMARY);
    let forward = ElectionChoice::Forward { candidate, source, target: at(5) };
    assert_eq!(winner(&behind, &cannot_fetch, 0), forward);
    let neither = ElectionState { cannot_fetch: [NodeId(2), NodeId(3)].into(), ..election() };
    assert_eq!(elected(&winner(&behind, &neither, 0)), Some(NodeId(3)));
}

/// Each decision has a new random number. Without this rule the monitor would alternate between the candidates.
#[test]
fn among_equal_candidates_the_fetching_one_continues() {
    let peers = peers(&[(5, 0), (4, 50), (4, 50)]);
    let mut record = record(&peers, any_one_of(2));
    for candidate in [NodeId(2), NodeId(3)] {
        let (source, target) = (PRIMARY, at(5));
        record.phase = GroupPhase::Forwarding { election: election(), candidate, source, target };
        for tie_break in 0..20 {
            let choice =
                choose(&GroupSnapshot::new(&record, &view(&peers), now()), &election(), tie_break);
            assert_eq!(choice, ElectionChoice::Forward { candidate, source, target });
        }
    }
}

#[test]
fn fetching_ends_if_the_source_has_lost_its_position() {
    let mut peers = peers(&[(5, 0), (4, 50)]);
    peers[1].sealed = false;
    let (candidate, source, target) = (NodeId(2), PRIMARY, at(5));
    let phase = GroupPhase::Forwarding { election: election(), candidate, source, target };
    let (mut record, mut view) = (record(&peers, any_one_of(1)), view(&peers));
    let mut phase_after = |position| {
        record.phase = phase.clone();
        let report = view.nodes.get_mut(&source).unwrap().report.as_mut().unwrap();
        report.sealed = Some(SealedLog { ticket: record.ticket, position });
        while let Some(decision) = fsm::rules::step(&GroupSnapshot::new(&record, &view, now()), 0) {
            record = decision.record;
        }
        record.phase.clone()
    };
    // The first decisions bring the record up to date.
    phase_after(Some(target));
    assert_eq!(phase_after(Some(target)), phase);
    assert_eq!(phase_after(None), GroupPhase::Electing(election()));
}

#[test]
fn an_election_with_loss_waits_for_a_node_that_replays_more_wal() {
    let kind = ElectionKind::WithLoss(LossAccepted { fenced: true });
    for (length, winner) in [(5, None), (4, Some(NodeId(2)))] {
        let mut peers = peers(&[(5, 50), (4, 50), (length, 50)]);
        (peers[0].alive, peers[0].sealed, peers[2].sealed) = (false, false, false);
        let (record, mut view) = (record(&peers, vec![spec(1, 0, [].into())]), view(&peers));
        let report = view.nodes.get_mut(&NodeId(3)).unwrap().report.as_mut().unwrap();
        report.backlog = Some(ReplayBacklog { bytes: 100, ms: 60_000 });
        let group = GroupSnapshot::new(&record, &view, now());
        assert_eq!(elected(&choose(&group, &ElectionState { kind, ..election() }, 0)), winner);
    }
}

/// The keeper of node 3 has died during a replay. The node is not dead, since its PostgreSQL still answers.
#[test]
fn an_election_with_loss_does_not_wait_for_the_replay_of_a_silent_keeper() {
    let kind = ElectionKind::WithLoss(LossAccepted { fenced: true });
    let mut peers = peers(&[(5, 50), (4, 50), (5, 50)]);
    peers[0].alive = false;
    peers[0].sealed = false;
    peers[2].sealed = false;
    let record = record(&peers, vec![spec(1, 0, [].into())]);
    let mut view = view(&peers);
    let evidence = view.nodes.get_mut(&NodeId(3)).unwrap();
    evidence.report.as_mut().unwrap().backlog = Some(ReplayBacklog { bytes: 100, ms: 1 });
    evidence.reported_at = Millis(NOW - 10_000);
    let group = GroupSnapshot::new(&record, &view, now());
    let choice = choose(&group, &ElectionState { kind, ..election() }, 0);
    assert_eq!(elected(&choice), Some(NodeId(2)));
}

#[test]
fn an_election_waits_for_the_start_of_a_witness_that_it_would_otherwise_lose_or_promote() {
    let with_loss = ElectionKind::WithLoss(LossAccepted { fenced: true });
    for (kind, specs, old_data) in [
        (with_loss, vec![spec(1, 0, [].into())], false),
        (with_loss, any_one_of(2), true),
        (election().kind, any_one_of(2), true),
    ] {
        let mut peers = peers(&[(5, 50), (4, 90), (5, 50)]);
        (peers[0].alive, peers[0].sealed) = (false, false);
        let (record, mut view) = (record(&peers, specs), view(&peers));
        let report = view.nodes.get_mut(&NodeId(3)).unwrap().report.as_mut().unwrap();
        (report.postgres.running, report.old_data) = (false, old_data);
        view.phase_since = now().mono;
        let group = GroupSnapshot::new(&record, &view, now());
        let choice = choose(&group, &ElectionState { kind, ..election() }, 0);
        assert_eq!(choice, ElectionChoice::Wait(ElectionWait::Answers([NodeId(3)].into())));
    }
}

#[test]
fn the_last_primary_fetches_too_if_it_is_the_candidate() {
    let peers = peers(&[(4, 90), (5, 50)]);
    let mut record = record(&peers, any_one_of(1));
    let (candidate, source, target) = (PRIMARY, NodeId(2), at(5));
    record.phase = GroupPhase::Forwarding { election: election(), candidate, source, target };
    let goal = |id: NodeId| goal_of(&record, id, &record.nodes[&id]).0;
    assert_eq!(goal(candidate), NodeGoal::FastForward { source, target });
    assert_eq!(goal(source), NodeGoal::Seal { drain: false });
}

#[test]
fn priority_zero_is_never_promoted_by_itself() {
    let all_zero = peers(&[(3, 0), (5, 0), (5, 0)]);
    assert_eq!(winner(&all_zero, &election(), 0), ElectionChoice::Wait(ElectionWait::Candidate));
    let preferred = ElectionState { preferred: Some(NodeId(2)), ..election() };
    assert_eq!(elected(&winner(&all_zero, &preferred, 0)), Some(NodeId(2)));
}

#[test]
fn the_preferred_node_wins_at_any_priority() {
    let preferred = ElectionState { preferred: Some(NodeId(3)), ..election() };
    let choice = winner(&peers(&[(5, 90), (5, 90), (5, 1)]), &preferred, 0);
    assert_eq!(elected(&choice), Some(NodeId(3)));
}

#[test]
fn a_replaced_primary_wins_only_without_other_candidates() {
    let planned = ElectionState { planned: true, ..election() };
    let choice = winner(&peers(&[(5, 90), (5, 50), (5, 50)]), &planned, 0);
    assert_ne!(elected(&choice), Some(PRIMARY));
    let choice = winner(&peers(&[(5, 90), (5, 0), (5, 0)]), &planned, 0);
    assert_eq!(elected(&choice), Some(PRIMARY));
}

#[test]
fn the_tie_break_decides_among_equal_candidates() {
    let equals = peers(&[(3, 0), (5, 50), (5, 50)]);
    let winners: BTreeSet<_> =
        (0..64).filter_map(|chance| elected(&winner(&equals, &election(), chance))).collect();
    assert_eq!(winners, [NodeId(2), NodeId(3)].into());
    for chance in 0..64 {
        let once = winner(&equals, &election(), chance);
        assert_eq!(once, winner(&equals, &election(), chance));
    }
}

#[test]
fn the_grace_period_is_for_live_nodes_without_an_answer() {
    let mut peers = peers(&[(3, 50), (5, 50), (5, 50)]);
    peers[0].alive = false;
    peers[2].sealed = false;
    // For ANY 2 of 2, one of the two standbys is enough.
    let record = record(&peers, vec![spec(3, 2, [NodeId(2), NodeId(3)].into())]);
    let mut view = view(&peers);
    view.phase_since = Millis(NOW - 1);
    let early = choose(&GroupSnapshot::new(&record, &view, now()), &election(), 0);
    assert_eq!(early, ElectionChoice::Wait(ElectionWait::Answers([NodeId(3)].into())));
    view.phase_since = Millis(0);
    assert_eq!(
        elected(&choose(&GroupSnapshot::new(&record, &view, now()), &election(), 0)),
        Some(NodeId(2))
    );
}

/// One of two standbys may have acknowledged a commit, and neither is sealed when the grace period ends. Only the
/// stopped primary could be elected at once.
#[test]
fn a_replaced_primary_does_not_win_because_others_are_slow() {
    let mut peers = peers(&[(5, 50), (5, 50), (5, 50)]);
    peers[1].sealed = false;
    peers[2].sealed = false;
    let record = record(&peers, any_one_of(2));
    let planned = ElectionState { planned: true, ..election() };
    let mut view = view(&peers);
    let timers = record.settings.timers();
    view.phase_since = Millis(NOW - timers.election_grace_ms - 1);
    let early = choose(&GroupSnapshot::new(&record, &view, now()), &planned, 0);
    assert_eq!(early, ElectionChoice::Wait(ElectionWait::Answers([NodeId(2), NodeId(3)].into())));
    view.phase_since = Millis(NOW - timers.node_timeout_ms);
    assert_eq!(
        elected(&choose(&GroupSnapshot::new(&record, &view, now()), &planned, 0)),
        Some(PRIMARY)
    );
}

#[test]
fn an_election_waits_for_the_requested_node() {
    let mut peers = peers(&[(5, 50), (5, 50), (5, 50)]);
    peers[2].sealed = false;
    let record = record(&peers, any_one_of(2));
    let asked = ElectionState { planned: true, preferred: Some(NodeId(3)), ..election() };
    let mut view = view(&peers);
    let timers = record.settings.timers();
    view.phase_since = Millis(NOW - timers.election_grace_ms - 1);
    let early = choose(&GroupSnapshot::new(&record, &view, now()), &asked, 0);
    assert_eq!(early, ElectionChoice::Wait(ElectionWait::Answers([NodeId(3)].into())));
    view.phase_since = Millis(NOW - timers.node_timeout_ms);
    assert_eq!(
        elected(&choose(&GroupSnapshot::new(&record, &view, now()), &asked, 0)),
        Some(NodeId(2))
    );
}

#[test]
fn without_cover_no_node_is_elected_and_the_missing_are_named() {
    let mut peers = peers(&[(3, 50), (5, 50), (5, 50)]);
    peers[0].alive = false;
    peers[0].sealed = false;
    peers[2].alive = false;
    peers[2].sealed = false;
    let choice = winner(&peers, &election(), 0);
    assert_eq!(
        choice,
        ElectionChoice::Wait(ElectionWait::Witnesses([NodeId(1), NodeId(3)].into()))
    );
}

/// A draining primary serves until it has stopped, even if no standby proves its role. What happens before that,
/// including an operator's hook, must not end with a fenced primary.
#[test]
fn a_primary_that_hands_over_keeps_its_lease_until_it_has_stopped() {
    let asynchronous = vec![spec(1, 0, BTreeSet::new())];
    let mut record = record(&peers(&[(5, 50), (5, 50)]), asynchronous);
    let leases = |record: &GroupRecord| [PRIMARY, NodeId(2)].map(|id| lease(record, id).is_some());
    record.phase = GroupPhase::Electing(ElectionState {
        stage: ElectionStage::Draining,
        planned: true,
        ..election()
    });
    assert_eq!(leases(&record), [true, false]);
    record.phase = GroupPhase::Electing(ElectionState {
        stage: ElectionStage::Sealing,
        planned: true,
        ..election()
    });
    assert_eq!(leases(&record), [false, false]);
}

/// After a loss of the network the primary returns first, and needs longer than `restart-budget` for its start. Failure
/// detection has restarted, so its standbys do not count as dead yet.
#[test]
fn a_primary_that_is_slow_to_start_is_replaced_only_by_a_standby_that_reports() {
    let world = healthy(3);
    let now = sim::at(world.now + 8000);
    let mut view = GroupView::clone(&world.monitor.view);
    view.woke(now.mono);
    let evidence = view.nodes.get_mut(&primary(&world)).unwrap();
    evidence.reported_at = now.mono;
    evidence.report.as_mut().unwrap().failed = Some("it has been down for 1.1 s".to_owned());
    let begins_election = |view: &GroupView| {
        let group = GroupSnapshot::new(&world.monitor.record, view, now);
        fsm::rules::step(&group, 0).is_some_and(|step| step.record.phase.election().is_some())
    };
    // One standby is a candidate, but the election needs both as witnesses.
    for id in standbys(&world) {
        assert!(!begins_election(&view));
        view.nodes.get_mut(&id).unwrap().reported_at = now.mono;
    }
    assert!(begins_election(&view));
}
