//! Rule 33: the monitor is needed for a change, and not to continue.

use crate::counterexamples::shows;
use crate::takeovers::{formed, serves, turns_until};
use fsm::node::word::{KeeperAttachment, MemberWords, StoredAssignment};
use shared::api::OperatorAction;
use shared::ids::{NodeId, NodeName};
use shared::settings::GroupSettings;
use sim::world::MONITOR;
use sim::{Mutation, SimWorld, walk};

/// Whether a commit is acknowledged once all timers have passed.
fn commits(world: &mut SimWorld, id: NodeId) -> bool {
    turns_until(world, |_| false);
    let (before, _) = world.ledger.counts();
    world.write(id);
    (0..20).for_each(|_| walk::turns(world));
    world.ledger.counts().0 > before
}

#[test]
fn a_stopped_primary_starts_when_its_standby_is_back() {
    let (mut world, a, standbys) = formed(2, GroupSettings::default(), Mutation::None);
    world.crash_monitor(false);
    for _ in 0..2 {
        world.set_cut(a, standbys[0], true);
        assert!(!commits(&mut world, a) && !serves(&world, a));
        world.set_cut(a, standbys[0], false);
        assert!(commits(&mut world, a));
    }
    assert_eq!(world.violation(), None);
}

#[test]
fn after_a_power_cut_reads_need_one_standby_and_writes_all_nodes() {
    for nodes in [3, 5] {
        let (mut world, a, standbys) = formed(nodes, GroupSettings::default(), Mutation::None);
        world.crash_monitor(false);
        world.ids().into_iter().for_each(|id| world.crash_host(id));
        world.restart(a);
        world.restart(standbys[0]);
        assert!(!commits(&mut world, a));
        assert!(world.machines.get(standbys[0]).unwrap().view.server.is_some());
        standbys[1..].iter().for_each(|id| world.restart(*id));
        assert!(commits(&mut world, a));
        assert_eq!(world.violation(), None);
    }
}

fn asynchronous() -> (SimWorld, NodeId, Vec<NodeId>) {
    formed(3, crate::asynchronous::settings(1 << 30), Mutation::None)
}

fn wait(world: &mut SimWorld, ms: u64) {
    let end = world.now + ms;
    while world.now < end {
        walk::turns(world);
    }
}

#[test]
fn an_asynchronous_primary_commits_by_the_promises_of_all_members() {
    let (mut world, a, standbys) = asynchronous();
    world.crash_monitor(false);
    assert!(commits(&mut world, a));
    world.crash_host(standbys[0]);
    assert!(!commits(&mut world, a) && !serves(&world, a));
    world.restart(standbys[0]);
    assert!(commits(&mut world, a));
    world.ids().into_iter().for_each(|id| world.crash_host(id));
    world.ids().into_iter().for_each(|id| world.restart(id));
    assert!(commits(&mut world, a));
    assert_eq!(world.violation(), None);
}

/// C76: A loses the monitor, and later its standbys. The operator wrongly states that it is fenced.
#[test]
fn no_node_is_promoted_within_its_promise() {
    for restarts_keepers in [false, true] {
        let script = |mutation| {
            let (mut world, a, standbys) = formed(2, GroupSettings::default(), mutation);
            world.crash_host(standbys[0]);
            assert!(commits(&mut world, a));
            world.set_cut(a, MONITOR, true);
            world.restart(standbys[0]);
            assert!(commits(&mut world, a));
            for id in &standbys {
                world.set_cut(a, *id, true);
                if restarts_keepers {
                    world.end_keeper(*id);
                    world.restart(*id);
                }
            }
            world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: true });
            turns_until(&mut world, |world| standbys.iter().any(|id| serves(world, *id)));
            assert!(standbys.iter().any(|id| serves(&world, *id)));
            world.write(a);
            wait(&mut world, 100);
            world.violation()
        };
        shows(script, Mutation::BreaksPromise);
    }
}

