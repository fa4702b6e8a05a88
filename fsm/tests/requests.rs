//! Replies to operators' requests: refusals with their codes and texts, and requests for an existing state.

mod silent_nodes;

use crate::group::{ask, done, healthy, name, primary, standbys};
use fsm::group::GroupSnapshot;
use fsm::group::{GroupPhase, GroupRecord, GroupView};
use fsm::requests::{RequestReply, apply};
use shared::api::{OperationOutcome, OperatorAction};
use shared::goal::PendingCommands;
use shared::ids::NodeName;
use sim::{SimWorld, WalkPlan, at};

/// A healthy group of three.
fn world() -> SimWorld {
    healthy(3)
}

fn unknown_node() -> NodeName {
    "nobody".parse().unwrap()
}

fn refused(world: &SimWorld, action: &OperatorAction) -> (u8, String) {
    match ask(world, action) {
        Err(error) => {
            assert!(!error.message.is_empty(), "{action:?}");
            (error.code, error.reason)
        }
        Ok(reply) => panic!("{action:?} was not refused: {reply:?}"),
    }
}

#[track_caller]
fn expect(world: &SimWorld, action: &OperatorAction, code: u8, reason: &str) {
    assert_eq!(refused(world, action), (code, reason.to_owned()), "{action:?}");
}

fn already(world: &SimWorld, action: &OperatorAction) {
    match ask(world, action) {
        Ok(RequestReply::Already(result)) => assert_eq!(result.outcome, OperationOutcome::Done),
        other => panic!("{action:?}: {other:?}"),
    }
}

fn set(key: &str, value: &str) -> OperatorAction {
    OperatorAction::SetFormation { key: key.to_owned(), value: value.to_owned(), force: false }
}

fn set_node(node: NodeName, key: &str, value: &str) -> OperatorAction {
    OperatorAction::SetNode { node, key: key.to_owned(), value: value.to_owned() }
}

fn switchover(to: Option<NodeName>) -> OperatorAction {
    OperatorAction::Switchover { to }
}

fn maintenance(node: NodeName, on: bool, allow_failover: bool) -> OperatorAction {
    OperatorAction::Maintenance { node, on, allow_failover }
}

fn failover(allow_data_loss: bool) -> OperatorAction {
    OperatorAction::Failover { allow_data_loss, fenced: false }
}

#[test]
fn an_unknown_node() {
    let world = world();
    for action in [
        switchover(Some(unknown_node())),
        OperatorAction::Promote { node: unknown_node() },
        maintenance(unknown_node(), true, true),
        maintenance(unknown_node(), false, true),
        set_node(unknown_node(), "zone", "a"),
        OperatorAction::Drop { node: unknown_node(), force: false, destroy: false, fenced: false },
        OperatorAction::Drop { node: unknown_node(), force: true, destroy: false, fenced: false },
    ] {
        expect(&world, &action, 1, "unknown_node");
    }
}

#[test]
fn one_operation_at_a_time() {
    let mut world = world();
    let standby = name(&world, standbys(&world)[0]);
    done(&mut world, &switchover(None));
    for action in [
        switchover(None),
        OperatorAction::Promote { node: standby.clone() },
        maintenance(standby.clone(), true, false),
        OperatorAction::Drop { node: standby, force: false, destroy: false, fenced: false },
    ] {
        expect(&world, &action, 6, "busy");
    }
}

#[test]
fn a_failover_replaces_a_switchover_only_while_the_primary_stops() {
    let mut world = world();
    done(&mut world, &switchover(None));
    let ticket = world.monitor.record.ticket;
    done(&mut world, &failover(false));
    assert!(world.monitor.record.ticket > ticket);
    expect(&world, &failover(false), 6, "busy");
}

#[test]
fn no_operation_begins_during_an_election() {
    let mut world = world();
    done(&mut world, &switchover(None));
    world.monitor.record_mut().operation = None;
    expect(&world, &switchover(None), 6, "busy");
    assert!(ask(&world, &failover(true)).is_ok(), "loss can be accepted during an election");
}

