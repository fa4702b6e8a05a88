//! States that must last, for minutes of the simulated clock. The cluster tests watch each of them only until the
//! first timer has passed.

use crate::takeovers::{formed, serves, turns_until};
use shared::settings::GroupSettings;
use sim::sites::{SiteMutation, TwoSites};
use sim::{Mutation, SimWorld, walk};

/// Five minutes in rounds of 10 ms: longer than every default timer.
const ROUNDS: usize = 30_000;

fn stays(world: &mut SimWorld, so: impl Fn(&SimWorld) -> bool) {
    turns_until(world, &so);
    for round in 0..ROUNDS {
        walk::turns(world);
        assert!(so(world), "it ended in round {round}:\n{}", world.trace().join("\n"));
    }
    assert_eq!(world.violation(), None);
}

fn has_no_primary(world: &SimWorld) -> bool {
    world.ids().into_iter().all(|id| !serves(world, id))
}

#[test]
fn a_primary_serves_without_a_monitor() {
    let (mut world, primary, _) = formed(3, GroupSettings::default(), Mutation::None);
    world.crash_monitor(false);
    stays(&mut world, |world| serves(world, primary));
}

#[test]
fn clocks_that_differ_and_drift_cause_no_failover() {
    let (mut world, primary, _) = formed(3, GroupSettings::default(), Mutation::None);
    let epoch = world.monitor.record.epoch;
    world.set_clocks();
    walk::converge(&mut world).unwrap();
    stays(&mut world, |world| serves(world, primary) && world.monitor.record.epoch == epoch);
}

#[test]
fn an_election_waits_for_its_witnesses() {
    let settings = GroupSettings { number_sync_standbys: Some(1), ..GroupSettings::default() };
    let (mut world, primary, standbys) = formed(3, settings, Mutation::None);
    world.crash_host(standbys[0]);
    world.crash_host(primary);
    stays(&mut world, has_no_primary);
    world.restart(standbys[0]);
    turns_until(&mut world, |world| !has_no_primary(world));
    assert!(!has_no_primary(&world), "{}", world.trace().join("\n"));
}

#[test]
fn the_lost_data_of_the_only_node_is_not_replaced() {
    let (mut world, only, _) = formed(1, GroupSettings::default(), Mutation::None);
    world.wipe(only, false);
    world.restart(only);
    stays(&mut world, has_no_primary);
}

/// A hundred leases of the site each time.
#[test]
fn only_the_active_site_needs_the_archive_to_serve() {
    let mut sites = TwoSites::new(1, 2, SiteMutation::None).unwrap();
    sites.set_lease(400);
    let declarations = sites.declarations();
    sites.cut_off = [false, true];
    for _ in 0..100 {
        sites.rounds(40);
        assert!(sites.is_active(0), "{:#?}", sites.trace());
    }
    sites.cut_off = [true, true];
    sites.rounds(80);
    for _ in 0..100 {
        sites.rounds(40);
        assert!(sites.worlds.iter().all(has_no_primary), "{:#?}", sites.trace());
    }
    sites.cut_off = [false, false];
    sites.rounds(400);
    assert!(sites.is_active(0), "{:#?}", sites.trace());
    assert_eq!((sites.declarations(), sites.violation), (declarations, None));
}
