//! Explanations for operators: problems, the next primary with the reason, and the data at risk.

use crate::group::{healthy as world, name, primary, standbys};
use fsm::explain::explain;
use fsm::explain::status::status;
use fsm::group::GroupSnapshot;
use fsm::group::record::{GroupPhase, NodeRecord};
use fsm::whatif::{self, succession};
use shared::api::{FailedCheck, OperatorAction, PredictedOutcome, Succession};
use shared::ids::NodeId;
use shared::report::DataDamage;
use sim::{SimWorld, at, walk};
use std::collections::BTreeSet;

fn node(world: &mut SimWorld, id: NodeId) -> &mut NodeRecord {
    world.monitor.record_mut().nodes.get_mut(&id).unwrap()
}

/// More than a node timeout passes, and all pending actions are completed.
fn rest(world: &mut SimWorld) {
    for _ in 0..400 {
        walk::turns(world);
    }
}

fn followed(world: &SimWorld) -> Succession {
    let (record, view) = (&world.monitor.record, &world.monitor.view);
    succession(&GroupSnapshot::new(record, view, at(world.now)), &[]).unwrap()
}

fn wanting(world: &SimWorld) -> Vec<FailedCheck> {
    explain(&world.monitor.snapshot(world.now), None).wanting
}

#[test]
fn a_healthy_group_has_no_problems() {
    assert_eq!(wanting(&world(3)), []);
}

/// Its keeper has last reported before the stream began.
#[test]
fn a_standby_that_is_ahead_of_its_last_report_was_not_set_back() {
    let mut world = world(3);
    let (primary, standby) = (primary(&world), standbys(&world)[0]);
    world.end_keeper(standby);
    world.messages.clear();
    let evidence = world.monitor.view_mut().nodes.get_mut(&standby).unwrap();
    evidence.report.as_mut().unwrap().streaming = false;
    world.write(primary);
    rest(&mut world);
    let text = format!("{:?}", explain(&world.monitor.snapshot(world.now), Some(standby)));
    assert!(!text.contains("set back"), "{text}");
}

/// The last report of the primary, before its keeper was detached, had no standby.
#[test]
fn a_standby_of_a_silent_primary_is_not_said_to_have_no_stream() {
    let mut world = world(3);
    let primary = primary(&world);
    world.end_keeper(primary);
    let evidence = world.monitor.view_mut().nodes.get_mut(&primary).unwrap();
    evidence.report.as_mut().unwrap().replicas.clear();
    let check = wanting(&world).into_iter().find(|check| check.rule == "streams").unwrap();
    assert!(check.text.contains("streams, but no report of the primary"), "{check:?}");
}

#[test]
fn the_first_problem_is_reported() {
    let mut world = world(3);
    let (first, second) = (standbys(&world)[0], standbys(&world)[1]);
    node(&mut world, first).preferences.candidate_priority = 0;
    node(&mut world, first).maintenance = true;
    node(&mut world, second).preferences.candidate_priority = 0;
    let found: Vec<_> = wanting(&world).into_iter().map(|w| (w.node, w.rule)).collect();
    let of = |id| Some(name(&world, id));
    let rules = [
        (None, "primary-can-be-replaced".to_owned()),
        (of(first), "not-in-maintenance".to_owned()),
        (of(second), "may-be-promoted".to_owned()),
    ];
    assert_eq!(found, rules);
}

#[test]
fn every_node_has_a_rank_and_a_reason() {
    let mut world = world(5);
    let [best, next, never, away] = standbys(&world)[..] else { panic!("four standbys") };
    node(&mut world, best).preferences.candidate_priority = 100;
    node(&mut world, never).preferences.candidate_priority = 0;
    let action =
        OperatorAction::Maintenance { node: name(&world, away), on: true, allow_failover: false };
    world.ask(&action);
    rest(&mut world);
    let succession = followed(&world);
    let rows: Vec<_> = succession
        .ranking
        .iter()
        .map(|row| (row.node.clone(), row.place, row.reason.clone()))
        .collect();
    let below = format!("its candidate priority, 50, is below {}'s, 100", name(&world, best));
    let expected = [
        (best, Some(1), "its candidate priority, 100, is the highest".to_owned()),
        (next, Some(2), below),
        (never, None, "n3 is promoted only on request: its candidate priority is 0".to_owned()),
        (away, None, "n4 is in maintenance; `pgtandem maintenance off n4` ends that".to_owned()),
    ];
    let expected = expected.map(|(id, place, reason)| (name(&world, id), place, reason));
    assert_eq!(rows, expected);
    assert_eq!(succession.prediction.primary, Some(name(&world, best)));
    assert_eq!(succession.prediction.bytes_at_risk, Some(0));
    let outage = succession.outage.unwrap();
    let node_timeout = world.monitor.record.settings.node_timeout_ms;
    assert!(outage.host_ms >= node_timeout && outage.processes_ms < node_timeout, "{outage:?}");
}

#[test]
fn equal_candidates_are_reported_as_equal() {
    let succession = followed(&world(3));
    let reasons: Vec<_> = succession.ranking.iter().map(|row| row.reason.as_str()).collect();
    assert!(reasons.iter().all(|reason| reason.contains("chance decides")), "{reasons:?}");
    assert_eq!(succession.prediction.alternatives.len(), 1);
    let other = &succession.prediction.alternatives[0];
    assert_ne!(other.primary, succession.prediction.primary);
    assert_eq!(other.outcome, PredictedOutcome::TakesWrites);
}

