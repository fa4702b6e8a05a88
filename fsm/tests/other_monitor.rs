//! A node that is attached to another monitor: the output for operators, the possible requests, and records from
//! before this was stored.

use crate::group::{ask, done, healthy, name, primary, standbys};
use fsm::Millis;
use fsm::explain::explain;
use fsm::explain::status::status;
use fsm::group::GroupRecord;
use fsm::group::record::OtherMonitor;
use fsm::group::view::MonitorContact;
use shared::api::OperatorAction;
use shared::ids::NodeId;
use sim::SimWorld;

const URL: &str = "http://10.0.0.20:7432";

/// Attaches a node to the monitor at [`URL`]. An operator did that, or its keeper was started with this URL.
fn obeys(world: &mut SimWorld, id: NodeId, attached: bool) {
    let epoch = world.monitor.record.epoch;
    let monitor = OtherMonitor { urls: vec![URL.to_owned()], attached, epoch };
    let answered_at = Millis(world.now + 10_000);
    world.now += 10_100;
    world.monitor.view_mut().take_contact(id, MonitorContact { answered_at, monitor });
    world.decide();
}

fn warnings(world: &SimWorld) -> String {
    status(&world.monitor.snapshot(world.now)).warnings.join("\n")
}

#[test]
fn the_monitor_that_an_operator_named_is_the_right_one() {
    let mut world = healthy(3);
    let (moved, left) = (standbys(&world)[0], primary(&world));
    obeys(&mut world, moved, true);
    let shown = warnings(&world);
    let attach =
        format!("attach --pgdata DIR --monitor {URL}` on host-{left} ({})", name(&world, left));
    assert!(shown.contains(&attach) && shown.contains("stop this monitor"), "{shown}");
    let why = explain(&world.monitor.snapshot(world.now), None);
    assert_eq!(why.blocked_by[0].code, "other_monitor");
    assert_eq!(why.blocked_by[0].nodes, [name(&world, moved)]);
    assert_eq!(why.wanting[0].rule, "has-one-monitor");
}

#[test]
fn a_node_that_is_not_attached_yet_has_to_be_attached() {
    let mut world = healthy(2);
    let left = primary(&world);
    obeys(&mut world, left, false);
    let shown = warnings(&world);
    let attach = format!("with its URL on host-{left} ({})", name(&world, left));
    let stop = format!("then stop the monitor at {URL}");
    assert!(shown.contains(&attach) && shown.contains(&stop), "{shown}");
}

#[test]
fn only_requests_without_a_decision_are_possible() {
    let mut world = healthy(3);
    let (other, node) = (primary(&world), name(&world, standbys(&world)[0]));
    obeys(&mut world, other, false);
    let refused = [
        OperatorAction::Switchover { to: None },
        OperatorAction::Maintenance { node: node.clone(), on: true, allow_failover: false },
        OperatorAction::Failover { allow_data_loss: false, fenced: false },
        OperatorAction::Failover { allow_data_loss: true, fenced: false },
    ];
    for action in refused {
        let error = ask(&world, &action).unwrap_err();
        assert_eq!((error.code, error.reason.as_str()), (3, "other_monitor"), "{action:?}");
    }
    let (key, value) = ("candidate-priority".to_owned(), "7".to_owned());
    done(&mut world, &OperatorAction::SetNode { node, key, value });
    // The operator states that the primary's host is off.
    done(&mut world, &OperatorAction::Failover { allow_data_loss: true, fenced: true });
}

#[test]
fn a_permanently_lost_node_can_be_dropped() {
    let mut world = healthy(3);
    let gone = standbys(&world)[0];
    obeys(&mut world, gone, true);
    let node = name(&world, gone);
    done(&mut world, &OperatorAction::Drop { node, force: true, destroy: false, fenced: false });
    world.decide();
    assert!(world.monitor.record.other_monitors.is_empty());
    assert!(!warnings(&world).contains("two monitors"), "{}", warnings(&world));
}

/// A record as stored by commit 6a19d26.
const OLD_RECORD: &str = r#"{"epoch": 0, "group": 0, "nodes": {}, "phase": {"phase": "forming"}, "specs": [], "paused": null, "ticket": 1,
"dropped": {}, "lineage": [], "primary": null, "finished": [], "postgres": {"nodes": {}, "released": [],
"revision": 0, "formation": {}}, "revision": 2, "settings": {"lease_ms": null, "node_timeout_ms": 3000,
"drain_timeout_ms": null, "stall_timeout_ms": null, "election_grace_ms": null, "restart_budget_ms": null,
"report_interval_ms": null, "number_sync_standbys": null}, "confirmed": null, "formation": "reports",
"next_node": 1, "operation": null, "regressed": false, "next_event": 2, "next_operation": 1,
"next_generation": 1, "highest_timeline": 0, "system_identifier": null}"#;

#[test]
fn an_earlier_record_has_no_other_monitor() {
    let record: GroupRecord = serde_json::from_str(OLD_RECORD).unwrap();
    assert!(record.other_monitors.is_empty());
}
