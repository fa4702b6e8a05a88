//! Two sites take turns, whatever fails. Each rule of the sites is needed.

use shared::api::OperatorAction;
use shared::upgrade::{UpgradeOptions, UpgradeStage};
use sim::sites::{SiteMutation, TwoSites};

/// The number of walks.
const WALKS: u64 = 60;
/// The number of steps in a walk.
const STEPS: usize = 1200;

#[test]
fn a_site_hands_over_and_gets_its_turn_back() {
    for nodes in 1..=3 {
        let mut sites = TwoSites::new(7, nodes, SiteMutation::None).unwrap();
        for (from, to) in [(0, 1), (1, 0), (0, 1)] {
            sites.ask(from, &OperatorAction::DemoteSite);
            sites.rounds(300);
            assert!(!sites.is_active(from), "{:#?}", sites.trace());
            sites.promote(to);
            sites.rounds(600);
            assert_eq!(sites.violation, None, "{:#?}", sites.trace());
            assert!(sites.is_active(to), "{nodes} nodes, to {to}: {:#?}", sites.trace());
        }
    }
}

/// Only its keeper can store the end of the log, which the other site needs.
#[test]
fn a_primary_without_its_keeper_is_not_stopped_for_the_end_of_a_turn() {
    for has_keeper in [true, false] {
        let mut sites = TwoSites::new(7, 3, SiteMutation::None).unwrap();
        let primary = sites.worlds[0].monitor.record.primary.unwrap();
        if !has_keeper {
            sites.worlds[0].end_keeper(primary);
        }
        sites.ask(0, &OperatorAction::DemoteSite);
        let is_stopped = sites.worlds[0].monitor.record.phase.election().is_some();
        assert_eq!(is_stopped, has_keeper, "{:#?}", sites.trace());
    }
}

#[test]
fn whatever_fails_no_commit_is_lost_by_a_change_of_the_site() {
    let (walks, mut changes) = (sim::walk::in_this_tier(WALKS), 0);
    for seed in 0..walks {
        let mut sites = TwoSites::new(seed, 1 + seed % 3, SiteMutation::None).unwrap();
        sites.walk(STEPS);
        assert_eq!(sites.violation, None, "seed {seed}: {:#?}", sites.trace());
        assert!(sites.converges(), "seed {seed} stands still: {:#?}", sites.trace());
        assert_eq!(sites.violation, None, "seed {seed}: {:#?}", sites.trace());
        changes += sites.declarations() / 2;
    }
    println!("{changes} changes of the active site");
    assert!(changes > walks, "{changes} changes");
}

#[test]
fn no_action_at_either_site_loses_a_commit_or_stops_both() {
    // In 324 the leader of the standby site has the timeline of an interrupted promotion.
    for seed in crate::walks::seeds(WALKS).chain([324]) {
        let mut sites = TwoSites::new(seed, 2 + seed % 2, SiteMutation::None).unwrap();
        sites.add_backups();
        for _ in 0..STEPS / 10 {
            sites.ask_anything();
            sites.walk(5);
        }
        let converges = sites.converges();
        assert_eq!(sites.violation, None, "seed {seed}: {:#?}", sites.trace());
        assert!(converges, "seed {seed}: {:#?}", sites.worlds.each_ref().map(sim::walk::describe));
    }
}

/// The first site ends its turn, then both are promoted at the same moment.
fn both_promoted(seed: u64, mutation: SiteMutation) -> TwoSites {
    let mut sites = TwoSites::new(seed, 2, mutation).unwrap();
    sites.rounds(20);
    sites.ask(0, &OperatorAction::DemoteSite);
    sites.rounds(300);
    sites.promote(0);
    sites.promote(1);
    sites.rounds(400);
    sites
}

#[test]
fn two_sites_that_are_promoted_at_once_do_not_both_serve() {
    for seed in 0..20 {
        let mut sites = both_promoted(seed, SiteMutation::None);
        assert_eq!(sites.violation, None, "seed {seed}: {:#?}", sites.trace());
        assert!(!(sites.is_active(0) && sites.is_active(1)), "{:#?}", sites.trace());
        assert!(sites.converges(), "seed {seed} stands still: {:#?}", sites.trace());
    }
    let loses = |seed| both_promoted(seed, SiteMutation::NoSecondRead).violation.is_some();
    assert!((0..20).any(loses), "the second read is needed");
}

#[test]
fn the_other_site_needs_the_end_of_the_log() {
    let hand_over = |mutation, seed| {
        let mut sites = TwoSites::new(seed, 1, mutation).unwrap();
        sites.ask(0, &OperatorAction::DemoteSite);
        while sites.declarations() < 2 {
            sites.rounds(1);
        }
        sites.promote(1);
        sites.rounds(600);
        (sites.violation.is_some(), sites.is_active(1))
    };
    for seed in 0..20 {
        assert_eq!(hand_over(SiteMutation::None, seed), (false, true), "seed {seed}");
        assert!(!hand_over(SiteMutation::EndsBeforeTheLog, seed).0, "it waits for the log");
    }
    let loses = |seed| hand_over(SiteMutation::PromotesBeforeTheEnd, seed).0;
    assert!((0..20).any(loses), "the other site must wait for the end");
}

/// The first site loses its archive, and the other one takes over while the first one still writes.
fn takes_over(seed: u64, mutation: SiteMutation) -> TwoSites {
    let mut sites = TwoSites::new(seed, 2, mutation).unwrap();
    sites.set_lease(400);
    sites.rounds(usize::try_from(seed % 40).unwrap());
    (sites.is_slow[0], sites.cut_off[0]) = (seed.is_multiple_of(3), seed % 3 == 1);
    sites.take_over(1);
    sites.rounds(400);
    sites
}

