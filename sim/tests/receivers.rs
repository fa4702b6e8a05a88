//! Rule 29: a keeper acknowledges commits while its PostgreSQL replays.

use crate::counterexamples::{SimStage, serves, shows};
use fsm::group::GroupPhase;
use shared::ids::NodeId;
use sim::ledger::BrokenPromise;
use sim::{Mutation, SimWorld, walk};

/// More turns than any wait here takes.
const LONG: u64 = 3000;

fn receives(world: &SimWorld, id: NodeId) -> bool {
    world.machines.get(id).unwrap().view.receiver.is_some()
}

fn is_settled(world: &SimWorld) -> bool {
    let record = &world.monitor.record;
    record.epoch.0 == 2 && record.phase == GroupPhase::Serving && record.is_sync_settled()
}

/// B is the primary of epoch 2 under `ANY required (A, C)`. A streams, and the keeper of C receives beside its replay.
fn stage(required: u32, turns: u64, mutation: Mutation) -> (SimStage, NodeId, NodeId, NodeId) {
    let (mut stage, b, c) = SimStage::of_three(mutation);
    let (a, all) = (stage.a, [stage.a, b, c]);
    stage.world.has_receivers = true;
    stage.set_formation("number-sync-standbys", &required.to_string());
    stage.act_until(&all, |_| false);
    stage.world.add_backlog(c, turns);
    stage.world.crash_host(a);
    stage.act_until(&[b, c], |world| receives(world, c));
    stage.world.restart(a);
    stage.act_until(&all, |world| {
        is_settled(world) && world.machines.get(a).unwrap().server.receiver.is_some()
    });
    assert!(serves(&stage.world, b, 2) && is_settled(&stage.world));
    (stage, a, b, c)
}

/// Writes on B, and lets C alone receive that. Returns whether the commit was acknowledged.
fn commits(stage: &mut SimStage, b: NodeId, c: NodeId) -> bool {
    let before = stage.world.ledger.counts().0;
    stage.write(b, c);
    stage.world.ledger.counts().0 > before
}

/// The next election has only A and C, and does not wait for the replay.
fn after_the_primary(mut stage: SimStage, a: NodeId, c: NodeId) -> Option<BrokenPromise> {
    let machine = stage.world.machines.get_mut(c).unwrap();
    (machine.replay.left, machine.replay.total) = (0, 0);
    stage.left(&[a, c])
}

#[test]
fn commits_do_not_wait_for_the_replay_of_the_only_standby() {
    let script = |has_receivers| {
        let (mut stage, b, c) = SimStage::of_three(Mutation::None);
        stage.world.has_receivers = has_receivers;
        stage.world.add_backlog(c, LONG);
        stage.world.crash_host(stage.a);
        stage.act_until(&[b, c], is_settled);
        commits(&mut stage, b, c)
    };
    assert_eq!([script(true), script(false)], [true, false]);
}

#[test]
fn a_keeper_receives_again_after_its_restart() {
    let (mut stage, a, b, c) = stage(1, LONG, Mutation::None);
    stage.world.crash_keeper(c);
    stage.world.restart(c);
    stage.act_until(&[a, b, c], |world| receives(world, c));
    assert!(commits(&mut stage, b, c));
}

#[test]
fn a_setting_ends_the_receiver_and_allows_no_other() {
    let (mut stage, a, b, c) = stage(1, LONG, Mutation::None);
    assert!(receives(&stage.world, c));
    stage.set_formation("keeper-receiver", "false");
    stage.act_until(&[a, b, c], |world| !receives(world, c));
    stage.act_until(&[a, b, c], |world| receives(world, c));
    assert!(!receives(&stage.world, c) && !commits(&mut stage, b, c));
    walk::converge(&mut stage.world).unwrap();
}

/// C58: B is cut off from the monitor, and A is elected. The keeper of C still receives from B.
#[test]
fn a_seal_ends_the_receiver_of_the_keeper() {
    let script = |mutation| {
        let (mut stage, a, b, c) = stage(1, LONG, mutation);
        stage.a = b;
        stage.replace_unheard();
        stage.act_until(&[a, c], |world| serves(world, a, 3));
        assert!(serves(&stage.world, a, 3));
        stage.write(b, c);
        stage.world.violation()
    };
    shows(script, Mutation::SealsBesideReceiver);
}

/// C59: only the keeper of C has stored the last commit.
#[test]
fn a_position_includes_what_the_keeper_has_stored() {
    let script = |mutation| {
        let (mut stage, a, b, c) = stage(1, LONG, mutation);
        stage.set(a, "candidate-priority", "80");
        // The monitor knows of the earlier records, and would take both nodes as set back.
        for id in [a, c] {
            stage.world.machines.get_mut(id).unwrap().forgets_from = None;
        }
        assert!(commits(&mut stage, b, c));
        // Otherwise the monitor might know better from a report of the running node.
        stage.world.crash_host(b);
        stage.world.crash_host(c);
        stage.world.restart(c);
        after_the_primary(stage, a, c)
    };
    shows(script, Mutation::ForgetsReceived);
}

/// C60: C loses power right after its keeper has confirmed a commit.
#[test]
fn only_flushed_wal_is_confirmed() {
    let script = |mutation| {
        let (mut stage, a, b, c) = stage(1, LONG, mutation);
        stage.world.machines.get_mut(c).unwrap().unflushed_from = None;
        assert!(commits(&mut stage, b, c));
        stage.world.crash_host(b);
        stage.world.crash_host(c);
        stage.world.restart(c);
        after_the_primary(stage, a, c)
    };
    shows(script, Mutation::ConfirmsUnflushed);
}

/// C61: both receivers of C stream under `ANY 2 (A, C)`, and A alone covers that spec.
#[test]
fn a_node_counts_once() {
    let script = |mutation| {
        let (mut stage, a, b, c) = stage(2, 100, mutation);
        stage.act_until(&[a, b, c], |world| walk::settled(world).is_some());
        stage.write(b, c);
        stage.left(&[a])
    };
    shows(script, Mutation::ReceivesTwice);
}