/// Two nodes with asynchronous commits: the last records are on the primary alone.
#[test]
fn wal_that_only_the_primary_has_is_at_risk() {
    let mut world = world(2);
    let (old, standby) = (primary(&world), standbys(&world)[0]);
    let quorum = OperatorAction::SetNode {
        node: name(&world, standby),
        key: "replication-quorum".to_owned(),
        value: "false".to_owned(),
    };
    world.ask(&quorum);
    walk::converge(&mut world).unwrap();
    let rules: Vec<_> = wanting(&world).into_iter().map(|wanting| wanting.rule).collect();
    assert_eq!(rules, ["commits-are-elsewhere", "may-be-waited-for"]);
    world.write(old);
    for id in world.ids() {
        drop(world.keeper_turn(id));
    }
    while !world.messages.is_empty() {
        world.deliver();
    }
    let prediction = followed(&world).prediction;
    assert_eq!(prediction.outcome, PredictedOutcome::StandsStill);
    assert_eq!(prediction.primary, None);
    assert!(prediction.bytes_at_risk > Some(0), "{prediction:?}");
    assert_eq!(followed(&world).outage, None);

    // A failover with accepted data loss gives up the same number of bytes.
    let machine = world.machines.get_mut(old).unwrap();
    machine.keeper = None;
    machine.stop_postgres(false);
    world.monitor.view_mut().nodes.get_mut(&old).unwrap().closed = true;
    world.pass(1);
    world.monitor_turn();
    let (record, view) = (&world.monitor.record, &world.monitor.view);
    let action = OperatorAction::Failover { allow_data_loss: true, fenced: true };
    let accepted = whatif::ask(&GroupSnapshot::new(record, view, at(world.now)), &action).unwrap();
    assert_eq!(accepted.primary, Some(name(&world, standby)), "{accepted:?}");
    assert_eq!(accepted.bytes_at_risk, prediction.bytes_at_risk);
}

fn damage(world: &mut SimWorld, id: NodeId) -> &mut DataDamage {
    let evidence = world.monitor.view_mut().nodes.get_mut(&id).unwrap();
    &mut evidence.report.as_mut().unwrap().damage
}

fn warnings(world: &SimWorld, id: NodeId) -> Vec<String> {
    let status = status(&world.monitor.snapshot(world.now));
    status.nodes.into_iter().find(|node| node.id == id).unwrap().warnings
}

/// No commit waits for a standby with missing files, and the explanation tells the operator what to do.
#[test]
fn missing_files_are_reported_and_end_the_membership() {
    let mut world = world(3);
    let (first, second) = (standbys(&world)[0], standbys(&world)[1]);
    let missing = "tablespace /disk is missing: No such file or directory";
    damage(&mut world, first).missing = vec![missing.to_owned()];
    let (record, view) = (&world.monitor.record, &world.monitor.view);
    let spec = GroupSnapshot::new(record, view, at(world.now)).desired_spec().unwrap();
    assert_eq!(spec.standbys, BTreeSet::from([second]));
    let found = wanting(&world);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0].rule, "has-all-files");
    let name = name(&world, first);
    let text = format!("`pgtandem reinit {name}`");
    assert!(found[0].text.contains(missing) && found[0].text.contains(&text), "{found:?}");
    let shown = warnings(&world, first);
    assert!(shown.len() == 1 && shown[0].contains(&text), "{shown:?}");
    let ranking = followed(&world).ranking;
    let row = ranking.iter().find(|row| row.node == name).unwrap();
    assert_eq!(
        (row.place, row.reason.as_str()),
        (None, format!("{name} lacks files: {missing}").as_str())
    );
}

/// The primary serves only part of the data meanwhile, so a node with all files takes over if there is one.
#[test]
fn a_primary_without_a_tablespace_is_replaced_by_a_complete_node() {
    for has_complete_standby in [true, false] {
        let mut world = world(3);
        let (old, standbys) = (primary(&world), standbys(&world));
        let incomplete = if has_complete_standby { &standbys[..1] } else { &standbys[..] };
        for id in incomplete.iter().chain([&old]) {
            damage(&mut world, *id).missing = vec!["tablespace /disk is missing".to_owned()];
        }
        world.monitor_turn();
        let is_serving = world.monitor.record.phase == GroupPhase::Serving;
        assert_eq!(is_serving, !has_complete_standby, "{:?}", world.monitor.record.phase);
    }
}

#[test]
fn checksum_failures_are_reported_by_database() {
    let mut world = world(3);
    let (old, standby) = (primary(&world), standbys(&world)[0]);
    for id in [old, standby] {
        damage(&mut world, id).checksum_failures = [("app".to_owned(), 2)].into();
    }
    for (id, command) in [(old, "switchover"), (standby, "reinit")] {
        let shown = warnings(&world, id);
        let text = shown.first().unwrap();
        assert!(
            text.contains("app: 2") && text.contains(&format!("`pgtandem {command}")),
            "{shown:?}"
        );
    }
    let rules: Vec<_> = wanting(&world).into_iter().map(|wanting| wanting.rule).collect();
    assert_eq!(rules, ["data-is-sound", "data-is-sound"]);
    let last = followed(&world).ranking.pop().unwrap();
    assert_eq!((last.node, last.place), (name(&world, standby), Some(2)));
}

/// Nodes that had already failed stay down, and are counted together with those that fail now.
#[test]
fn failed_nodes_stay_down() {
    let mut world = world(3);
    let (first, second) = (standbys(&world)[0], standbys(&world)[1]);
    world.crash_host(first);
    rest(&mut world);
    let (record, view) = (&world.monitor.record, &world.monitor.view);
    let gone = BTreeSet::from([second]);
    let prediction = whatif::if_dies(&GroupSnapshot::new(record, view, at(world.now)), &gone);
    assert_eq!(prediction.outcome, PredictedOutcome::Waits, "{prediction:?}");
    assert_eq!(prediction.primary, Some(name(&world, primary(&world))));
}