#[test]
fn nodes_that_cannot_take_over() {
    let mut world = world();
    let (first, second) = (standbys(&world)[0], standbys(&world)[1]);
    let to = |world: &SimWorld, id| switchover(Some(name(world, id)));
    world.monitor.record_mut().nodes.get_mut(&first).unwrap().maintenance = true;
    expect(&world, &to(&world, first), 3, "not_a_candidate");
    world.monitor.record_mut().nodes.get_mut(&first).unwrap().maintenance = false;
    // The primary no longer reports it as streaming.
    let primary = primary(&world);
    let evidence = world.monitor.view_mut().nodes.get_mut(&primary).unwrap();
    evidence.report.as_mut().unwrap().replicas.retain(|replica| replica.node != second);
    expect(&world, &to(&world, second), 3, "not_a_candidate");
    assert!(ask(&world, &to(&world, first)).is_ok());
    let priority = |world: &mut SimWorld, id, value| {
        let node = name(world, id);
        done(world, &set_node(node, "candidate-priority", value));
    };
    priority(&mut world, first, "0");
    expect(&world, &switchover(None), 3, "no_candidate");
    assert!(ask(&world, &to(&world, first)).is_ok(), "a named one may have priority 0");
}

#[test]
fn the_primary_itself() {
    let mut world = world();
    let own = name(&world, primary(&world));
    already(&world, &switchover(Some(own.clone())));
    already(&world, &OperatorAction::Promote { node: own.clone() });
    expect(&world, &maintenance(own.clone(), true, false), 3, "is_primary");
    for id in standbys(&world) {
        let node = name(&world, id);
        done(&mut world, &set_node(node, "candidate-priority", "0"));
    }
    expect(
        &world,
        &OperatorAction::Drop { node: own.clone(), force: false, destroy: false, fenced: false },
        3,
        "is_primary",
    );
    expect(&world, &maintenance(own, true, true), 3, "no_candidate");
}

#[test]
fn settings_of_a_node() {
    let world = world();
    let node = || name(&world, standbys(&world)[0]);
    let other = name(&world, primary(&world));
    for (key, value) in [
        ("candidate-priority", "101"),
        ("candidate-priority", "-1"),
        ("candidate-priority", "high"),
        ("replication-quorum", "maybe"),
        ("port", "65536"),
        ("host", ""),
        ("host", "a,b"),
        ("host", "/run/postgresql"),
        ("name", "with space"),
    ] {
        expect(&world, &set_node(node(), key, value), 1, "bad_value");
    }
    expect(&world, &set_node(node(), "colour", "red"), 1, "unknown_setting");
    expect(&world, &set_node(node(), "name", other.as_str()), 3, "duplicate_name");
    already(&world, &set_node(node(), "candidate-priority", "50"));
    for (key, value) in
        [("candidate-priority", "100"), ("zone", "a"), ("replication-quorum", "false")]
    {
        assert!(ask(&world, &set_node(node(), key, value)).is_ok(), "{key}");
    }
}

#[test]
fn settings_of_the_formation() {
    let world = world();
    expect(&world, &set("number-sync-standbys", "3"), 3, "too_few_standbys");
    for (key, value) in [
        ("number-sync-standbys", "-1"),
        ("number-sync-standbys", "many"),
        ("node-timeout", "3"),
        ("node-timeout", "3 hours"),
        ("node-timeout", "100ms"),
        ("node-timeout", "99999999999999999999s"),
        // A primary that was cut off has to stop before another node is promoted.
        ("lease", "3s"),
        ("lease", "2800ms"),
        // One lost report must not end the lease.
        ("report-interval", "1500ms"),
        ("report-interval", "10ms"),
        ("drain-timeout", "1ms"),
    ] {
        expect(&world, &set(key, value), 1, "bad_value");
    }
    expect(&world, &set("colour", "red"), 1, "unknown_setting");
    already(&world, &set("node-timeout", "3s"));
    already(&world, &set("lease", "default"));
    for (key, value) in
        [("number-sync-standbys", "2"), ("node-timeout", "1min"), ("lease", "2700ms")]
    {
        assert!(ask(&world, &set(key, value)).is_ok(), "{key}");
    }
}

