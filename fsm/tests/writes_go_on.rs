//! Writes do not stop because of a dead or new node if they can continue without it, nor an election because of a
//! silent keeper.

use crate::group::{ask, done, healthy, name, primary, standbys};
use fsm::group::{GroupPhase, GroupRecord, GroupSnapshot};
use fsm::rules;
use shared::api::OperatorAction;
use shared::ids::NodeId;
use sim::{SimWorld, at, walk};

/// Runs all nodes except these for this time.
pub fn pass(world: &mut SimWorld, ms: u64, away: &[NodeId]) {
    let until = world.now + ms;
    while world.now < until {
        let nodes: Vec<_> = world.ids().into_iter().filter(|id| !away.contains(id)).collect();
        walk::turns_of(world, &nodes);
    }
    assert_eq!(world.violation(), None);
}

pub fn kill(world: &mut SimWorld, id: NodeId) {
    let machine = world.machines.get_mut(id).unwrap();
    machine.keeper = None;
    machine.stop_postgres(false);
    world.monitor.view_mut().nodes.get_mut(&id).unwrap().closed = true;
}

/// The number of standbys for which commits wait, and how many of those are available.
fn waits_for(world: &SimWorld) -> (usize, usize) {
    let record = &world.monitor.record;
    let spec = record.newest_spec().unwrap();
    let alive = |id: &&NodeId| world.machines.get(**id).is_some_and(|it| it.keeper.is_some());
    (spec.required, spec.standbys.iter().filter(alive).count())
}

fn in_service(world: &SimWorld) -> bool {
    let (required, there) = waits_for(world);
    world.monitor.record.phase == GroupPhase::Serving && required <= there
}

fn drop_of(world: &SimWorld, id: NodeId) -> OperatorAction {
    OperatorAction::Drop { node: name(world, id), force: false, destroy: false, fenced: false }
}

/// The copy of a large database takes hours.
#[test]
fn commits_do_not_wait_for_a_new_standby_without_a_copy() {
    let mut world = healthy(2);
    let dead = standbys(&world)[0];
    kill(&mut world, dead);
    pass(&mut world, 1000, &[dead]);
    assert_eq!(waits_for(&world), (0, 0));
    let new = world.join(true).unwrap();
    pass(&mut world, 5000, &[dead, new]);
    assert_eq!(waits_for(&world), (0, 0), "it has no data yet");
    pass(&mut world, 5000, &[dead]);
    assert_eq!(waits_for(&world), (1, 1));
    // It is the only standby besides the dead one that was ever available, so writes continue without it as before.
    kill(&mut world, new);
    pass(&mut world, 5000, &[dead, new]);
    assert_eq!(waits_for(&world), (0, 0));
}

#[test]
fn commits_wait_if_two_former_standbys_are_dead() {
    let mut world = healthy(3);
    pass(&mut world, 1000, &[]);
    let both = standbys(&world);
    for id in &both {
        kill(&mut world, *id);
    }
    pass(&mut world, 5000, &both);
    assert_eq!(waits_for(&world), (1, 0));
}

#[test]
fn a_third_node_outside_the_quorum_changes_nothing() {
    let mut world = healthy(2);
    let standby = standbys(&world)[0];
    world.join(false).unwrap();
    pass(&mut world, 5000, &[]);
    assert_eq!(waits_for(&world), (1, 1));
    kill(&mut world, standby);
    pass(&mut world, 5000, &[standby]);
    assert_eq!(waits_for(&world), (0, 0));
}

#[test]
fn the_next_primary_takes_writes_beside_a_node_outside_the_quorum() {
    let mut world = healthy(2);
    world.join(false).unwrap();
    pass(&mut world, 5000, &[]);
    let dead = primary(&world);
    kill(&mut world, dead);
    pass(&mut world, 10_000, &[dead]);
    assert_ne!(primary(&world), dead);
    assert_eq!(waits_for(&world), (0, 0));
    assert!(in_service(&world));
}

#[test]
fn a_node_is_dropped_beside_a_dead_one_that_nothing_waits_for() {
    let mut world = healthy(2);
    let dead = standbys(&world)[0];
    kill(&mut world, dead);
    let new = world.join(true).unwrap();
    pass(&mut world, 5000, &[dead]);
    let action = drop_of(&world, new);
    done(&mut world, &action);
    pass(&mut world, 5000, &[dead]);
    assert!(!world.monitor.record.nodes.contains_key(&new));
    assert!(in_service(&world), "{:?}", waits_for(&world));
}

