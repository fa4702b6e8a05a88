//! C39, C40, C43 and C44: machines are set back together with the monitor's record, and
//! acknowledge commits. Then the others return.
//!
//! C39 (P1): C becomes the primary of epoch 2. A, B and the monitors are set back to epoch 1, and acknowledge #1 there.
//! C returns, the record is rebuilt with its epoch, and A and B are rewound. Prevented by rule 14: two histories.
//!
//! C40 (P1): A acknowledges #1 with C. A, B and the monitors are set back, and write other records. C returns with its
//! admission and confirms them by its position, or gets a new copy. Prevented by rule 19: a new admission, and a
//! contradicted log is kept.

use crate::takeovers::{formed, serves, turns_until};
use fsm::group::GroupRecord;
use fsm::node::view::{LogEvent, LogTrust};
use shared::api::OperatorAction;
use shared::ids::NodeId;
use shared::report::KeptData;
use sim::{Mutation, SimWorld, WalkPlan, walk};

/// The sides on which the primary changes.
#[derive(Clone, Copy, PartialEq)]
enum Promoted {
    None,
    Third,
    Both,
}

/// The world after the return, with the restored primary, its standby and the third node.
fn two_histories(promoted: Promoted) -> (SimWorld, [NodeId; 3]) {
    let (mut world, a, standbys) = formed(3, WalkPlan::new(3).settings, Mutation::None);
    let (b, c) = (standbys[0], standbys[1]);
    let record = GroupRecord::clone(&world.monitor.record);
    world.take_snapshot(a);
    world.take_snapshot(b);
    let promote = |id: NodeId| OperatorAction::Promote { node: record.nodes[&id].name.clone() };
    let (to_b, to_c) = (promote(b), promote(c));
    let primary = if promoted == Promoted::None { a } else { c };
    if primary == c {
        world.ask(&to_c);
    }
    turns_until(&mut world, |world| walk::settled(world) == Some(primary));
    (0..3).for_each(|_| commit(&mut world, primary));

    world.crash_host(c);
    set_back(&mut world, &[a, b], record);
    turns_until(&mut world, |world| serves(world, a) && world.monitor.record.is_sync_settled());
    commit(&mut world, a);
    turns_until(&mut world, |_| false);
    if promoted == Promoted::Both {
        world.ask(&to_b);
        turns_until(&mut world, |world| serves(world, b) && world.monitor.record.is_sync_settled());
        commit(&mut world, b);
    }

    world.restart(c);
    turns_until(&mut world, |_| false);
    (world, [a, b, c])
}

fn set_back(world: &mut SimWorld, nodes: &[NodeId], record: GroupRecord) {
    for id in nodes {
        world.set_back(*id, true);
    }
    world.messages.clear();
    world.lose_decisions(record);
    // The positions of the logs are stored beside the record.
    world.monitor.view_mut().reached.clear();
}

fn commit(world: &mut SimWorld, primary: NodeId) {
    world.write(primary);
    let record = *world.machines.get(primary).unwrap().log.records().last().unwrap();
    turns_until(world, |world| world.ledger.is_acknowledged(record));
    assert!(world.ledger.is_acknowledged(record), "{}", world.trace().join("\n"));
}

#[test]
fn the_operator_chooses_one_of_two_histories() {
    for keeps_later in [true, false] {
        let (mut world, [a, b, c]) = two_histories(Promoted::Third);
        let missing = fsm::recovery::rebuild(&world.monitor.snapshot(world.monitor_now()));
        assert_eq!(missing.unwrap_err()[0].code, "two_histories");
        assert!(world.monitor.record.quarantined && !serves(&world, c));

        let (given_up, kept) = if keeps_later { (b, vec![c]) } else { (c, vec![a, b]) };
        let node = world.monitor.record.nodes[&given_up].name.clone();
        let drop = OperatorAction::Drop { node, force: true, destroy: false, fenced: false };
        let predicted = fsm::whatif::ask(&world.monitor.snapshot(world.monitor_now()), &drop);
        assert_eq!(predicted.unwrap().bytes_at_risk, None);
        world.ask(&drop);
        turns_until(&mut world, |world| {
            !world.monitor.record.quarantined && serves(world, kept[0])
        });
        let record = &world.monitor.record;
        assert!(serves(&world, kept[0]), "{}", walk::describe(&world));
        assert_eq!(record.primary, Some(kept[0]));
        assert!(
            record.nodes.len() == kept.len() && kept.iter().all(|id| record.nodes.contains_key(id))
        );
        assert_eq!(record.highest_timeline.0, 3);
    }
}

#[test]
fn two_epochs_of_one_number_have_a_way_out() {
    let (mut world, [_, b, c]) = two_histories(Promoted::Both);
    let missing = fsm::recovery::rebuild(&world.monitor.snapshot(world.monitor_now())).unwrap_err();
    assert!(missing.iter().any(|it| it.text.contains("drop node NAME --force")), "{missing:?}");
    assert!(world.monitor.record.quarantined);

    let node = world.monitor.record.nodes[&c].name.clone();
    world.ask(&OperatorAction::Drop { node, force: true, destroy: false, fenced: false });
    turns_until(&mut world, |world| !world.monitor.record.quarantined && serves(world, b));
    assert!(!world.monitor.record.quarantined && serves(&world, b), "{}", walk::describe(&world));
}

