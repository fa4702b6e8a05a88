//! Elections in which replay takes long, and primaries that return from a snapshot while the monitor is slow.

use crate::counterexamples::{SimStage, serves, shows};
use shared::ids::NodeId;
use sim::world::MONITOR;
use sim::{Mutation, SimWorld};

/// Four seconds of the stage, and twelve by the keeper's estimate.
const LONG: u64 = 400;

fn left(world: &SimWorld, id: NodeId) -> u64 {
    world.machines.get(id).unwrap().replay.left
}

fn is_led_by_standby(world: &SimWorld) -> bool {
    world.ids().into_iter().any(|id| serves(world, id, 2))
}

/// C35: a witness has a long replay.
#[test]
fn an_election_does_not_wait_for_the_replay_of_a_witness() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        stage.world.add_backlog(c, LONG);
        stage.world.crash_host(stage.a);
        stage.act_until(&[b, c], is_led_by_standby);
        (serves(&stage.world, b, 2), left(&stage.world, c) > 0)
    };
    assert_eq!(script(Mutation::None), (true, true));
    assert_eq!(script(Mutation::RestartsSlowReplay), (false, true), "the election never ends");
}

#[test]
fn a_candidate_keeps_what_it_has_replayed() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        stage.world.add_backlog(b, LONG);
        stage.world.add_backlog(c, LONG);
        stage.world.crash_host(stage.a);
        stage.act_until(&[b, c], is_led_by_standby);
        is_led_by_standby(&stage.world)
    };
    assert!(script(Mutation::None));
    assert!(!script(Mutation::RestartsSlowReplay));
}

/// The node that is elected if B, with this priority, has so much to replay. C has priority 50.
fn winner(priority: &str, turns: u64) -> &'static str {
    let (mut stage, b, c) = SimStage::of_three(Mutation::None);
    let a = stage.a;
    stage.set(b, "candidate-priority", priority);
    stage.set_formation("max-replay-time", "10s");
    stage.write(a, b);
    stage.world.add_backlog(b, turns);
    stage.world.crash_host(a);
    stage.act_until(&[b, c], is_led_by_standby);
    assert_eq!(stage.world.violation(), None);
    match (serves(&stage.world, b, 2), serves(&stage.world, c, 2)) {
        (true, false) => "b",
        (false, true) => "c",
        (true, true) | (false, false) => "none",
    }
}

#[test]
fn the_time_of_a_replay_counts_among_equals_and_beyond_the_setting() {
    assert_eq!(winner("50", 0), "b", "it has more WAL");
    assert_eq!(winner("50", LONG / 2), "c", "it fetches what it lacks");
    assert_eq!(winner("90", LONG / 2), "b");
    assert_eq!(winner("90", LONG * 2), "c");
}

/// C36: A is set back to a snapshot and starts while the monitor does not answer. B is ahead of it, so its replies
/// would release every commit.
#[test]
fn no_time_replaces_the_confirmation_of_a_returning_primary() {
    let script = |mutation| {
        let (mut stage, b, c) = SimStage::of_three(mutation);
        let a = stage.a;
        stage.world.take_snapshot(a);
        for _ in 0..5 {
            stage.write(a, b);
        }
        stage.act_until(&[a, b], |_| false);
        stage.world.set_cut(a, MONITOR, true);
        stage.world.set_back(a, true);
        stage.act_until(&[a], |world| world.machines.get(a).unwrap().is_writable());
        stage.world.postgres_turn(b);
        stage.write(a, b);
        stage.left(&[b, c])
    };
    shows(script, Mutation::ReturnsOnTimeout);
}

#[test]
fn all_standbys_confirm_a_returning_primary_in_place_of_the_monitor() {
    let returns = |is_cut_from_standby| {
        let (mut stage, b, c) = SimStage::of_three(Mutation::None);
        let a = stage.a;
        stage.write(a, b);
        stage.world.crash_monitor(false);
        stage.world.crash_host(a);
        stage.world.set_cut(a, c, is_cut_from_standby);
        stage.world.restart(a);
        stage.act_until(&[a, b, c], |world| serves(world, a, 1));
        serves(&stage.world, a, 1)
    };
    assert!(returns(false));
    assert!(!returns(true));
}

/// B is preferred, and has to fetch a commit from C first.
#[test]
fn a_candidate_without_sessions_fetches_and_is_promoted() {
    let (mut stage, b, c) = SimStage::of_three(Mutation::None);
    let a = stage.a;
    stage.set(c, "candidate-priority", "0");
    stage.write(a, c);
    let machine = stage.world.machines.get_mut(b).unwrap();
    machine.no_sessions_on = Some(machine.log.timeline());
    stage.world.crash_host(a);
    stage.act_until(&[b, c], is_led_by_standby);
    assert!(serves(&stage.world, b, 2));
    assert_eq!(stage.left(&[b, c]), None);
}
