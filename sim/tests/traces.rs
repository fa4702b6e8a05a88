//! Sequences of events that random walks rarely reach, step by step. With the rule nothing is lost; without it, an
//! acknowledged commit is.

use fsm::group::GroupPhase;
use shared::api::OperatorAction;
use shared::ids::{NodeId, Revision};
use shared::report::{Lease, ReportAnswer};
use shared::settings::GroupSettings;
use sim::ledger::BrokenPromise;
use sim::machine::{SettingLag, SyncSetting};
use sim::world::WorldMessage;
use sim::{Mutation, SimWorld, WalkPlan, walk};

fn formed(nodes: u64, required: u32, mutation: Mutation) -> (SimWorld, NodeId, Vec<NodeId>) {
    formed_by(1, nodes, (required, mutation))
}

fn formed_by(
    seed: u64,
    nodes: u64,
    (required, mutation): (u32, Mutation),
) -> (SimWorld, NodeId, Vec<NodeId>) {
    let settings =
        GroupSettings { number_sync_standbys: Some(required), ..WalkPlan::new(nodes).settings };
    let mut world = WalkPlan { settings, mutation, ..WalkPlan::new(nodes) }.world(seed);
    walk::converge(&mut world).unwrap();
    world.lags = true;
    let primary = walk::settled(&world).unwrap();
    let standbys = world.ids().into_iter().filter(|id| *id != primary).collect();
    (world, primary, standbys)
}

/// All processes continue, and the primary's walsenders read the file, but its checkpointer does not.
fn keep(world: &mut SimWorld, primary: NodeId, standby: NodeId) {
    for _ in 0..40 {
        look(world, primary);
        world.keeper_turn(primary);
        world.keeper_turn(standby);
        world.postgres_turn(standby);
        while !world.messages.is_empty() {
            world.deliver();
        }
        world.monitor_turn();
        world.pass(10);
    }
}

/// All processes act and all messages arrive until the condition holds.
fn until(world: &mut SimWorld, so: impl Fn(&SimWorld) -> bool) {
    for _ in 0..200 {
        for id in world.ids() {
            world.keeper_turn(id);
            world.postgres_turn(id);
            while !world.messages.is_empty() {
                world.deliver();
                if so(world) {
                    return;
                }
            }
        }
        world.monitor_turn();
        world.pass(10);
    }
    panic!("{}", walk::describe(world));
}

/// Only the other nodes are left, for longer than any timer.
fn without(mut world: SimWorld, gone: &[NodeId]) -> Option<BrokenPromise> {
    for id in gone {
        world.crash_host(*id);
    }
    for _ in 0..200 {
        walk::round(&mut world);
    }
    world.violation()
}

/// C7: `ANY 2 (B, C)` becomes `ANY 1 (C)`. C's walsender has read the file and needs one reply. B's has not, and
/// still counts, so records that only B has are acknowledged. In some runs a keeper terminates that walsender.
fn released_under_neither(mutation: Mutation) -> Option<BrokenPromise> {
    (1..=8).find_map(|seed| released_by(seed, mutation))
}

fn released_by(seed: u64, mutation: Mutation) -> Option<BrokenPromise> {
    let (mut world, a, standbys) = formed_by(seed, 3, (2, mutation));
    let (b, c) = (standbys[0], standbys[1]);
    let node = world.monitor.record.nodes[&b].name.clone();
    // The number is lowered and the node dropped between two reports of the primary, so the spec changes once.
    world.monitor.record_mut().settings.number_sync_standbys = Some(1);
    world.ask(&OperatorAction::Drop { node, force: true, destroy: false, fenced: false });
    for _ in 0..5 {
        world.keeper_turn(a);
        while !world.messages.is_empty() {
            world.deliver();
        }
    }
    if let Some(row) = world.machines.get_mut(a).unwrap().server.rows.get_mut(&c) {
        row.lag = None;
    }
    for _ in 0..4 {
        world.write(a);
    }
    for _ in 0..8 {
        world.postgres_turn(b);
    }
    world.postgres_turn(c);
    without(world, &[a, b])
}

