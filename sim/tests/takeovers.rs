//! What a monitor that has just started must not assume: the leases of the previous process, and numbers that its
//! store has lost (C24, C27, C28, C29), step by step. With the rule no promise is broken;
//! without it, two primaries acknowledge commits. The guards are active here, since these tests are about leases.

use fsm::group::GroupRecord;
use shared::api::OperatorAction;
use shared::ids::NodeId;
use shared::settings::GroupSettings;
use shared::spec::SyncSpec;
use sim::ledger::BrokenPromise;
use sim::world::{MONITOR, WorldMessage};
use sim::{Mutation, SimWorld, WalkPlan, walk};

/// More rounds of 10 ms than any lease here lasts.
const ROUNDS: usize = 1200;

/// A group that has formed, with its primary and its standbys.
pub(crate) fn formed(
    nodes: u64,
    settings: GroupSettings,
    mutation: Mutation,
) -> (SimWorld, NodeId, Vec<NodeId>) {
    let mut world = WalkPlan { settings, mutation, ..WalkPlan::new(nodes) }.world(1);
    walk::converge(&mut world).unwrap();
    let primary = walk::settled(&world).unwrap();
    let standbys = world.ids().into_iter().filter(|id| *id != primary).collect();
    (world, primary, standbys)
}

/// Two nodes with the standby down, so the primary commits asynchronously.
fn asynchronous(settings: &GroupSettings, mutation: Mutation) -> (SimWorld, NodeId, NodeId) {
    let settings = GroupSettings { number_sync_standbys: Some(0), ..settings.clone() };
    let (mut world, a, standbys) = formed(2, settings, mutation);
    let b = standbys[0];
    world.crash_host(b);
    turns_until(&mut world, |world| {
        let record = &world.monitor.record;
        record.newest_spec().is_some_and(SyncSpec::is_asynchronous) && record.is_sync_settled()
    });
    (world, a, b)
}

/// The operator accepts the loss of what only the old primary has, and does not state that it is fenced.
fn accept_loss(world: &mut SimWorld, new: NodeId) {
    turns_until(world, |world| world.monitor.view.report(new).is_some());
    world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: false });
    turns_until(world, |world| serves(world, new));
}

/// Every process gets turns until the condition holds, or a limit is reached.
pub(crate) fn turns_until(world: &mut SimWorld, so: impl Fn(&SimWorld) -> bool) {
    for _ in 0..ROUNDS {
        if so(world) {
            return;
        }
        walk::turns(world);
    }
}

fn record_of(world: &SimWorld) -> GroupRecord {
    GroupRecord::clone(&world.monitor.record)
}

pub(crate) fn serves(world: &SimWorld, id: NodeId) -> bool {
    world.machines.get(id).is_some_and(sim::machine::SimMachine::is_writable)
        && !world.is_suspended(id)
}

/// A client writes on a node, and its standbys receive the record.
fn write(world: &mut SimWorld, primary: NodeId) {
    world.write(primary);
    for _ in 0..4 {
        world.ids().into_iter().for_each(|id| world.postgres_turn(id));
    }
}

/// Checks that there is no violation with all rules, and two writers without this rule.
fn shows(script: impl Fn(Mutation) -> SimWorld, mutation: Mutation) {
    let whole = script(Mutation::None);
    assert_eq!(whole.violation(), None, "{}", whole.trace().join("\n"));
    let world = script(mutation);
    let (found, trace) = (world.violation(), world.trace().join("\n"));
    assert!(
        matches!(found, Some(BrokenPromise::TwoWriters { .. })),
        "{mutation}: {found:?}\n{trace}"
    );
}

/// C27: A is alone, with an unlimited lease, when it is cut off. A former member returns with its data.
#[test]
fn a_lease_without_end_outlives_the_monitor() {
    let script = |mutation| {
        let (mut world, a, former) = asynchronous(&WalkPlan::new(2).settings, mutation);
        let node = world.monitor.record.nodes[&former].name.clone();
        world.ask(&OperatorAction::Drop { node, force: true, destroy: false, fenced: false });
        turns_until(&mut world, |world| world.machines.get(a).unwrap().right_until().is_none());
        world.set_cut(a, MONITOR, true);
        let data = world.machines.get(former).unwrap().clone();
        let b = world.join(true).unwrap();
        let machine = world.machines.get_mut(b).unwrap();
        (machine.log, machine.view) = (data.log, data.view);
        // No promise of B may hide the lease.
        world.set_cut(a, b, true);
        world.crash_monitor(true);
        accept_loss(&mut world, b);
        assert_eq!(serves(&world, b), mutation != Mutation::None, "{}", world.trace().join("\n"));
        write(&mut world, a);
        world
    };
    shows(script, Mutation::ForgetsLeases);
}

