//! Zones in the choice of the sync set and of the primary.

use crate::group::{done, healthy, name, primary, run_for, set_formation, set_node};
use fsm::explain::status::status;
use shared::api::OperatorAction;
use shared::ids::NodeId;
use sim::SimWorld;

/// Node 1 is the primary.
fn in_zones(zones: &[&str]) -> SimWorld {
    let mut world = healthy(zones.len().try_into().unwrap());
    if primary(&world) != NodeId(1) {
        let to = Some(name(&world, NodeId(1)));
        done(&mut world, &OperatorAction::Switchover { to });
        run_for(&mut world, 6);
    }
    assert_eq!(primary(&world), NodeId(1));
    for (zone, id) in zones.iter().zip(1..) {
        set_node(&mut world, NodeId(id), "zone", zone);
    }
    world
}

fn sync_set(world: &mut SimWorld, seconds: u64) -> String {
    run_for(world, seconds);
    let record = &world.monitor.record;
    record.describe_spec(record.confirmed_spec().unwrap())
}

fn warnings(world: &SimWorld) -> String {
    status(&world.monitor.snapshot(world.now)).warnings.join("\n")
}

#[test]
fn only_with_the_setting_does_the_loss_of_the_primarys_zone_allow_an_election() {
    for is_set in [false, true] {
        let mut world = in_zones(&["a", "a", "b", "b", "c"]);
        if is_set {
            set_formation(&mut world, "cross-zone-sync", "true");
        }
        let expected = if is_set { "ANY 1 (n3, n4, n5)" } else { "ANY 1 (n2, n3, n4, n5)" };
        assert_eq!(sync_set(&mut world, 1), expected);
        assert_eq!(warnings(&world), "");
        world.crash_host(NodeId(1));
        world.crash_host(NodeId(2));
        run_for(&mut world, 6);
        assert_eq!(world.monitor.snapshot(world.now).is_writable(), is_set);
    }
}

#[test]
fn the_own_zone_fills_up_what_the_others_lack() {
    let mut world = in_zones(&["a", "a", "a", "b"]);
    set_formation(&mut world, "cross-zone-sync", "true");
    assert_eq!(sync_set(&mut world, 1), "ANY 1 (n4)");
    set_formation(&mut world, "number-sync-standbys", "2");
    assert_eq!(sync_set(&mut world, 1), "ANY 2 (n2, n4)");
    assert_eq!(warnings(&world), "");
    world.crash_host(NodeId(4));
    assert_eq!(sync_set(&mut world, 6), "ANY 2 (n2, n3)");
    assert!(warnings(&world).contains("no standby outside zone a"));
}

#[test]
fn a_node_without_a_zone_is_in_no_other_one() {
    let mut world = in_zones(&["a", "b"]);
    world.join(true);
    set_formation(&mut world, "cross-zone-sync", "true");
    assert_eq!(sync_set(&mut world, 2), "ANY 1 (n2)");
    assert!(warnings(&world).contains("needs a zone for n3"));
}

#[test]
fn the_primary_zone_counts_before_the_priority_and_causes_no_change() {
    let mut world = in_zones(&["a", "b", "c"]);
    set_node(&mut world, NodeId(2), "candidate-priority", "90");
    set_formation(&mut world, "primary-zone", "c");
    run_for(&mut world, 2);
    assert!(warnings(&world).contains("outside its zone c"));
    world.crash_host(NodeId(1));
    run_for(&mut world, 6);
    assert_eq!(primary(&world), NodeId(3));
}