/// C8 (P1): The barrier position is taken while the walsenders of B and C still run under the old spec. #1 is written
/// after it, and C acknowledges it under the old spec. R={B} elects B. Prevented by rule 9: for a member of both specs
/// `sync_priority` is 1 before and after. With the blocking spec in between, each change is visible: first 0, then 1.
///
/// C7 needs a change from `ANY 2 (B, C)` to `ANY 1 (C)` in one step. The monitor makes this change only if B is dropped
/// by force while it still streams, right after the number was lowered. All other changes go through `ANY 1 (B, C)`, which must be covered as well.
#[test]
fn commits_are_blocked_while_the_spec_changes() {
    assert_eq!(released_under_neither(Mutation::None), None);
    for mutation in [Mutation::NoBlocking, Mutation::NoSigns] {
        let found = released_under_neither(mutation);
        assert!(matches!(found, Some(BrokenPromise::Lost { .. })), "{mutation}: {found:?}");
    }
}

/// C18: the checkpointer is paused while it reads the asynchronous setting, and applies it after the next spec has
/// been confirmed.
fn applied_late(mutation: Mutation) -> Option<BrokenPromise> {
    let (mut world, a, standbys) = formed(2, 0, mutation);
    let b = standbys[0];
    world.crash_host(b);
    keep(&mut world, a, b);
    let server = &mut world.machines.get_mut(a).unwrap().server;
    let asynchronous = SyncSetting(server.spec.clone());
    assert!(
        asynchronous.0.as_ref().is_some_and(shared::spec::SyncSpec::is_asynchronous),
        "{asynchronous:?}"
    );
    assert!(server.waits(), "the flag is still set");
    world.restart(b);
    keep(&mut world, a, b);
    let server = &mut world.machines.get_mut(a).unwrap().server;
    server.checkpointer = Some(SettingLag { under: asynchronous, reading: None });
    world.write(a);
    without(world, &[a])
}

/// Walsenders read the file.
fn look(world: &mut SimWorld, primary: NodeId) {
    for row in world.machines.get_mut(primary).unwrap().server.rows.values_mut() {
        row.lag = None;
    }
}

#[test]
fn going_to_asynchronous_is_seen() {
    assert_eq!(applied_late(Mutation::None), None);
    let found = applied_late(Mutation::NoProbe);
    assert!(matches!(found, Some(BrokenPromise::Lost { .. })), "{found:?}");
}

/// A node that was promoted outside pgtandem is rebuilt, once or several times, and the group continues.
#[test]
fn a_standby_that_was_promoted_by_hand_finds_back() {
    for times in 1..=3 {
        let (mut world, _, standbys) = formed(3, 1, Mutation::None);
        let id = standbys[0];
        for _ in 0..times {
            world.promote_by_hand(id);
            world.crash_postgres(id);
            for _ in 0..4 {
                world.keeper_turn(id);
                world.postgres_turn(id);
            }
        }
        walk::converge(&mut world).unwrap();
        let own = world.machines.get(id).unwrap().log.timeline();
        assert!(world.monitor.record.lineage.epoch_of(own).is_some(), "{own:?}");
    }
}

/// A node is promoted outside pgtandem between its election and its promotion. It must not become the primary: its
/// timeline would be in every later log, and no log with that timeline has a position. The other nodes elect another
/// primary.
#[test]
fn a_candidate_that_was_promoted_by_hand_does_not_become_the_primary() {
    let (mut world, old, _) = formed(3, 1, Mutation::None);
    world.crash_host(old);
    until(&mut world, |world| world.monitor.record.phase == GroupPhase::Promoting);
    let candidate = world.monitor.record.primary.unwrap();
    world.promote_by_hand(candidate);
    world.restart(old);
    walk::converge(&mut world).unwrap();
    assert_ne!(walk::settled(&world), Some(candidate));
    for machine in world.machines.values() {
        let (history, end) = (machine.log.history(), machine.log.end());
        let position = world.monitor.record.lineage.position(&history, end);
        assert!(position.is_some(), "{history:?}");
    }
}

/// A slot that was dropped outside pgtandem is created again, since the proof is still valid.
#[test]
fn a_standby_whose_slot_is_dropped_streams_again() {
    let (mut world, primary, standbys) = formed(3, 1, Mutation::None);
    world.machines.get_mut(primary).unwrap().slots.clear();
    for id in standbys {
        world.crash_postgres(id);
    }
    walk::converge(&mut world).unwrap();
}

