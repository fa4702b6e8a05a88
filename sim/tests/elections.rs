//! Elections after an earlier one was interrupted, or the record was rebuilt. None of them needs an operator.

use crate::takeovers::{formed, serves, turns_until};
use fsm::group::GroupPhase;
use fsm::node::view::LogEvent;
use shared::api::{Blocker, OperationOutcome, OperatorAction};
use shared::ids::NodeId;
use sim::{Mutation, SimWorld, WalkPlan, walk};

pub(crate) fn group() -> (SimWorld, NodeId, [NodeId; 2]) {
    let (world, primary, standbys) = formed(3, WalkPlan::new(3).settings, Mutation::None);
    (world, primary, [standbys[0], standbys[1]])
}

/// The primary is lost with a commit that no standby has. Returns the elected node, which has not been notified.
pub(crate) fn elect(world: &mut SimWorld, primary: NodeId) -> NodeId {
    world.write(primary);
    world.crash_host(primary);
    turns_until(world, |world| world.monitor.record.phase == GroupPhase::Promoting);
    world.monitor.record.primary.unwrap()
}

#[track_caller]
pub(crate) fn assert_settles(world: &mut SimWorld) {
    turns_until(world, |world| walk::settled(world).is_some());
    assert!(walk::settled(world).is_some(), "{}", world.trace().join("\n"));
    assert_eq!(world.violation(), None);
}

/// C79 (P1): B acknowledges a commit while its keeper is down. A fails, and B returns from an earlier snapshot. Only A's
/// reports have shown what B had. Prevented by rule 11.
#[test]
fn a_standby_is_known_to_be_set_back_by_the_reports_of_the_primary() {
    set_back_without_keeper(0);
}

/// C79, where B has flushed the commit and not replayed it.
#[test]
fn a_standby_is_known_to_have_what_it_has_not_replayed() {
    set_back_without_keeper(1_000_000);
}

fn set_back_without_keeper(backlog: u64) {
    let (mut world, a, [b, c]) = group();
    world.crash_host(c);
    world.end_keeper(b);
    world.take_snapshot(b);
    world.add_backlog(b, backlog);
    world.write(a);
    let commit = *world.machines.get(a).unwrap().log.records().last().unwrap();
    turns_until(&mut world, |_| false);
    assert!(world.ledger.is_acknowledged(commit));
    world.crash_host(a);
    // The snapshot has no backlog.
    world.machines.get_mut(b).unwrap().replay = sim::replay::SimReplay::default();
    world.set_back(b, true);
    world.restart(c);
    turns_until(&mut world, |_| false);
    assert_eq!(world.violation(), None);
    world.restart(a);
    assert_settles(&mut world);
}

/// C80 (P1): A returns from a snapshot, and is sealed. A pause holds back its replacement. Its keeper is restarted,
/// and does not know the end of the log yet. Prevented by rule 11.
#[test]
fn a_primary_that_was_set_back_stays_sealed_when_its_keeper_restarts() {
    let (mut world, a, _) = group();
    world.ask(&OperatorAction::Pause);
    world.take_snapshot(a);
    (0..3).for_each(|_| world.write(a));
    turns_until(&mut world, |_| false);
    world.set_back(a, true);
    turns_until(&mut world, |_| false);
    assert!(!serves(&world, a));
    world.end_keeper(a);
    world.restart(a);
    let seems_well = |world: &SimWorld| {
        serves(world, a) || world.monitor.record.paused.as_ref().unwrap().withheld.is_none()
    };
    turns_until(&mut world, seems_well);
    assert!(!seems_well(&world), "{}", world.trace().join("\n"));
    world.ask(&OperatorAction::Resume);
    assert_settles(&mut world);
}

/// No election begins, since it would need the node that is down.
fn return_from_snapshot(world: &mut SimWorld, primary: NodeId, down: NodeId) {
    world.ask(&OperatorAction::Pause);
    world.take_snapshot(primary);
    (0..3).for_each(|_| world.write(primary));
    turns_until(world, |_| false);
    world.crash_host(down);
    world.set_back(primary, true);
    turns_until(world, |_| false);
    world.ask(&OperatorAction::Resume);
    turns_until(world, |_| false);
    assert!(!serves(world, primary));
    assert_eq!(world.monitor.record.phase, GroupPhase::Serving);
}

fn first_blocker(world: &SimWorld) -> Blocker {
    fsm::explain::blockers(&world.monitor.snapshot(world.monitor_now())).remove(0)
}

