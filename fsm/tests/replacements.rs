//! Members that are replaced or forgotten without an operator (rule 25).

use crate::group::{done, healthy, name, primary, run_for, set_formation, set_node, standbys};
use fsm::requests::join;
use shared::api::{ApiError, ErrorReason, JoinRequest, OperatorAction};
use shared::ids::NodeId;
use sim::SimWorld;
use sim::world::request;

fn attempt(world: &SimWorld, request: JoinRequest) -> Result<fsm::group::GroupRecord, ApiError> {
    let request = JoinRequest { takes_place: true, ..request };
    Ok(join(&world.monitor.snapshot(world.now), &request, "new")?.decision.unwrap().record)
}

fn members(world: &SimWorld) -> Vec<NodeId> {
    world.monitor.record.nodes.keys().copied().collect()
}

#[test]
fn the_new_node_has_a_new_id_and_the_old_settings() {
    let mut world = healthy(3);
    let (old, follower) = (standbys(&world)[0], standbys(&world)[1]);
    let old_name = name(&world, old);
    set_node(&mut world, old, "candidate-priority", "7");
    set_node(&mut world, follower, "replicate-from", old_name.as_str());
    let alive = attempt(&world, request(old.0)).unwrap_err();
    assert!(alive.is(ErrorReason::NotReplaceable), "{alive:?}");

    world.replace_machine(old);
    run_for(&mut world, 8);
    let record = &world.monitor.record;
    let (new, node) = record.node_named(&old_name).unwrap();
    assert_eq!((new, node.preferences.candidate_priority), (NodeId(4), 7));
    assert_eq!(record.nodes[&follower].cascade.replicate_from, Some(new));
}

#[test]
fn writes_wait_for_the_replacement_of_the_only_standby() {
    let mut world = healthy(2);
    set_formation(&mut world, "number-sync-standbys", "1");
    world.monitor.decisions = Some(Vec::new());
    world.replace_machine(standbys(&world)[0]);
    run_for(&mut world, 8);
    assert_eq!(standbys(&world), [NodeId(3)]);
    assert!(world.monitor.snapshot(world.now).is_writable());
    let mut decisions = world.monitor.decisions.iter().flatten();
    assert!(decisions.all(|(_, it)| it.record.specs.iter().all(|spec| spec.required == 1)));
}

#[test]
fn no_node_is_replaced_while_all_disks_are_away() {
    for nodes in 1..=3 {
        let mut world = healthy(nodes);
        let before = members(&world);
        for id in &before {
            world.replace_machine(*id);
        }
        run_for(&mut world, 15);
        assert_eq!(members(&world), before);
        let message = attempt(&world, request(1)).unwrap_err().message;
        assert!(message.contains("check that the disk is mounted; if all disks"), "{message}");
    }
}

/// A platform gives the address of a member that restarts to another one.
#[test]
fn the_name_counts_before_the_address() {
    let mut world = healthy(3);
    let (named, other) = (standbys(&world)[0], standbys(&world)[1]);
    world.crash_host(named);
    world.crash_host(other);
    run_for(&mut world, 10);
    let there = JoinRequest { answers_there: true, ..request(other.0) };
    let next = attempt(&world, JoinRequest { name: name(&world, named), ..there.clone() }).unwrap();
    assert!(next.nodes.contains_key(&other) && !next.nodes.contains_key(&named));
    let next = attempt(&world, JoinRequest { name: "new".parse().unwrap(), ..there }).unwrap();
    assert!(!next.nodes.contains_key(&other) && next.nodes.contains_key(&named));
}

#[test]
fn a_dead_member_is_forgotten_unless_commits_would_need_fewer_standbys() {
    let mut world = healthy(4);
    set_formation(&mut world, "forget-after", "10s");
    let [first, second, _] = standbys(&world)[..] else { panic!() };
    world.crash_host(first);
    run_for(&mut world, 8);
    assert_eq!(members(&world).len(), 4);
    run_for(&mut world, 4);
    assert!(!members(&world).contains(&first));

    set_formation(&mut world, "number-sync-standbys", "2");
    world.crash_host(second);
    run_for(&mut world, 15);
    assert_eq!(members(&world).len(), 3, "one standby would be too few");
    world.join(true);
    run_for(&mut world, 12);
    assert!(!members(&world).contains(&second));
    assert_eq!(world.monitor.record.number_sync_standbys(), 2);
}

#[test]
fn maintenance_and_a_pause_keep_a_member() {
    let mut world = healthy(5);
    set_formation(&mut world, "forget-after", "1s");
    let (serviced, dead) = (standbys(&world)[0], standbys(&world)[1]);
    let node = name(&world, serviced);
    done(&mut world, &OperatorAction::Maintenance { node, on: true, allow_failover: false });
    run_for(&mut world, 2);
    done(&mut world, &OperatorAction::Pause);
    world.crash_host(serviced);
    world.crash_host(dead);
    run_for(&mut world, 10);
    assert_eq!(members(&world).len(), 5);
    done(&mut world, &OperatorAction::Resume);
    run_for(&mut world, 1);
    assert!(members(&world).contains(&serviced) && !members(&world).contains(&dead));
}

#[test]
fn node_count_releases_the_surplus_but_lowers_no_number() {
    for (number, left) in [(None, 2), (Some("1"), 2), (Some("0"), 1)] {
        let mut world = healthy(3);
        if let Some(number) = number {
            set_formation(&mut world, "number-sync-standbys", number);
        }
        set_formation(&mut world, "node-count", "1");
        for id in standbys(&world) {
            world.crash_host(id);
        }
        run_for(&mut world, 12);
        assert_eq!(members(&world).len(), left);
        assert_eq!(world.monitor.snapshot(world.now).is_writable(), left == 1);
    }
}

#[test]
fn a_node_that_is_not_found_at_its_name_ranks_lower() {
    let mut world = healthy(3);
    let (moved, other) = (standbys(&world)[0], standbys(&world)[1]);
    set_node(&mut world, moved, "candidate-priority", "90");
    let now = fsm::Millis(world.now);
    world.monitor.view_mut().record_join(moved, now);
    assert!(world.monitor.snapshot(world.now).is_address_in_doubt(moved));
    done(&mut world, &OperatorAction::Switchover { to: None });
    run_for(&mut world, 2);
    assert_eq!(primary(&world), other);
}

#[test]
fn clients_are_routed_to_the_primary_first() {
    let mut world = healthy(3);
    run_for(&mut world, 2);
    let hosts = |ids: &[NodeId]| Some(ids.iter().map(|id| format!("host-{id}")).collect());
    let routes = |world: &SimWorld| world.monitor.snapshot(world.now).client_routes();
    assert_eq!(routes(&world).reads, hosts(&standbys(&world)));
    done(&mut world, &OperatorAction::Switchover { to: None });
    while routes(&world).writes.is_none() {
        assert_eq!(routes(&world).reads, None);
        sim::walk::turns(&mut world);
    }
    assert_eq!(routes(&world).writes, hosts(&[primary(&world)]));
    assert_eq!(routes(&world).reads, None);

    run_for(&mut world, 2);
    for id in standbys(&world) {
        world.crash_host(id);
    }
    run_for(&mut world, 2);
    assert_eq!(routes(&world).reads, hosts(&[primary(&world)]));
}
