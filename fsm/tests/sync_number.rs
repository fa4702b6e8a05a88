//! Only an operator lowers `number-sync-standbys`.

use crate::group::{ask, done, healthy, name, primary, run_for, set_formation, set_node, standbys};
use fsm::pgsettings::durability::protects_subscriptions;
use shared::api::{GroupSummary, OperatorAction, SummaryLevel};
use shared::ids::NodeId;
use sim::SimWorld;

fn drop_of(world: &SimWorld, id: NodeId, force: bool) -> OperatorAction {
    OperatorAction::Drop { node: name(world, id), force, destroy: false, fenced: false }
}

fn summary(world: &SimWorld) -> GroupSummary {
    fsm::advice::status(&world.monitor.snapshot(world.now)).summary.unwrap()
}

fn three() -> SimWorld {
    let mut world = healthy(3);
    run_for(&mut world, 1);
    assert_eq!(world.monitor.record.number_sync_standbys(), 1);
    world
}

/// Three nodes, of which one was dropped.
fn pair(force: bool) -> SimWorld {
    let mut world = three();
    let third = standbys(&world)[1];
    if force {
        world.crash_host(third);
        run_for(&mut world, 5);
    }
    let action = drop_of(&world, third, force);
    done(&mut world, &action);
    run_for(&mut world, 5);
    assert_eq!(world.monitor.record.nodes.len(), 2);
    world
}

/// Writes wait for the only standby, and `status` names the way out.
#[track_caller]
fn assert_waits(mut world: SimWorld) {
    world.crash_host(standbys(&world)[0]);
    run_for(&mut world, 10);
    assert_eq!(world.monitor.record.newest_spec().unwrap().required, 1);
    let text = summary(&world).text;
    assert!(text.ends_with("`pgtandem set formation number-sync-standbys 0`"), "{text}");
    set_formation(&mut world, "number-sync-standbys", "0");
    run_for(&mut world, 5);
    assert!(world.monitor.snapshot(world.now).is_writable());
}

#[test]
fn a_drop_keeps_the_default() {
    assert_waits(pair(false));
    assert_waits(pair(true));
}

#[test]
fn a_node_that_leaves_the_quorum_keeps_the_default() {
    let mut world = three();
    let third = standbys(&world)[1];
    set_node(&mut world, third, "replication-quorum", "false");
    run_for(&mut world, 5);
    assert_waits(world);
}

#[test]
fn a_forgotten_node_keeps_the_default() {
    for (key, value) in [("node-count", "2"), ("forget-after", "5s")] {
        let mut world = three();
        set_formation(&mut world, key, value);
        world.crash_host(standbys(&world)[1]);
        run_for(&mut world, 12);
        assert_eq!(world.monitor.record.nodes.len(), 2, "{key}");
        assert_waits(world);
    }
}

#[test]
fn no_command_takes_away_a_node_that_the_number_needs() {
    let mut two_of_three = three();
    set_formation(&mut two_of_three, "number-sync-standbys", "2");
    run_for(&mut two_of_three, 2);
    let mut set_for_two = healthy(2);
    set_formation(&mut set_for_two, "number-sync-standbys", "1");
    for (mut world, lower) in [(pair(false), "0"), (set_for_two, "0"), (two_of_three, "1")] {
        let actions = [primary(&world), standbys(&world)[0]].map(|id| {
            let (node, key) = (name(&world, id), "replication-quorum".to_owned());
            [
                drop_of(&world, id, false),
                drop_of(&world, id, true),
                OperatorAction::Maintenance { node: node.clone(), on: true, allow_failover: true },
                OperatorAction::SetNode { node, key, value: "false".to_owned() },
            ]
        });
        let advice = format!("`pgtandem set formation number-sync-standbys {lower}`");
        for action in actions.as_flattened() {
            let refusal = ask(&world, action).unwrap_err();
            assert_eq!(refusal.reason, "too_few_standbys", "{action:?}");
            assert!(refusal.message.ends_with(&advice), "{}", refusal.message);
        }
        set_formation(&mut world, "number-sync-standbys", lower);
        run_for(&mut world, 2);
        for action in actions.as_flattened() {
            assert!(ask(&world, action).is_ok(), "{action:?}");
        }
    }
}

#[test]
fn the_number_is_not_raised_for_a_primary_that_is_about_to_leave() {
    let mut world = healthy(2);
    let action = drop_of(&world, primary(&world), false);
    done(&mut world, &action);
    let (key, value) = ("number-sync-standbys".to_owned(), "1".to_owned());
    let raise = OperatorAction::SetFormation { key, value, force: true };
    assert_eq!(ask(&world, &raise).unwrap_err().reason, "too_few_standbys");
}

#[test]
fn status_names_the_choice_of_a_pair() {
    let mut world = pair(false);
    for (effect, other) in [("writes wait:", "0"), ("commits are on one disk:", "1")] {
        let GroupSummary { level, text } = summary(&world);
        assert_eq!(level, SummaryLevel::Good, "{text}");
        let command = format!("`pgtandem set formation number-sync-standbys {other}`");
        assert!(text.contains(effect) && text.ends_with(&command), "{text}");
        set_formation(&mut world, "number-sync-standbys", other);
        run_for(&mut world, 2);
    }
    assert!(!summary(&three()).text.contains("number-sync-standbys"));
}

/// So it is while a group is set up, and after a rebuild without the other members.
#[test]
fn status_warns_of_a_number_without_nodes() {
    let mut world = healthy(1);
    world.monitor.record_mut().demands_standby = true;
    let GroupSummary { level, text } = summary(&world);
    assert_eq!(level, SummaryLevel::Warn, "{text}");
    assert!(text.ends_with("`pgtandem set formation number-sync-standbys 0`"), "{text}");
}

#[test]
fn a_group_that_was_reduced_to_one_node_has_the_default_of_a_new_one() {
    let mut world = pair(false);
    set_formation(&mut world, "number-sync-standbys", "0");
    let action = drop_of(&world, standbys(&world)[0], false);
    done(&mut world, &action);
    run_for(&mut world, 5);
    set_formation(&mut world, "number-sync-standbys", "default");
    world.join(true).unwrap();
    assert_eq!(world.monitor.record.number_sync_standbys(), 0);
}

#[test]
fn subscriptions_wait_unless_the_node_is_alone_or_loss_is_accepted() {
    let protects = |world: &SimWorld, id| {
        let persisted = world.machines.get(id).unwrap().persisted.as_ref().unwrap();
        protects_subscriptions(&persisted.assignment)
    };
    let (alone, mut world) = (healthy(1), healthy(2));
    assert!(!protects(&alone, primary(&alone)));
    let standby = standbys(&world)[0];
    assert!(protects(&world, primary(&world)) && !protects(&world, standby));
    world.crash_host(standby);
    run_for(&mut world, 5);
    assert!(protects(&world, primary(&world)));
    set_formation(&mut world, "max-data-loss", "1MB");
    run_for(&mut world, 2);
    assert!(!protects(&world, primary(&world)));
}
