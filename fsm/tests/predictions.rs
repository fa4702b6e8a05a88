//! Compares predictions with what then happens in a simulated group, from random initial states.

use crate::group::name;
use fsm::group::{GroupPhase, GroupSnapshot};
use fsm::{explain, whatif};
use shared::api::{OperatorAction, PredictedOutcome, Prediction};
use shared::ids::{NodeId, NodeName};
use shared::settings::GroupSettings;
use sim::machine::SimMachine;
use sim::random::RandomSource;
use sim::{SimWorld, WalkPlan, at, walk};
use std::collections::{BTreeMap, BTreeSet};

/// The number of initial states for each comparison.
const SITUATIONS: u64 = 300;
/// Rounds of 10 ms without a decision, after which no more is expected: several node timeouts.
const QUIET: usize = 150;
/// More rounds than any change of the primary needs.
const ROUNDS: usize = 3000;

fn names(world: &SimWorld, ids: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeName> {
    ids.into_iter().map(|id| name(world, id)).collect()
}

/// Runs all processes until no further decision is made. Maintenance does not end.
fn drive(world: &mut SimWorld) {
    let mut quiet = 0;
    for _ in 0..ROUNDS {
        let before = world.monitor.record.revision;
        walk::turns(world);
        quiet = if world.monitor.record.revision == before { quiet + 1 } else { 0 };
        if quiet > QUIET {
            assert_eq!(world.violation(), None);
            return;
        }
    }
    panic!("no end: {}", walk::describe(world));
}

/// Kills a node's keeper and PostgreSQL; the host refuses connections to them.
fn kill_processes(world: &mut SimWorld, id: NodeId) {
    let machine: &mut SimMachine = world.machines.get_mut(id).unwrap();
    machine.keeper = None;
    machine.stop_postgres(false);
    if let Some(evidence) = world.monitor.view_mut().nodes.get_mut(&id) {
        evidence.closed = true;
    }
    end_walsenders(world, id);
}

/// Switches off a node's host.
fn power_off(world: &mut SimWorld, id: NodeId) {
    world.crash_host(id);
    end_walsenders(world, id);
}

/// Ends the walsenders for a dead node, whose timeout is not simulated.
fn end_walsenders(world: &mut SimWorld, id: NodeId) {
    for peer in world.ids() {
        if let Some(machine) = world.machines.get_mut(peer) {
            machine.server.rows.remove(&id);
        }
    }
}

fn set_node(world: &mut SimWorld, id: NodeId, key: &str, value: &str) {
    let node = name(world, id);
    world.ask(&OperatorAction::SetNode { node, key: key.to_owned(), value: value.to_owned() });
}

/// A settled group in a random state.
fn situation(chance: &mut RandomSource, seed: u64) -> SimWorld {
    let nodes = 2 + chance.below(4);
    // All nodes answer in time for an election, as the prediction assumes.
    let settings = GroupSettings {
        node_timeout_ms: 300,
        election_grace_ms: Some(300),
        ..GroupSettings::default()
    };
    let mut world = WalkPlan { settings, ..WalkPlan::new(nodes) }.world(seed);
    walk::converge(&mut world).unwrap();
    for id in world.ids() {
        let priority = chance.pick(&["0", "50", "50", "100"]).unwrap();
        set_node(&mut world, id, "candidate-priority", priority);
        if chance.one_in(4) {
            set_node(&mut world, id, "replication-quorum", "false");
        }
    }
    if chance.one_in(2) {
        let value = chance.below(3).to_string();
        let key = "number-sync-standbys".to_owned();
        world.ask(&OperatorAction::SetFormation { key, value, force: false });
    }
    drive(&mut world);
    let primary = world.monitor.record.primary.unwrap();
    let standbys: Vec<_> = world.ids().into_iter().filter(|id| *id != primary).collect();
    if chance.one_in(4) {
        let node = name(&world, chance.pick(&standbys).unwrap());
        world.ask(&OperatorAction::Maintenance { node, on: true, allow_failover: false });
        drive(&mut world);
    }
    if chance.one_in(3) {
        let id = chance.pick(&standbys).unwrap();
        if chance.one_in(2) {
            power_off(&mut world, id);
        } else {
            kill_processes(&mut world, id);
        }
        drive(&mut world);
    }
    if chance.one_in(2) {
        fall_behind(&mut world, chance, primary, &standbys);
    }
    world
}

/// Some standbys receive the new records and others do not. All nodes report their positions, and some receive more
/// after that.
fn fall_behind(
    world: &mut SimWorld,
    chance: &mut RandomSource,
    primary: NodeId,
    standbys: &[NodeId],
) {
    for _ in 0..3 {
        world.write(primary);
        for id in standbys {
            if chance.one_in(2) {
                world.postgres_turn(*id);
            }
        }
    }
    for _ in 0..2 {
        for id in world.ids() {
            drop(world.keeper_turn(id));
        }
        while !world.messages.is_empty() {
            world.deliver();
        }
        world.monitor_turn();
    }
    if chance.one_in(2) {
        get_further(world, chance, primary, standbys);
    }
}

/// Some nodes report the records written since. Their reports can show that other nodes have them too.
fn get_further(
    world: &mut SimWorld,
    chance: &mut RandomSource,
    primary: NodeId,
    standbys: &[NodeId],
) {
    world.write(primary);
    for id in standbys {
        world.postgres_turn(*id);
    }
    for id in world.ids() {
        // With the report of one standby alone, the positions of the others would be unknown.
        if id == primary || chance.one_in(2) {
            drop(world.keeper_turn(id));
        }
    }
    while !world.messages.is_empty() {
        world.deliver();
    }
    world.monitor_turn();
}

/// The final state, in the form of a prediction. Without a primary the sync set has no meaning.
#[derive(Debug, PartialEq, Eq)]
struct PredictedEnd {
    primary: Option<NodeName>,
    writable: bool,
    settled: bool,
    members: BTreeSet<NodeName>,
    required: usize,
    blocked_by: BTreeSet<String>,
}

impl PredictedEnd {
    fn of(world: &SimWorld) -> Self {
        let (record, view) = (&world.monitor.record, &world.monitor.view);
        let now = at(world.now);
        let serves = |id: &NodeId| {
            record.phase == GroupPhase::Serving
                && world.machines.get(*id).is_some_and(SimMachine::is_writable)
        };
        let confirmed = record.specs.iter().find(|spec| Some(spec.generation) == record.confirmed);
        let confirmed = if record.primary.is_some_and(|id| serves(&id)) { confirmed } else { None };
        let blocked = explain::blockers(&GroupSnapshot::new(record, view, now));
        Self {
            primary: record.primary.filter(serves).map(|id| name(world, id)),
            writable: GroupSnapshot::new(record, view, now).is_writable(),
            settled: confirmed.is_some() && record.is_sync_settled(),
            members: confirmed.map_or_default(|spec| names(world, spec.standbys.iter().copied())),
            required: confirmed.map_or(0, |spec| spec.required),
            blocked_by: blocked.into_iter().map(|blocker| blocker.code).collect(),
        }
    }

    fn foreseen(prediction: &Prediction) -> Self {
        let sync = prediction.primary.as_ref().map(|_| &prediction.sync);
        let members = sync.map(|sync| sync.members.iter().cloned().collect());
        Self {
            primary: prediction.primary.clone(),
            writable: prediction.writable,
            settled: sync.is_some_and(|s| s.in_force.is_some() && s.pending.is_none()),
            members: members.unwrap_or_default(),
            required: sync.map_or(0, |sync| sync.required),
            blocked_by: prediction.blocked_by.iter().map(|b| b.code.clone()).collect(),
        }
    }
}

/// The prediction that came true. There are several only if the result depends on chance.
fn way<'a>(prediction: &'a Prediction, end: &PredictedEnd) -> Option<&'a Prediction> {
    let mut ways = std::iter::once(prediction).chain(&prediction.alternatives);
    ways.find(|way| PredictedEnd::foreseen(way) == *end)
}

