//! Declarations: any valid one leads to any other in one request, and an older copy is noticed.

use crate::group::{ask, done, name, primary, run_for, set_formation, standbys};
use crate::pgsettings::world;
use fsm::requests::RequestReply;
use proptest::prelude::*;
use shared::api::{
    ApiError, ClusterDeclaration, ClusterDifference, DeclarationRequest, DeclaredNode,
    OperatorAction,
};
use sim::SimWorld;

/// Of each row, any one may be declared. `1.` and `2.` are the standbys, and `0.` is the primary.
const CHOICES: [[&str; 4]; 6] = [
    ["", "node-timeout=20s lease=15s", "node-timeout=1s", "lease=2500ms stall-timeout=9s"],
    ["", "max-data-loss=16MB", "number-sync-standbys=1", "number-sync-standbys=0"],
    [
        "",
        "1.candidate-priority=0 1.replication-quorum=false 1.replay-delay=1h",
        "1.replicate-from=2 0.zone=a",
        "2.replicate-from=1 2.warm-cache=false",
    ],
    ["", "work_mem=8MB", "work_mem=9216 1.work_mem=1MB", "2.work_mem=2MB"],
    ["", "rule=a", "rule=a rule=b", "rule=b rule=c rule=a"],
    ["", "forget-after=1d", "primary-zone=a", "backup-retention=3"],
];

fn file(world: &SimWorld, text: &str) -> ClusterDeclaration {
    let ids = [vec![primary(world)], standbys(world)].concat();
    let named = |number: &str| name(world, ids[number.parse::<usize>().unwrap()]);
    let mut all = ClusterDeclaration::default();
    for node in world.monitor.record.nodes.values() {
        all.nodes.insert(
            node.name.clone(),
            DeclaredNode { host: node.host.clone(), ..DeclaredNode::default() },
        );
    }
    for (key, value) in text.split_whitespace().map(|word| word.split_once('=').unwrap()) {
        let value =
            if key.ends_with("-from") { named(value).to_string() } else { value.to_owned() };
        match (key.split_once('.'), key) {
            (Some((node, key)), _) => {
                let node = all.nodes.get_mut(&named(node)).unwrap();
                match key.parse() {
                    Ok(key) => node.settings.extend([(key, value)]),
                    Err(_) => node.parameters.extend([(key.to_owned(), Some(value))]),
                }
            }
            (None, "rule") => all.access_rules.push(format!("local  all {value} peer")),
            (None, "monitor") => all.monitors.extend([value]),
            (None, "without") => all.nodes.retain(|name, _| *name != named(&value)),
            (None, "with") => all.nodes.extend([(value.parse().unwrap(), DeclaredNode::default())]),
            (None, "work_mem") => all.parameters.extend([(key.to_owned(), Some(value))]),
            (None, "balancer" | "certificate-names") => {
                all.defaults.extend([(key.parse().unwrap(), value)]);
            }
            (None, _) => all.settings.extend([(key.parse().unwrap(), value)]),
        }
    }
    all
}

/// Also checks that the dry run predicts the answer.
#[expect(clippy::panic_in_result_fn, reason = "the error is the answer under test")]
fn send(world: &mut SimWorld, text: &str, revert: bool) -> Result<ClusterDifference, ApiError> {
    let [dry, real] = [true, false].map(|dry_run| {
        let request =
            DeclarationRequest { declaration: file(world, text), former: None, revert, dry_run };
        let sent = serde_json::to_string(&OperatorAction::Declare { request: request.into() });
        ask(world, &serde_json::from_str(&sent.unwrap()).unwrap())
    });
    assert_eq!(dry.as_ref().err(), real.as_ref().err());
    let RequestReply::Already(predicted) = dry? else { panic!("a dry run has decided") };
    if let RequestReply::Decided(decision, result) = real? {
        assert_eq!(result.difference, predicted.difference);
        world.monitor.commit(*decision, world.now);
    }
    Ok(*predicted.difference.unwrap())
}

fn values(world: &SimWorld) -> String {
    let record = &world.monitor.record;
    let nodes = record.nodes.values().map(|node| {
        let mut preferences = node.preferences.clone();
        preferences.replay_delay_ms.get_or_insert(0);
        (preferences, node.cascade.replicate_from)
    });
    let postgres = &record.postgres;
    format!(
        "{:?}",
        (
            &record.settings,
            nodes.collect::<Vec<_>>(),
            &postgres.formation,
            &postgres.nodes,
            &postgres.hba
        )
    )
}

fn valid() -> impl Strategy<Value = String> {
    CHOICES.map(|row| prop::sample::select(row.to_vec())).prop_map(|words| words.join(" "))
}

proptest! {
    #[test]
    fn any_valid_one_leads_to_any_other(first in valid(), second in valid()) {
        let mut direct = world();
        send(&mut direct, &second, false).unwrap();
        let mut world = world();
        send(&mut world, &first, false).unwrap();
        run_for(&mut world, 10);
        let difference = send(&mut world, &second, false).unwrap();
        prop_assert_eq!(difference.is_new, first != second);
        prop_assert_eq!(values(&world), values(&direct));
        prop_assert_eq!(send(&mut world, &second, false).unwrap(), ClusterDifference::default());
    }
}