#[test]
fn requests_that_would_block_writes_are_refused() {
    let mut world = healthy(3);
    pass(&mut world, 1000, &[]);
    let [dead, alive] = standbys(&world).try_into().unwrap();
    kill(&mut world, dead);
    pass(&mut world, 5000, &[dead]);
    let node = || name(&world, alive);
    for action in [
        drop_of(&world, alive),
        OperatorAction::Maintenance { node: node(), on: true, allow_failover: false },
        OperatorAction::Reinit { node: node() },
        OperatorAction::SetFormation {
            key: "number-sync-standbys".to_owned(),
            value: "2".to_owned(),
            force: false,
        },
    ] {
        let refusal = ask(&world, &action).unwrap_err();
        assert_eq!((refusal.code, refusal.reason.as_str()), (3, "too_few_standbys"), "{action:?}");
        assert!(refusal.message.contains(name(&world, dead).as_str()), "{}", refusal.message);
    }
    let force = OperatorAction::Drop { node: node(), force: true, destroy: false, fenced: false };
    assert!(ask(&world, &force).is_ok());
    let lower = OperatorAction::SetFormation {
        key: "number-sync-standbys".to_owned(),
        value: "0".to_owned(),
        force: false,
    };
    done(&mut world, &lower);
    let action = drop_of(&world, alive);
    done(&mut world, &action);
    pass(&mut world, 5000, &[dead]);
    assert!(in_service(&world), "{:?}", waits_for(&world));
}

/// Records of earlier releases do not show whether two standbys have been available. This is assumed for three nodes,
/// but not for two.
#[test]
fn a_record_of_an_earlier_release() {
    for (nodes, expected) in [(2, 0), (3, 1)] {
        let mut world = healthy(nodes);
        let mut stored = serde_json::to_value(&*world.monitor.record).unwrap();
        for name in ["format", "demands_standby"] {
            stored.as_object_mut().unwrap().remove(name).unwrap();
        }
        *world.monitor.record_mut() = serde_json::from_value::<GroupRecord>(stored).unwrap();
        world.monitor.tampered = true;
        let all = standbys(&world);
        for id in &all {
            kill(&mut world, *id);
        }
        pass(&mut world, 5000, &all);
        assert_eq!(waits_for(&world), (expected, 0), "{nodes} nodes");
    }
}

/// The standby reported that it streams, and has failed since.
#[test]
fn a_stopping_primary_hands_over_to_no_dead_standby() {
    let mut world = healthy(2);
    let dead = standbys(&world)[0];
    kill(&mut world, dead);
    pass(&mut world, 5000, &[dead]);
    let old = primary(&world);
    world.monitor.view_mut().nodes.get_mut(&old).unwrap().report.as_mut().unwrap().leaving = true;
    let (record, view) = (&world.monitor.record, &world.monitor.view);
    let decision = rules::step(&GroupSnapshot::new(record, view, at(world.now)), 0);
    assert_eq!(decision.map(|it| it.events), None);
    assert!(GroupSnapshot::new(record, view, at(world.now)).desired_spec().is_some());
}

/// A switchover has begun: the old primary, the node that will be the next one, and the third.
fn switching() -> (SimWorld, [NodeId; 3]) {
    let mut world = healthy(3);
    pass(&mut world, 1000, &[]);
    let [elected, other] = standbys(&world).try_into().unwrap();
    let old = primary(&world);
    let switchover = OperatorAction::Switchover { to: Some(name(&world, elected)) };
    done(&mut world, &switchover);
    (world, [old, elected, other])
}

/// The keeper of the elected node hangs before the promotion, while its PostgreSQL continues as a standby.
#[test]
fn an_elected_node_whose_keeper_is_gone_is_passed_over() {
    let (mut world, [old, elected, other]) = switching();
    for _ in 0..1000 {
        if world.monitor.record.phase == GroupPhase::Promoting {
            break;
        }
        pass(&mut world, 10, &[]);
    }
    assert_eq!((&world.monitor.record.phase, primary(&world)), (&GroupPhase::Promoting, elected));
    pass(&mut world, 10_000, &[elected]);
    assert_eq!(world.monitor.record.phase, GroupPhase::Serving);
    assert!([old, other].contains(&primary(&world)));
}

