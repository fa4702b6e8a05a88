//! Cascading replication: the assignments, when a node moves to a standby and back, and which requests are refused.

use crate::group::{ask, done, healthy, name, primary, standbys};
use fsm::Millis;
use fsm::explain::explain;
use fsm::group::GroupRecord;
use fsm::group::GroupSnapshot;
use fsm::requests::RequestReply;
use fsm::rules::step;
use shared::api::{ApiError, OperationOutcome, OperatorAction};
use shared::event::GroupEvent;
use shared::goal::{NodeGoal, StandbyUpstream};
use shared::ids::{NodeId, Ticket};
use shared::report::{DataState, NodeReport};
use sim::{SimWorld, at, walk};

/// Four healthy nodes: the primary, a standby as the upstream, a node that will stream from it, and another standby.
fn four() -> (SimWorld, [NodeId; 4]) {
    let mut world = healthy(4);
    // The time for which an upstream must have been streaming.
    let timeout = world.monitor.record.settings.timers().node_timeout_ms;
    let until = world.now + timeout;
    while world.now < until {
        walk::round(&mut world);
    }
    let others = standbys(&world);
    let nodes = [primary(&world), others[0], others[1], others[2]];
    (world, nodes)
}

fn upstream_setting(world: &SimWorld, node: NodeId, value: &str) -> OperatorAction {
    let (node, key) = (name(world, node), "replicate-from".to_owned());
    OperatorAction::SetNode { node, key, value: value.to_owned() }
}

fn set_upstream(world: &mut SimWorld, node: NodeId, value: &str) {
    let action = upstream_setting(world, node, value);
    done(world, &action);
}

fn refused(world: &SimWorld, node: NodeId, value: &str) -> (u8, String) {
    let error = ask(world, &upstream_setting(world, node, value)).unwrap_err();
    assert!(!error.message.is_empty() && !error.message.contains('\n'));
    (error.code, error.reason)
}

/// The group of four, with the third node streaming from the second.
fn cascaded() -> (SimWorld, [NodeId; 4]) {
    let (mut world, nodes) = four();
    let [_, upstream, node, _] = nodes;
    let value = name(&world, upstream).to_string();
    set_upstream(&mut world, node, &value);
    walk::converge(&mut world).unwrap();
    assert_eq!(world.monitor.record.nodes[&node].cascade.upstream, Some(upstream));
    (world, nodes)
}

fn goal(record: &GroupRecord, world: &SimWorld, id: NodeId) -> NodeGoal {
    GroupSnapshot::new(record, &world.monitor.view, at(0)).assignment(id).unwrap().goal
}

/// Makes all decisions that are due after this time; returns the record and the events.
fn decide(world: &SimWorld, later: u64) -> (GroupRecord, Vec<GroupEvent>) {
    let (mut record, mut events) = (GroupRecord::clone(&world.monitor.record), Vec::new());
    let now = at(world.now + later);
    while let Some(decision) = step(&GroupSnapshot::new(&record, &world.monitor.view, now), 0) {
        record = decision.record;
        events.extend(decision.events);
        assert!(events.len() < 50, "{events:?}");
    }
    (record, events)
}

#[test]
fn a_node_leaves_the_sync_set_before_it_goes() {
    let (mut world, [primary, upstream, node, other]) = four();
    let before = world.monitor.record.nodes[&node].admission;
    let value = name(&world, upstream).to_string();
    set_upstream(&mut world, node, &value);
    let (record, _) = decide(&world, 0);
    // The primary has not confirmed the change yet.
    let newest = record.newest_spec().unwrap();
    assert_eq!(newest.standbys, [upstream, other].into());
    assert!(record.is_sync_member(node), "by the spec that is in force");
    let direct = NodeGoal::Follow { upstream: StandbyUpstream::Primary { node: primary } };
    assert_eq!(goal(&record, &world, node), direct);
    walk::converge(&mut world).unwrap();
    let record = &world.monitor.record;
    let cascades =
        NodeGoal::Follow { upstream: StandbyUpstream::Standby { node: upstream, primary } };
    assert_eq!(goal(record, &world, node), cascades);
    assert!(!record.is_sync_member(node) && record.nodes[&node].admission > before);
    assert_eq!(record.quorum_standbys().collect::<Vec<_>>(), vec![upstream, other]);
    let status = fsm::explain::status::status(&GroupSnapshot::new(
        record,
        &world.monitor.view,
        at(world.now),
    ));
    let shown = status.nodes.iter().find(|shown| shown.id == node).unwrap();
    let name = Some(name(&world, upstream));
    assert_eq!((&shown.upstream, &shown.replicate_from), (&name, &name));
    assert_eq!(shown.sync_state.as_deref(), Some("async"));
}

