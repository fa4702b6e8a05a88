//! Rule 30: asynchronous commits with automatic failover.

use crate::takeovers::{formed, serves, turns_until};
use fsm::group::view::ProbeResult;
use shared::api::OperatorAction;
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::report::PostgresView;
use shared::settings::GroupSettings;
use shared::size::ByteSize;
use shared::spec::SyncSpec;
use sim::ledger::BrokenPromise;
use sim::machine::FrozenProcess;
use sim::world::MONITOR;
use sim::{Mutation, SimWorld, walk};

pub(crate) fn settings(limit: u64) -> GroupSettings {
    GroupSettings { max_data_loss: Some(ByteSize(limit)), ..GroupSettings::default() }
}

/// The primary has reported commits that no standby has.
fn ahead(limit: u64, mutation: Mutation) -> (SimWorld, NodeId, Vec<NodeId>) {
    let (mut world, primary, standbys) = formed(3, settings(limit), mutation);
    assert!(world.monitor.record.specs.iter().all(SyncSpec::is_asynchronous));
    for id in &standbys {
        world.set_cut(primary, *id, true);
    }
    (0..5).for_each(|_| world.write(primary));
    (0..80).for_each(|_| walk::turns(&mut world));
    (world, primary, standbys)
}

fn has_successor(world: &mut SimWorld, standbys: &[NodeId]) -> bool {
    let has = |world: &SimWorld| standbys.iter().any(|id| serves(world, *id));
    turns_until(world, has);
    has(world)
}

fn blocker(world: &SimWorld) -> String {
    fsm::explain::blockers(&world.monitor.snapshot(world.monitor_now())).remove(0).text
}

#[test]
fn a_loss_within_the_limit_is_recorded() {
    let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
    world.crash_host(primary);
    assert!(has_successor(&mut world, &standbys) && world.ledger.has_losses());
    world.mend();
    walk::converge(&mut world).unwrap();
}

/// No log of the second election proves anything either.
#[test]
fn a_candidate_that_stands_still_gives_way_within_the_limit() {
    let (mut world, primary, mut standbys) = ahead(1 << 30, Mutation::None);
    world.crash_host(primary);
    turns_until(&mut world, |world| world.monitor.record.primary != Some(primary));
    let first = world.monitor.record.primary.unwrap();
    let step = fsm::node::PlanStep::Promote { timeline: world.monitor.record.highest_timeline };
    world.machines.get_mut(first).unwrap().hangs_at = Some(step.name());
    standbys.retain(|id| *id != first);
    assert!(has_successor(&mut world, &standbys), "{}", world.trace().join("\n"));
    world.mend();
    walk::converge(&mut world).unwrap();
}

#[test]
fn no_prediction_promises_every_commit() {
    let (mut world, primary, _) = formed(3, settings(1 << 20), Mutation::None);
    (0..200).for_each(|_| walk::turns(&mut world));
    let prediction =
        fsm::whatif::if_dies(&world.monitor.snapshot(world.monitor_now()), &[primary].into());
    assert!(prediction.primary.is_some() && prediction.bytes_at_risk.is_none(), "{prediction:?}");
}

#[test]
fn a_greater_loss_waits_for_the_primary() {
    let (mut world, primary, standbys) = ahead(1, Mutation::None);
    world.crash_host(primary);
    assert!(!has_successor(&mut world, &standbys));
    assert!(blocker(&world).contains("and max-data-loss is 1;"), "{}", blocker(&world));
    world.mend();
    walk::converge(&mut world).unwrap();
    assert!(!world.ledger.has_losses());
}

#[test]
fn an_unknown_loss_is_not_within_any_limit() {
    let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
    world.crash_host(primary);
    world.crash_monitor(true);
    assert!(!has_successor(&mut world, &standbys));
    assert!(blocker(&world).contains("no recent position"), "{}", blocker(&world));
}

/// C64: A runs without its keeper for a while, and then fails.
#[test]
fn nor_is_that_of_a_primary_that_has_outlived_its_lease() {
    let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
    world.end_keeper(primary);
    (0..1000).for_each(|_| walk::turns(&mut world));
    world.crash_host(primary);
    assert!(!has_successor(&mut world, &standbys));
    assert!(blocker(&world).contains("no recent position"), "{}", blocker(&world));
}

/// C64: the leader is cut off together with A. Only a follower that has seen A run can know of it.
#[test]
fn a_new_leader_knows_that_the_primary_has_outlived_its_lease() {
    let is_replaced = |is_watched: bool| {
        let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
        world.add_followers();
        (0..80).for_each(|_| walk::turns(&mut world));
        world.end_keeper(primary);
        if !is_watched {
            world.monitor.followers[0].cut.insert(primary);
        }
        let end = world.now + 2 * world.monitor.record.settings.node_timeout_ms;
        while world.now < end {
            walk::turns(&mut world);
            world.followers_turn();
        }
        world.isolate_with_leader(0, primary);
        has_successor(&mut world, &standbys)
    };
    assert!(!is_replaced(true));
    assert!(is_replaced(false));
}

