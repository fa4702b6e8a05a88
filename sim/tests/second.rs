//! The monitor was copied to another host, and the old one runs again before all nodes are attached to the new one.
//! No commit is lost, whichever nodes fail. When the last node is attached, the new monitor continues automatically.

use sim::ledger::BrokenPromise;
use sim::random::RandomSource;
use sim::{Mutation, SimWorld, WalkPlan, walk};

/// More rounds than a monitor needs to observe all nodes and decide.
const ROUNDS: usize = 400;
/// Without the rule, about one walk in sixteen loses commits.
const WALKS: u64 = 40;
/// The number of steps in a walk.
const STEPS: usize = 1500;

/// Every process gets a turn, each node with its own monitor.
fn round(world: &mut SimWorld) {
    for id in world.ids() {
        world.with_monitor_of(id, |world| {
            drop(world.keeper_turn(id));
            world.postgres_turn(id);
        });
    }
    while !world.messages.is_empty() {
        world.deliver();
    }
    world.monitor_turn();
    world.with_second(SimWorld::monitor_turn);
    world.pass(10);
}

fn rounds(world: &mut SimWorld, count: usize) {
    for _ in 0..count {
        round(world);
        for id in world.ids() {
            world.with_monitor_of(id, |world| world.write(id));
        }
    }
}

/// A healthy group whose monitor has just been copied.
fn copied(nodes: u64, mutation: Mutation) -> SimWorld {
    let mut world = WalkPlan { mutation, ..WalkPlan::new(nodes) }.world(1);
    walk::converge(&mut world).unwrap();
    world.copy_monitor();
    world
}

fn violation(world: &SimWorld) -> Option<BrokenPromise> {
    let second = world.second.as_ref().and_then(|second| second.monitor.violation.clone());
    world.violation().or(second)
}

/// The primary is attached to the old monitor and its standby to the new one. Then the primary's host restarts.
fn restarts_the_primary(mutation: Mutation) -> SimWorld {
    let mut world = copied(2, mutation);
    let primary = walk::settled(&world).unwrap();
    let standby = world.ids().into_iter().find(|id| *id != primary).unwrap();
    world.attach(standby, true);
    rounds(&mut world, ROUNDS);
    world.crash_host(primary);
    rounds(&mut world, ROUNDS);
    world.restart(primary);
    rounds(&mut world, ROUNDS);
    world
}

#[test]
fn a_primary_that_obeys_the_old_monitor_is_not_replaced_by_the_new_one() {
    let mut world = restarts_the_primary(Mutation::None);
    assert_eq!(violation(&world), None, "{:#?}", world.trace());
    assert_eq!(world.ledger.counts().1, 0, "no node was promoted: {:#?}", world.trace());
    let primary = world.monitor.record.primary.unwrap();
    assert_eq!(world.monitor.record.other_monitors.len(), 1);
    world.attach(primary, true);
    let before = world.ledger.counts().0;
    rounds(&mut world, ROUNDS);
    assert!(world.ledger.counts().0 > before, "{:#?}", world.trace());
    // The old monitor makes no decisions; the new one replaces the primary again.
    assert_eq!(world.monitor.record.other_monitors.len(), 2);
    let record = &world.second.as_ref().unwrap().monitor.record;
    assert!(record.other_monitors.is_empty() && !record.quarantined, "{:#?}", world.trace());
    world.crash_host(primary);
    rounds(&mut world, ROUNDS);
    assert_eq!(violation(&world), None, "{:#?}", world.trace());
    assert_eq!(world.ledger.counts().1, 1, "{:#?}", world.trace());
}

/// C33 (P1, P2): The monitor is copied to M2, and B and C are attached to M2. M1 is started again, and A restarts and
/// reports to M1. M2 elects B. M1 grants A a lease, and elects again when A fails. Prevented by rule 20.
#[test]
fn two_monitors_that_ignore_each_other_lose_commits() {
    let world = restarts_the_primary(Mutation::IgnoresOtherMonitors);
    assert!(violation(&world).is_some(), "{:#?}", world.trace());
}

/// Nodes are attached to either monitor, and crash and restart, at random.
fn walk_of_two(seed: u64, nodes: u64, mutation: Mutation) -> SimWorld {
    let mut world = copied(nodes, mutation);
    world.random = RandomSource::new(seed);
    for _ in 0..STEPS {
        round(&mut world);
        let ids = world.ids();
        let Some(id) = world.random.pick(&ids) else { continue };
        world.with_monitor_of(id, |world| world.write(id));
        match world.random.below(120) {
            0 => world.attach(id, true),
            1 => world.attach(id, false),
            2 => world.with_monitor_of(id, |world| world.crash_host(id)),
            3 => world.with_monitor_of(id, |world| world.crash_postgres(id)),
            4 => world.crash_monitor(true),
            5 => world.with_second(|world| world.crash_monitor(true)),
            6..=12 => world.restart(id),
            _ => {}
        }
        if violation(&world).is_some() {
            break;
        }
    }
    world
}

#[test]
fn whatever_is_attached_and_dies_no_commit_is_lost() {
    for seed in 0..WALKS {
        let mut world = walk_of_two(seed, 2 + seed % 3, Mutation::None);
        assert_eq!(violation(&world), None, "seed {seed}: {:#?}", world.trace());
        // Finally the operator attaches all nodes.
        for id in world.ids() {
            world.restart(id);
            world.attach(id, true);
        }
        let before = world.ledger.counts().0;
        rounds(&mut world, 2 * ROUNDS);
        let trace = world.trace();
        assert!(world.ledger.counts().0 > before, "seed {seed} stands still: {trace:#?}");
        assert_eq!(violation(&world), None, "seed {seed}: {trace:#?}");
    }
}