/// The number of initial states for each outcome.
#[derive(Debug, Default)]
struct OutcomeTally(BTreeMap<String, usize>);

impl OutcomeTally {
    fn count(&mut self, what: impl std::fmt::Debug) {
        *self.0.entry(format!("{what:?}")).or_default() += 1;
    }

    /// Without such a case, the comparison would not test it.
    #[track_caller]
    fn has(&self, what: impl std::fmt::Debug) {
        assert!(self.0.contains_key(&format!("{what:?}")), "never {what:?}: {self:?}");
    }
}

#[test]
fn failures_end_as_predicted() {
    let mut tally = OutcomeTally::default();
    for seed in 0..SITUATIONS {
        let mut chance = RandomSource::new(seed);
        let mut world = situation(&mut chance, seed);
        let (record, view) = (&world.monitor.record, &world.monitor.view);
        let primary = record.primary.unwrap();
        let dies = |id: &NodeId| if *id == primary { 3 } else { 1 };
        let gone: BTreeSet<_> =
            world.ids().into_iter().filter(|id| chance.below(4) < dies(id)).collect();
        let prediction = whatif::if_dies(&GroupSnapshot::new(record, view, at(world.now)), &gone);
        let with_their_hosts = chance.one_in(2);
        for id in &gone {
            if with_their_hosts {
                power_off(&mut world, *id);
            } else {
                kill_processes(&mut world, *id);
            }
        }
        drive(&mut world);
        let end = PredictedEnd::of(&world);
        assert!(
            way(&prediction, &end).is_some(),
            "seed {seed}, {:?} die\nforeseen: {prediction:#?}\nseen: {end:#?}\n{}",
            names(&world, gone),
            walk::describe(&world)
        );
        tally.count(prediction.outcome);
        tally.count(("chance decides", !prediction.alternatives.is_empty()));
        let fetches = prediction.steps.iter().any(|step| step.rule == "fast-forward");
        tally.count(("the candidate fetches", fetches));
    }
    for outcome in
        [PredictedOutcome::TakesWrites, PredictedOutcome::Waits, PredictedOutcome::StandsStill]
    {
        tally.has(outcome);
    }
    tally.has(("chance decides", true));
    tally.has(("the candidate fetches", true));
}

