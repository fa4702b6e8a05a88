//! Every command that `status`, `check`, `explain` or a refusal names can be used in that state.

use crate::group::{ask, done, healthy, name, primary, run_for, set_formation, set_node, standbys};
use crate::pairs;
use crate::writes_go_on::{kill, pass};
use fsm::Millis;
use fsm::advice::{apply, explain, readiness, status};
use fsm::group::GroupPhase;
use fsm::group::GroupSnapshot;
use fsm::group::view::ProbeResult;
use fsm::node::view::{LogDifference, LogEvent};
use shared::api::{ApiError, HealthLevel, OperationOutcome, OperatorAction};
use shared::ids::{NodeId, NodeName, TimelineId};
use shared::state::NodeState;
use sim::disturb::{LASTING, OTHER_DATA, UPGRADES};
use sim::log::RecordId;
use sim::{SimWorld, WalkPlan, at, walk};
use std::collections::{BTreeMap, BTreeSet};

/// The walks are checked once in this many steps.
const EVERY: usize = 40;

/// The commands in a text, as operators copy them.
fn commands(text: &str) -> BTreeSet<String> {
    let quoted = text.split('`').skip(1).step_by(2);
    quoted.filter_map(|command| command.strip_prefix("pgtandem ")).map(str::to_owned).collect()
}

/// The request of a command; `None` if it makes none.
fn action(command: &str) -> Option<OperatorAction> {
    let words: Vec<_> = command.split(' ').collect();
    let node = |name: &str| name.parse::<NodeName>().unwrap();
    let fenced = words.contains(&"--fenced");
    Some(match *words.as_slice() {
        ["explain" | "timelines" | "status" | "events", ..] | ["drop", "node", "NAME", ..] => {
            return None;
        }
        ["drop", "node", name, "--force"] => {
            OperatorAction::Drop { node: node(name), force: true, destroy: false, fenced }
        }
        ["set", "formation", key, value] => OperatorAction::SetFormation {
            key: key.to_owned(),
            value: value.to_owned(),
            force: false,
        },
        ["failover"] => OperatorAction::Failover { allow_data_loss: false, fenced },
        ["upgrade", "finish"] => OperatorAction::FinishUpgrade,
        ["upgrade", "rollback", ..] => OperatorAction::RollBackUpgrade {
            allow_data_loss: words.contains(&"--allow-data-loss"),
        },
        ["promote", name] => OperatorAction::Promote { node: node(name) },
        ["switchover"] => OperatorAction::Switchover { to: None },
        ["restart", name] => OperatorAction::Restart { node: node(name) },
        ["reinit", name] => OperatorAction::Reinit { node: node(name) },
        ["cancel"] => OperatorAction::Cancel { id: None },
        ["resume"] => OperatorAction::Resume,
        ["set", "node", name, key, value] => OperatorAction::SetNode {
            node: node(name),
            key: key.to_owned(),
            value: value.to_owned(),
        },
        ["maintenance", "off", name] => {
            OperatorAction::Maintenance { node: node(name), on: false, allow_failover: false }
        }
        ["failover", "--allow-data-loss", ..] => {
            OperatorAction::Failover { allow_data_loss: true, fenced }
        }
        ["accept", "timeline", number, "--reason", ..] => {
            let timeline = TimelineId(number.parse().unwrap());
            OperatorAction::AcceptTimeline { timeline, reason: "a test".to_owned(), fenced }
        }
        _ => panic!("a command that this test does not know: {command}"),
    })
}

/// The requests that operators are likely to try first.
fn first_tries(world: &SimWorld) -> Vec<OperatorAction> {
    let plain = [
        OperatorAction::Switchover { to: None },
        OperatorAction::Failover { allow_data_loss: false, fenced: false },
        OperatorAction::Failover { allow_data_loss: true, fenced: false },
    ];
    let about = |node: &NodeName| {
        let node = || node.clone();
        [
            OperatorAction::Promote { node: node() },
            OperatorAction::Drop { node: node(), force: false, destroy: false, fenced: false },
            OperatorAction::Maintenance { node: node(), on: true, allow_failover: false },
            OperatorAction::Reinit { node: node() },
        ]
    };
    let nodes = world.monitor.record.nodes.values().flat_map(|node| about(&node.name));
    plain.into_iter().chain(nodes).collect()
}

