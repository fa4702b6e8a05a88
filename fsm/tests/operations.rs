//! Operations end, and hold back no failover.

use crate::group::{done, name, primary, run_for, standbys};
use crate::pairs::{action, after, with_backups};
use fsm::operations::conflicts::WantedWork;
use shared::api::{JoinRequest, OperationOutcome, OperatorAction};
use shared::ids::NodeId;
use sim::machine::FrozenProcess;
use sim::sites::{SiteMutation, TwoSites};
use sim::{SimWorld, actions, walk};

fn request(world: &mut SimWorld, name: &str) {
    let action = action(world, name);
    done(world, &action);
}

#[test]
fn each_operation_ends_or_names_its_blocker_if_a_node_dies() {
    let idle = with_backups();
    let of_idle = [
        "promote",
        "maintenance on",
        "restart",
        "reinit",
        "drop",
        "switchover",
        "restore",
        "upgrade",
    ];
    let mut cases = of_idle.map(|name| (idle.clone(), name)).to_vec();
    cases.push((after("maintenance on"), "maintenance off"));
    cases.extend(["upgrade finish", "upgrade rollback"].map(|name| (after("upgrade"), name)));
    for (before, name) in cases {
        for (victim, rounds) in idle.ids().into_iter().flat_map(|id| [(id, 0), (id, 6)]) {
            let mut world = before.clone();
            request(&mut world, name);
            (0..rounds).for_each(|_| walk::turns(&mut world));
            world.crash_host(victim);
            run_for(&mut world, 8);
            let Some(operation) = &world.monitor.record.operation else { continue };
            let blockers = fsm::explain::blockers(&world.monitor.snapshot(world.monitor_now()));
            assert!(!blockers.is_empty(), "{name}, node {victim}: {operation:?}");
            let is_serving = world.monitor.snapshot(world.now).is_serving_primary(primary(&idle));
            assert!(!is_serving || operation.target != Some(victim), "{name}: {blockers:?}");
        }
    }
}

#[test]
fn no_work_on_a_node_holds_back_the_takeover_of_a_site() {
    let mut before = TwoSites::new(7, 3, SiteMutation::None).unwrap();
    before.add_backups();
    before.set_lease(400);
    before.ask(1, &OperatorAction::SetSiteFailover { automatic: true });
    for name in ["maintenance on", "restart", "reinit", "drop"] {
        let mut sites = before.clone();
        sites.cut_off[0] = true;
        // The takeover comes after three beats of 20 rounds, before the node counts as dead.
        sites.rounds(50);
        request(&mut sites.worlds[1], name);
        sites.worlds[1].freeze(NodeId(3), FrozenProcess::Keeper);
        sites.rounds(600);
        assert_eq!(sites.worlds[1].monitor.record.finished[0].reason, "given up for site promote");
        assert_eq!(sites.violation, None);
        assert!(sites.worlds[1].monitor.record.has_taken_writes(), "{name}");
    }
}

#[test]
fn a_switchover_during_a_change_of_the_sync_set_succeeds() {
    for rounds in 1..6 {
        let mut world = with_backups();
        crate::group::set_formation(&mut world, "number-sync-standbys", "2");
        (0..rounds).for_each(|_| walk::turns(&mut world));
        assert!(rounds > 1 || !world.monitor.record.is_sync_settled());
        request(&mut world, "switchover");
        walk::converge(&mut world).unwrap();
        assert_eq!(world.monitor.record.finished[0].outcome, OperationOutcome::Done);
    }
}

#[test]
fn a_switchover_ends_only_after_the_receivers_of_keepers() {
    let mut world = with_backups();
    world.has_receivers = true;
    let (next, slow) = (standbys(&world)[0], standbys(&world)[1]);
    let switchover = OperatorAction::Switchover { to: Some(name(&world, next)) };
    done(&mut world, &switchover);
    let receives = |world: &SimWorld| world.machines.get(slow).unwrap().view.receiver.is_some();
    let mut has_received = false;
    while world.monitor.record.operation.is_some() {
        walk::turns(&mut world);
        if receives(&world) && !std::mem::replace(&mut has_received, true) {
            world.machines.get_mut(slow).unwrap().replay.left = 20;
        }
    }
    assert_eq!((has_received, receives(&world)), (true, false));
}

#[test]
fn passwords_stay_from_the_request_of_an_upgrade_until_it_is_finished() {
    let refusal = |world: &SimWorld| {
        let answer = world.monitor.snapshot(world.now).allows(WantedWork::Passwords);
        answer.err().map(|it| it.reason)
    };
    let mut world = with_backups();
    request(&mut world, "upgrade");
    assert_eq!(refusal(&world).as_deref(), Some("busy"));
    run_for(&mut world, 3);
    assert_eq!(refusal(&world).as_deref(), Some("in_maintenance"));
    walk::converge(&mut world).unwrap();
    assert_eq!(refusal(&world), None);
}

#[test]
fn an_upgrade_finishes_if_its_kept_node_is_given_up_in_quarantine() {
    let mut world = after("upgrade");
    let kept = standbys(&world)[1];
    world.crash_host(kept);
    world.monitor.start(world.now);
    world.monitor.record_mut().quarantined = true;
    let (_, by_force) = actions::drops(&name(&world, kept)).remove(1);
    done(&mut world, &by_force);
    run_for(&mut world, 5);
    assert_eq!(world.monitor.record.versions.upgrade, None);
}

#[test]
fn the_successor_of_a_kept_node_is_in_service() {
    let mut world = after("upgrade");
    let kept = standbys(&world)[1];
    world.crash_host(kept);
    run_for(&mut world, 2);
    let request = JoinRequest { takes_place: true, ..sim::world::request(kept.0) };
    let joined = fsm::requests::join(&world.monitor.snapshot(world.now), &request, "new").unwrap();
    assert!(joined.decision.unwrap().record.nodes[&joined.node].is_in_service());
}