#[test]
fn an_invalid_final_state_is_refused() {
    for (text, reason) in [
        ("node-timeout=5s lease=5s", "bad_value"),
        ("1.replay-delay=1h", "bad_value"),
        ("forget-after=1d work_mem=much", "bad_value"),
        ("1.replicate-from=2 2.replicate-from=1", "cycle"),
        ("number-sync-standbys=2 1.replication-quorum=false", "too_few_standbys"),
        ("number-sync-standbys=2 without=1", "too_few_standbys"),
        ("without=2 without=1", "too_few_standbys"),
        ("without=2 1.replication-quorum=false", "too_few_standbys"),
        ("1.replicate-from=2 2.replication-quorum=false", "too_few_standbys"),
    ] {
        let mut world = world();
        send(&mut world, "", false).unwrap();
        assert_eq!(send(&mut world, text, false).unwrap_err().reason, reason, "{text}");
    }
}

#[test]
fn an_edited_older_copy_takes_nothing_back_unasked() {
    let mut world = world();
    assert!(
        send(&mut world, "max-data-loss=1MB without=2 work_mem=8MB", false)
            .unwrap()
            .former_nodes
            .is_empty()
    );
    for size in 8..12 {
        send(&mut world, &format!("work_mem={size}MB"), false).unwrap();
    }
    let older = "max-data-loss=1MB without=2 work_mem=99MB";
    let refusal = send(&mut world, older, false).unwrap_err().message;
    assert!(refusal.contains("of max-data-loss, the node "), "{refusal}");
    for revert in [true, false] {
        assert_eq!(send(&mut world, older, revert).unwrap().former_nodes.len(), 1);
    }
}

#[test]
fn an_order_or_half_a_change_is_not_taken_back_unasked() {
    for [first, second, older] in [
        ["rule=a rule=b", "rule=b rule=a", "rule=a rule=b"],
        ["", "work_mem=7MB number-sync-standbys=2", "work_mem=7MB"],
    ] {
        let mut world = world();
        send(&mut world, first, false).unwrap();
        send(&mut world, second, false).unwrap();
        assert_eq!(send(&mut world, older, false).unwrap_err().reason, "older_declaration");
    }
}

#[test]
fn values_from_commands_stay_unless_they_are_declared() {
    let mut world = world();
    send(&mut world, "balancer=db forget-after=1d", false).unwrap();
    for (key, value) in [("balancer", "db:6000"), ("forget-after", "2d"), ("node-timeout", "5s")] {
        set_formation(&mut world, key, value);
    }
    let changes = send(&mut world, "balancer=db forget-after=1d", false).unwrap().changes;
    assert_eq!(
        changes.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["set setting forget-after to 1d"]
    );
    assert_eq!(send(&mut world, "balancer=other", false).unwrap_err().reason, "name_in_use");
}

#[test]
fn a_virtual_ip_joins_the_names_from_a_command() {
    let mut world = world();
    set_formation(&mut world, "certificate-names", "db");
    for _ in 0..2 {
        send(&mut world, "certificate-names=10.0.0.100", false).unwrap();
        let names: std::collections::BTreeSet<_> =
            world.monitor.record.settings.shared_names().map(String::as_str).collect();
        assert_eq!(names, ["10.0.0.100", "db"].into());
    }
}

#[test]
fn a_former_virtual_ip_stays_in_the_certificates() {
    let mut world = world();
    send(&mut world, "certificate-names=10.0.0.100", true).unwrap();
    let changes = send(&mut world, "certificate-names=10.0.0.101", true).unwrap().changes;
    assert_eq!(changes[0].value.as_deref(), Some("10.0.0.100,10.0.0.101"));
    send(&mut world, "", true).unwrap();
    let names: Vec<_> = world.monitor.record.settings.shared_names().collect();
    assert_eq!(names, ["10.0.0.100", "10.0.0.101"]);
}

#[test]
fn commits_wait_for_no_standby_that_is_missing() {
    let mut world = world();
    assert_eq!(
        send(&mut world, "number-sync-standbys=3 with=new", false).unwrap().postponed.len(),
        1
    );
    assert_eq!(world.monitor.record.number_sync_standbys(), 1);
    world.crash_host(standbys(&world)[0]);
    run_for(&mut world, 20);
    let refusal = send(&mut world, "number-sync-standbys=2", false).unwrap_err();
    assert!(refusal.message.starts_with("all writes would wait"), "{refusal}");
}

#[test]
fn one_host_has_the_turn_until_it_returns_it_or_is_removed() {
    let turn = |host: &str, on| OperatorAction::MonitorTurn { host: host.to_owned(), on };
    let mut world = world();
    send(&mut world, "monitor=a monitor=b", false).unwrap();
    done(&mut world, &turn("a", true));
    assert!(matches!(ask(&world, &turn("b", false)), Ok(RequestReply::Already(_))));
    assert_eq!(ask(&world, &turn("b", true)).unwrap_err().reason, "busy");
    done(&mut world, &turn("a", false));
    done(&mut world, &turn("b", true));
    assert_eq!(send(&mut world, "monitor=a", false).unwrap().monitor_turn, None);
}