/// Two calls are pending, and the monitor holds the first. The answer to the second is made earlier and arrives last.
/// The primary must keep the node that has joined in between.
#[test]
fn an_answer_that_was_overtaken_changes_nothing() {
    let (mut world, primary, _) = formed(2, 1, Mutation::None);
    world.now += 1000;
    let call = |world: &mut SimWorld| {
        drop(world.keeper_turn(primary));
        let report = world.messages.pop().unwrap();
        world.messages = vec![report];
        world.deliver();
        let Some(WorldMessage::Answer { keeper, seq, answer, .. }) = world.messages.pop() else {
            panic!("no answer");
        };
        (keeper, seq, answer)
    };
    let (keeper, first, before) = call(&mut world);
    let joined = world.join(true).unwrap();
    let (_, second, after) = call(&mut world);
    for (seq, answer) in [(first, after), (second, before)] {
        world.messages =
            vec![WorldMessage::Answer { to: primary, keeper: keeper.clone(), seq, answer }];
        world.deliver();
        drop(world.keeper_turn(primary));
    }
    let known = world.machines.get(primary).unwrap().persisted.clone().unwrap();
    assert!(known.assignment.member(joined).is_some(), "{known:?}");
}

/// The lease in such an answer may be an unlimited one that the monitor has withdrawn since.
#[test]
fn an_answer_that_was_overtaken_grants_nothing() {
    let (mut world, primary, _) = formed(2, 1, Mutation::None);
    world.now += 1000;
    drop(world.keeper_turn(primary));
    let call = world.machines.get(primary).unwrap().keeper.clone().unwrap();
    let (seq, sent) = *call.calls.last().unwrap();
    let newest = call.heard.unwrap();
    let answer = Box::new(ReportAnswer {
        revision: Revision(newest.revision.0 - 1),
        lease: Some(Lease::Unlimited),
        ..newest
    });
    world.messages = vec![WorldMessage::Answer { to: primary, keeper: call.name, seq, answer }];
    world.deliver();
    assert!(world.machines.get(primary).unwrap().right_until().is_some(), "sent at {sent}");
}

/// Rule 13: an answer to a report from before the claim does not confirm the claim, however late it arrives.
#[test]
fn a_claim_is_made_good_by_an_answer_to_a_later_report() {
    let (mut world, primary, standbys) = formed(2, 1, Mutation::None);
    // This standby could confirm the claim as well.
    world.crash_host(standbys[0]);
    world.now += 10;
    drop(world.keeper_turn(primary));
    world.now += 10;
    world.crash_postgres(primary);
    let claimed =
        |world: &SimWorld| world.machines.get(primary).unwrap().stored_right.has_claimed();
    assert!(claimed(&world));
    let report = world.messages.pop().unwrap();
    let answered = |world: &mut SimWorld, report: WorldMessage| {
        world.now += 10;
        world.messages = vec![report];
        world.deliver();
        assert!(
            matches!(&world.messages[..], [WorldMessage::Answer { answer, .. }] if answer.lease.is_some())
        );
        world.deliver();
        drop(world.keeper_turn(primary));
    };
    answered(&mut world, report);
    assert!(claimed(&world), "by what was granted before");
    let report = world.messages.pop().unwrap();
    answered(&mut world, report);
    assert!(!claimed(&world));
}

/// The primary is dropped by force while its only standby is being dropped, and a new node has no copy yet. No other
/// node can be the primary, so the standby stays.
#[test]
fn the_last_copy_is_not_dropped() {
    let (mut world, primary, standbys) = formed(2, 0, Mutation::None);
    let standby = standbys[0];
    world.crash_host(primary);
    let drop_of = |world: &SimWorld, id, force| {
        let node = world.monitor.record.nodes[&id].name.clone();
        OperatorAction::Drop { node, force, destroy: false, fenced: false }
    };
    let (last, dead) = (drop_of(&world, standby, false), drop_of(&world, primary, true));
    world.ask(&last);
    let new = world.join(true).unwrap();
    world.ask(&dead);
    assert!(world.monitor.record.nodes[&standby].dropping);
    walk::converge(&mut world).unwrap();
    assert_eq!(walk::settled(&world), Some(standby));
    assert!(world.monitor.record.nodes.keys().eq([&standby, &new]));
}