#[test]
fn standbys_that_commits_need_stay() {
    let mut world = world();
    done(&mut world, &set("number-sync-standbys", "2"));
    let node = || name(&world, standbys(&world)[0]);
    expect(&world, &maintenance(node(), true, false), 3, "too_few_standbys");
    expect(&world, &set_node(node(), "replication-quorum", "false"), 3, "too_few_standbys");
}

#[test]
fn maintenance_twice() {
    let mut world = world();
    let node = name(&world, standbys(&world)[0]);
    already(&world, &maintenance(node.clone(), false, false));
    done(&mut world, &maintenance(node.clone(), true, false));
    already(&world, &maintenance(node.clone(), true, false));
    done(&mut world, &maintenance(node, false, false));
}

#[test]
fn drops() {
    let mut world = world();
    let node = name(&world, standbys(&world)[0]);
    let drop =
        |force| OperatorAction::Drop { node: node.clone(), force, destroy: false, fenced: false };
    done(&mut world, &drop(false));
    already(&world, &drop(false));
    done(&mut world, &drop(true));
    expect(&world, &drop(true), 1, "unknown_node");
    assert_eq!(world.monitor.record.nodes.len(), 2);
}

#[test]
fn a_dead_node_is_dropped_by_force_only() {
    let mut world = world();
    let id = standbys(&world)[0];
    let machine = world.machines.get_mut(id).unwrap();
    machine.keeper = None;
    machine.stop_postgres(false);
    let evidence = world.monitor.view_mut().nodes.get_mut(&id).unwrap();
    evidence.closed = true;
    world.pass(1);
    world.monitor_turn();
    let node = name(&world, id);
    expect(&world, &switchover(Some(node.clone())), 3, "not_a_candidate");
    expect(
        &world,
        &OperatorAction::Drop { node: node.clone(), force: false, destroy: false, fenced: false },
        3,
        "node_is_dead",
    );
    assert!(
        ask(&world, &OperatorAction::Drop { node, force: true, destroy: false, fenced: false })
            .is_ok()
    );
}

#[test]
fn the_primary_dropped_by_force_is_replaced() {
    let mut world = world();
    let node = name(&world, primary(&world));
    done(&mut world, &OperatorAction::Drop { node, force: true, destroy: false, fenced: false });
    let record = &world.monitor.record;
    assert!(matches!(record.phase, GroupPhase::Electing(_)), "{:?}", record.phase);
    assert!(record.specs.iter().any(|spec| Some(spec.primary) == record.primary));
}

#[test]
fn a_group_without_a_primary() {
    let world = WalkPlan::new(2).world(1);
    assert_eq!(world.monitor.record.phase, GroupPhase::Forming);
    expect(&world, &switchover(None), 3, "no_primary");
    expect(&world, &failover(false), 3, "no_primary");
}

#[test]
fn an_old_copy_of_the_record_decides_nothing() {
    let mut world = world();
    world.monitor.record_mut().quarantined = true;
    for action in [switchover(None), failover(true), set("lease", "1s")] {
        expect(&world, &action, 3, "quarantine");
    }
}

#[test]
fn a_failover_that_could_lose_commits() {
    let world = world();
    let view = GroupView::starting(fsm::Millis(world.now), 0);
    let record: &GroupRecord = &world.monitor.record;
    let refused =
        apply(&GroupSnapshot::new(record, &view, at(world.now)), &failover(false)).unwrap_err();
    assert_eq!((refused.code, refused.reason.as_str()), (3, "not_enough_witnesses"));
    assert!(apply(&GroupSnapshot::new(record, &view, at(world.now)), &failover(true)).is_ok());
}

