//! Verifies that the checks can fail: a rule is switched off in the simulation (never in `fsm`), and walks find the
//! failure that it prevents.

use sim::disturb::{
    CASCADES, DisturbanceMix, LOSSES, OTHER_DATA, REPLACEMENTS, SLOW_STORE, UPGRADES,
};
use sim::ledger::BrokenPromise;
use sim::{Mutation, WalkPlan};

/// More seeds than any of these tests needs.
const SEEDS: u64 = 20_000;

/// The seed with which to begin if the failure is rare. It only saves time: after a change of the simulator, put in the
/// seed that the test prints.
const FIRST_SEEDS: [(Mutation, u64); 5] = [
    (Mutation::OnePending, 235),
    (Mutation::ForgetSeal, 619),
    (Mutation::TrustsBackups, 624),
    (Mutation::EmptyIsAlive, 748),
    (Mutation::NumberedPositions, 279),
];

/// The expected failure.
#[derive(Clone, Copy, Debug)]
enum ExpectedHarm {
    /// A commit is lost, or two primaries acknowledge commits.
    Unsafe,
    /// An invalid decision.
    Decision,
    /// A group that does not converge.
    Stuck,
}

fn is(violation: &BrokenPromise, harm: ExpectedHarm) -> bool {
    match violation {
        BrokenPromise::Lost { .. } | BrokenPromise::TwoWriters { .. } => {
            matches!(harm, ExpectedHarm::Unsafe)
        }
        BrokenPromise::NoEpoch { .. } | BrokenPromise::Record(_) => {
            matches!(harm, ExpectedHarm::Decision)
        }
        BrokenPromise::Stuck(_) => matches!(harm, ExpectedHarm::Stuck),
    }
}

/// The kind of walk that finds this failure fastest.
fn walk(mutation: Mutation, nodes: u64, harm: ExpectedHarm) -> WalkPlan {
    let heals = matches!(harm, ExpectedHarm::Stuck);
    WalkPlan { mutation, heals, calm: 30, ..WalkPlan::new(nodes) }
}

fn narrow(mutation: Mutation, nodes: u64, mix: DisturbanceMix) -> WalkPlan {
    WalkPlan { mix, calm: 12, actions: 600, ..walk(mutation, nodes, ExpectedHarm::Unsafe) }
}

/// Runs walks until the failure occurs. Another walk with the same seed and all rules verifies that the rule prevents
/// it.
fn is_found(walk: &WalkPlan, harm: ExpectedHarm) {
    let mutation = walk.mutation;
    let first = FIRST_SEEDS.iter().find(|(it, _)| *it == mutation).map_or(0, |(_, seed)| *seed);
    let found = (first..first + SEEDS).find_map(|seed| {
        let failure = walk.run(seed).err()?;
        is(&failure.violation, harm).then_some(failure)
    });
    let failure = found.unwrap_or_else(|| panic!("nothing is wrong without {mutation}"));
    println!("{mutation}: seed {}: {:.100}", failure.seed, format!("{:?}", failure.violation));
    let whole = WalkPlan { mutation: Mutation::None, ..walk.clone() };
    if let Err(failure) = whole.run(failure.seed) {
        panic!("with everything in place: {failure}");
    }
}