/// C28: the lease is changed from 8 s to 2 s, and A is cut off before it receives that.
#[test]
fn a_lowered_lease_is_waited_for_as_it_was() {
    let script = |mutation| {
        let settings = GroupSettings {
            node_timeout_ms: 9000,
            lease_ms: Some(8000),
            report_interval_ms: Some(300),
            ..GroupSettings::default()
        };
        let (mut world, a, b) = asynchronous(&settings, mutation);
        // Neither a promise of B nor the start of its keeper may hide the lease.
        world.set_cut(a, b, true);
        world.restart(b);
        turns_until(&mut world, |_| false);
        world.set_cut(a, MONITOR, true);
        // A restarted monitor waits for the first report of A until `drain-timeout`, which must not hide the lease.
        for (key, value) in [("lease", "2s"), ("node-timeout", "3s"), ("drain-timeout", "3s")] {
            let (key, value) = (key.to_owned(), value.to_owned());
            world.ask(&OperatorAction::SetFormation { key, value, force: false });
        }
        assert_eq!(world.monitor.record.settings.lease_ms, Some(2000));
        world.crash_monitor(true);
        accept_loss(&mut world, b);
        assert!(serves(&world, b), "{}", world.trace().join("\n"));
        write(&mut world, a);
        world
    };
    shows(script, Mutation::ForgetsLeases);
}

/// C24: A was replaced with accepted data loss. A monitor with an old copy of the record, in which A is the primary,
/// answers it before that record is in quarantine, as earlier releases do.
#[test]
fn an_assignment_that_is_refused_brings_no_lease() {
    let script = |mutation| {
        let (mut world, a, b) = asynchronous(&WalkPlan::new(2).settings, mutation);
        let copy = record_of(&world);
        (0..2).for_each(|_| world.crash_monitor(true));
        turns_until(&mut world, |world| {
            let accepted = world.machines.get(a).unwrap().persisted.as_ref().unwrap();
            accepted.assignment.order == world.monitor.record.order()
        });
        world.crash_host(a);
        world.restart(b);
        accept_loss(&mut world, b);
        assert!(serves(&world, b), "{}", world.trace().join("\n"));
        world.lose_decisions(copy);
        world.restart(a);
        for _ in 0..40 {
            world.messages.clear();
            drop(world.keeper_turn(a));
            world.postgres_turn(a);
            let Some(WorldMessage::Report(_, report)) = world.messages.pop() else { continue };
            // The report is answered before the monitor processes it.
            let now = world.monitor_now();
            let answer = world.monitor.answer(a, report.nonce, now).unwrap();
            let (keeper, seq) = (report.keeper.clone(), report.seq);
            world.messages.push(WorldMessage::Answer {
                to: a,
                keeper,
                seq,
                answer: Box::new(answer),
            });
            world.deliver();
            world.pass(10);
        }
        write(&mut world, a);
        world
    };
    shows(script, Mutation::LeaseOfRefused);
}

/// C29: C was elected and promoted, and the store has lost that decision. B was sealed for the election and has
/// received nothing since, and A returns.
#[test]
fn numbers_of_a_lost_history_are_not_given_again() {
    let script = |mutation| {
        let settings = GroupSettings { number_sync_standbys: Some(1), ..WalkPlan::new(3).settings };
        let (mut world, a, standbys) = formed(3, settings, mutation);
        let (b, c) = (standbys[0], standbys[1]);
        let node = world.monitor.record.nodes[&c].name.clone();
        let (key, value) = ("candidate-priority".to_owned(), "90".to_owned());
        world.ask(&OperatorAction::SetNode { node, key, value });
        let copy = record_of(&world);
        world.crash_host(a);
        turns_until(&mut world, |world| world.monitor.record.epoch > copy.epoch);
        world.set_cut(b, MONITOR, true);
        // B has not accepted its last assignment yet.
        world.crash_keeper(b);
        turns_until(&mut world, |world| serves(world, c));
        assert!(serves(&world, c), "{}", world.trace().join("\n"));
        world.crash_host(c);
        world.lose_decisions(copy);
        (0..3).for_each(|_| world.crash_monitor(true));
        world.set_cut(b, MONITOR, false);
        world.restart(a);
        world.restart(b);
        (0..ROUNDS).for_each(|_| walk::turns(&mut world));
        write(&mut world, a);
        world
    };
    shows(script, Mutation::ReusesNumbers);
}

/// C22: A is cut off together with the leader of three monitors. The next leader waits for one lease, and promotes B.
#[test]
fn a_replaced_leader_grants_no_lease() {
    let script = |mutation| {
        let (mut world, a, b) = asynchronous(&WalkPlan::new(2).settings, mutation);
        world.add_followers();
        world.isolate_with_leader(0, a);
        world.restart(b);
        accept_loss(&mut world, b);
        assert!(serves(&world, b), "{}", world.trace().join("\n"));
        write(&mut world, a);
        world
    };
    shows(script, Mutation::AnswersUnproven);
}