/// With its old admission, the standby would confirm commits by positions at which it has other records.
#[test]
fn a_standby_that_was_away_is_compared_and_keeps_its_log() {
    let (world, [a, _, c]) = two_histories(Promoted::None);
    let (primary, standby) = (world.machines.get(a).unwrap(), world.machines.get(c).unwrap());
    assert!(serves(&world, a), "{}", walk::describe(&world));
    assert!(!primary.server.rows.contains_key(&c), "{}", world.trace().join("\n"));
    let last = *standby.log.records().last().unwrap();
    assert!(world.ledger.is_acknowledged(last) && !primary.log.records().contains(&last));
}

/// Its log is the longest, and would win by its position.
#[test]
fn a_contradicted_log_is_no_witness() {
    let (mut world, [a, b, c]) = two_histories(Promoted::None);
    let last = *world.machines.get(a).unwrap().log.records().last().unwrap();
    world.crash_host(a);
    turns_until(&mut world, |world| serves(world, b));
    assert!(serves(&world, b), "{}", walk::describe(&world));
    turns_until(&mut world, |_| false);
    let has_it = |id| world.machines.get(id).unwrap().log.records().contains(&last);
    assert!(has_it(b) && !has_it(c));
}

/// C43 (P1): A acknowledges #1. B, C and the monitors are set back, and elect B. A returns, and is rewound like any
/// former primary. Prevented by rule 19: keepers store the acknowledged position.
///
/// Without the acknowledged position, it looks like any former primary.
#[test]
fn a_primary_that_restored_standbys_have_replaced_is_not_rewound() {
    for remembers in [false, true] {
        let (mut world, a, standbys) = formed(3, WalkPlan::new(3).settings, Mutation::None);
        let record = GroupRecord::clone(&world.monitor.record);
        for id in &standbys {
            world.take_snapshot(*id);
        }
        commit(&mut world, a);
        let last = *world.machines.get(a).unwrap().log.records().last().unwrap();
        turns_until(&mut world, |_| false);

        world.crash_host(a);
        set_back(&mut world, &standbys, record);
        turns_until(&mut world, |world| standbys.iter().any(|id| serves(world, *id)));
        if !remembers {
            world.machines.get_mut(a).unwrap().persisted.as_mut().unwrap().log =
                LogTrust::default();
        }
        world.restart(a);
        turns_until(&mut world, |_| false);
        let is_kept = world.machines.get(a).unwrap().log.records().contains(&last);
        assert_eq!(is_kept, remembers, "{}", walk::describe(&world));

        world.ask(&OperatorAction::Reinit { node: world.monitor.record.nodes[&a].name.clone() });
        turns_until(&mut world, |world| walk::settled(world).is_some());
        assert!(walk::settled(&world).is_some(), "{}", walk::describe(&world));
    }
}

/// C44: the monitor has not seen the last commits, and hears the restored primary first.
#[test]
fn a_monitor_that_was_down_hears_the_standbys_before_a_primary_returns() {
    let (mut world, a, standbys) = formed(3, WalkPlan::new(3).settings, Mutation::None);
    world.take_snapshot(a);
    let (record, reached) =
        (GroupRecord::clone(&world.monitor.record), world.monitor.view.reached.clone());
    commit(&mut world, a);
    let last = *world.machines.get(a).unwrap().log.records().last().unwrap();
    for id in &standbys {
        world.crash_host(*id);
    }
    set_back(&mut world, &[a], record);
    world.monitor.view_mut().reached = reached;
    for _ in 0..8 {
        walk::turns(&mut world);
    }
    assert!(world.machines.get(a).unwrap().keeper.as_ref().unwrap().heard.is_some());
    for id in &standbys {
        world.restart(*id);
    }
    turns_until(&mut world, |world| walk::settled(world).is_some());
    assert!(walk::settled(&world).is_some(), "{}", walk::describe(&world));
    assert!(world.machines.values().all(|it| it.log.records().contains(&last)));
}

/// C54: another tool has promoted the node and acknowledged a commit there, before the keepers were started.
#[test]
fn newer_data_that_a_node_has_joined_with_are_kept() {
    for (event, is_kept) in [(LogEvent::RanUnwatched, false), (LogEvent::Joined, true)] {
        let (mut world, _, standbys) = formed(3, WalkPlan::new(3).settings, Mutation::None);
        let b = standbys[0];
        world.promote_by_hand(b);
        world.write(b);
        let log = world.machines.get(b).unwrap().log.clone();
        let last = *log.records().last().unwrap();
        world.record_event(b, event);
        turns_until(&mut world, |_| false);
        assert_eq!(world.machines.get(b).unwrap().log.holds(last), is_kept);
        assert_eq!(world.monitor.record.nodes[&b].kept, is_kept.then_some(KeptData::Newer));

        let (timeline, reason) = (log.timeline(), "it is newer".to_owned());
        world.ask(&OperatorAction::AcceptTimeline { timeline, reason, fenced: false });
        walk::converge(&mut world).unwrap();
        assert!(world.machines.values().all(|it| it.log.holds(last) == is_kept));
        assert_eq!(world.monitor.record.nodes[&b].kept, None);
    }
}