#[test]
fn elections_without_cover_lose_commits() {
    is_found(&walk(Mutation::IgnoreCovers, 3, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

#[test]
fn inherited_specs_are_needed() {
    is_found(&walk(Mutation::DropInherited, 4, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

#[test]
fn pending_specs_are_needed() {
    is_found(&walk(Mutation::IgnorePending, 3, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

/// C2 (P1, P2): B and C are sealed, A writes #1, C is elected with R={B,C}. B crashes, restarts with its old
/// `primary_conninfo` and flushes #1. A acknowledges #1. Prevented by rule 3: seals are durable. Also that of an old
/// primary that is the only witness of a switchover: rule 13 would restart it, and an unsealed standby would give it
/// proof by streaming.
#[test]
fn seals_have_to_be_durable() {
    is_found(&walk(Mutation::ForgetSeal, 2, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

/// C1 (P1, P2): Election 1 seals A and B, both report (1,#0), and is abandoned. A is primary again and writes #1.
/// Election 2 counts the *old* seals R={A,B} and elects B. C flushes #1, A acknowledges it. Prevented by rules 2 and 5:
/// a seal counts only for its **ticket**.
#[test]
fn seals_belong_to_one_election() {
    is_found(&walk(Mutation::OldSeals, 2, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

#[test]
fn an_unsealed_node_is_no_witness() {
    is_found(&walk(Mutation::Unsealed, 3, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

/// The elected node lacks commits that another witness has.
#[test]
fn positions_are_compared() {
    is_found(&walk(Mutation::NoPositions, 3, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

#[test]
fn a_timeline_of_no_epoch_has_no_rank() {
    is_found(&walk(Mutation::NumberedPositions, 3, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

#[test]
fn what_is_promoted_is_what_was_elected() {
    is_found(&walk(Mutation::PromotesStrays, 2, ExpectedHarm::Decision), ExpectedHarm::Decision);
}

/// C30 (P1): B is a copy of A's machine and was written to before it joined. It streams, acknowledges #5, and is
/// elected with other rows in place of #2. Prevented by rule 19.
#[test]
fn a_log_is_known_by_its_contents() {
    is_found(&narrow(Mutation::TrustsForeignLogs, 3, OTHER_DATA), ExpectedHarm::Unsafe);
}

/// C31 (P1): B acknowledges #1 to #9. All hosts lose power. B is restored from a snapshot that ends at #1, and reports
/// first. It is elected, and A is rewound. Prevented by rule 11, data that was set back.
#[test]
fn what_a_node_had_is_owed() {
    is_found(&narrow(Mutation::ForgetsPositions, 3, OTHER_DATA), ExpectedHarm::Unsafe);
}

/// C6 (P1, P3): A is elected (epoch 2) but slow, then B and C elect C (epoch 3). Both are promoted and both take
/// timeline 2 at the same LSN. A follows C, no divergence is visible, and pg_rewind says "not required". A's flushes
/// count. A is elected in epoch 4 with other contents. Prevented by rules 4 and 8: **epochs** identify a history, and
/// timeline numbers are unique.
#[test]
fn timeline_numbers_are_unique() {
    is_found(&walk(Mutation::PlainTimelines, 2, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

#[test]
fn commits_wait_for_the_barrier() {
    is_found(&walk(Mutation::NoBarrier, 3, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

#[test]
fn a_primary_stops_at_the_end_of_its_lease() {
    is_found(&narrow(Mutation::NoLease, 3, LOSSES), ExpectedHarm::Unsafe);
}

#[test]
fn diverged_nodes_must_not_connect() {
    is_found(&walk(Mutation::NoPrefixCheck, 2, ExpectedHarm::Stuck), ExpectedHarm::Stuck);
}

#[test]
fn a_fenced_primary_has_to_find_back() {
    is_found(&walk(Mutation::FencedStays, 2, ExpectedHarm::Stuck), ExpectedHarm::Stuck);
}

#[test]
fn a_dropped_node_must_not_promote_itself() {
    is_found(&walk(Mutation::DroppedPromotes, 3, ExpectedHarm::Stuck), ExpectedHarm::Stuck);
}

/// C11 (P3): `ANY 1 (B)` is pending, and B is lost for good before the barrier. A blocks all writes forever, although C
/// is healthy. Prevented by rule 9: a further change may be appended.
#[test]
fn a_pending_change_can_be_followed_by_another() {
    is_found(&walk(Mutation::OnePending, 3, ExpectedHarm::Stuck), ExpectedHarm::Stuck);
}

/// C16 (P3): A has lost its disk, but its keeper answers, so no election starts. Prevented by rule 11.
#[test]
fn a_primary_without_data_is_replaced() {
    is_found(&walk(Mutation::EmptyIsAlive, 2, ExpectedHarm::Stuck), ExpectedHarm::Stuck);
}

/// C13 (P2, loss): A's lease is over, and B streams from A. C is elected with accepted loss, B is not sealed. A
/// continues to serve on B's proof. Prevented by rule 12.
#[test]
fn with_loss_the_old_primary_is_fenced() {
    is_found(&narrow(Mutation::Unfenced, 3, LOSSES), ExpectedHarm::Unsafe);
}

#[test]
fn nothing_is_stored_over_what_it_was_not_decided_on() {
    is_found(&walk(Mutation::StaleView, 3, ExpectedHarm::Decision), ExpectedHarm::Decision);
}

#[test]
fn a_promoted_node_begins_blocked() {
    is_found(&walk(Mutation::PromotesOpen, 3, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

#[test]
fn priority_zero_is_never_elected_by_itself() {
    is_found(&walk(Mutation::ZeroPriority, 2, ExpectedHarm::Decision), ExpectedHarm::Decision);
}

#[test]
fn during_a_pause_no_primary_is_replaced() {
    is_found(&walk(Mutation::NoPause, 3, ExpectedHarm::Decision), ExpectedHarm::Decision);
}

#[test]
fn orders_come_to_an_end() {
    is_found(&walk(Mutation::IgnoresOrders, 2, ExpectedHarm::Stuck), ExpectedHarm::Stuck);
}

#[test]
fn what_is_called_done_has_been_done() {
    is_found(&walk(Mutation::SaysDone, 2, ExpectedHarm::Decision), ExpectedHarm::Decision);
}

#[test]
fn who_streams_from_a_standby_is_not_waited_for() {
    let walk = walk(Mutation::CountsCascaded, 4, ExpectedHarm::Decision);
    is_found(&WalkPlan { mix: CASCADES, cascades: true, ..walk }, ExpectedHarm::Decision);
}

/// A backup is older than the commits that its node acknowledged before it lost its disk (C15).
#[test]
fn what_was_restored_is_no_witness_before_it_has_caught_up() {
    is_found(&walk(Mutation::TrustsBackups, 3, ExpectedHarm::Unsafe), ExpectedHarm::Unsafe);
}

#[test]
fn nothing_is_sent_before_it_is_stored() {
    is_found(&narrow(Mutation::TellsBeforeCommit, 2, SLOW_STORE), ExpectedHarm::Unsafe);
}

/// C48 (P1): A's machine starts without its disk, and its empty keeper takes A's place. So do those of B and C. The
/// group has no data left, and begins an empty cluster. Prevented by rule 25.
#[test]
fn the_last_holder_of_a_commit_is_not_replaced() {
    for nodes in 1..=3 {
        is_found(&narrow(Mutation::ReplacesAny, nodes, REPLACEMENTS), ExpectedHarm::Unsafe);
    }
}

/// C49 (P1): B has replayed to F and crashes, or lacks the last WAL. It gets the new catalogs, and is elected. Its
/// tables lack the last commits, and no checksum shows that. Prevented by rule 26.
#[test]
fn a_standby_is_upgraded_only_after_a_clean_stop() {
    is_found(&narrow(Mutation::AssemblesCrashed, 3, UPGRADES), ExpectedHarm::Unsafe);
}

#[test]
fn a_standby_is_upgraded_only_with_the_whole_log() {
    is_found(&narrow(Mutation::AssemblesAnyLog, 3, UPGRADES), ExpectedHarm::Unsafe);
}

/// C51 (P1): C has missed the upgrade, and is rewound to a primary of the new version, or streams from it. Prevented by
/// rule 26.
#[test]
fn versions_do_not_mix() {
    is_found(&narrow(Mutation::MixesVersions, 3, UPGRADES), ExpectedHarm::Decision);
}

/// Each new mutation needs a test that finds it.
#[test]
fn each_is_found_and_written_down() {
    let tests = [
        include_str!("mutations.rs"),
        include_str!("counterexamples.rs"),
        include_str!("traces.rs"),
        include_str!("searches.rs"),
        include_str!("takeovers.rs"),
        include_str!("replay.rs"),
        include_str!("words.rs"),
        include_str!("receivers.rs"),
        include_str!("early_forks.rs"),
        include_str!("asynchronous.rs"),
        include_str!("lasting.rs"),
        include_str!("second.rs"),
        include_str!("upgrades.rs"),
        include_str!("monitors.rs"),
        include_str!("../src/copied_node.rs"),
    ];
    for mutation in Mutation::ALL.into_iter().filter(|mutation| *mutation != Mutation::None) {
        let used = format!("Mutation::{mutation:?}");
        assert!(tests.iter().any(|test| test.contains(&used)), "no test takes away {mutation}");
    }
}