#[test]
fn a_lease_excludes_two_active_sites() {
    for seed in 0..40 {
        let sites = takes_over(seed, SiteMutation::None);
        assert_eq!(sites.violation, None, "seed {seed}: {:#?}", sites.trace());
        assert!(sites.is_active(1) && !sites.is_active(0), "seed {seed}: {:#?}", sites.trace());
    }
    for mutation in
        [SiteMutation::NoSiteWait, SiteMutation::LeaseFromAnswer, SiteMutation::ErrorIsAbsent]
    {
        let both_write = |seed| takes_over(seed, mutation).violation.is_some();
        assert!((0..200).any(both_write), "{mutation:?} does no harm");
    }
}

/// The second site takes over while the first one cannot read the archive, accepts commits, and ends its turn.
fn a_whole_turn_is_missed(seed: u64) -> TwoSites {
    let mut sites = TwoSites::new(seed, 2, SiteMutation::None).unwrap();
    sites.set_lease(400);
    sites.cut_off[0] = true;
    sites.take_over(1);
    sites.rounds(400);
    assert!(sites.is_active(1), "seed {seed}: {:#?}", sites.trace());
    sites.ask(1, &OperatorAction::DemoteSite);
    sites.rounds(300);
    sites
}

#[test]
fn a_site_that_missed_a_whole_turn_does_not_serve() {
    for seed in 0..10 {
        let mut sites = a_whole_turn_is_missed(seed);
        sites.cut_off[0] = false;
        sites.rounds(400);
        assert_eq!(sites.violation, None, "seed {seed}");
        assert!(!sites.is_active(0), "seed {seed}: {:#?}", sites.trace());
        sites.promote(0);
        sites.rounds(400);
        assert_eq!(sites.violation, None, "seed {seed}: {:#?}", sites.trace());
    }
}

#[test]
fn a_site_that_took_over_gets_its_turn_back_without_loss() {
    let mut sites = a_whole_turn_is_missed(0);
    sites.promote(1);
    sites.rounds(600);
    assert_eq!(sites.violation, None);
    assert!(sites.is_active(1), "{:#?}", sites.trace());
}

/// C45: the declaration of a takeover is gone when the former site reads the archive again.
#[test]
fn a_missing_declaration_proves_nothing() {
    let returns = |mutation, lose: fn(&mut TwoSites)| {
        let mut sites = takes_over(1, mutation);
        assert!(sites.cut_off[0] && sites.is_active(1) && sites.violation.is_none());
        lose(&mut sites);
        sites.cut_off = [false, true];
        sites.rounds(300);
        sites.cut_off[1] = false;
        sites.rounds(300);
        sites
    };
    let sites = returns(SiteMutation::None, TwoSites::expire_declarations);
    assert!(sites.violation.is_none() && sites.is_active(1), "{:#?}", sites.trace());
    assert_eq!(returns(SiteMutation::None, TwoSites::empty_archive).violation, None);
    assert!(
        returns(SiteMutation::BeatsWithoutTerms, TwoSites::expire_declarations).violation.is_some()
    );
    assert!(returns(SiteMutation::TrustsEmptyArchive, TwoSites::empty_archive).violation.is_some());
}

/// The first site has upgraded three nodes, and keeps one.
fn with_a_kept_node() -> TwoSites {
    let mut sites = TwoSites::new(7, 3, SiteMutation::None).unwrap();
    let options =
        UpgradeOptions { to: 18, dry_run: false, max_outage_ms: 60_000, drop_logical: false };
    // The simulated archive has one version.
    sites.cut_off[0] = true;
    sites.ask(0, &OperatorAction::Upgrade { options, keep: None });
    sites.rounds(300);
    assert!(is_decided(&sites), "{:#?}", sites.trace());
    sites
}

fn is_decided(sites: &TwoSites) -> bool {
    sites.worlds[0].monitor.record.versions.at(UpgradeStage::Decided).is_some()
}

#[test]
fn a_site_that_has_lost_its_turn_does_not_roll_back() {
    let mut sites = with_a_kept_node();
    let first = &mut sites.worlds[0];
    first.ids().into_iter().for_each(|id| first.crash_host(id));
    sites.take_over_fenced(1);
    sites.rounds(600);
    sites.cut_off[0] = false;
    let first = &mut sites.worlds[0];
    first.ids().into_iter().for_each(|id| first.restart(id));
    sites.rounds(300);
    assert!(
        sites.is_active(1) && sites.worlds[0].monitor.record.is_following(),
        "{:#?}",
        sites.trace()
    );
    sites.ask(0, &OperatorAction::RollBackUpgrade { allow_data_loss: true });
    sites.rounds(600);
    assert_eq!(sites.violation, None, "{:#?}", sites.trace());
    assert!(sites.worlds[0].monitor.record.is_following());
}

/// The end of the turn would give up the way back. A site with a lease could be replaced during the rollback.
#[test]
fn a_site_with_a_kept_node_neither_hands_over_nor_rolls_back_with_a_lease() {
    let mut sites = with_a_kept_node();
    sites.ask(0, &OperatorAction::DemoteSite);
    assert!(sites.worlds[0].monitor.record.operation.is_none(), "{:#?}", sites.trace());
    let site = sites.worlds[0].monitor.record.change().site.as_mut().unwrap();
    site.terms.first.as_mut().unwrap().lease_ms = Some(20_000);
    sites.ask(0, &OperatorAction::RollBackUpgrade { allow_data_loss: true });
    assert!(is_decided(&sites), "{:#?}", sites.trace());
}
