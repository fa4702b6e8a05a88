//! Rule 33: the monitor is needed for a change, and not to continue.

use crate::counterexamples::shows;
use crate::takeovers::{formed, serves, turns_until};
use fsm::node::word::{MemberWords, StoredAssignment};
use shared::ids::NodeId;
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

#[test]
fn no_word_replaces_the_lease_of_an_asynchronous_primary() {
    let (mut world, a, _) = formed(2, crate::asynchronous::settings(1 << 20), Mutation::None);
    world.crash_monitor(false);
    assert!(!commits(&mut world, a) && !serves(&world, a));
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
    assert_eq!(words.stored_assignment(own, true), StoredAssignment::Confirmed);
    words.record_epoch(own, own.assignment.epoch.next());
    assert_eq!(words.stored_assignment(own, true), StoredAssignment::Unconfirmed);
}