/// A primary that reports an empty directory cannot hand over. An operation that waits for it does not prevent the
/// operator from accepting the data loss.
#[test]
fn loss_can_be_accepted_if_the_primary_has_lost_its_data() {
    let mut world = world();
    let standby = standbys(&world)[0];
    let node = name(&world, standby);
    done(&mut world, &OperatorAction::Drop { node, force: false, destroy: false, fenced: false });
    let id = primary(&world);
    let evidence = world.monitor.view_mut().nodes.get_mut(&id).unwrap();
    evidence.report.as_mut().unwrap().data = shared::report::DataState::Empty;
    done(&mut world, &OperatorAction::Failover { allow_data_loss: true, fenced: false });
    let record = &world.monitor.record;
    let election = record.phase.election().unwrap();
    assert!(election.loss().is_some() && !election.drains(), "{election:?}");
    assert_eq!(record.finished.last().unwrap().outcome, OperationOutcome::Failed);
}

#[test]
fn a_node_leaves_maintenance_whatever_is_under_way() {
    let mut world = world();
    let standby = standbys(&world)[0];
    let node = name(&world, standby);
    world.monitor.record_mut().nodes.get_mut(&standby).unwrap().maintenance = true;
    done(&mut world, &set("number-sync-standbys", "0"));
    let other = name(&world, standbys(&world)[1]);
    done(
        &mut world,
        &OperatorAction::Drop { node: other, force: false, destroy: false, fenced: false },
    );
    let before = world.monitor.record.operation.clone();
    done(&mut world, &OperatorAction::Maintenance { node, on: false, allow_failover: false });
    assert!(!world.monitor.record.nodes[&standby].maintenance);
    assert_eq!(world.monitor.record.operation, before);
}

/// One-shot commands are sent only to nodes that can carry them out.
#[test]
fn restarts_and_new_copies() {
    let mut world = world();
    let own = name(&world, primary(&world));
    let standby = name(&world, standbys(&world)[0]);
    let reinit = |node: &NodeName| OperatorAction::Reinit { node: node.clone() };
    let restart = |node: &NodeName| OperatorAction::Restart { node: node.clone() };
    expect(&world, &reinit(&own), 3, "is_primary");
    expect(&world, &reinit(&unknown_node()), 1, "unknown_node");
    expect(&world, &restart(&unknown_node()), 1, "unknown_node");
    done(&mut world, &restart(&own));
    assert_eq!(next_rule(&mut world), "operation-goes-on");
    let operation = world.monitor.record.operation.clone().unwrap();
    let orders = world.monitor.record.nodes[&primary(&world)].orders;
    assert_eq!((orders.restart, orders.copy), (operation.id, 0));
    expect(&world, &reinit(&standby), 6, "busy");
}

/// The standby may never return without one.
#[test]
fn a_new_copy_replaces_an_operation_that_waits_for_the_node() {
    for is_restarted in [true, false] {
        let mut world = world();
        let [awaited, other] = [0, 1].map(|index| name(&world, standbys(&world)[index]));
        if is_restarted {
            done(&mut world, &OperatorAction::Restart { node: awaited.clone() });
        } else {
            done(&mut world, &maintenance(awaited.clone(), true, false));
            done(&mut world, &maintenance(awaited.clone(), false, false));
        }
        expect(&world, &OperatorAction::Reinit { node: other }, 6, "busy");
        done(&mut world, &OperatorAction::Reinit { node: awaited });
        let record = &world.monitor.record;
        assert_eq!(record.operation.as_ref().unwrap().kind.name(), "reinit");
        assert_eq!(record.finished.last().unwrap().reason, "given up for reinit");
    }
}

/// Makes the next decision, and returns its rule.
fn next_rule(world: &mut SimWorld) -> String {
    let (record, view) = (&world.monitor.record, &world.monitor.view);
    let decision = fsm::rules::step(&GroupSnapshot::new(record, view, at(world.now)), 0).unwrap();
    let rule = decision.events[0].rule.clone();
    world.monitor.commit(decision, world.now);
    rule
}

