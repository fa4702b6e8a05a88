//! The state machine on records and views that the simulator reaches. Decisions are valid and reproducible, they come
//! to an end, and every node gets a goal that its keeper can reach.

use crate::plan::{WAITS, samples};
use crate::rig::NodeRig;
use fsm::group::{GroupDecision, GroupRecord, GroupSnapshot};
use fsm::node::NextAction;
use fsm::node::view::{LogEvent, PersistedState};
use fsm::{Millis, rules};
use shared::api::OperatorAction;
use shared::ids::NodeId;
use shared::report::Lease;
use shared::settings::GroupSettings;
use sim::world::MONITOR;
use sim::{SimWorld, WalkPlan, at, monitor, walk};
use std::collections::BTreeSet;

const SEEDS: u64 = 400;
const ACTIONS: usize = 3000;

/// Runs walks, and calls `look` after each action with the state and the decisions.
pub(crate) fn walks(nodes: u64, look: impl FnMut(&mut SimWorld, &[(GroupRecord, GroupDecision)])) {
    so_many_walks(walk::in_this_tier(SEEDS), nodes, look);
}

/// The same in each tier, for a test that needs rare events.
fn so_many_walks(
    seeds: u64,
    nodes: u64,
    mut look: impl FnMut(&mut SimWorld, &[(GroupRecord, GroupDecision)]),
) {
    let walk = WalkPlan::new(nodes);
    for seed in 0..seeds {
        let mut world = walk.world(seed);
        world.monitor.decisions = Some(Vec::new());
        walk::converge(&mut world).unwrap();
        world.cascade();
        walk::converge(&mut world).unwrap();
        (world.faulty, world.hooks) = (true, true);
        for _ in 0..ACTIONS {
            walk::act(&mut world, 40);
            let decisions = world.monitor.decisions.replace(Vec::new()).unwrap();
            look(&mut world, &decisions);
        }
    }
}

#[test]
fn decisions_are_sound() {
    let mut rules_seen = BTreeSet::new();
    so_many_walks(3 * SEEDS, 3, |_, decisions| {
        for (before, decision) in decisions {
            monitor::check(before, decision).unwrap();
            rules_seen.extend(decision.events.iter().map(|event| event.rule.clone()));
        }
    });
    // These rules need events that do not happen in these walks: drops, pauses, other leases, stopping keepers, a
    // lost record, a second monitor, an archive of another cluster, changes by other programs, a step that hangs.
    let rare = [
        "leader-appointed",
        "archive-named",
        "backups-listed",
        "backup-due",
        "task-done",
        "restore-prepared",
        "site-invited",
        "site-taken-back",
        "site-restored",
        "site-archive-timeout",
        "site-terms",
        "site-silent",
        "site-claimed",
        "site-declared",
        "site-timelines",
        "site-promoted",
        "site-ended",
        "outside-followed",
        "outside-timelines",
        "outside-taken-over",
        "other-monitor",
        "one-monitor",
        "adopted",
        "record-is-old",
        "latecomer",
        "primary-hands-over",
        "withheld-is-over",
        "longer-leases-ended",
        "dropped",
        "forgotten",
        "delay-found",
        "promotion-rejected",
        "candidate-stands-still",
        "data-kept",
        "sync-overridden",
        "logins",
        "repaired",
        "verification-due",
        "archive-observed",
        "application-done",
        "upgrade-given-up",
        "upgrade-rehearsed",
        "upgrade-checked",
        "upgrade-converted",
        "upgrade-decided",
        "upgrade-analyzed",
        "upgrade-finished",
    ];
    let unseen: Vec<_> = rules::RULES
        .iter()
        .map(|rule| rule.name)
        .filter(|name| !rules_seen.contains(*name) && !rare.contains(name))
        .collect();
    assert_eq!(unseen, Vec::<&str>::new(), "rules that no walk has fired");
}

/// Each start skips numbers. No keeper of a healthy group has one of them, whatever messages it has missed, even
/// after an upgrade from a record without such numbers (rule 18).
#[test]
fn starts_of_the_monitor_disturb_no_healthy_group() {
    let mut world = WalkPlan::new(3).world(1);
    walk::converge(&mut world).unwrap();
    let mut stored = serde_json::to_value(&*world.monitor.record).unwrap();
    let fields = stored.as_object_mut().unwrap();
    assert!(fields.remove("skipped").is_some() && fields.remove("earlier_lease_ms").is_some());
    let former: GroupRecord = serde_json::from_value(stored).unwrap();
    assert!(former.skipped.is_empty() && former.earlier_lease_ms == 0);
    let missing = world.ids()[2];
    for start in 0..40 {
        world.set_cut(missing, MONITOR, start % 20 > 0);
        world.crash_monitor(true);
        (0..start % 5).for_each(|_| walk::turns(&mut world));
        // Declaring the record old would be a violation, since it was not changed.
        assert_eq!(world.violation(), None);
    }
    world.cut.clear();
    walk::converge(&mut world).unwrap();
    assert_eq!(world.monitor.record.skipped.len(), 16);
    assert!(!world.monitor.record.quarantined);
}

