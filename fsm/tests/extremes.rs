//! Messages and states whose numbers are the limits of their types: a damaged keeper must not stop the monitor, and a
//! damaged state file must not stop the keeper.

use fsm::explain::explain;
use fsm::explain::status::status;
use fsm::explain::timelines::timelines;
use fsm::group::GroupDecision;
use fsm::group::join::{AddressOccupant, admit, join};
use fsm::whatif::if_dies;
use proptest::prelude::*;
use proptest::sample::Index;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shared::api::{JoinRequest, KeeperProcess};
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::report::NodeReport;
use sim::disturb::MIXES;
use sim::world::{WorldMessage, request};
use sim::{SimWorld, WalkPlan, at, walk};
use std::collections::BTreeSet;
use std::sync::LazyLock;

const NUMBERS: &[u64] = &[
    0,
    1,
    (1 << 8) - 1,
    (1 << 16) - 1,
    1 << 29,
    (1 << 31) - 1,
    (1 << 32) - 1,
    1 << 61,
    (1 << 63) - 1,
    u64::MAX - 1,
    u64::MAX,
];
/// A group settles within a few decisions. The monitor stops after this many without a new report.
const MOST_DECISIONS: usize = 32;
/// The actions of each walk, and how many of them come between two disturbances, and between two situations.
const ACTIONS: usize = 3000;
const CALM: usize = 60;
const APART: usize = 100;
/// More than a group needs to rebuild its record.
const ROUNDS: usize = 100;

/// A group, and a report that its monitor has not received yet.
struct Situation {
    world: SimWorld,
    from: NodeId,
    report: NodeReport,
}

static SITUATIONS: LazyLock<Vec<Situation>> = LazyLock::new(|| {
    let mut found = Vec::new();
    for (seed, (_, mix)) in (1..).zip(MIXES) {
        let mut world = WalkPlan::new(3).world(seed);
        walk::converge(&mut world).unwrap();
        (world.faulty, world.hooks, world.archives) = (true, true, true);
        let mut last = 0;
        for action in 0..ACTIONS {
            walk::act(&mut world, u64::from(u32::MAX));
            if action % CALM == 0 {
                world.disturb(mix);
            }
            if action > last + APART
                && let Some(WorldMessage::Report(from, report)) = world.messages.last()
            {
                let (from, report) = (*from, NodeReport::clone(report));
                found.push(Situation { world: world.clone(), from, report });
                last = action;
            }
        }
    }
    found
});

/// Places in a message, and the numbers to put there.
fn changes() -> impl Strategy<Value = Vec<(Index, u64)>> {
    prop::collection::vec((any::<Index>(), prop::sample::select(NUMBERS)), 1..8)
}

/// The value with these changes; `None` if its type does not allow them.
fn changed<T: Serialize + DeserializeOwned>(value: &T, changes: &[(Index, u64)]) -> Option<T> {
    let mut value = serde_json::to_value(value).unwrap();
    for (place, number) in changes {
        let mut found = Vec::new();
        numbers(&mut value, &mut found);
        let place = place.index(found.len());
        *found[place] = match found[place] {
            Value::Number(_) => Value::from(*number),
            _ => Value::from(Lsn(*number).to_string()),
        };
    }
    serde_json::from_value(value).ok()
}

/// All numbers and log positions.
fn numbers<'a>(value: &'a mut Value, found: &mut Vec<&'a mut Value>) {
    let is_position = value.as_str().is_some_and(|text| text.parse::<Lsn>().is_ok());
    if value.is_number() || is_position {
        found.push(value);
        return;
    }
    match value {
        Value::Array(values) => values.iter_mut().for_each(|value| numbers(value, found)),
        Value::Object(fields) => fields.values_mut().for_each(|value| numbers(value, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Checks that the monitor can store a decision: in its database, the numbers of events are `bigint`.
fn check_storable(decision: &GroupDecision) {
    decision.record.validate().unwrap();
    let stored = serde_json::to_value(&decision.record).unwrap();
    assert_eq!(decision.record, serde_json::from_value(stored).unwrap());
    for event in &decision.events {
        let numbers = [event.id, event.epoch.0, event.node_id.map_or(0, |id| id.0)];
        assert!(numbers.iter().all(|number| i64::try_from(*number).is_ok()), "{event:?}");
    }
}

proptest! {
    #[test]
    fn damaged_reports_do_not_stop_the_monitor(situation: Index, changes in changes()) {
        let Situation { world, from, report } = situation.get(&SITUATIONS);
        let Some(report) = changed(report, &changes) else { return Ok(()) };
        let (mut world, now) = (world.clone(), world.monitor_now());
        world.monitor.decisions = Some(Vec::new());
        world.monitor.handle_report(*from, report, now);
        world.monitor.advance(now, &mut world.random);
        let decisions = world.monitor.decisions.take().unwrap();
        prop_assert!(decisions.len() < MOST_DECISIONS, "{:?}", decisions.last().unwrap().1.events);
        for (_, decision) in &decisions {
            check_storable(decision);
        }
        for id in world.ids() {
            serde_json::to_string(&world.monitor.answer(id, 0, now)).unwrap();
        }
        let group = world.monitor.snapshot(now);
        let outage = if_dies(&group, &BTreeSet::from([*from]));
        let shown = (status(&group), explain(&group, None), timelines(&group, &[]), outage);
        serde_json::to_string(&shown).unwrap();
    }

    #[test]
    fn damaged_joins_do_not_stop_the_monitor(situation: Index, changes in changes(), known: bool) {
        let Situation { world, from, .. } = situation.get(&SITUATIONS);
        let (record, now) = (&world.monitor.record, world.monitor_now());
        let process = KeeperProcess { id: "k".to_owned(), start: 2, since: 3, after: None };
        let identity = if known { record.identity_of(*from) } else { None };
        let asked = JoinRequest { identity, process, ..request(9) };
        let Some(asked) = changed(&asked, &changes) else { return Ok(()) };
        drop(admit(&world.monitor.snapshot(now), &asked, AddressOccupant::Nothing));
        let joined = join(record, &asked, "secret", at(now));
        if let Some(decision) = joined.ok().and_then(|joined| joined.decision) {
            check_storable(&decision);
        }
    }

    /// The state file of a keeper was damaged while the keeper was down.
    #[test]
    fn damaged_states_do_not_stop_the_group(situation: Index, changes in changes()) {
        let Situation { world, from, .. } = situation.get(&SITUATIONS);
        let mut world = world.clone();
        world.monitor.decisions = Some(Vec::new());
        world.crash_keeper(*from);
        let machine = world.machines.get_mut(*from).unwrap();
        let persisted = machine.persisted.as_ref().and_then(|state| changed(state, &changes));
        if persisted.is_none() {
            return Ok(());
        }
        machine.persisted = persisted;
        world.restart(*from);
        for _ in 0..ROUNDS {
            walk::turns(&mut world);
        }
        let decisions = world.monitor.decisions.take().unwrap();
        let last = decisions.last().map(|(_, decision)| &decision.events);
        prop_assert!(decisions.len() < ROUNDS, "no end: {last:?}");
        for (_, decision) in &decisions {
            check_storable(decision);
        }
    }
}
