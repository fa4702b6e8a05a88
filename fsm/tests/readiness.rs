//! The conditions of a failover: what counts, and what it changes.

use crate::group::{healthy, name, primary, standbys};
use fsm::group::foreign_slots::shared_slots;
use fsm::node::balancer::BalancerChecks;
use fsm::{rules, whatif};
use shared::api::{PredictedOutcome, Prediction};
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::report::{
    BalancerSeries, CheckSeries, FailedLogin, ForeignSlot, NodeReadiness, NodeRepair,
    ReadyCondition, RuleDigest, ServerFeatures, SlotKind,
};
use sim::SimWorld;

fn reported(world: &mut SimWorld, id: NodeId) -> &mut NodeReadiness {
    let report = world.monitor.view.change().nodes.get_mut(&id).unwrap().report.as_mut().unwrap();
    report.readiness.get_or_insert_default()
}

/// Applies the decisions that are due, and returns their reasons.
fn decide(world: &mut SimWorld) -> Vec<String> {
    let mut reasons = Vec::new();
    while let Some(decision) = rules::step(&world.monitor.snapshot(world.now), 0) {
        reasons.extend(decision.events.iter().map(|event| event.reason.clone()));
        world.monitor.commit(decision, world.now);
    }
    reasons
}

fn without_primary(world: &SimWorld) -> Prediction {
    whatif::if_dies(&world.monitor.snapshot(world.now), &[primary(world)].into())
}

#[test]
fn a_node_that_lacks_something_is_elected_only_if_no_other_can_be() {
    let mut world = healthy(3);
    let (b, c) = (standbys(&world)[0], standbys(&world)[1]);
    world.monitor.record.change().nodes.get_mut(&b).unwrap().preferences.candidate_priority = 90;
    reported(&mut world, b).failed.push(ReadyCondition::Libraries.fails("no postgis"));
    assert_eq!(without_primary(&world).primary, Some(name(&world, c)));
    // The other one could not even follow, and commits need it.
    reported(&mut world, c).failed.push(ReadyCondition::Reload.fails("line 7"));
    let foreseen = without_primary(&world);
    assert_eq!(foreseen.primary, Some(name(&world, b)));
    assert!(foreseen.warnings[0].ends_with("no postgis"), "{foreseen:?}");
    assert_eq!((foreseen.outcome, foreseen.writable), (PredictedOutcome::Waits, false));
}

#[test]
fn a_login_fails_only_at_a_node_that_was_up() {
    let mut world = healthy(3);
    let (b, c) = (standbys(&world)[0], standbys(&world)[1]);
    let login = |age_ms| vec![FailedLogin { at: b, error: "refused".to_owned(), age_ms }];
    reported(&mut world, c).logins = login(u64::MAX);
    assert_eq!(decide(&mut world), [""; 0]);
    world.monitor.view.change().nodes.get_mut(&b).unwrap().streaming_since = Some(fsm::Millis(0));
    reported(&mut world, c).logins = login(0);
    assert!(decide(&mut world)[0].ends_with(": refused"));
    assert_eq!(without_primary(&world).primary, Some(name(&world, c)));
    reported(&mut world, c).logins.clear();
    assert!(decide(&mut world)[0].starts_with("no login at"));
}

#[test]
fn an_overload_of_the_primary_is_not_blamed_on_a_firewall() {
    for (is_primary, is_overloaded, blames) in [(true, true, 0), (true, false, 2), (false, true, 2)]
    {
        let mut world = healthy(3);
        let slow = if is_primary { primary(&world) } else { standbys(&world)[1] };
        let other = standbys(&world)[0];
        for id in standbys(&world) {
            let evidence = world.monitor.view.change().nodes.get_mut(&id).unwrap();
            evidence.streaming_since = Some(fsm::Millis(0));
        }
        reported(&mut world, other).logins =
            vec![FailedLogin { at: slow, error: "timeout expired".to_owned(), age_ms: 0 }];
        for (id, agent) in [(slow, CheckSeries(10_000, 0)), (other, CheckSeries(0, 10_000))] {
            reported(&mut world, id).balancers = Some(BalancerSeries { agent, health: agent });
        }
        let report = &mut world.monitor.view.change().nodes.get_mut(&slow).unwrap().report;
        report.as_mut().unwrap().service.get_or_insert_default().is_overloaded = is_overloaded;
        decide(&mut world);
        let failed = world.monitor.snapshot(world.now).failed_conditions(slow);
        assert_eq!(format!("{failed:?}").matches("firewall").count(), blames, "{failed:?}");
    }
}

#[test]
fn each_repair_has_one_event() {
    let mut world = healthy(2);
    let a = primary(&world);
    let mut events = |ids: &[u32]| {
        let repairs = ids.iter().map(|id| NodeRepair { id: *id, text: String::new() });
        reported(&mut world, a).repairs = repairs.collect();
        decide(&mut world).len()
    };
    assert_eq!([&[7, 3][..], &[7, 3], &[3, 9], &[], &[1, 2]].map(&mut events), [2, 0, 1, 0, 2]);
}