/// C65: A runs without its keeper, and the operator accepts the loss of what it has written.
#[test]
fn an_accepted_loss_waits_until_a_primary_without_a_keeper_is_stopped() {
    let after_failover = |fenced| {
        let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
        world.end_keeper(primary);
        (0..1000).for_each(|_| walk::turns(&mut world));
        world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced });
        let is_replaced = (0..10).any(|_| has_successor(&mut world, &standbys));
        assert_eq!(is_replaced, fenced, "{}", blocker(&world));
        assert!(serves(&world, primary));
        (world, primary, standbys)
    };
    // A false statement gives two primaries.
    after_failover(true);
    let (mut world, primary, standbys) = after_failover(false);
    assert!(blocker(&world).contains("runs without its keeper"), "{}", blocker(&world));
    // C73: a firewall looks like a stop.
    world.cuts_reject = true;
    world.set_cut(primary, MONITOR, true);
    assert!(!has_successor(&mut world, &standbys));
    world.crash_monitor(true);
    assert!(!has_successor(&mut world, &standbys));
    assert!(blocker(&world).contains("--fenced"), "{}", blocker(&world));
    world.crash_host(primary);
    world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: true });
    assert!(has_successor(&mut world, &standbys));
}

/// C62: A is cut off, and continues to acknowledge commits by itself.
#[test]
fn the_old_primary_has_stopped_before_another_one_writes() {
    let violation = |mutation| {
        let (mut world, primary, standbys) = ahead(1 << 30, mutation);
        world.set_cut(primary, MONITOR, true);
        assert!(has_successor(&mut world, &standbys));
        world.write(primary);
        walk::turns(&mut world);
        world.violation()
    };
    assert_eq!(violation(Mutation::None), None);
    assert!(matches!(violation(Mutation::NoLease), Some(BrokenPromise::TwoWriters { .. })));
}

/// C78: A commits alone, since B is down. It is cut off for a little longer than its lease. A stop would end its
/// sessions, and cost a crash recovery.
#[test]
fn a_short_cut_only_suspends_the_primary() {
    let (mut world, primary, standbys) = formed(2, GroupSettings::default(), Mutation::None);
    world.crash_host(standbys[0]);
    turns_until(&mut world, |world| {
        world.monitor.record.specs.iter().all(SyncSpec::is_asynchronous)
    });
    world.set_cut(primary, MONITOR, true);
    turns_until(&mut world, |world| !world.takes_writes(primary));
    let before = world.ledger.counts();
    world.write(primary);
    assert_eq!(world.ledger.counts(), before);

    world.set_cut(primary, MONITOR, false);
    turns_until(&mut world, |world| world.takes_writes(primary));
    world.write(primary);
    assert_eq!(world.ledger.counts(), (before.0 + 1, before.1));
    assert!(!world.machines.get(primary).unwrap().was_fenced);
}

/// C67: the keeper of A renews its lease, and does not observe what A writes.
#[test]
fn an_old_position_says_nothing_about_the_loss() {
    let (mut world, primary, standbys) = ahead(1000, Mutation::None);
    let end = world.machines.get(primary).unwrap().log.end();
    world.stale_positions.insert(primary, end);
    (0..20).for_each(|_| world.write(primary));
    (0..300).for_each(|_| walk::turns(&mut world));
    world.crash_host(primary);
    assert!(!has_successor(&mut world, &standbys));
    assert!(blocker(&world).contains("no recent position"), "{}", blocker(&world));
}

/// C67: the last report of A is stale, and yet has a later position than the one before.
#[test]
fn a_stale_position_still_shows_a_loss() {
    let (mut world, primary, standbys) = ahead(1 << 20, Mutation::None);
    let mut report = world.monitor.view.report(primary).unwrap().clone();
    report.seq += 100;
    report.is_stale = true;
    report.postgres.lsn = Some(Lsn(1 << 30));
    assert!(world.monitor.handle_report(primary, report, world.monitor_now()));
    world.crash_host(primary);
    assert!(!has_successor(&mut world, &standbys));
    assert!(blocker(&world).contains("the standbys lack"), "{}", blocker(&world));
}

/// Its WAL disk has failed, and its keeper starts it again and again.
#[test]
fn a_primary_that_only_starts_has_written_nothing_more() {
    assert!(is_replaced_after_report_without_position(false));
}

/// C67: a server that runs and does not answer may have written any amount.
#[test]
fn a_stale_report_without_a_position_prevents_the_failover() {
    assert!(!is_replaced_after_report_without_position(true));
}

fn is_replaced_after_report_without_position(is_stale: bool) -> bool {
    let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
    let mut report = world.monitor.view.report(primary).unwrap().clone();
    report.seq += 100;
    report.is_stale = is_stale;
    report.postgres = PostgresView { pid: Some(7), ..PostgresView::default() };
    world.crash_host(primary);
    (0..150).for_each(|_| walk::turns(&mut world));
    assert!(world.monitor.handle_report(primary, report, world.monitor_now()));
    has_successor(&mut world, &standbys)
}

