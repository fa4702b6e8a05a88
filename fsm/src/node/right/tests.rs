//! The sources of a right, and its end.

use super::*;
use shared::goal::AssignmentVersion;
use shared::ids::{Epoch, Gen, Ticket};
use shared::report::Lease;
use shared::settings::GroupSettings;

fn timers() -> GroupTimers {
    GroupTimers { lease_ms: 2000, ..GroupSettings::default().timers() }
}

fn with(lease: &PrimaryLease, facts: RightFacts<'_>, now: u64) -> ServingRight {
    let timers = timers();
    right(lease, &RightFacts { timers: Some(&timers), ..facts }, Millis(now))
}

fn at(lease: &PrimaryLease, in_force: Option<&SyncSpec>, now: u64) -> ServingRight {
    with(lease, RightFacts { in_force, ..RightFacts::default() }, now)
}

fn fence_at(
    lease: &PrimaryLease,
    in_force: Option<&SyncSpec>,
    woke: Option<Millis>,
) -> Option<Millis> {
    let guard = GuardFacts { woke, ..GuardFacts::default() };
    with(lease, RightFacts { in_force, guard, ..RightFacts::default() }, 0).fence_at
}

fn suspend_until(
    lease: &PrimaryLease,
    in_force: Option<&SyncSpec>,
    is_replaced_after_lease: bool,
) -> Option<Millis> {
    with(lease, RightFacts { in_force, is_replaced_after_lease, ..RightFacts::default() }, 0)
        .suspend_until
}

fn spec(required: usize) -> SyncSpec {
    SyncSpec {
        generation: Gen(1),
        epoch: Epoch(1),
        primary: NodeId(1),
        required,
        standbys: [NodeId(2), NodeId(3)].into(),
    }
}

fn order(ticket: u64) -> AssignmentVersion {
    AssignmentVersion { ticket: Ticket(ticket), generation: Gen(1) }
}

/// The answer that makes a node the primary contains the lease, which arrives before the node has accepted the
/// role.
#[test]
fn a_new_primary_keeps_the_lease_that_came_with_its_role() {
    let mut lease = PrimaryLease::default();
    lease.grant(Some(Lease::For { ms: 2000 }), order(5), Millis(100));
    lease.end(order(4));
    assert_eq!(at(&lease, None, 0).until, Some(Millis(2100)));
    lease.end(order(5));
    assert_eq!(at(&lease, None, 0).until, Some(Millis(0)));
}

#[test]
fn counts_from_the_sending_of_the_report() {
    let mut lease = PrimaryLease::default();
    lease.grant(Some(Lease::For { ms: 2000 }), order(1), Millis(100));
    assert_eq!(at(&lease, None, 0).until, Some(Millis(2100)));
    lease.grant(None, order(1), Millis(1000));
    assert_eq!(at(&lease, None, 0).until, Some(Millis(2100)), "an answer without one is no reason");
}

#[test]
fn a_walsender_that_does_not_hear_its_standby_is_no_proof() {
    let mut lease = PrimaryLease::default();
    for now in 1..50 {
        lease.saw_reply(NodeId(2), 7, Millis(now));
    }
    assert_eq!(at(&lease, Some(&spec(1)), 0).until, Some(Millis(0)));
    lease.saw_reply(NodeId(2), 8, Millis(60));
    assert_eq!(at(&lease, Some(&spec(1)), 0).until, Some(Millis(2049)));
    // The standby's clock was set back.
    lease.saw_reply(NodeId(2), 5, Millis(90));
    assert_eq!(at(&lease, Some(&spec(1)), 0).until, Some(Millis(2060)));
}

#[test]
fn as_many_as_required_must_reply() {
    let mut lease = PrimaryLease::default();
    for node in [NodeId(2), NodeId(3)] {
        lease.saw_reply(node, 1, Millis(1));
    }
    for now in [100, 500] {
        lease.saw_reply(NodeId(2), 1, Millis(now));
    }
    lease.saw_reply(NodeId(2), 2, Millis(600));
    assert_eq!(at(&lease, Some(&spec(2)), 0).until, Some(Millis(0)));
    lease.saw_reply(NodeId(3), 1, Millis(100));
    lease.saw_reply(NodeId(3), 2, Millis(200));
    assert_eq!(at(&lease, Some(&spec(2)), 0).until, Some(Millis(2100)), "the older of the two");
}

