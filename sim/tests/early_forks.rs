//! Rule 7: PostgreSQL ends its recovery before the end of the log with which its node was elected (C66).

use crate::counterexamples::{SimStage, shows};
use crate::takeovers::{formed, serves, turns_until};
use fsm::group::GroupPhase;
use shared::api::OperatorAction;
use shared::ids::{Epoch, NodeId};
use shared::settings::GroupSettings;
use sim::{Mutation, SimWorld, walk};

fn is_rejected(world: &SimWorld) -> bool {
    world.monitor.record.lineage.is_rejected(Epoch(2))
}

/// Only A and B have the last commit. A is lost, and B is promoted without that commit.
fn promoted_early(mutation: Mutation) -> SimStage {
    let (mut stage, b, c) = SimStage::of_three(mutation);
    stage.write(stage.a, b);
    stage.world.early_promotions = 1;
    stage.world.crash_host(stage.a);
    stage.act_until(&[b, c], |_| false);
    assert!(is_rejected(&stage.world));
    assert!(matches!(stage.world.monitor.record.phase, GroupPhase::Electing(_)));
    stage
}

/// The same with two nodes, where the start spec is asynchronous.
fn of_two() -> (SimWorld, NodeId, NodeId) {
    let (mut world, primary, standbys) = formed(2, GroupSettings::default(), Mutation::None);
    world.early_promotions = 1;
    world.crash_host(primary);
    turns_until(&mut world, is_rejected);
    turns_until(&mut world, |_| false);
    assert!(is_rejected(&world) && !serves(&world, standbys[0]));
    (world, primary, standbys[0])
}

#[test]
fn a_keeper_does_not_verify_such_a_promotion() {
    shows(|mutation| promoted_early(mutation).world.violation(), Mutation::TrustsPromotion);
}

#[test]
fn the_other_holder_is_elected_also_if_only_the_monitor_compares() {
    for mutation in [Mutation::None, Mutation::TrustsPromotion] {
        let mut world = promoted_early(mutation).world;
        world.mend();
        turns_until(&mut world, |world| walk::settled(world).is_some());
        let primary = world.machines.get(walk::settled(&world).unwrap()).unwrap();
        assert!(world.ledger.acknowledged().all(|record| primary.log.holds(record)), "{mutation}");
    }
}

#[test]
fn no_election_waits_for_the_spec_of_the_rejected_node() {
    let (mut world, primary, _) = of_two();
    world.mend();
    walk::converge(&mut world).unwrap();
    assert_eq!(walk::settled(&world), Some(primary));
    assert!(!world.ledger.has_losses());
}

#[test]
fn an_operator_can_continue_with_the_rejected_node() {
    let (mut world, _, standby) = of_two();
    let blockers = fsm::explain::blockers(&world.monitor.snapshot(world.monitor_now()));
    let advice = &blockers[0].text;
    assert!(
        advice.contains("has left out the WAL") && advice.contains("--allow-data-loss"),
        "{advice}"
    );
    world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: false });
    turns_until(&mut world, |world| world.monitor.record.phase == GroupPhase::Serving);
    assert!(serves(&world, standby));
    assert_eq!(world.violation(), None);
}