/// C77 (loss): All nodes lose the monitor, and A commits by promises for hours. B seems to lack nothing of the last
/// reported position. Prevented by rule 30: the age of the last promise.
///
/// Also after a restart of the keepers that have promised. Without promises, that restart prevents no failover.
#[test]
fn what_was_written_by_promises_is_within_no_limit() {
    for lacks_monitor in [true, false] {
        let (mut world, a, standbys) = asynchronous();
        wait(&mut world, 1000);
        world.ids().into_iter().for_each(|id| world.set_cut(id, MONITOR, lacks_monitor));
        assert!(commits(&mut world, a));
        world.ids().into_iter().for_each(|id| world.crash_host(id));
        wait(&mut world, 12_000);
        for id in &standbys {
            world.set_cut(*id, MONITOR, false);
            world.restart(*id);
        }
        wait(&mut world, 15_000);
        assert_eq!(standbys.iter().any(|id| serves(&world, *id)), !lacks_monitor);
    }
}

/// Its clients may have lost it too.
#[test]
fn promises_do_not_keep_a_primary_that_the_monitor_would_replace() {
    let (mut world, a, standbys) = asynchronous();
    wait(&mut world, 1000);
    world.set_cut(a, MONITOR, true);
    wait(&mut world, 9000);
    assert!(!serves(&world, a) && standbys.iter().any(|id| serves(&world, *id)));
}

#[test]
fn a_primary_without_a_successor_is_never_stopped_by_a_cut_from_the_monitor() {
    let actions: [fn(NodeName) -> OperatorAction; 3] = [
        |_| OperatorAction::Pause,
        |node| OperatorAction::SetNode {
            node,
            key: "candidate-priority".to_owned(),
            value: "0".to_owned(),
        },
        |node| OperatorAction::Maintenance { node, on: true, allow_failover: false },
    ];
    for action in actions {
        let (mut world, a, standbys) =
            formed(2, crate::asynchronous::settings(1 << 30), Mutation::None);
        let action = action(world.monitor.record.nodes[&standbys[0]].name.clone());
        world.ask(&action);
        wait(&mut world, 2000);
        world.set_cut(a, MONITOR, true);
        wait(&mut world, 9000);
        assert!(commits(&mut world, a) && !world.machines.get(a).unwrap().was_fenced, "{action:?}");
        assert_eq!(world.violation(), None);
    }
}

/// After promises, the monitor cannot bound the loss of a failover.
#[test]
fn some_node_commits_if_only_the_standbys_get_their_monitor_back() {
    for away_ms in [1000, 2000, 2800, 4000, 20_000] {
        let (mut world, _, standbys) = asynchronous();
        wait(&mut world, 1000);
        world.ids().into_iter().for_each(|id| world.set_cut(id, MONITOR, true));
        wait(&mut world, away_ms);
        for id in standbys {
            world.set_cut(id, MONITOR, false);
        }
        wait(&mut world, 9000);
        let serving = world.ids().into_iter().filter(|id| serves(&world, *id));
        assert_eq!(serving.count(), 1, "{away_ms} ms");
        assert_eq!(world.violation(), None);
    }
}

#[test]
fn a_primary_that_has_served_through_a_pause_stays_after_it() {
    for paused_ms in (4000..12_000).step_by(500) {
        let (mut world, a, standbys) = asynchronous();
        wait(&mut world, 1000);
        world.ask(&OperatorAction::Pause);
        wait(&mut world, 1000);
        world.set_cut(a, MONITOR, true);
        wait(&mut world, paused_ms);
        world.ask(&OperatorAction::Resume);
        wait(&mut world, 9000);
        assert!(commits(&mut world, a), "{paused_ms} ms");
        assert!(!standbys.iter().any(|id| serves(&world, *id)), "{paused_ms} ms");
        assert_eq!(world.violation(), None);
    }
}

#[test]
fn a_primary_that_has_served_by_promises_has_to_be_fenced() {
    let (mut world, a, standbys) = asynchronous();
    wait(&mut world, 1000);
    world.ids().into_iter().for_each(|id| world.set_cut(id, MONITOR, true));
    wait(&mut world, 10_000);
    for id in &standbys {
        world.set_cut(*id, MONITOR, false);
    }
    wait(&mut world, 9000);
    world.end_keeper(a);
    world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: false });
    wait(&mut world, 15_000);
    assert!(serves(&world, a) && !standbys.iter().any(|id| serves(&world, *id)));
}

