//! The first sentence of `status` says what comes next.

use crate::group::{done, healthy, primary, standbys};
use shared::api::OperatorAction;
use shared::report::{DataState, DiskSpace};
use shared::state::NodeState;
use sim::{SimWorld, walk};

fn summary(world: &SimWorld) -> String {
    let status = fsm::explain::status::status(&world.monitor.snapshot(world.monitor_now()));
    status.summary.unwrap().text
}

fn wait(world: &mut SimWorld) {
    (0..600).for_each(|_| walk::turns(world));
}

#[test]
fn a_failed_primary_is_replaced_unless_automation_is_paused() {
    let mut world = healthy(3);
    done(&mut world, &OperatorAction::Pause);
    world.crash_host(primary(&world));
    wait(&mut world);
    let paused = "has failed; there is no automatic failover until `pgtandem resume`";
    assert!(summary(&world).ends_with(paused), "{}", summary(&world));
    world.monitor.record_mut().paused = None;
    assert!(summary(&world).ends_with("has failed; a failover follows"), "{}", summary(&world));
}

#[test]
fn writes_wait_for_a_copy_or_for_an_operator() {
    let mut world = healthy(3);
    let standbys = standbys(&world);
    world.crash_host(standbys[0]);
    world.crash_host(standbys[1]);
    wait(&mut world);
    assert!(summary(&world).contains("start a standby"), "{}", summary(&world));

    let primary = primary(&world);
    world.machines.get_mut(primary).unwrap().server.rows.clear();
    wait(&mut world);
    let evidence = world.monitor.view_mut().nodes.get_mut(&primary).unwrap();
    evidence.report.as_mut().unwrap().service.get_or_insert_default().flush_ms = Some(60_000);
    assert!(summary(&world).contains("start a standby"), "{}", summary(&world));

    wait(&mut world);
    let now = fsm::Millis(world.monitor_now());
    let evidence = world.monitor.view_mut().nodes.get_mut(&standbys[0]).unwrap();
    (evidence.reported_at, evidence.closed) = (now, false);
    let report = evidence.report.as_mut().unwrap();
    (report.state, report.data) = (NodeState::Catchingup, DataState::Rebuilding);
    let coming = "writes continue when the copy of a standby is complete";
    assert!(summary(&world).ends_with(coming), "{}", summary(&world));
}

#[test]
fn a_standby_with_a_full_disk_needs_space_and_no_start() {
    let mut world = healthy(3);
    let standbys = standbys(&world);
    world.crash_host(standbys[0]);
    world.crash_host(standbys[1]);
    let primary = primary(&world);
    world.machines.get_mut(primary).unwrap().server.rows.clear();
    wait(&mut world);
    let now = fsm::Millis(world.monitor_now());
    let evidence = world.monitor.view_mut().nodes.get_mut(&standbys[0]).unwrap();
    (evidence.reported_at, evidence.closed) = (now, false);
    let report = evidence.report.as_mut().unwrap();
    report.streaming = false;
    report.room = vec![DiskSpace { path: "/wal".into(), free: 0, total: 1, lacks_inodes: false }];
    assert!(summary(&world).contains("; free some space on "), "{}", summary(&world));
}