/// The standby may have replied right after the last observation, and have been sealed since.
#[test]
fn replies_from_before_a_pause_prove_nothing() {
    let mut lease = PrimaryLease::default();
    lease.saw_reply(NodeId(2), 1, Millis(1000));
    lease.saw_reply(NodeId(2), 2, Millis(60_000));
    assert_eq!(at(&lease, Some(&spec(1)), 0).until, Some(Millis(3000)));
    lease.saw_reply(NodeId(2), 3, Millis(60_100));
    assert_eq!(at(&lease, Some(&spec(1)), 0).until, Some(Millis(62_000)));
}

#[test]
fn a_paused_keeper_waits_for_an_answer_before_it_stops_postgres() {
    let mut lease = PrimaryLease::default();
    lease.grant(Some(Lease::For { ms: 2000 }), order(1), Millis(1000));
    let woke = Some(Millis(60_000));
    assert_eq!(fence_at(&lease, Some(&spec(1)), None), Some(Millis(2900)));
    assert_eq!(fence_at(&lease, Some(&spec(1)), woke), Some(Millis(60_500)));
    // With asynchronous commits, these could be lost meanwhile.
    let asynchronous = SyncSpec { required: 0, standbys: [].into(), ..spec(1) };
    assert_eq!(fence_at(&lease, Some(&asynchronous), woke), Some(Millis(2900)));
    assert_eq!(fence_at(&lease, None, woke), Some(Millis(2900)));
    let guard = GuardFacts { woke, ..GuardFacts::default() };
    let alone = RightFacts { is_only_node: true, guard, ..RightFacts::default() };
    assert_eq!(with(&lease, alone, 0).fence_at, Some(Millis(60_500)));
    lease.grant(Some(Lease::Unlimited), order(1), Millis(1000));
    assert_eq!(fence_at(&lease, Some(&spec(1)), woke), None);
}

#[test]
fn a_primary_is_suspended_unless_a_failover_would_wait_for_that() {
    let timers = timers();
    let asynchronous = SyncSpec { required: 0, standbys: [].into(), ..spec(1) };
    let mut lease = PrimaryLease::default();
    lease.grant(Some(Lease::For { ms: 2000 }), order(1), Millis(1000));
    let end = Some(Millis(3000).plus(timers.node_timeout_ms));
    for (in_force, with_loss_limit) in
        [(Some(&spec(1)), end), (Some(&asynchronous), None), (None, None)]
    {
        assert_eq!(suspend_until(&lease, in_force, false), end);
        assert_eq!(suspend_until(&lease, in_force, true), with_loss_limit);
    }
    lease.record_overload(Millis(3000));
    assert_eq!(suspend_until(&lease, None, true), end);
    lease.saw_later_epoch(Millis(3100));
    assert_eq!(suspend_until(&lease, None, false), None);
}

#[test]
fn no_client_is_sent_to_a_primary_without_its_standbys() {
    let mut lease = PrimaryLease::default();
    let backed = |lease: &PrimaryLease, standbys: &[u64], now| {
        let streaming = standbys.iter().map(|id| NodeId(*id)).collect();
        at(lease, Some(&spec(1)), now).admits_clients(Some(&spec(1)), &streaming, false)
    };
    for stamp in 1..3 {
        lease.saw_reply(NodeId(2), stamp, Millis(1000));
    }
    assert_eq!(at(&lease, Some(&spec(1)), 0).until, Some(Millis(3000)));
    assert!(backed(&lease, &[2], 1001) && backed(&lease, &[3], 1001));
    assert!(!backed(&lease, &[], 1001) && !backed(&lease, &[4], 1001));
    lease.grant(Some(Lease::For { ms: 500 }), order(1), Millis(1000));
    assert!(backed(&lease, &[], 1499) && !backed(&lease, &[], 1500));
    lease.grant(Some(Lease::Unlimited), order(1), Millis(1000));
    assert!(backed(&lease, &[], 9000));
}