/// No standby streams, which invites a new copy. It could never be made, and would hold back the election.
#[test]
fn a_group_whose_primary_was_set_back_has_no_primary() {
    let (mut world, a, [b, c]) = group();
    return_from_snapshot(&mut world, a, c);
    assert_eq!(first_blocker(&world).code, "set_back");
    world.ask(&OperatorAction::Reinit { node: world.monitor.record.nodes[&b].name.clone() });
    assert_eq!(world.monitor.record.operation, None);
    world.restart(c);
    assert_settles(&mut world);
}

#[test]
fn a_primary_that_was_set_back_serves_as_advised_after_a_drop_of_its_only_standby() {
    let (mut world, a, standbys) = formed(2, WalkPlan::new(2).settings, Mutation::None);
    return_from_snapshot(&mut world, a, standbys[0]);
    let node = world.monitor.record.nodes[&standbys[0]].name.clone();
    world.ask(&OperatorAction::Drop { node, force: true, destroy: false, fenced: false });
    turns_until(&mut world, |_| false);
    assert!(first_blocker(&world).text.ends_with("`pgtandem failover --allow-data-loss`"));
    world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: false });
    turns_until(&mut world, |world| world.monitor.record.operation.is_none());
    assert!(serves(&world, a), "{}", world.trace().join("\n"));
    assert_eq!(world.monitor.record.finished.last().unwrap().outcome, OperationOutcome::Done);
}

/// The former primary has more than the elected node, which must not count as set back for that.
#[test]
fn a_node_that_was_elected_but_never_promoted_stays_a_witness() {
    let (mut world, a, _) = group();
    let elected = elect(&mut world, a);
    world.crash_host(elected);
    world.restart(a);
    turns_until(&mut world, |world| serves(world, a));
    let record = &world.monitor.record;
    let log = &world.machines.get(elected).unwrap().log;
    let end = record.lineage.position(&log.history(), log.end()).unwrap();
    assert!(record.specs.iter().any(|spec| spec.primary == elected));
    assert!(!fsm::group::positions::is_set_back(record, &world.monitor.view, elected, end));
    world.restart(elected);
    assert_settles(&mut world);
}

/// Rule 14: the election needs each member, also one that lacks the last commit.
#[test]
fn a_rebuilt_record_elects_with_a_standby_that_is_behind() {
    let (mut world, a, [b, c]) = group();
    world.crash_host(c);
    turns_until(&mut world, |world| !world.monitor.record.is_sync_member(c));
    world.write(a);
    turns_until(&mut world, |_| false);
    world.ask(&OperatorAction::Switchover { to: None });
    while world.monitor.record.phase.election().is_some() && serves(&world, a) {
        walk::turns_of(&mut world, &[a]);
    }
    world.lose_record();
    world.restart(c);
    assert_settles(&mut world);
    assert!(serves(&world, a) || serves(&world, b));
}

/// Rule 7.
#[test]
fn a_log_that_was_written_to_since_the_election_is_not_promoted() {
    let (mut world, a, _) = group();
    let elected = elect(&mut world, a);
    world.crash_host(elected);
    let by_hand = world.fresh_commit();
    let machine = world.machines.get_mut(elected).unwrap();
    machine.log.push(by_hand);
    machine.persisted.as_mut().unwrap().record(LogEvent::RanUnwatched);
    world.restart(elected);
    world.restart(a);
    assert_settles(&mut world);
    assert!(world.machines.values().all(|it| !it.log.records().contains(&by_hand)));
}

/// Rule 7. The node would use its timeline number a second time.
#[test]
fn a_promotion_from_a_snapshot_waits_for_the_monitor() {
    let (mut world, a, _) = group();
    let elected = elect(&mut world, a);
    let epoch = world.monitor.record.epoch;
    world.machines.get_mut(elected).unwrap().replay_stuck = true;
    world.machines.get_mut(elected).unwrap().stop_postgres(false);
    turns_until(&mut world, |world| {
        world.machines.get(elected).unwrap().persisted.as_ref().unwrap().assignment.epoch == epoch
    });
    world.take_snapshot(elected);
    let before = world.machines.get(elected).unwrap().log.timeline();
    world.machines.get_mut(elected).unwrap().replay_stuck = false;
    world.restart(a);
    assert_settles(&mut world);

    world.crash_monitor(false);
    world.set_back(elected, true);
    turns_until(&mut world, |_| false);
    assert_eq!(world.machines.get(elected).unwrap().log.timeline(), before);
}
