//! Rule 7: a candidate that stands still or has failed gives way to the next one.

use crate::elections::{assert_settles, elect, group};
use crate::takeovers::{serves, turns_until};
use fsm::group::GroupPhase;
use fsm::node::PlanStep;
use shared::api::OperatorAction;
use shared::ids::{NodeId, TimelineId};
use sim::{SimWorld, walk};

/// The primary is lost. Returns it, the elected node and the other standby.
fn elected() -> (SimWorld, [NodeId; 3]) {
    let (mut world, primary, [b, c]) = group();
    let first = elect(&mut world, primary);
    (world, [primary, first, if first == b { c } else { b }])
}

#[track_caller]
fn assert_takes_over(world: &mut SimWorld, id: NodeId) {
    let has_confirmed = |world: &SimWorld| {
        serves(world, id)
            && world.monitor.record.primary == Some(id)
            && world.monitor.record.has_taken_writes()
    };
    (0..4).for_each(|_| turns_until(world, has_confirmed));
    assert!(has_confirmed(world), "{}", world.trace().join("\n"));
    assert_eq!(world.violation(), None);
}

/// After the first record of its timeline, the other node needs that record.
#[test]
fn a_candidate_hangs_at_each_step() {
    let spec = group().0.monitor.record.newest_spec().unwrap().clone();
    for step in [
        PlanStep::Promote { timeline: TimelineId(0) },
        PlanStep::ConfirmPromotion,
        PlanStep::Block,
        PlanStep::Set(spec),
        PlanStep::Checkpoint,
    ] {
        let (mut world, [primary, first, second]) = elected();
        world.machines.get_mut(first).unwrap().hangs_at = Some(step.name());
        assert_takes_over(&mut world, second);
        world.restart(primary);
        assert_settles(&mut world);
    }
}

#[test]
fn explain_names_the_sync_set_of_the_elected_node() {
    let (world, [_, first, _]) = elected();
    let said = fsm::explain::explain(&world.monitor.snapshot(world.monitor_now()), None).sentences;
    let name = world.monitor.record.name_of(first);
    let sync = said.iter().find(|text| text.starts_with("commits")).unwrap();
    assert!(sync.starts_with("commits will wait for ANY 1") && !sync.contains(&name), "{said:?}");
}

#[test]
fn candidates_that_both_hang_take_turns_ever_more_slowly() {
    let (mut world, [_, first, second]) = elected();
    for id in [first, second] {
        world.machines.get_mut(id).unwrap().hangs_at = Some(PlanStep::ConfirmPromotion.name());
    }
    let mut turns = Vec::new();
    for id in [second, first] {
        let (epoch, began) = (world.monitor.record.epoch, world.now);
        (0..8).for_each(|_| turns_until(&mut world, |world| world.monitor.record.epoch > epoch));
        assert_eq!(world.monitor.record.primary, Some(id), "{}", world.trace().join("\n"));
        turns.push(world.now - began);
    }
    assert!(turns[1] > turns[0] * 3 / 2, "{turns:?}");
    world.machines.get_mut(first).unwrap().hangs_at = None;
    assert_takes_over(&mut world, first);
}

#[test]
fn a_node_with_a_long_replay_gets_its_turn_only_after_a_second_attempt() {
    let (mut world, [_, first, second]) = elected();
    world.machines.get_mut(first).unwrap().hangs_at = Some(PlanStep::ConfirmPromotion.name());
    world.machines.get_mut(second).unwrap().replay.left = 1_000_000;
    for wanted in [first, second] {
        let epoch = world.monitor.record.epoch;
        let is_chosen = |world: &SimWorld| {
            let record = &world.monitor.record;
            if let GroupPhase::Forwarding { candidate, .. } = record.phase {
                return Some(candidate);
            }
            record.primary.filter(|_| record.epoch > epoch)
        };
        (0..8).for_each(|_| turns_until(&mut world, |world| is_chosen(world).is_some()));
        assert_eq!(is_chosen(&world), Some(wanted), "{}", world.trace().join("\n"));
    }
}

/// The former primary returns with more WAL, and only the interrupted node may be promoted.
#[test]
fn a_candidate_fetches_after_a_promotion_without_a_record() {
    let (mut world, [primary, first, second]) = elected();
    for id in [primary, second] {
        let node = world.monitor.record.nodes[&id].name.clone();
        let (key, value) = ("candidate-priority".to_owned(), "0".to_owned());
        world.ask(&OperatorAction::SetNode { node, key, value });
    }
    world.restart(primary);
    (0..10).for_each(|_| walk::turns_of(&mut world, &[primary, second]));
    let timeline = world.monitor.record.highest_timeline;
    let machine = world.machines.get_mut(first).unwrap();
    machine.log.fork(timeline);
    machine.stop_postgres(false);
    machine.refresh();
    let fetches =
        |world: &SimWorld| matches!(world.monitor.record.phase, GroupPhase::Forwarding { .. });
    turns_until(&mut world, fetches);
    assert!(fetches(&world), "{}", world.trace().join("\n"));
    let more = *world.machines.get(primary).unwrap().log.records().last().unwrap();
    assert_takes_over(&mut world, first);
    assert!(world.machines.get(first).unwrap().log.holds(more));
}

/// A fetching node is no witness, so the node that has given way could win alone.
#[test]
fn a_slow_fetch_from_a_node_that_has_given_way_is_awaited() {
    let (mut world, [_, first, second]) = elected();
    world.machines.get_mut(first).unwrap().hangs_at = Some(PlanStep::Block.name());
    let fetches =
        |world: &SimWorld| matches!(world.monitor.record.phase, GroupPhase::Forwarding { .. });
    world.set_cut(first, second, true);
    (0..4).for_each(|_| turns_until(&mut world, fetches));
    assert!(fetches(&world), "{}", world.trace().join("\n"));
    let end = world.now + 2 * world.monitor.record.settings.timers().election_grace_ms;
    while world.now < end {
        walk::turns(&mut world);
    }
    assert!(fetches(&world), "{}", world.trace().join("\n"));
    world.set_cut(first, second, false);
    assert_takes_over(&mut world, second);
}