/// Walks with all faults and requests, and with more of one kind each.
fn walks(every: usize, mut look: impl FnMut(&SimWorld, &GroupSnapshot<'_>)) {
    for (seed, mix) in
        (0..walk::in_this_tier(240)).zip([LASTING, OTHER_DATA, UPGRADES].into_iter().cycle())
    {
        let mut world = WalkPlan::new(3).world(seed);
        walk::converge(&mut world).unwrap();
        if seed % 2 == 0 {
            world.cascade();
            walk::converge(&mut world).unwrap();
        }
        (world.faulty, world.hooks) = (true, true);
        for step in 0..3000 {
            walk::act(&mut world, 60);
            if step % 150 == 0 {
                world.disturb(mix);
            }
            if step % every == 0 {
                look(&world, &world.monitor.snapshot(world.monitor_now()));
            }
        }
    }
}

fn texts(world: &SimWorld, group: &GroupSnapshot<'_>) -> Vec<String> {
    let (explained, status, check) = (explain(group, None), status(group), readiness(group, None));
    let mut texts = [explained.sentences, status.warnings, check.warnings].concat();
    texts.extend(explained.blocked_by.into_iter().map(|it| it.text));
    texts.extend(explained.wanting.into_iter().chain(check.failed).map(|it| it.text));
    texts.extend(status.summary.map(|it| it.text));
    texts.extend(status.nodes.into_iter().flat_map(|it| it.warnings));
    texts.extend(group.ids().flat_map(|id| explain(group, Some(id)).sentences));
    texts.extend(first_tries(world).iter().filter_map(|it| Some(apply(group, it).err()?.message)));
    texts
}

#[test]
fn named_commands_are_not_refused() {
    let (mut refused, mut tried) = (BTreeMap::new(), BTreeSet::new());
    walks(EVERY, |world, group| {
        for text in texts(world, group) {
            for command in commands(&text) {
                let Some(action) = action(&command) else { continue };
                let kind = command.replace(|it: char| it.is_ascii_digit(), "");
                if let Err(ApiError { reason, message, .. }) = apply(group, &action) {
                    let about =
                        format!("`{command}` is named by \"{text}\" and refused: {message}");
                    refused.entry((kind.clone(), reason)).or_insert(about);
                }
                tried.insert(kind);
            }
        }
    });
    assert!(refused.is_empty(), "{:#?}", refused.values());
    assert!(tried.len() >= 8, "{tried:?}");
}

/// A script waits for that state, and then switches over.
#[test]
fn a_healthy_secondary_is_not_refused_for_lack_of_a_stream() {
    let mut asked = 0;
    walks(5, |_, group| {
        let nodes = status(group).nodes.into_iter();
        for node in nodes
            .filter(|it| it.health == HealthLevel::Ok && it.reported_state == NodeState::Secondary)
        {
            asked += 1;
            if let Err(refusal) = apply(group, &OperatorAction::Promote { node: node.name }) {
                assert!(!refusal.message.contains("is not streaming"), "{refusal:?}");
            }
        }
    });
    assert!(asked > 100);
}

#[test]
fn a_standby_whose_keeper_receives_is_refused_for_its_replay() {
    let mut world = healthy(3);
    let (old, target) = (primary(&world), standbys(&world)[0]);
    let nodes = &mut world.monitor.view_mut().nodes;
    nodes.get_mut(&target).and_then(|it| it.report.as_mut()).unwrap().streaming = false;
    let rows = &mut nodes.get_mut(&old).and_then(|it| it.report.as_mut()).unwrap().replicas;
    rows.iter_mut().find(|row| row.node == target).unwrap().replayed = None;
    let group = GroupSnapshot::new(&world.monitor.record, &world.monitor.view, at(world.now));
    let promote = OperatorAction::Promote { node: name(&world, target) };
    let refusal = apply(&group, &promote).map(drop).unwrap_err();
    assert!(refusal.message.contains("still replays WAL"), "{refusal:?}");
}

/// The primary is dead. The other node has every commit, but is not promoted automatically.
#[test]
fn a_node_with_priority_0_is_promoted_at_an_operators_request() {
    let mut world = healthy(2);
    let (old, other) = (primary(&world), standbys(&world)[0]);
    let (key, value) = ("candidate-priority".to_owned(), "0".to_owned());
    let never = OperatorAction::SetNode { node: name(&world, other), key, value };
    done(&mut world, &never);
    kill(&mut world, old);
    pass(&mut world, 5000, &[old]);
    assert_eq!((&world.monitor.record.phase, primary(&world)), (&GroupPhase::Serving, old));
    let promote = OperatorAction::Promote { node: name(&world, other) };
    done(&mut world, &promote);
    pass(&mut world, 5000, &[old]);
    assert_eq!((&world.monitor.record.phase, primary(&world)), (&GroupPhase::Serving, other));
}

/// The only node with every commit is dead. An operation that waits for a primary ends, and does not block the
/// requests that help.
#[test]
fn no_operation_waits_for_a_primary_that_cannot_exist() {
    let mut world = healthy(3);
    pass(&mut world, 1000, &[]);
    let [first, second] = standbys(&world).try_into().unwrap();
    let old = primary(&world);
    let reinit = OperatorAction::Reinit { node: name(&world, second) };
    done(&mut world, &reinit);
    for id in [old, first] {
        kill(&mut world, id);
    }
    let away = [old, first];
    pass(&mut world, 5000, &away);
    let explained = |world: &SimWorld| {
        let explained = explain(&world.monitor.snapshot(world.now), None);
        explained.blocked_by.into_iter().map(|blocker| blocker.text).collect::<String>()
    };
    let force = OperatorAction::Drop {
        node: name(&world, old),
        force: true,
        destroy: false,
        fenced: false,
    };
    done(&mut world, &force);
    pass(&mut world, 1000, &away);
    assert_eq!(world.monitor.record.operation, None);
    let last = world.monitor.record.finished.last().unwrap();
    assert_eq!(last.outcome, OperationOutcome::Done, "{last:?}");
    assert!(!explained(&world).contains(&format!("node {old}")), "{}", explained(&world));
    let loss = OperatorAction::Failover { allow_data_loss: true, fenced: true };
    done(&mut world, &loss);
    pass(&mut world, 10_000, &away);
    assert_eq!((&world.monitor.record.phase, primary(&world)), (&GroupPhase::Serving, second));
}

/// The address of the primary's host has just changed: the primary reports, but no connection to it succeeds.
#[test]
fn a_primary_with_a_changed_address_is_reported() {
    let mut world = healthy(3);
    pass(&mut world, 1000, &[]);
    let (id, now) = (primary(&world), at(world.monitor_now()));
    let view = world.monitor.view_mut();
    for (node, evidence) in &mut view.nodes {
        if *node == id {
            evidence.postgres = ProbeResult::Silent(now.mono);
        } else {
            evidence.idle_since = Some(Millis(0));
        }
    }
    view.nodes.get_mut(&id).and_then(|it| it.report.as_mut()).unwrap().replicas.clear();
    for (host, way) in
        [("10.0.0.1", "`pgtandem set node"), ("db1.example.net", "the address of that name")]
    {
        let record = world.monitor.record.change();
        host.clone_into(&mut record.nodes.get_mut(&id).unwrap().host);
        let explained =
            explain(&GroupSnapshot::new(&world.monitor.record, &world.monitor.view, now), None);
        let text = &explained.blocked_by.first().unwrap().text;
        let named = commands(text);
        assert!(text.contains(way), "{text}");
        for command in named {
            ask(&world, &action(&command).unwrap()).unwrap_or_else(|refusal| panic!("{refusal:?}"));
        }
    }
}

#[test]
fn the_advice_leads_to_a_delayed_standby_that_is_the_last_node() {
    let mut world = healthy(3);
    let late = standbys(&world)[1];
    for (key, value) in
        [("candidate-priority", "0"), ("replication-quorum", "false"), ("replay-delay", "1h")]
    {
        set_node(&mut world, late, key, value);
    }
    run_for(&mut world, 1);
    for id in [primary(&world), standbys(&world)[0]] {
        world.crash_host(id);
    }
    run_for(&mut world, 8);
    done(&mut world, &OperatorAction::Failover { allow_data_loss: true, fenced: true });
    for _ in 0..2 {
        run_for(&mut world, 1);
        let summary = status(&world.monitor.snapshot(world.now)).summary.unwrap().text;
        done(&mut world, &action(commands(&summary).first().unwrap()).unwrap());
    }
    run_for(&mut world, 1);
    assert_eq!(primary(&world), late);
}

#[test]
fn no_loss_is_accepted_of_what_a_delayed_standby_has() {
    no_loss_is_accepted_after(delay);
}

fn delay(world: &mut SimWorld, id: NodeId) {
    set_formation(world, "number-sync-standbys", "0");
    for (key, value) in
        [("candidate-priority", "0"), ("replication-quorum", "false"), ("replay-delay", "1h")]
    {
        set_node(world, id, key, value);
    }
}

#[test]
fn no_loss_is_accepted_of_what_a_standby_in_maintenance_has() {
    no_loss_is_accepted_after(|world, id| {
        set_formation(world, "number-sync-standbys", "0");
        let node = name(world, id);
        done(world, &OperatorAction::Maintenance { node, on: true, allow_failover: false });
    });
}

/// Returns the log of the lost primary. Only the standby that is set aside has its last commit; the other one is down.
fn lose_primary_after(
    world: &mut SimWorld,
    set_aside: impl Fn(&mut SimWorld, NodeId),
) -> Vec<RecordId> {
    let (old, other, aside) = (primary(world), standbys(world)[0], standbys(world)[1]);
    set_aside(world, aside);
    run_for(world, 1);
    world.crash_host(other);
    run_for(world, 8);
    world.write(old);
    run_for(world, 1);
    let written = world.machines.get(old).unwrap().log.records().to_vec();
    world.crash_host(old);
    written
}

fn no_loss_is_accepted_after(set_aside: impl Fn(&mut SimWorld, NodeId)) {
    let mut world = healthy(3);
    let (old, other) = (primary(&world), standbys(&world)[0]);
    let written = lose_primary_after(&mut world, set_aside);
    world.restart(other);
    run_for(&mut world, 8);
    let failover = OperatorAction::Failover { allow_data_loss: true, fenced: true };
    let refusal = ask(&world, &failover).unwrap_err().message;
    world.ask(&action(commands(&refusal).first().unwrap()).unwrap());
    done(&mut world, &failover);
    run_for(&mut world, 2);
    assert_ne!(primary(&world), old);
    assert!(world.machines.get(primary(&world)).unwrap().log.records().starts_with(&written));
}

#[test]
fn an_accepted_loss_waits_for_a_delayed_standby_that_returns() {
    let mut world = healthy(3);
    let (other, late) = (standbys(&world)[0], standbys(&world)[1]);
    let written = lose_primary_after(&mut world, delay);
    world.crash_host(late);
    run_for(&mut world, 8);
    world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: true });
    world.restart(late);
    run_for(&mut world, 8);
    world.restart(other);
    run_for(&mut world, 8);
    let advice = format!("{:?}", explain(&world.monitor.snapshot(world.now), None));
    let command = commands(&advice).into_iter().find(|it| it.contains("replay-delay")).unwrap();
    world.ask(&action(&command).unwrap());
    run_for(&mut world, 8);
    assert_eq!(primary(&world), other);
    assert!(world.machines.get(other).unwrap().log.records().starts_with(&written));
}