/// Confirms the newest spec on the primary.
fn confirm(world: &mut SimWorld) {
    let (primary, record) = (primary(world), &world.monitor.record);
    let (epoch, generation) = (record.epoch, record.newest_spec().unwrap().generation);
    let evidence = world.monitor.view_mut().nodes.get_mut(&primary).unwrap();
    let in_force = shared::report::InForce { epoch, generation };
    evidence.report.as_mut().unwrap().in_force = Some(in_force);
}

/// Commits do not wait for a standby that is down at an operator's request.
#[test]
fn a_standby_leaves_the_sync_set_before_it_goes_away() {
    for action in [|node| OperatorAction::Restart { node }, |node| OperatorAction::Reinit { node }]
    {
        let mut world = world();
        let standby = standbys(&world)[0];
        let action = action(name(&world, standby));
        done(&mut world, &action);
        let orders = |world: &SimWorld| world.monitor.record.nodes[&standby].orders;
        assert_eq!(next_rule(&mut world), "sync-change");
        assert_eq!(orders(&world), PendingCommands::default());
        let stays = world.monitor.record.newest_spec().unwrap().standbys.clone();
        assert!(!stays.contains(&standby) && stays.len() == 1, "{stays:?}");
        confirm(&mut world);
        assert_eq!(next_rule(&mut world), "sync-confirmed");
        assert_eq!(next_rule(&mut world), "operation-goes-on");
        let operation = world.monitor.record.operation.as_ref().unwrap().id;
        assert_eq!(orders(&world).restart.max(orders(&world).copy), operation);
    }
}

/// All standbys are required, so commits wait for it anyway, and it restarts at once.
#[test]
fn a_required_standby_restarts_as_a_sync_member() {
    let mut world = world();
    world.monitor.record_mut().settings.number_sync_standbys = Some(2);
    assert_eq!(next_rule(&mut world), "sync-change");
    confirm(&mut world);
    assert_eq!(next_rule(&mut world), "sync-confirmed");
    let standby = standbys(&world)[0];
    let node = name(&world, standby);
    expect(&world, &OperatorAction::Reinit { node: node.clone() }, 3, "too_few_standbys");
    done(&mut world, &OperatorAction::Restart { node });
    assert_eq!(next_rule(&mut world), "operation-goes-on");
    let operation = world.monitor.record.operation.as_ref().unwrap().id;
    assert_eq!(world.monitor.record.nodes[&standby].orders.restart, operation);
    assert!(world.monitor.record.is_sync_member(standby));
}

/// An elected node has no other node to copy from. The command is cancelled together with the operation.
#[test]
fn a_new_copy_of_a_node_that_was_elected() {
    let mut world = world();
    let standby = standbys(&world)[0];
    let node = name(&world, standby);
    done(&mut world, &OperatorAction::Reinit { node });
    let record = world.monitor.record_mut();
    record.nodes.get_mut(&standby).unwrap().orders.copy = 1;
    record.primary = Some(standby);
    // The new primary first needs its own sync set.
    assert!((0..3).any(|_| next_rule(&mut world) == "operation-done"));
    let record = &world.monitor.record;
    assert_eq!(record.finished.last().unwrap().outcome, OperationOutcome::Failed);
    assert_eq!(record.nodes[&standby].orders, PendingCommands::default());
}

/// New copies are intended for a standby whose PostgreSQL cannot run. If the new copy cannot run either, the
/// operation fails.
#[test]
fn a_new_copy_of_a_standby_that_cannot_run() {
    let mut world = world();
    let standby = standbys(&world)[0];
    let report = |world: &mut SimWorld, done: PendingCommands| {
        let evidence = world.monitor.view_mut().nodes.get_mut(&standby).unwrap();
        let report = evidence.report.as_mut().unwrap();
        (report.failed, report.done) = (Some("it cannot".to_owned()), done);
    };
    report(&mut world, PendingCommands::default());
    let node = name(&world, standby);
    done(&mut world, &OperatorAction::Reinit { node });
    // The node leaves the sync set first.
    world.decide();
    confirm(&mut world);
    world.decide();
    let orders = world.monitor.record.nodes[&standby].orders;
    assert_ne!(orders.copy, 0);
    report(&mut world, orders);
    world.decide();
    let record = &world.monitor.record;
    assert_eq!(record.operation, None);
    assert_eq!(record.finished.last().unwrap().outcome, OperationOutcome::Failed);
}

