//! Rule 35: what a client has read is on each later primary. Each script also runs without the rule.

use crate::counterexamples::{SimStage, is_in_force, serves};
use fsm::node::access::ClientAccess;
use shared::ids::NodeId;
use sim::ledger::BrokenPromise;
use sim::random::RandomSource;
use sim::{Mutation, SimWorld, walk};

fn is_lost(found: Option<&BrokenPromise>) -> bool {
    matches!(found, Some(BrokenPromise::Lost { .. } | BrokenPromise::TwoWriters { .. }))
}

fn runs(world: &SimWorld, id: NodeId) -> bool {
    world.machines.get(id).unwrap().view.server.is_some()
}

/// C82: A restarts with a commit that has waited for its standbys. A client reads it, and A is lost.
#[test]
fn a_restarted_primary_shows_no_unconfirmed_commit() {
    let script = |closes_servers| {
        let (mut stage, b, c) = SimStage::of_three(Mutation::None);
        let a = stage.a;
        stage.world.closes_servers = closes_servers;
        stage.world.write(a);
        stage.world.crash_postgres(a);
        stage.act_until(&[a], |world| serves(world, a, 1));
        assert!(serves(&stage.world, a, 1));
        stage.world.read(a);
        stage.left(&[b, c])
    };
    assert_eq!(script(true), None);
    assert!(is_lost(script(false).as_ref()));
}

/// C83: A was replaced, and runs as a standby with a commit that the group has given up, until it reaches B.
#[test]
fn a_former_primary_shows_nothing_that_was_given_up() {
    let script = |closes_servers| {
        let (mut stage, b, c) = SimStage::of_three(Mutation::None);
        let a = stage.a;
        stage.world.closes_servers = closes_servers;
        stage.world.write(a);
        stage.world.crash_host(a);
        stage.act_until(&[b, c], |world| is_in_force(world, b));
        stage.world.set_cut(a, b, true);
        stage.world.restart(a);
        stage.act_until(&[a, b, c], |world| runs(world, a));
        assert!(runs(&stage.world, a));
        let kept = stage.world.read(b);
        stage.world.read(a).iter().any(|record| !kept.contains(record))
    };
    assert!(!script(true));
    assert!(script(false));
}

/// C84: under `ANY 2 (B,C,D)` only B has a commit. B is promoted and shows it, and is lost like A.
#[test]
fn a_new_primary_shows_no_commit_that_too_few_nodes_have() {
    let script = |closes_servers| {
        let mut stage = SimStage::with(5, 2, Mutation::None);
        let a = stage.a;
        let others: Vec<_> = stage.world.ids().into_iter().filter(|id| *id != a).collect();
        let (b, rest) = (others[0], &others[1..]);
        stage.world.closes_servers = closes_servers;
        stage.set(b, "candidate-priority", "90");
        stage.write(a, b);
        stage.world.crash_host(a);
        for id in rest {
            stage.world.set_cut(b, *id, true);
        }
        stage.act_until(&others, |world| serves(world, b, 2));
        stage.act_until(&[b], |world| {
            world.monitor.record.lineage.epoch_of(timeline(world, b)).is_some()
        });
        assert!(serves(&stage.world, b, 2));
        stage.world.read(b);
        stage.left(rest)
    };
    assert_eq!(script(true), None);
    assert!(is_lost(script(false).as_ref()));
}

fn are_all_open(world: &SimWorld) -> bool {
    world.machines.values().all(|machine| machine.access == ClientAccess::Open)
}

fn timeline(world: &SimWorld, id: NodeId) -> shared::ids::TimelineId {
    world.machines.get(id).unwrap().log.timeline()
}

/// Crashes and cuts at random moments, with a read at each node after each turn. In the end each node is open.
#[test]
fn no_read_is_lost_in_random_faults() {
    let script = |closes_servers, seed| {
        let (mut stage, b, c) = SimStage::of_three(Mutation::None);
        let (all, mut random) = ([stage.a, b, c], RandomSource::new(seed));
        stage.world.closes_servers = closes_servers;
        for _ in 0..2000 {
            let [id, other] = [(); 2].map(|()| all[usize::try_from(random.below(3)).unwrap()]);
            match random.below(200) {
                0..=2 => stage.world.crash_postgres(id),
                3 => stage.world.crash_host(id),
                4 => stage.world.crash_keeper(id),
                5..=7 if id != other => stage.world.set_cut(id, other, random.one_in(2)),
                8..=11 => stage.world.restart(id),
                12..=40 => stage.world.write(id),
                _ => stage.act(&[id]),
            }
            stage.world.read(id);
        }
        let found = stage.world.violation();
        if found.is_none() {
            stage.world.mend();
            walk::converge(&mut stage.world).unwrap();
            // A restarted primary can acknowledge a commit before its barrier.
            stage.act_until(&all, are_all_open);
            assert!(are_all_open(&stage.world), "seed {seed}");
        }
        found
    };
    for seed in 0..200 {
        assert_eq!(script(true, seed), None, "seed {seed}");
    }
    assert!((0..200).any(|seed| is_lost(script(false, seed).as_ref())));
}