#[test]
fn an_impossible_upstream_is_refused() {
    let (mut world, [primary, upstream, node, other]) = four();
    let named = |id: NodeId| name(&world, id).to_string();
    let [primary_name, upstream_name, node_name, other_name] =
        [primary, upstream, node, other].map(named);
    assert_eq!(refused(&world, node, "nobody"), (1, "unknown_node".to_owned()));
    assert_eq!(refused(&world, node, &node_name), (3, "itself".to_owned()));
    let none = ask(&world, &upstream_setting(&world, node, "none")).unwrap();
    assert!(
        matches!(none, RequestReply::Already(result) if result.outcome == OperationOutcome::Done)
    );
    set_upstream(&mut world, node, &upstream_name);
    assert_eq!(refused(&world, upstream, &node_name), (3, "cycle".to_owned()));
    set_upstream(&mut world, other, &node_name);
    assert_eq!(refused(&world, upstream, &other_name), (3, "cycle".to_owned()));
    // This is the last standby for which commits can wait. It streams from the primary, whatever its `replicate-from`
    // is.
    set_upstream(&mut world, other, "primary");
    set_upstream(&mut world, other, &upstream_name);
    assert!(
        ask(&world, &upstream_setting(&world, upstream, &primary_name)).is_ok(),
        "the primary already"
    );
    world.monitor.record_mut().nodes.get_mut(&upstream).unwrap().dropping = true;
    set_upstream(&mut world, other, "none");
    assert_eq!(refused(&world, other, &upstream_name), (3, "is_dropping".to_owned()));
}

fn report(world: &mut SimWorld, id: NodeId) -> &mut NodeReport {
    world.monitor.view_mut().nodes.get_mut(&id).unwrap().report.as_mut().unwrap()
}

fn text_of(reply: Result<RequestReply, ApiError>) -> String {
    match reply.unwrap() {
        RequestReply::Already(result) | RequestReply::Decided(_, result) => result.reason,
    }
}

/// The problem that `explain` finally reports for a node.
fn wanting(world: &SimWorld, node: NodeId) -> String {
    let record = &world.monitor.record;
    let explained =
        explain(&GroupSnapshot::new(record, &world.monitor.view, at(world.now)), Some(node));
    explained.wanting.into_iter().map(|wanting| wanting.text).collect()
}

/// The reason why a node does not stream from its configured upstream is shown, both in the reply to the request and
/// later.
#[test]
fn the_reason_to_stay_at_the_primary_is_shown() {
    let (mut world, [primary, upstream, node, other]) = four();
    let [primary_name, name, own] =
        [primary, upstream, node].map(|id| name(&world, id).to_string());
    let action = upstream_setting(&world, node, &name);
    assert_eq!(text_of(ask(&world, &action)), format!("replicate-from of {own} is now {name}"));
    done(&mut world, &action);
    assert!(wanting(&world, node).ends_with("both have to stream for a while first"));
    let why = |change: &dyn Fn(&mut SimWorld)| {
        let mut world = world.clone();
        change(&mut world);
        let text = wanting(&world, node);
        set_upstream(&mut world, node, "none");
        let first = text_of(ask(&world, &action));
        let why = text.split_once(&format!("until it can replicate from {name}: ")).unwrap().1;
        assert!(first.ends_with(&format!("{own} stays at the primary for now: {why}")), "{first}");
        why.to_owned()
    };
    let maintenance = |world: &mut SimWorld| {
        world.monitor.record_mut().nodes.get_mut(&upstream).unwrap().maintenance = true;
    };
    assert_eq!(
        why(&maintenance),
        format!("{name} is in maintenance; `pgtandem maintenance off {name}` ends that")
    );
    let answer = |id, value: &str| text_of(ask(&world, &upstream_setting(&world, id, value)));
    assert!(
        answer(node, &primary_name).contains(&format!("{primary_name} is the primary, so {own}"))
    );
    assert!(answer(primary, &name).contains("counts from the next one on"));
    assert_eq!(answer(node, "None"), format!("replicate-from of {own} is now none"));
    for other in [upstream, other] {
        world.monitor.record_mut().nodes.get_mut(&other).unwrap().preferences.replication_quorum =
            false;
    }
    assert!(
        wanting(&world, node)
            .ends_with("too few other standbys are available for commits to wait for")
    );
}