#[test]
fn promises_need_a_fence_without_a_limit_of_loss_too() {
    let (mut world, a, standbys) = formed(2, GroupSettings::default(), Mutation::None);
    world.crash_host(standbys[0]);
    assert!(commits(&mut world, a));
    world.set_cut(a, MONITOR, true);
    world.restart(standbys[0]);
    assert!(commits(&mut world, a));
    world.end_keeper(a);
    for restarts_others in [false, true] {
        let mut world = world.clone();
        if restarts_others {
            wait(&mut world, 30_000);
            for is_cut in [true, false] {
                world.set_cut(standbys[0], MONITOR, is_cut);
                wait(&mut world, 4000);
            }
            world.end_keeper(standbys[0]);
            world.restart(standbys[0]);
            world.crash_monitor(true);
            wait(&mut world, 5000);
        }
        world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: false });
        wait(&mut world, 45_000);
        assert!(serves(&world, a) && !serves(&world, standbys[0]));
    }
}

#[test]
fn the_last_node_serves_reads_until_it_has_a_lease_again() {
    let (mut world, a, standbys) = formed(2, GroupSettings::default(), Mutation::None);
    world.crash_host(standbys[0]);
    assert!(commits(&mut world, a));
    world.set_cut(a, MONITOR, true);
    assert!(!commits(&mut world, a));
    assert!(world.machines.get(a).unwrap().view.server.as_ref().is_some_and(|it| it.in_recovery));
    assert_eq!(world.machines.get(a).unwrap().view.file.spec, None, "a promotion by hand commits");
    world.set_cut(a, MONITOR, false);
    assert!(commits(&mut world, a));
    assert_eq!(world.violation(), None);
}

/// C74: A was cut off and replaced, and runs without its keeper. C returns from a snapshot on the side of A.
#[test]
fn a_standby_from_a_snapshot_does_not_revive_a_replaced_primary() {
    let script = |mutation| {
        let (mut world, a, standbys) = formed(3, GroupSettings::default(), mutation);
        for id in &standbys {
            world.take_snapshot(*id);
            world.set_cut(a, *id, true);
        }
        world.end_keeper(a);
        world.set_cut(a, MONITOR, true);
        turns_until(&mut world, |_| false);
        let b = world.monitor.record.primary.unwrap();
        let c = standbys.into_iter().find(|id| *id != b).unwrap();
        assert!(b != a && commits(&mut world, b));
        world.set_cut(c, MONITOR, true);
        world.set_cut(c, b, true);
        world.set_back(c, true);
        world.set_cut(c, a, false);
        commits(&mut world, a);
        world.violation()
    };
    shows(script, Mutation::FollowsUnconfirmed);
}

/// C75: the operator of B may have seen that A has stopped, and said `--fenced`.
#[test]
fn a_stopped_primary_needs_the_word_of_each_member() {
    let (mut world, a, standbys) = formed(3, GroupSettings::default(), Mutation::None);
    world.crash_monitor(false);
    assert!(commits(&mut world, a));
    for id in &standbys {
        world.set_cut(a, *id, true);
    }
    for id in standbys {
        assert!(!commits(&mut world, a) && !serves(&world, a));
        world.set_cut(a, id, false);
    }
    assert!(commits(&mut world, a));
}

#[test]
fn no_detach_confirms_an_assignment_that_is_known_to_be_old() {
    let (world, _, standbys) = formed(2, GroupSettings::default(), Mutation::None);
    let own = world.machines.get(standbys[0]).unwrap().persisted.as_ref().unwrap();
    let mut words = MemberWords::default();
    assert_eq!(
        words.stored_assignment(own, KeeperAttachment::Detached),
        StoredAssignment::Confirmed
    );
    words.record_epoch(own, own.assignment.epoch.next());
    assert_eq!(
        words.stored_assignment(own, KeeperAttachment::Detached),
        StoredAssignment::Outdated
    );
}

#[test]
fn a_former_primary_does_not_keep_its_successor_down() {
    let (mut world, a, _) = formed(3, GroupSettings::default(), Mutation::None);
    world.crash_host(a);
    wait(&mut world, 10_000);
    let b = world.monitor.record.primary.unwrap();
    world.crash_monitor(false);
    world.ids().into_iter().for_each(|id| world.crash_host(id));
    world.ids().into_iter().for_each(|id| world.restart(id));
    assert!(commits(&mut world, b) && !serves(&world, a));
    assert_eq!(world.violation(), None);
}
