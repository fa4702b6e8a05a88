//! Rule 31: a takeover from an outside primary loses none of its commits.

use sim::actions::promote_site;
use sim::ledger::BrokenPromise;
use sim::outside::{OutsideWorld, ProductionState};

#[test]
fn no_fault_and_no_action_loses_a_commit_or_prevents_the_takeover() {
    let mut early = 0;
    let seeds = crate::walks::seeds(160);
    for seed in seeds.clone() {
        let mut outside = OutsideWorld::new(seed, 1 + seed % 3);
        outside.walk(800);
        early += usize::from(!outside.world.monitor.record.is_following());
        let violation = outside.world.violation().or_else(|| outside.converge().err());
        assert_eq!(violation, None, "seed {seed}: {:#?}", outside.world.trace());
    }
    assert!(early >= seeds.count() / 5, "only {early} takeovers beside faults");
}

/// C63 (P1): The outside primary is restarted with a rule that rejects the nodes, serves, and is stopped. Their logs
/// end with a shutdown checkpoint. Prevented by rule 31: down ever since.
#[test]
fn a_shutdown_checkpoint_proves_nothing_after_a_restart() {
    use ProductionState::{Down, Rejecting, Stopping};
    let script = |ignores_rejections| {
        let mut outside = OutsideWorld::new(1, 2);
        outside.ignores_rejections = ignores_rejections;
        for state in [Stopping, Down, Rejecting, Stopping, Down] {
            outside.set_state(state);
            outside.rounds(30);
        }
        outside.world.ask(&promote_site(false));
        outside.rounds(100);
        outside.world
    };
    assert!(script(false).monitor.record.follows_outside());
    assert!(matches!(script(true).violation(), Some(BrokenPromise::Lost { .. })));
}