#[test]
fn too_few_sync_standbys() {
    let mut world = healthy(3);
    let (first, second) = (standbys(&world)[0], standbys(&world)[1]);
    let value = name(&world, first).to_string();
    set_upstream(&mut world, second, &value);
    let set = |key: &str, value: &str| OperatorAction::SetFormation {
        key: key.to_owned(),
        value: value.to_owned(),
        force: false,
    };
    let error = ask(&world, &set("number-sync-standbys", "2")).unwrap_err();
    assert_eq!(error.reason, "too_few_standbys");
    set_upstream(&mut world, second, "none");
    done(&mut world, &set("number-sync-standbys", "2"));
    assert_eq!(refused(&world, second, &value), (3, "too_few_standbys".to_owned()));
    done(&mut world, &set("number-sync-standbys", "0"));
    let (node, key) = (name(&world, first), "replication-quorum".to_owned());
    done(&mut world, &OperatorAction::SetNode { node, key, value: "false".to_owned() });
    assert_eq!(refused(&world, second, &value), (3, "too_few_standbys".to_owned()));
}

/// The decisions of the group after this change of its view, without waiting.
fn comes_back(change: impl FnOnce(&mut SimWorld, [NodeId; 4])) -> Vec<GroupEvent> {
    let (mut world, nodes) = cascaded();
    let [primary, _, node, _] = nodes;
    let before = world.monitor.record.nodes[&node].admission;
    change(&mut world, nodes);
    let (record, events) = decide(&world, 0);
    let direct = NodeGoal::Follow { upstream: StandbyUpstream::Primary { node: primary } };
    assert_eq!(goal(&record, &world, node), direct, "{events:?}");
    assert!(record.nodes[&node].admission > before, "an admission is for one upstream");
    events
}

#[test]
fn back_to_the_primary_at_once() {
    let reattached = |events: Vec<GroupEvent>| {
        assert!(events.iter().any(|event| event.rule == "reattached"), "{events:?}");
    };
    reattached(comes_back(|world, [_, upstream, ..]| report(world, upstream).leaving = true));
    reattached(comes_back(|world, [_, upstream, ..]| {
        report(world, upstream).failed = Some("it is broken".to_owned());
    }));
    reattached(comes_back(|world, [_, upstream, ..]| {
        report(world, upstream).data = DataState::Empty;
    }));
    reattached(comes_back(|world, [_, _, node, _]| report(world, node).needs_primary = true));
    reattached(comes_back(|world, [_, upstream, ..]| {
        world.monitor.record_mut().nodes.get_mut(&upstream).unwrap().dropping = true;
    }));
    reattached(comes_back(|world, [_, upstream, ..]| {
        world.monitor.record_mut().nodes.get_mut(&upstream).unwrap().maintenance = true;
    }));
    reattached(comes_back(|world, [_, _, node, _]| {
        set_upstream(world, node, "none");
    }));
    let events = comes_back(|world, [_, upstream, node, _]| {
        let force = OperatorAction::Drop {
            node: name(world, upstream),
            force: true,
            destroy: false,
            fenced: false,
        };
        done(world, &force);
        world.monitor.record_mut().operation = None;
        assert!(world.monitor.record.nodes[&node].cascade.replicate_from.is_some());
    });
    let is_none =
        |event: &&GroupEvent| event.kind == "setting" && event.to.as_deref() == Some("none");
    let explained = events.iter().find(is_none).unwrap();
    assert!(explained.reason.contains("its standby, with id"), "{explained:?}");
}

/// A node without a stream returns after the node timeout, and after a longer time with each further attempt.
#[test]
fn back_to_the_primary_after_the_node_timeout() {
    let (mut world, [_, upstream, node, _]) = cascaded();
    let timeout = world.monitor.record.settings.timers().node_timeout_ms;
    let now = world.now;
    let evidence = world.monitor.view_mut().nodes.get_mut(&node).unwrap();
    evidence.report.as_mut().unwrap().streaming = false;
    (evidence.idle_since, evidence.streaming_since) = (Some(Millis(now)), None);
    let later = |world: &SimWorld, ms| {
        // All nodes have just reported.
        let mut world = world.clone();
        for evidence in world.monitor.view_mut().nodes.values_mut() {
            evidence.reported_at = Millis(now + ms);
        }
        decide(&world, ms)
    };
    let (record, _) = later(&world, timeout - 1);
    assert_eq!(record.nodes[&node].cascade.upstream, Some(upstream));
    let (record, events) = later(&world, timeout);
    let cascade = record.nodes[&node].cascade;
    assert_eq!(
        (cascade.upstream, cascade.replicate_from, cascade.failed_attempts),
        (None, Some(upstream), 1)
    );
    assert_eq!(events.iter().filter(|event| event.kind == "upstream").count(), 1, "{events:?}");
}

