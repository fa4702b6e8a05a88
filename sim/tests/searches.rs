//! The searches that run as tests, and a test that a search finds violations.

use sim::Mutation;
use sim::search::family::{FamilyMember, deep, quick};
use sim::search::{BoundedSearch, FaultBudget};

/// The number of processors of the usual test machines.
const THREADS: usize = 2;

/// The only place with the figures of the searches.
const PROOF: &str = include_str!("../../docs/internals/testing.md");

fn complete(member: FamilyMember) {
    let found = member.search().run(THREADS, None);
    println!("{member} {found:?}");
    assert!(found.broken.is_empty(), "{:#?}", found.broken);
    assert!(found.complete);
    let stated = stated(member);
    assert!(!stated.is_empty(), "docs/internals/testing.md has no row {member}");
    // Another number means that the reachable states have changed: check whether that is intended, then change
    // docs/internals/testing.md.
    assert_eq!(stated, vec![found.states; stated.len()], "docs/internals/testing.md, {member}");
}

/// The numbers of states in the rows of `docs/internals/testing.md` for this search.
fn stated(member: FamilyMember) -> Vec<usize> {
    let row = member.to_string();
    let figures = PROOF.lines().filter_map(|line| line.strip_prefix(&row));
    let states = figures.map(|figures| figures.split('|').next().unwrap().trim().replace(',', ""));
    states.map(|states| states.parse().unwrap()).collect()
}

#[test]
#[ignore = "takes minutes: make test-simulator"]
fn two_nodes_in_every_state() {
    complete(quick().unwrap()[0]);
}

#[test]
#[ignore = "takes minutes: make test-simulator"]
fn three_nodes_in_every_state() {
    complete(quick().unwrap()[1]);
}

/// P1 to P4 in every state, for searches small enough to check convergence from each state.
#[test]
fn each_fault_alone_finds_back() {
    let of_two = deep().unwrap().into_iter().filter(|member| member.nodes == 2);
    for member in of_two.filter(|member| is_small(&member.budget)) {
        let found = member.search().run(THREADS, None);
        assert!(found.complete && found.broken.is_empty(), "{member}: {:#?}", found.broken);
    }
}

/// A primary returns, and its keeper loses the record of the promotion meanwhile.
#[test]
#[cfg_attr(not(feature = "long"), ignore = "takes minutes: make test-all")]
fn a_crash_and_a_lost_state_find_back() {
    let family = deep().unwrap();
    let both = |member: &&FamilyMember| {
        member.nodes == 2 && member.budget.to_string() == "writes=1,crashes=1,lost-states=1"
    };
    let found = family.iter().find(both).unwrap().search().run(THREADS, None);
    assert!(found.complete && found.broken.is_empty(), "{:#?}", found.broken);
}

/// Whether this is a single kind of event, and not one that is left to `make test-simulator`.
fn is_small(budget: &FaultBudget) -> bool {
    let bounds = budget.to_string();
    let slow = ["maintenances", "joins", "lost-disks"].iter().any(|kind| bounds.contains(kind));
    !slow && bounds.split(',').count() == 2
}

#[test]
#[cfg_attr(not(feature = "long"), ignore = "takes minutes: make test-all")]
fn what_is_broken_is_found() {
    let family = deep().unwrap();
    let drops = |member: &&FamilyMember| member.budget.to_string() == "writes=1,drops=1";
    let member = family.iter().find(drops).unwrap();
    let search = BoundedSearch { mutation: Mutation::DroppedPromotes, ..member.search() };
    assert!(!search.run(THREADS, None).broken.is_empty());
}

#[test]
fn bounds_are_read_as_they_are_shown() {
    let text = "writes=2,crashes=1,late=1";
    assert_eq!(text.parse::<FaultBudget>().unwrap().to_string(), text);
    for wrong in ["writes", "writes=x", "mistakes=1"] {
        assert!(wrong.parse::<FaultBudget>().is_err(), "{wrong}");
    }
}