/// The same after the promotion, but before the sync spec is set: all writes would wait for its keeper.
#[test]
fn a_new_primary_whose_keeper_is_gone_before_it_takes_writes_is_replaced() {
    let (mut world, [old, elected, other]) = switching();
    let is_promoted = |world: &SimWorld| {
        world.monitor.record.phase == GroupPhase::Serving && primary(world) == elected
    };
    while !is_promoted(&world) {
        pass(&mut world, 1, &[]);
    }
    assert!(!world.monitor.record.has_taken_writes());
    pass(&mut world, 10_000, &[elected]);
    assert!([old, other].contains(&primary(&world)));
    assert!(world.monitor.record.has_taken_writes());
}

/// Writes wait, as `number_sync_standbys` requires. Maintenance of the unavailable standby does not make the group
/// asynchronous.
#[test]
fn maintenance_of_a_required_standby_keeps_commits_synchronous() {
    let mut world = healthy(2);
    let key = "number-sync-standbys".to_owned();
    done(&mut world, &OperatorAction::SetFormation { key, value: "1".to_owned(), force: false });
    let standby = standbys(&world)[0];
    kill(&mut world, standby);
    pass(&mut world, 5000, &[standby]);
    assert_eq!(waits_for(&world), (1, 0));
    let away = OperatorAction::Maintenance {
        node: name(&world, standby),
        on: true,
        allow_failover: false,
    };
    assert_eq!(ask(&world, &away).unwrap_err().reason, "too_few_standbys");
}

/// A report that the keeper sent while PostgreSQL was down arrives after the standbys have reported more WAL.
#[test]
fn a_restarted_primary_was_not_set_back() {
    let mut world = healthy(3);
    pass(&mut world, 1000, &[]);
    let (primary, standbys) = (primary(&world), standbys(&world));
    let epoch = world.monitor.record.epoch;
    world.machines.get_mut(primary).unwrap().stop_postgres(true);
    drop(world.keeper_turn(primary));
    let held = std::mem::take(&mut world.messages);
    assert!(!held.is_empty());
    for _ in 0..20 {
        world.postgres_turn(primary);
        drop(world.keeper_turn(primary));
    }
    assert!(world.machines.get(primary).unwrap().is_writable());
    world.messages.clear();
    for _ in 0..5 {
        world.write(primary);
        for id in &standbys {
            world.postgres_turn(*id);
        }
    }
    for id in &standbys {
        drop(world.keeper_turn(*id));
    }
    while !world.messages.is_empty() {
        world.deliver();
    }
    world.messages = held;
    pass(&mut world, 1000, &[]);
    assert_eq!(world.monitor.record.epoch, epoch, "{}", walk::describe(&world));
}

#[test]
fn an_operator_may_prefer_waiting_writes() {
    let mut world = healthy(2);
    let dead = standbys(&world)[0];
    kill(&mut world, dead);
    pass(&mut world, 5000, &[dead]);
    assert_eq!(waits_for(&world), (0, 0));
    let key = "number-sync-standbys".to_owned();
    done(&mut world, &OperatorAction::SetFormation { key, value: "1".to_owned(), force: true });
    pass(&mut world, 5000, &[dead]);
    assert_eq!(waits_for(&world), (1, 0));
    world.restart(dead);
    pass(&mut world, 10_000, &[]);
    assert_eq!(waits_for(&world), (1, 1));
}

#[test]
fn a_pending_application_passes_to_the_next_primary() {
    let mut world = healthy(3);
    done(&mut world, &OperatorAction::Switchover { to: None });
    for evidence in world.monitor.view_mut().nodes.values_mut() {
        evidence.report.as_mut().unwrap().readiness.get_or_insert_default();
    }
    let login = serde_json::json!({ "user": "shop", "database": "shop", "verifier": "SCRAM-SHA-256$1:a$b:c" });
    done(
        &mut world,
        &OperatorAction::CreateApplication {
            login: serde_json::from_value(login).unwrap(),
            from: Vec::new(),
        },
    );
    let old = primary(&world);
    kill(&mut world, old);
    pass(&mut world, 10_000, &[old]);
    let is_assigned = |world: &SimWorld, id| {
        world.machines.get(id).unwrap().persisted.as_ref().unwrap().assignment.application.is_some()
    };
    let new = primary(&world);
    assert!(new != old && is_assigned(&world, new));
    done(&mut world, &OperatorAction::Cancel { id: None });
    pass(&mut world, 1000, &[old]);
    assert!(!is_assigned(&world, new) && world.monitor.record.postgres.hba.is_empty());
}
