//! A primary whose commits waited for standbys before it had a keeper.

use crate::group::{healthy, primary, run_for, set_formation, set_node, standbys};
use shared::report::NodeReadiness;

#[test]
fn the_first_sync_set_needs_as_many_standbys_as_commits_waited_for() {
    let mut world = healthy(3);
    let (primary, standbys) = (primary(&world), standbys(&world));
    set_formation(&mut world, "number-sync-standbys", "0");
    for id in &standbys {
        set_node(&mut world, *id, "replication-quorum", "false");
        run_for(&mut world, 5);
    }
    assert!(world.monitor.record.newest_spec().unwrap().is_asynchronous());
    set_node(&mut world, standbys[0], "replication-quorum", "true");
    let mut changes = |adopted_standbys| {
        let evidence = world.monitor.view_mut().nodes.get_mut(&primary).unwrap();
        evidence.report.as_mut().unwrap().readiness =
            Some(Box::new(NodeReadiness { adopted_standbys, ..NodeReadiness::default() }));
        fsm::rules::step(&world.monitor.snapshot(world.now), 0)
            .is_some_and(|decision| decision.record.specs.len() > 1)
    };
    assert_eq!([None, Some(1), Some(2)].map(&mut changes), [true, true, false]);
}