#[test]
fn writes_that_wait_for_a_standby_name_one_in_maintenance() {
    let mut world = healthy(3);
    let (old, node) = (primary(&world), name(&world, standbys(&world)[1]));
    world.ask(&OperatorAction::Maintenance { node: node.clone(), on: true, allow_failover: false });
    let cancelled = format!("{:?}", ask(&world, &OperatorAction::Cancel { id: None }).unwrap());
    assert!(cancelled.contains("stays in maintenance"), "{cancelled}");
    run_for(&mut world, 1);
    world.crash_host(old);
    run_for(&mut world, 8);
    let summary = status(&world.monitor.snapshot(world.now)).summary.unwrap().text;
    assert!(summary.contains(&format!("`pgtandem maintenance off {node}`")), "{summary}");
}

#[test]
fn a_restore_ends_if_its_writes_wait_for_a_reinit() {
    let mut world = pairs::with_backups();
    let epoch = world.monitor.record.epoch;
    world.ask(&pairs::action(&world, "restore"));
    while world.monitor.record.epoch == epoch {
        walk::turns(&mut world);
    }
    for id in standbys(&world) {
        world.record_event(id, LogEvent::Differed(LogDifference::OtherRecords));
    }
    run_for(&mut world, 8);
    assert!(!world.monitor.snapshot(world.now).is_writable());
    for _ in standbys(&world) {
        let is_kept = |id: &NodeId| world.monitor.record.nodes[id].kept.is_some();
        let node = name(&world, standbys(&world).into_iter().find(is_kept).unwrap());
        done(&mut world, &OperatorAction::Reinit { node });
        run_for(&mut world, 8);
    }
    assert!(world.monitor.snapshot(world.now).is_writable());
}