#[test]
fn a_node_that_joins_on_an_accepted_timeline_is_kept() {
    for has_more in [false, true] {
        let (mut world, _, standbys) = formed(3, WalkPlan::new(3).settings, Mutation::None);
        let (b, c) = (standbys[0], standbys[1]);
        world.crash_host(c);
        world.promote_by_hand(b);
        let mut log = world.machines.get(b).unwrap().log.clone();
        if has_more {
            log.push_own(c);
        }
        world.machines.get_mut(c).unwrap().log = log.clone();
        for id in [b, c] {
            world.record_event(id, LogEvent::Joined);
        }
        turns_until(&mut world, |_| false);
        let (timeline, reason) = (log.timeline(), "it is newer".to_owned());
        world.ask(&OperatorAction::AcceptTimeline { timeline, reason, fenced: false });
        turns_until(&mut world, |world| serves(world, b));
        world.restart(c);
        turns_until(&mut world, |_| false);
        assert_eq!(world.machines.get(c).unwrap().log, log);
    }
}

/// C54: the adopted primary is an old copy, and has written past the end of the other node. It may have removed that WAL.
#[test]
fn a_node_that_joins_with_other_records_is_kept() {
    for (is_removed, why) in [(false, KeptData::Newer), (true, KeptData::Unproven)] {
        let (mut world, a, standbys) = formed(3, WalkPlan::new(3).settings, Mutation::None);
        let b = standbys[0];
        world.crash_host(b);
        world.machines.get_mut(b).unwrap().log.push_own(b);
        let log = world.machines.get(b).unwrap().log.clone();
        commit(&mut world, a);
        if is_removed {
            let primary = world.machines.get_mut(a).unwrap();
            primary.wal_from = primary.log.records().len();
        }
        world.record_event(b, LogEvent::Joined);
        world.restart(b);
        turns_until(&mut world, |_| false);
        assert_eq!(world.machines.get(b).unwrap().log, log);
        assert_eq!(world.monitor.record.nodes[&b].kept, Some(why));

        let node = world.monitor.record.nodes[&b].name.clone();
        world.ask(&OperatorAction::Reinit { node });
        walk::converge(&mut world).unwrap();
        assert_eq!(world.monitor.record.nodes[&b].kept, None);
    }
}

/// C54: the former primary has served by itself after a failover, and joins as a new node.
#[test]
fn a_node_that_joins_with_records_after_a_failover_is_kept() {
    let (mut world, a, standbys) = formed(3, WalkPlan::new(3).settings, Mutation::None);
    world.crash_host(a);
    turns_until(&mut world, |world| standbys.iter().any(|id| serves(world, *id)));
    world.machines.get_mut(a).unwrap().log.push_own(a);
    let log = world.machines.get(a).unwrap().log.clone();
    world.record_event(a, LogEvent::Joined);
    world.restart(a);
    turns_until(&mut world, |_| false);
    assert_eq!(world.machines.get(a).unwrap().log, log);
    assert_eq!(world.monitor.record.nodes[&a].kept, Some(KeptData::Newer));
}

/// C55: the monitor has restarted, and the node does not report to it.
#[test]
fn the_only_copy_is_neither_forgotten_nor_overwritten_after_a_new_join() {
    let (mut world, [_, _, c]) = two_histories(Promoted::None);
    let before = world.machines.get(c).unwrap().clone();
    world.crash_host(c);
    world.monitor.start(world.now);
    let (key, value) = ("node-count".to_owned(), "2".to_owned());
    world.ask(&OperatorAction::SetFormation { key, value, force: false });
    turns_until(&mut world, |_| false);
    assert!(world.monitor.record.nodes.contains_key(&c));

    world.record_event(c, LogEvent::Rejoined(before.persisted.unwrap().log));
    world.restart(c);
    turns_until(&mut world, |_| false);
    assert_eq!(world.machines.get(c).unwrap().log, before.log);
}

#[test]
fn an_accepted_loss_keeps_the_commits_of_a_node_that_has_joined_again() {
    let (mut world, a, standbys) = formed(3, WalkPlan::new(3).settings, Mutation::None);
    let (b, c) = (standbys[0], standbys[1]);
    world.crash_host(b);
    commit(&mut world, a);
    let last = *world.machines.get(a).unwrap().log.records().last().unwrap();
    world.crash_host(a);
    world.record_event(c, LogEvent::Joined);
    let record = world.monitor.record_mut();
    record.nodes.get_mut(&c).unwrap().joined = Some(record.revision.next());
    world.restart(b);
    turns_until(&mut world, |_| false);
    world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: true });
    turns_until(&mut world, |_| false);
    assert!(standbys.iter().all(|id| world.machines.get(*id).unwrap().log.holds(last)));
}