/// The primary has lost its data, and cannot be replaced without the node that should be copied from it. The
/// PostgreSQL of that node is stopped, and is not started while the command is pending.
#[test]
fn a_new_copy_from_a_primary_without_data() {
    let mut world = world();
    let [standby, other] = standbys(&world)[..] else { panic!("not three nodes") };
    let (primary, node) = (primary(&world), name(&world, standby));
    done(&mut world, &OperatorAction::Reinit { node });
    for id in [other, primary] {
        let evidence = world.monitor.view_mut().nodes.get_mut(&id).unwrap();
        evidence.report.as_mut().unwrap().data = shared::report::DataState::Empty;
    }
    world.decide();
    let record = &world.monitor.record;
    assert_eq!((&record.phase, &record.operation), (&GroupPhase::Serving, &None));
    assert_eq!(record.finished.last().unwrap().outcome, OperationOutcome::Failed);
}

/// The keeper of the primary is stopping, and its PostgreSQL is down: two rules would replace the primary, and one is
/// reported.
#[test]
fn a_pause_reports_only_one_withheld_rule() {
    let mut world = world();
    done(&mut world, &OperatorAction::Pause);
    let primary = primary(&world);
    let report = world.monitor.view_mut().nodes.get_mut(&primary).unwrap().report.as_mut().unwrap();
    (report.failed, report.leaving) = (Some("it cannot".to_owned()), true);
    world.decide();
    assert_eq!(world.violation(), None);
    let pause = world.monitor.record.paused.as_ref().unwrap();
    assert_eq!(pause.withheld.as_deref(), Some("primary-cannot-run"));
}

/// A pause prevents automatic elections and reports that once. It does not affect operators' requests.
#[test]
fn a_pause_withholds_elections() {
    let mut world = world();
    already(&world, &OperatorAction::Resume);
    done(&mut world, &OperatorAction::Pause);
    already(&world, &OperatorAction::Pause);
    let primary = primary(&world);
    let mut view = GroupView::clone(&world.monitor.view);
    let report = view.nodes.get_mut(&primary).unwrap().report.as_mut().unwrap();
    report.failed = Some("it cannot".to_owned());
    let step = |record: &GroupRecord, view: &GroupView| {
        fsm::rules::step(&GroupSnapshot::new(record, view, at(world.now)), 0)
    };
    let decided = step(&world.monitor.record, &view).unwrap();
    assert_eq!(decided.record.phase, GroupPhase::Serving);
    assert_eq!(decided.events.len(), 1);
    assert_eq!(
        (decided.events[0].kind.as_str(), &*decided.events[0].rule),
        ("paused", "primary-cannot-run")
    );
    let again = step(&decided.record, &view);
    assert!(again.is_none_or(|again| again.record.phase == GroupPhase::Serving
        && again.events.iter().all(|event| event.kind != "paused")));
    // A host that has just closed its connection may have failed, however recent its last report is.
    let mut gone = GroupView::clone(&world.monitor.view);
    gone.nodes.get_mut(&primary).unwrap().closed = true;
    let still = step(&decided.record, &gone);
    assert!(still.is_none_or(|still| still.events[0].rule != "withheld-is-over"));
    // The primary is healthy again, so the next failure would be reported again.
    let over = step(&decided.record, &world.monitor.view).unwrap();
    assert_eq!(over.events[0].rule, "withheld-is-over");
    assert!(ask(&world, &switchover(None)).is_ok());
    done(&mut world, &OperatorAction::Resume);
    let begun =
        fsm::rules::step(&GroupSnapshot::new(&world.monitor.record, &view, at(world.now)), 0)
            .unwrap();
    assert!(begun.record.phase.election().is_some());
}