fn request(chance: &mut RandomSource, world: &SimWorld) -> OperatorAction {
    let ids = world.ids();
    let node = name(world, chance.pick(&ids).unwrap());
    match chance.below(10) {
        0..=1 => OperatorAction::Switchover { to: None },
        2..=3 => OperatorAction::Switchover { to: Some(node) },
        4 => OperatorAction::Promote { node },
        5 => OperatorAction::Failover { allow_data_loss: false, fenced: false },
        6 => OperatorAction::Maintenance { node, on: true, allow_failover: true },
        7 => OperatorAction::Drop { node, force: false, destroy: false, fenced: false },
        _ => OperatorAction::Failover { allow_data_loss: true, fenced: true },
    }
}

#[test]
fn requests_end_as_predicted() {
    let mut tally = OutcomeTally::default();
    for seed in 0..SITUATIONS {
        let mut chance = RandomSource::new(!seed);
        let mut world = situation(&mut chance, seed);
        if chance.one_in(4) {
            let primary = world.monitor.record.primary.unwrap();
            kill_processes(&mut world, primary);
            drive(&mut world);
        }
        let action = request(&mut chance, &world);
        let (record, view) = (&world.monitor.record, &world.monitor.view);
        let before = record.revision;
        let foreseen = whatif::ask(&GroupSnapshot::new(record, view, at(world.now)), &action);
        let id = record.next_operation;
        world.ask(&action);
        let prediction = match foreseen {
            Ok(prediction) => prediction,
            Err(refused) => {
                assert_eq!(world.monitor.record.revision, before, "{action:?}: {refused:?}");
                tally.count("refused");
                continue;
            }
        };
        drive(&mut world);
        let end = PredictedEnd::of(&world);
        let result = world.monitor.record.operation_result(id);
        let failed =
            result.as_ref().is_some_and(|r| r.outcome == shared::api::OperationOutcome::Failed);
        let going_on = world.monitor.record.operation.is_some();
        let as_foreseen = way(&prediction, &end).is_some_and(|way| {
            failed == (way.outcome == PredictedOutcome::Fails)
                && going_on == (way.outcome == PredictedOutcome::DoesNotEnd)
        });
        assert!(
            as_foreseen,
            "seed {seed}, {action:?}\nforeseen: {prediction:#?}\nseen: {end:#?} {result:?}\n{}",
            walk::describe(&world)
        );
        tally.count(prediction.outcome);
    }
    for outcome in [
        PredictedOutcome::TakesWrites,
        PredictedOutcome::Waits,
        PredictedOutcome::DoesNotEnd,
        PredictedOutcome::ChangesNothing,
    ] {
        tally.has(outcome);
    }
    tally.has("refused");
}