#[test]
fn a_standby_needs_the_access_rules_of_the_primary_in_their_order() {
    let mut world = healthy(2);
    let (a, b) = (primary(&world), standbys(&world)[0]);
    let features = |hashes: &[u32]| {
        let rules = (1..).zip(hashes).map(|(line, hash)| RuleDigest(line, *hash)).collect();
        Some(ServerFeatures { rules, ..ServerFeatures::default() })
    };
    reported(&mut world, a).features = features(&[10, 20, 10]);
    for (own, failed) in [(&[10, 20][..], 0), (&[5, 10, 6, 20], 0), (&[20, 10], 1), (&[10], 1)] {
        reported(&mut world, b).features = features(own);
        assert_eq!(world.monitor.snapshot(world.now).failed_conditions(b).len(), failed, "{own:?}");
    }
}

#[test]
fn a_slot_advances_with_its_consumer_on_any_node() {
    let mut world = healthy(2);
    let (a, b) = (primary(&world), standbys(&world)[0]);
    let slot = |from, active, shared| {
        let (name, kind) = ("barman".to_owned(), SlotKind::Physical);
        Some(vec![ForeignSlot { name, kind, from: Lsn(from), active, shared }])
    };
    let position = |world: &SimWorld| {
        shared_slots(&world.monitor.record, &world.monitor.view).map(|slots| slots[0].1.0)
    };
    assert_eq!(position(&world), None);
    reported(&mut world, a).slots = slot(10, false, true);
    assert!(without_primary(&world).warnings[0].contains("barman would not follow"));
    for (active, shared, expected) in [(false, true, 10), (true, true, 30), (true, false, 10)] {
        reported(&mut world, b).slots = slot(30, active, shared);
        assert_eq!(position(&world), Some(expected));
    }
}

#[test]
fn an_election_prefers_a_node_with_a_copy_of_a_logical_slot() {
    let mut world = healthy(3);
    let slot = |shared| {
        let (name, kind) = ("cdc".to_owned(), SlotKind::Failover);
        Some(vec![ForeignSlot { name, kind, from: Lsn(1), active: false, shared }])
    };
    let (a, b, c) = (primary(&world), standbys(&world)[0], standbys(&world)[1]);
    for (copy, former_primary) in [(b, c), (c, b)] {
        reported(&mut world, a).slots = slot(true);
        reported(&mut world, copy).slots = slot(false);
        reported(&mut world, former_primary).slots = slot(true);
        let foreseen = without_primary(&world);
        assert_eq!(foreseen.primary, Some(name(&world, copy)));
        assert!(foreseen.alternatives.is_empty() && foreseen.warnings.is_empty(), "{foreseen:?}");
    }
}

#[test]
fn a_timeline_number_is_left_out_unless_wal_is_streamed() {
    let warns = |world: &SimWorld| {
        without_primary(world).warnings.iter().any(|it| it.contains("recovery_target_timeline"))
    };
    for (is_streamed, expected) in [(false, 3), (true, 2)] {
        let mut world = healthy(3);
        let a = primary(&world);
        world.is_streamed = is_streamed;
        reported(&mut world, a).is_streamed = is_streamed;
        assert!(!warns(&world));
        world.crash_host(a);
        while world.monitor.record.epoch.0 == 1 {
            sim::walk::round(&mut world);
        }
        assert_eq!(world.monitor.record.highest_timeline.0, expected);
    }
}

#[test]
fn a_node_that_no_balancer_checks_is_elected_last() {
    let mut world = healthy(3);
    let (a, b, c) = (primary(&world), standbys(&world)[0], standbys(&world)[1]);
    world.monitor.record.change().nodes.get_mut(&b).unwrap().preferences.candidate_priority = 90;
    let (agent, health): (fn(&mut _, _), fn(&mut _, _)) =
        (BalancerChecks::record_agent, BalancerChecks::record_health);
    for (what, record, checked, seconds, elected) in [
        ("no balancer", agent, vec![], 0..=60, b),
        ("all nodes", agent, vec![a, b, c], 0..=60, b),
        ("HAProxy lacks it", agent, vec![a, c], 50..=60, c),
        ("HAProxy starts", agent, vec![a, c], 59..=60, b),
        ("HAProxy has ended", agent, vec![a, c], 0..=50, b),
        ("another balancer lacks it", health, vec![a, c], 0..=60, c),
        ("monitoring of the primary", health, vec![a], 0..=60, b),
    ] {
        for id in [a, b, c] {
            let mut log = BalancerChecks::default();
            if checked.contains(&id) {
                seconds.clone().for_each(|second| record(&mut log, fsm::Millis(second * 1000)));
            }
            reported(&mut world, id).balancers = Some(log.report(fsm::Millis(60_000)));
        }
        assert_eq!(without_primary(&world).primary, Some(name(&world, elected)), "{what}");
    }
}

#[test]
fn status_says_that_sessions_are_read_only() {
    let mut world = healthy(3);
    let a = primary(&world);
    reported(&mut world, a).features.get_or_insert_default().read_only = true;
    let text = fsm::advice::status(&world.monitor.snapshot(world.now)).summary.unwrap().text;
    assert!(text.ends_with("default_transaction_read_only is on"), "{text}");
}