/// An operator's acceptance does not shorten the lease either.
#[test]
fn with_loss_the_end_of_leases_is_waited_for() {
    let has_two_primaries = |mutation| {
        let (mut world, primary, standbys) = ahead(1, mutation);
        world.cuts_reject = true;
        world.set_cut(primary, MONITOR, true);
        turns_until(&mut world, |world| {
            world.monitor.snapshot(world.monitor_now()).is_dead(primary)
        });
        world.ask(&OperatorAction::Failover { allow_data_loss: true, fenced: false });
        assert!(has_successor(&mut world, &standbys));
        serves(&world, primary)
    };
    assert!(!has_two_primaries(Mutation::None));
    assert!(has_two_primaries(Mutation::NoLeaseWait));
}

/// C68: a firewall on the host of A refuses the connections of all other hosts.
#[test]
fn a_refused_connection_does_not_end_the_lease() {
    let violation = |mutation| {
        let (mut world, primary, standbys) = ahead(1 << 30, mutation);
        world.cuts_reject = true;
        world.set_cut(primary, MONITOR, true);
        assert!(has_successor(&mut world, &standbys));
        assert_eq!(serves(&world, primary), mutation == Mutation::NoLeaseWait);
        world.write(primary);
        walk::turns(&mut world);
        world.violation()
    };
    assert_eq!(violation(Mutation::None), None);
    assert!(matches!(violation(Mutation::NoLeaseWait), Some(BrokenPromise::TwoWriters { .. })));
}

/// C69: A is cut off and replaced. Its operator takes the monitors for lost.
#[test]
fn a_detached_primary_needs_force_and_stops_at_a_later_epoch() {
    let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
    world.set_cut(primary, MONITOR, true);
    assert!(has_successor(&mut world, &standbys));
    assert!(!world.detach(primary, false));
    assert!(world.detach(primary, true));
    assert!(has_successor(&mut world, &[primary]), "a false statement gives two primaries");
    world.set_cut(primary, standbys[0], false);
    turns_until(&mut world, |world| !serves(world, primary));
    assert!(!has_successor(&mut world, &[primary]));
}

/// C71: a new keeper of A joins late in the lease, and is cut off before its first report.
#[test]
fn a_claimed_lease_is_not_overtaken() {
    let has_two_primaries = |is_join_ignored| {
        let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
        world.end_keeper(primary);
        let end = world.now + world.monitor.record.settings.timers().lease_ms;
        turns_until(&mut world, |world| world.now >= end);
        let written = world.monitor.view.written;
        world.restart(primary);
        if is_join_ignored {
            world.monitor.view_mut().written = written;
        }
        world.cuts_reject = true;
        world.set_cut(primary, MONITOR, true);
        has_successor(&mut world, &standbys) && serves(&world, primary)
    };
    assert!(has_two_primaries(true));
    assert!(!has_two_primaries(false));
}

/// C72: the disk of A has failed, so its keeper reports and stores no seal.
#[test]
fn a_primary_that_stores_no_seal_is_replaced() {
    let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
    world.freeze(primary, FrozenProcess::Postgres);
    let is_replaced = (0..5000).any(|_| {
        // No stop of PostgreSQL ends this fault.
        world.machines.get_mut(primary).unwrap().frozen = FrozenProcess::Postgres;
        walk::turns(&mut world);
        standbys.iter().any(|id| serves(&world, *id))
    });
    assert!(is_replaced, "{}", blocker(&world));
    assert!(!serves(&world, primary));
    assert_eq!(world.violation(), None);
}

#[test]
fn a_detached_primary_is_not_taken_for_lost() {
    let (mut world, primary, _) = ahead(1, Mutation::None);
    world.crash_host(primary);
    (0..1000).for_each(|_| walk::turns(&mut world));
    let answered = ProbeResult::Answered(fsm::Millis(world.monitor_now()));
    let evidence = world.monitor.view_mut().nodes.get_mut(&primary).unwrap();
    (evidence.keeper, evidence.postgres) = (answered, answered);
    let status = fsm::explain::status::status(&world.monitor.snapshot(world.monitor_now()));
    let text = status.summary.unwrap().text;
    assert!(text.contains("pgtandem-keeper attach") && !text.contains("data-loss"), "{text}");
}

/// C67: the keeper of A hangs when it stores its seal, and A commits for the rest of its lease.
#[test]
fn a_position_gets_old_in_an_election_too() {
    let (mut world, primary, standbys) = ahead(1 << 30, Mutation::None);
    world.freeze(primary, FrozenProcess::Postgres);
    turns_until(&mut world, |world| world.monitor.record.phase.election().is_some());
    let end = world.machines.get(primary).unwrap().log.end();
    world.stale_positions.insert(primary, end);
    (0..150).for_each(|_| walk::turns(&mut world));
    world.crash_host(primary);
    assert!(!has_successor(&mut world, &standbys));
    assert!(blocker(&world).contains("no recent position"), "{}", blocker(&world));
}