/// A limited lease was sent to a primary that was alone. Until the primary reports that it has received the
/// assignment with the other node, the lease may not have arrived (C27).
#[test]
fn an_unlimited_lease_ends_with_a_report_of_the_primary() {
    let mut world = WalkPlan::new(1).world(1);
    walk::converge(&mut world).unwrap();
    let primary = world.monitor.record.primary.unwrap();
    assert!(world.monitor.view.unlimited_lease);
    world.join(true).unwrap();
    let now = world.monitor_now();
    let answer = world.monitor.answer(primary, 0, now).unwrap();
    assert!(matches!(answer.lease, Some(Lease::For { .. })), "{answer:?}");
    assert!(world.monitor.view.unlimited_lease, "it has not been received");
    world.crash_monitor(true);
    assert!(world.monitor.view.unlimited_lease, "nor does a start say so");
    walk::converge(&mut world).unwrap();
    assert!(!world.monitor.view.unlimited_lease);
}

/// The record contains the length of the longest lease from an earlier setting until no primary can hold it any more
/// (C28).
#[test]
fn a_longer_earlier_lease_is_recorded_until_it_has_ended() {
    let settings = GroupSettings { node_timeout_ms: 3000, ..GroupSettings::default() };
    let mut world = WalkPlan { settings, ..WalkPlan::new(2) }.world(1);
    walk::converge(&mut world).unwrap();
    for lease in ["1500ms", "1s"] {
        let value = lease.to_owned();
        world.ask(&OperatorAction::SetFormation { key: "lease".to_owned(), value, force: false });
        assert_eq!(world.monitor.record.longest_lease_ms(), 2000, "{lease}");
    }
    world.crash_monitor(true);
    let began = world.now;
    assert_eq!(world.monitor.view.leases_end.since(Millis(world.monitor_now())), 2200);
    while world.monitor.record.longest_lease_ms() > 1000 {
        walk::turns(&mut world);
        assert!(world.now < began + 3000, "it is never forgotten");
    }
    assert!(world.now >= began + 1100, "after {} ms", world.now - began);
}

#[test]
fn events_have_no_gaps() {
    let walk = WalkPlan::new(2);
    let mut world = walk.world(1);
    world.monitor.decisions = Some(Vec::new());
    let mut next = world.monitor.record.next_event;
    for _ in 0..ACTIONS {
        walk::act(&mut world, 30);
        for (_, decision) in world.monitor.decisions.replace(Vec::new()).unwrap() {
            for event in &decision.events {
                assert_eq!(event.id, next, "{event:?}");
                next += 1;
            }
        }
    }
    assert_eq!(world.monitor.record.next_event, next);
}

#[test]
fn a_settled_record_stays_as_it_is() {
    walks(3, |world, _| {
        if !world.monitor.up {
            return;
        }
        world.decide();
        world.monitor.decisions = Some(Vec::new());
        let (record, view) = (&world.monitor.record, &world.monitor.view);
        for tie_break in [0, 1, u64::MAX] {
            let decision = rules::step(&GroupSnapshot::new(record, view, at(world.now)), tie_break);
            assert!(decision.is_none(), "{:?}", decision.map(|decision| decision.events));
        }
    });
}

#[test]
fn the_same_input_gives_the_same_decision() {
    walks(2, |world, _| {
        let (record, view) = (&world.monitor.record, &world.monitor.view);
        let decide = || rules::step(&GroupSnapshot::new(record, view, at(world.now + 200)), 7);
        match (decide(), decide()) {
            (Some(one), Some(other)) => {
                assert_eq!(one.record, other.record);
                assert_eq!(one.events, other.events);
            }
            (None, None) => {}
            (one, other) => panic!("{one:?} and {other:?}"),
        }
    });
}

/// The monitor never assigns a goal that a keeper cannot reach, whatever the state of its node.
#[test]
fn every_assignment_can_be_reached() {
    let samples = samples();
    let mut tried = BTreeSet::new();
    let mut turn = 0_usize;
    so_many_walks(SEEDS, 3, |world, decisions| {
        if decisions.is_empty() {
            return;
        }
        let record = &world.monitor.record;
        for id in record.nodes.keys() {
            let assignment =
                GroupSnapshot::new(record, &world.monitor.view, at(0)).assignment(*id).unwrap();
            if !tried.insert(format!("{:?} {:?}", assignment.goal, assignment.lineage)) {
                continue;
            }
            // The state that the keeper had saved is kept if it is compatible.
            let known = world.machines.get(*id).and_then(|machine| machine.persisted.clone());
            let fresh = known.iter().all(|known| known.assignment.order <= assignment.order);
            let known = if fresh { known } else { None };
            let mut persisted =
                PersistedState::accept(known.as_ref(), &assignment).unwrap().or(known).unwrap();
            persisted.own = Some(*id);
            // An admission or promotion refers to the node's own log, not to that of a sample.
            persisted.record(LogEvent::Fetching);
            persisted.promoted = None;
            turn += 1;
            for (view, end) in samples.iter().skip(turn % 3).step_by(3) {
                try_sample(*id, &persisted, view, *end);
            }
        }
    });
    assert!(tried.len() > 200, "{} assignments", tried.len());
}

fn try_sample(
    id: NodeId,
    persisted: &PersistedState,
    view: &fsm::node::LocalView,
    end: shared::lsn::Lsn,
) {
    let mut rig = NodeRig {
        view: view.clone(),
        persisted: persisted.clone(),
        end,
        monitor: true,
        lease: true,
        stuck: false,
    };
    let outcome = rig.run().unwrap_or_else(|why| panic!("node {id}: {why} {persisted:?} {view:?}"));
    match &outcome.plan.next {
        NextAction::Reached => {}
        NextAction::Wait(what) => {
            assert!(
                WAITS.contains(&what.text()),
                "node {id}: {outcome:?} {persisted:?} from {view:?}"
            );
        }
        NextAction::Do(step) => panic!("{step:?} was not done"),
    }
}