#[test]
fn the_turn_of_the_site_limits_everything_else() {
    let mut lease = PrimaryLease::default();
    lease.grant(Some(Lease::Unlimited), order(1), Millis(1000));
    lease.set_turn(TurnRight::Until { until: Millis(9000), lease_ms: 2000 });
    assert_eq!(at(&lease, None, 0).until, Some(Millis(9000)));
    assert_eq!(fence_at(&lease, Some(&spec(1)), Some(Millis(60_000))), Some(Millis(8900)));
    assert!(
        at(&lease, None, 8999).is_by(RightSource::Lease)
            && !at(&lease, None, 9000).is_by(RightSource::Lease)
    );
    lease.set_turn(TurnRight::Over);
    assert_eq!(fence_at(&lease, None, None), Some(Millis(0)));
    lease.set_turn(TurnRight::Unlimited);
    assert_eq!(fence_at(&lease, None, None), None);
}

#[test]
fn a_later_epoch_ends_each_kind_of_right() {
    let mut lease = PrimaryLease::default();
    lease.waive(true);
    lease.grant(Some(Lease::Unlimited), order(1), Millis(1000));
    lease.saw_later_epoch(Millis(1100));
    (1..3).for_each(|stamp| lease.saw_reply(NodeId(2), stamp, Millis(1200)));
    lease.grant(Some(Lease::Unlimited), order(1), Millis(1050));
    assert_eq!(fence_at(&lease, Some(&spec(1)), Some(Millis(1200))), Some(Millis(0)));
    // An operator has given up the other history.
    lease.grant(Some(Lease::For { ms: 2000 }), order(2), Millis(1300));
    assert!(at(&lease, None, 1400).is_by(RightSource::Lease));
}

#[test]
fn an_asynchronous_primary_has_no_proof_but_the_lease() {
    let mut lease = PrimaryLease::default();
    lease.saw_reply(NodeId(2), 1, Millis(1));
    lease.saw_reply(NodeId(2), 2, Millis(2));
    let spec = SyncSpec { required: 0, standbys: [].into(), ..spec(1) };
    assert_eq!(at(&lease, Some(&spec), 0).until, Some(Millis(0)));
}

#[test]
fn a_claimed_lease_admits_clients_only_after_a_proof_or_a_waiver() {
    let (mut lease, spec) = (PrimaryLease::default(), spec(1));
    let admits = |lease: &PrimaryLease| {
        at(lease, Some(&spec), 1100).admits_clients(Some(&spec), &[NodeId(2)].into(), true)
    };
    lease.grant(Some(Lease::For { ms: 2000 }), order(1), Millis(1000));
    assert!(!admits(&lease));
    let mut waived = lease.clone();
    waived.waive(true);
    (1..3).for_each(|stamp| lease.saw_reply(NodeId(2), stamp, Millis(1050)));
    assert!(admits(&lease) && admits(&waived));
}

/// The second table of rule 12, for a lease that ends at 3000.
#[test]
fn what_follows_the_end_depends_on_the_host() {
    let mut lease = PrimaryLease::default();
    lease.grant(Some(Lease::For { ms: 2000 }), order(1), Millis(1000));
    let usual = GuardFacts { suspended_at: Some(Millis(2900)), ..GuardFacts::default() };
    let long = Some(Millis(3000).plus(timers().node_timeout_ms));
    let brief = Some(Millis(4400));
    let briefly = GuardFacts { method: FenceMethod::SuspendBriefly, ..usual };
    for (guard, is_overridden, synchronous, alone) in [
        (usual, false, long, long),
        (usual, true, long, None),
        (GuardFacts { is_resumed_by_kernel: true, ..usual }, false, long, None),
        (briefly, false, brief, brief),
        (GuardFacts { suspended_at: None, ..briefly }, false, long, long),
        (GuardFacts { method: FenceMethod::Stop, ..usual }, false, None, None),
        (GuardFacts { is_unwanted: true, ..usual }, false, None, None),
    ] {
        let facts = RightFacts { is_overridden, guard, ..RightFacts::default() };
        let waiting = with(&lease, RightFacts { in_force: Some(&spec(1)), ..facts }, 2900);
        assert_eq!(waiting.suspend_until, synchronous, "{facts:?}");
        assert_eq!(waiting.may_end_cleanly, !is_overridden && !guard.is_unwanted, "{facts:?}");
        let committing = with(&lease, facts, 2900);
        assert_eq!(
            (committing.suspend_until, committing.may_end_cleanly),
            (alone, false),
            "{facts:?}"
        );
    }
}
