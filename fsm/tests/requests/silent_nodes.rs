//! Requests that would stop the primary while a keeper does not report.

use super::{expect, failover, maintenance, switchover, world};
use crate::group::{ask, done, healthy, name, primary, run_for, set_formation, set_node, standbys};
use fsm::group::record::ElectionState;
use fsm::group::{GroupPhase, GroupRecord, GroupSnapshot};
use shared::api::OperatorAction;
use sim::{SimWorld, at};

/// The requests after which the primary is no standby.
fn departures(world: &SimWorld) -> [OperatorAction; 2] {
    let node = name(world, primary(world));
    [
        maintenance(node.clone(), true, true),
        OperatorAction::Drop { node, force: false, destroy: false, fenced: false },
    ]
}

/// An asynchronous group whose primary is cut off from the monitor. It serves by the promises of its standbys, and what
/// it has written since is unknown.
fn with_a_silent_primary() -> SimWorld {
    let mut world = world();
    set_formation(&mut world, "max-data-loss", "16MB");
    run_for(&mut world, 5);
    let standbys = standbys(&world);
    world.now += 8000;
    let now = at(world.now).mono;
    let view = world.monitor.view_mut();
    view.written = None;
    for id in &standbys {
        view.nodes.get_mut(id).unwrap().reported_at = now;
    }
    world
}

/// A request would end the promises, and could elect no node.
#[test]
fn a_silent_primary_is_not_stopped_for_an_election_that_cannot_end() {
    let world = with_a_silent_primary();
    let own = name(&world, primary(&world));
    let other = name(&world, standbys(&world)[0]);
    for action in [
        failover(false),
        switchover(None),
        switchover(Some(other)),
        maintenance(own.clone(), true, true),
        OperatorAction::Drop { node: own, force: false, destroy: false, fenced: false },
    ] {
        let refusal = ask(&world, &action).unwrap_err().message;
        assert!(refusal.contains("--allow-data-loss"), "{action:?}: {refusal}");
    }
}

/// The link can fail just after a request.
#[test]
fn an_election_that_waits_for_a_silent_primary_names_the_remedy() {
    let world = with_a_silent_primary();
    let record = GroupRecord {
        ticket: world.monitor.record.ticket.next(),
        phase: GroupPhase::Electing(ElectionState::because("failover")),
        ..GroupRecord::clone(&world.monitor.record)
    };
    let group = GroupSnapshot::new(&record, &world.monitor.view, at(world.now));
    let first = fsm::explain::blockers(&group).remove(0);
    assert!(first.text.contains("--allow-data-loss"), "{first:?}");
}

/// The servers commit without their keepers. One sealed standby of `ANY 1 (a, b)` elects no node.
#[test]
fn a_silent_primary_is_not_stopped_for_a_silent_witness() {
    let mut world = world();
    let reporting = standbys(&world)[0];
    world.now += 8000;
    let now = at(world.now).mono;
    world.monitor.view_mut().nodes.get_mut(&reporting).unwrap().reported_at = now;
    let refusal = ask(&world, &switchover(None)).unwrap_err().message;
    let own = name(&world, primary(&world));
    assert!(refusal.starts_with(&format!("the keeper of {own} does not report")), "{refusal}");
}

/// The servers commit without their keepers. The monitor has restarted, and one standby has reported only once.
#[test]
fn a_primary_that_never_reported_is_not_stopped_for_a_silent_witness() {
    let mut world = world();
    let own = primary(&world);
    let reporting = standbys(&world)[0];
    world.now += 8000;
    let now = at(world.now).mono;
    let view = world.monitor.view_mut();
    view.nodes.remove(&own);
    view.nodes.get_mut(&reporting).unwrap().reported_at = now;
    for action in [switchover(None), failover(false)] {
        let refusal = ask(&world, &action).unwrap_err().message;
        assert!(refusal.contains("does not report"), "{action:?}: {refusal}");
    }
}

/// The monitor has just restarted, and the standbys have reported first.
#[test]
fn a_planned_stop_needs_the_first_report_of_the_primary() {
    let mut world = world();
    let own = primary(&world);
    let now = at(world.now).mono;
    let view = world.monitor.view_mut();
    view.nodes.remove(&own);
    view.watching_since = now;
    let refusal = ask(&world, &switchover(None)).unwrap_err().message;
    assert!(refusal.ends_with("try again in a moment"), "{refusal}");
    for action in departures(&world).into_iter().chain([switchover(None)]) {
        expect(&world, &action, 6, "busy");
    }
    assert!(ask(&world, &failover(false)).is_ok());
}

/// The standby still streams, but only its keeper could promote it.
#[test]
fn a_primary_is_not_stopped_for_a_standby_without_its_keeper() {
    let mut world = healthy(2);
    let own = name(&world, primary(&world));
    let standby = standbys(&world)[0];
    world.end_keeper(standby);
    for action in [
        switchover(None),
        switchover(Some(name(&world, standby))),
        maintenance(own.clone(), true, true),
        OperatorAction::Drop { node: own, force: false, destroy: false, fenced: false },
    ] {
        let refusal = ask(&world, &action).unwrap_err().message;
        assert!(refusal.contains("has stopped reporting"), "{action:?}: {refusal}");
    }
}

/// The other standby would take over, and wait for this one.
#[test]
fn a_primary_does_not_leave_its_successor_without_a_standby() {
    for (nodes, is_refused) in [(3, true), (4, false)] {
        let mut world = healthy(nodes);
        let lost = standbys(&world)[0];
        world.end_keeper(lost);
        for action in departures(&world) {
            let refusal = ask(&world, &action).err();
            assert_eq!(refusal.is_some(), is_refused, "{action:?}: {refusal:?}");
            if let Some(refusal) = refusal {
                assert_eq!(refusal.reason, "too_few_standbys");
                assert_eq!(refusal.nodes, [name(&world, lost)]);
            }
        }
        assert!(ask(&world, &switchover(None)).is_ok());
    }
}

#[test]
fn a_successor_outside_the_quorum_leaves_commits_their_standby() {
    let mut world = healthy(4);
    let [successor, staying, lost] = standbys(&world).try_into().unwrap();
    set_node(&mut world, successor, "replication-quorum", "false");
    set_node(&mut world, staying, "candidate-priority", "0");
    world.end_keeper(lost);
    for action in departures(&world) {
        assert_eq!(ask(&world, &action).err(), None, "{action:?}");
    }
}

#[test]
fn the_advice_for_a_missing_standby_lets_the_primary_leave() {
    let mut world = healthy(3);
    world.end_keeper(standbys(&world)[0]);
    set_formation(&mut world, "number-sync-standbys", "0");
    let former = primary(&world);
    let [begin_maintenance, _] = departures(&world);
    done(&mut world, &begin_maintenance);
    run_for(&mut world, 60);
    assert_ne!(primary(&world), former);
}