/// If the standbys in the sync set are dead, the node returns to the primary, since commits need it.
#[test]
fn back_to_the_primary_if_commits_need_it() {
    let (mut world, [primary, _, node, other]) = cascaded();
    report(&mut world, primary).replicas.clear();
    let stall = world.monitor.record.settings.timers().stall_timeout_ms;
    let now = world.now;
    for evidence in world.monitor.view_mut().nodes.values_mut() {
        evidence.reported_at = Millis(now + stall);
        evidence.absent_since = Some(Millis(now));
    }
    let (record, events) = decide(&world, stall);
    assert_eq!(record.nodes[&node].cascade.upstream, None, "{events:?}");
    assert!(record.nodes[&other].cascade.upstream.is_none());
}

/// `number-sync-standbys` applies to the whole group, wherever its nodes stream from. If another standby is
/// permanently lost, the node is needed.
#[test]
fn back_to_the_primary_if_number_sync_standbys_needs_it() {
    let (mut world, [_, _, node, other]) = cascaded();
    let demand = OperatorAction::SetFormation {
        key: "number-sync-standbys".to_owned(),
        value: "2".to_owned(),
        force: false,
    };
    done(&mut world, &demand);
    walk::converge(&mut world).unwrap();
    let record = &world.monitor.record;
    assert!(record.nodes[&node].cascade.upstream.is_some() && record.number_sync_standbys() == 2);
    let drop = OperatorAction::Drop {
        node: name(&world, other),
        force: false,
        destroy: false,
        fenced: false,
    };
    done(&mut world, &drop);
    let (record, events) = decide(&world, 0);
    assert_eq!(record.nodes[&node].cascade.upstream, None, "{events:?}");
    assert_eq!(record.number_sync_standbys(), 2);
    assert_eq!(record.newest_spec().map(|spec| spec.required), Some(2));
}

/// The upstream is the last standby for which commits wait. When it is dropped or enters maintenance, commits wait
/// for the node instead, and never become asynchronous.
#[test]
fn back_to_the_primary_before_commits_become_asynchronous() {
    let (mut world, [_, upstream, node, other]) = cascaded();
    let (key, value) = ("replication-quorum".to_owned(), "false".to_owned());
    let no_quorum = OperatorAction::SetNode { node: name(&world, other), key, value };
    done(&mut world, &no_quorum);
    walk::converge(&mut world).unwrap();
    let upstream = || name(&world, upstream);
    for action in [
        OperatorAction::Drop { node: upstream(), force: false, destroy: false, fenced: false },
        OperatorAction::Drop { node: upstream(), force: true, destroy: false, fenced: false },
        OperatorAction::Maintenance { node: upstream(), on: true, allow_failover: false },
    ] {
        let mut world = world.clone();
        done(&mut world, &action);
        let (record, events) = decide(&world, 0);
        assert_eq!(record.nodes[&node].cascade.upstream, None, "{events:?}");
        let required: Vec<_> = record.specs.iter().map(|spec| spec.required).collect();
        assert_eq!(required, [1, 1], "{:?}", record.specs);
    }
}

/// After an election all nodes stream from the new primary.
#[test]
fn a_new_epoch_begins_with_all_nodes_at_the_primary() {
    let (mut world, [old, upstream, node, _]) = cascaded();
    world.monitor.record_mut().nodes.get_mut(&upstream).unwrap().preferences.candidate_priority =
        100;
    world.monitor.tampered = false;
    world.monitor.decisions = Some(Vec::new());
    let to = Some(name(&world, upstream));
    world.ask(&OperatorAction::Switchover { to });
    walk::converge(&mut world).unwrap();
    let decisions = world.monitor.decisions.take().unwrap();
    let elected = decisions.iter().find(|(before, d)| d.record.epoch > before.epoch).unwrap();
    assert!(elected.1.record.nodes.values().all(|node| node.cascade.upstream.is_none()));
    let record = &world.monitor.record;
    assert_eq!(record.primary, Some(upstream));
    let direct = NodeGoal::Follow { upstream: StandbyUpstream::Primary { node: upstream } };
    assert_eq!(goal(record, &world, node), direct);
    assert!(record.is_sync_member(node) && record.is_sync_member(old));
    // The configured upstream is kept: the node returns to it with the next change.
    assert_eq!(record.nodes[&node].cascade.replicate_from, Some(upstream));
    assert!(record.ticket > Ticket(0));
}
