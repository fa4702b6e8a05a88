//! Changes of the leader among three monitors, and decisions that are stored late, step by step.

use crate::counterexamples::{SimStage, is_in_force, serves, shows};
use shared::ids::NodeId;
use sim::world::MONITOR;
use sim::{Mutation, SimWorld};

/// Three monitors, which have reports of the primary and of both standbys. The first standby would win an election.
fn three_monitors(mutation: Mutation) -> (SimStage, [NodeId; 3]) {
    let (mut stage, b, c) = SimStage::of_three(mutation);
    let all = [stage.a, b, c];
    stage.world.add_followers();
    act_for(&mut stage, &all, 1000);
    (stage, all)
}

fn act_for(stage: &mut SimStage, ids: &[NodeId], ms: u64) {
    let end = stage.world.now + ms;
    stage.act_until(ids, |world| world.now >= end);
}

/// The primary's host fails. Returns after how long a standby serves.
fn outage(mut stage: SimStage, [a, b, c]: [NodeId; 3]) -> Option<u64> {
    let began = stage.world.now;
    stage.world.crash_host(a);
    stage.act_until(&[b, c], |world| serves(world, b, 2));
    assert_eq!(stage.world.violation(), None);
    serves(&stage.world, b, 2).then_some(stage.world.now - began)
}

/// A monitor that restarts has to watch for a whole node timeout. A follower has done that already.
#[test]
fn the_loss_of_the_leader_does_not_delay_a_failover() {
    let with = |replace: fn(&mut SimStage)| {
        let (mut stage, [a, b, c]) = three_monitors(Mutation::None);
        stage.world.crash_host(a);
        stage.world.crash_monitor(false);
        act_for(&mut stage, &[b, c], 150);
        replace(&mut stage);
        150 + outage(stage, [a, b, c]).unwrap()
    };
    let (stage, all) = three_monitors(Mutation::None);
    let healthy = outage(stage, all).unwrap();
    // The clocks of the monitors differ.
    assert!(with(|stage| stage.world.change_leader(0)) <= healthy + 20);
    assert!(with(|stage| stage.world.crash_monitor(true)) >= healthy + 100);
}

/// C21: B was elected. C loses its disk and its state, and calls the replaced leader, which assigns it to A.
#[test]
fn a_replaced_leader_gives_no_first_assignment() {
    let script = |mutation| {
        let (mut stage, [a, b, c]) = three_monitors(mutation);
        stage.world.change_leader(0);
        stage.replace_unheard();
        stage.act_until(&[b, c], |world| serves(world, b, 2) && is_in_force(world, b));
        stage.world.wipe(c, true);
        stage.world.restart(c);
        stage.world.monitor.followers[0].callers.insert(c);
        act_for(&mut stage, &[c], 500);
        stage.write(a, c);
        stage.world.violation()
    };
    shows(script, Mutation::AnswersUnproven);
}

/// C23: the new leader gets no reports as long as the replaced one answers them.
#[test]
fn keepers_leave_a_replaced_leader() {
    let script = |mutation| {
        let (mut stage, all) = three_monitors(mutation);
        stage.world.depose_leader(0, &all);
        outage(stage, all)
    };
    assert!(script(Mutation::None).is_some());
    assert_eq!(script(Mutation::AnswersUnproven), None);
}

/// The follower has missed the last reports of A, which the leader answered. Rule 20 would forbid each election.
#[test]
fn the_answers_of_the_last_leader_show_no_other_monitor() {
    let script = |mutation| {
        let (mut stage, all) = three_monitors(mutation);
        stage.world.monitor.followers[0].cut.insert(stage.a);
        act_for(&mut stage, &all, 200);
        stage.world.change_leader(0);
        act_for(&mut stage, &all, 10);
        outage(stage, all)
    };
    assert!(script(Mutation::None).is_some());
    assert_eq!(script(Mutation::MistakesPredecessor), None);
}

/// C31 after a takeover: the follower has missed that B acknowledged a commit, and B is then set back.
#[test]
fn a_new_leader_has_the_positions_of_the_last_one() {
    let script = |mutation| {
        let (mut stage, [a, b, c]) = three_monitors(mutation);
        stage.world.take_snapshot(b);
        stage.world.monitor.followers[0].cut.extend([a, b]);
        stage.write(a, b);
        act_for(&mut stage, &[a, b], 30);
        stage.world.crash_host(a);
        stage.world.set_back(b, true);
        stage.world.change_leader(0);
        stage.world.set_cut(b, MONITOR, false);
        stage.left(&[b, c])
    };
    shows(script, Mutation::OwnPositions);
}

/// C26: the follower has a failover in its log, and not yet in its tables.
#[test]
fn a_new_leader_applies_its_log_first() {
    let script = |mutation| {
        let (mut stage, [a, b, c]) = three_monitors(mutation);
        stage.world.crash_host(a);
        stage.act_until(&[b, c], |world| serves(world, b, 2));
        stage.world.change_leader(0);
        stage.world.decide();
        stage.world.monitor.record.quarantined
    };
    assert!(!script(Mutation::None));
    assert!(script(Mutation::LeadsUnapplied));
}

/// C25: an election has no outcome in time, and the monitor elects the other of two equal nodes. Both proposals arrive.
#[test]
fn a_late_proposal_needs_its_revision() {
    let elected = |world: &SimWorld| {
        let record = &world.monitor.proposals.open.back()?.record;
        if record.epoch.0 == 2 { record.primary } else { None }
    };
    let script = |mutation| {
        let (mut stage, [a, b, c]) = three_monitors(mutation);
        stage.set(c, "candidate-priority", "90");
        stage.world.crash_host(a);
        stage.world.monitor.proposals.is_slow = true;
        let first = (0..800).find_map(|_| {
            stage.world.settle_proposal(true);
            act_for(&mut stage, &[b, c], 10);
            elected(&stage.world)
        });
        let second = (0..100).find_map(|_| {
            stage.world.monitor.proposals.open.truncate(1);
            stage.world.give_up_proposal();
            stage.world.decide();
            elected(&stage.world).filter(|id| Some(*id) != first)
        });
        let (first, second) = (first.unwrap(), second.unwrap());
        stage.world.give_up_proposal();
        stage.world.monitor.proposals.is_slow = false;
        stage.world.settle_proposal(true);
        stage.world.crash_host(second);
        stage.world.restart(a);
        stage.act_until(&[first, a], |world| serves(world, first, 2) && is_in_force(world, first));
        stage.write(first, a);
        // Their reports would show that the record went back (rule 14).
        stage.world.crash_monitor(true);
        stage.world.settle_proposal(true);
        stage.world.restart(second);
        stage.left(&[second])
    };
    shows(script, Mutation::AppliesAnyRevision);
}

/// The follower has had no report of A for long, and so none that shows the standbys streaming.
#[test]
fn a_new_leader_does_not_act_on_its_own_lost_connection() {
    let (mut stage, all) = three_monitors(Mutation::None);
    stage.world.monitor.followers[0].cut.insert(stage.a);
    act_for(&mut stage, &all, 1000);
    stage.world.change_leader(0);
    let view = &stage.world.monitor.view;
    assert_eq!((view.watching_since, view.phase_since), (view.leading_since, view.leading_since));
}
