//! Checks whether observations of a real node fit the simulation. Observations are sorted into classes, and simulated
//! walks show which classes exist and which can follow each other.
//!
//! A class does not include positions and timelines, which have their own checks, nor external inputs (heard, may
//! write, stopping), which can change at any time.

use crate::machine::{FrozenProcess, SimMachine};
use crate::node::{apply, begin_copy};
use crate::random::RandomSource;
use crate::walk::{WalkPlan, act, round};
use crate::world::{Mutation, SimWorld};
use foldhash::{HashMap, HashSet};
use fsm::node::plan::NextAction;
use fsm::node::view::{PersistedState, UpstreamMissing};
use fsm::node::{
    ConfiguredUpstream, LocalData, LocalView, NodePlan, PlanStep, PostmasterState, StepKind,
    SyncProgress,
};
use fsm::trace::StepOutcome;
use serde::{Deserialize, Serialize};
use shared::history::ServerHistory;
use shared::ids::{Gen, NodeId, TimelineId};
use shared::settings::GroupSettings;
use shared::spec::SyncSpec;
use std::borrow::Cow;
use std::collections::VecDeque;

mod happenings;

/// The number of actions in a walk: many short walks reach more classes than a long one.
const ACTIONS: usize = 1500;
/// One in this many actions is a fault.
const CALM: u64 = 20;
/// One in this many actions is followed by an event that the walks of other tests do not contain.
const HAPPENINGS: u64 = 12;
/// The number of rounds in which a group must form or recover. Otherwise the walk ends, since it would add few
/// classes.
const ROUNDS: usize = 60;
/// The first walks also show a primary that hangs through an election. They have each number of nodes.
const HANGING_WALKS: u64 = 8;

/// The class of an observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the facts of a view, which has as many")]
pub struct ObservationClass {
    /// The state of the data directory.
    pub data: DataClass,
    /// The state of the postmaster.
    pub process: PostmasterState,
    /// The state of the server.
    pub server: ServerClass,
    /// The upstream in the managed file.
    pub upstream: UpstreamClass,
    /// The sync spec in the managed file.
    pub spec: SpecClass,
    /// The rest of the file is up to date.
    pub current: bool,
    /// The progress of rule 9.
    pub sync: SyncClass,
    /// A spec has been in force since the start.
    pub settled: bool,
    /// See [`LocalView::checkpointed`].
    pub checkpointed: bool,
    /// See [`LocalView::adopted`].
    pub adopted: bool,
    /// See [`LocalView::broken`].
    pub broken: bool,
    /// See [`LocalView::upstream_lacks`].
    pub upstream_lacks: Option<UpstreamMissing>,
}

/// See [`LocalData`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DataClass {
    /// Nothing.
    Empty,
    /// An incomplete copy.
    Rebuilding,
    /// A standby.
    Standby,
    /// A primary, running or crashed.
    Primary,
    /// A primary that was stopped cleanly.
    CleanPrimary,
    /// A standby whose log has an established end, like that of a primary.
    CleanStandby,
    /// Anything else.
    Unusable,
}

/// See [`fsm::node::ServerState`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ServerClass {
    /// It does not answer.
    None,
    /// In recovery.
    Recovery {
        /// It is sealed, and has replayed its log.
        sealed: bool,
        /// It streams through its admission slot.
        streaming: bool,
    },
    /// It accepts writes.
    Primary,
}

/// See [`ConfiguredUpstream`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum UpstreamClass {
    /// No upstream.
    None,
    /// As a member, through its admission slot.
    Member,
    /// Only to fetch WAL.
    Fetch,
}

/// The spec in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SpecClass {
    /// The blocking value: no commit is acknowledged.
    Blocking,
    /// A spec of the epoch in the node's last assignment.
    OwnEpoch,
    /// A spec of another epoch, or of a node without an assignment.
    OtherEpoch,
}

/// See [`SyncProgress`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SyncClass {
    /// Not observed yet.
    Unknown,
    /// All processes use the blocking value.
    Blocked,
    /// All processes use the spec in the file.
    Set,
    /// The spec is in force.
    InForce,
    /// The observation contradicts the file.
    Contradiction,
}

impl ObservationClass {
    /// The class of a view.
    pub fn of(view: &LocalView, persisted: Option<&PersistedState>) -> Self {
        Self {
            data: data_class(&view.data),
            process: view.process,
            server: match &view.server {
                None => ServerClass::None,
                Some(server) if server.in_recovery => {
                    let sealed = view.replayed().is_some();
                    ServerClass::Recovery { sealed, streaming: server.streaming }
                }
                Some(_) => ServerClass::Primary,
            },
            upstream: match view.file.upstream {
                None => UpstreamClass::None,
                Some(ConfiguredUpstream::Member { .. }) => UpstreamClass::Member,
                Some(ConfiguredUpstream::Fetch { .. }) => UpstreamClass::Fetch,
            },
            spec: spec_class(view.file.spec.as_ref(), persisted),
            current: view.file.current,
            sync: sync_class(view.sync, view.file.spec.as_ref()),
            settled: view.settled,
            checkpointed: view.checkpointed,
            adopted: view.adopted,
            broken: view.broken,
            upstream_lacks: view.upstream_lacks,
        }
    }
}

fn data_class(data: &LocalData) -> DataClass {
    match data {
        LocalData::Empty => DataClass::Empty,
        LocalData::Rebuilding => DataClass::Rebuilding,
        LocalData::Unusable => DataClass::Unusable,
        LocalData::Present { standby_signal, clean_end, .. } => match (standby_signal, clean_end) {
            (true, None) => DataClass::Standby,
            (true, Some(_)) => DataClass::CleanStandby,
            (false, None) => DataClass::Primary,
            (false, Some(_)) => DataClass::CleanPrimary,
        },
    }
}

fn spec_class(spec: Option<&SyncSpec>, persisted: Option<&PersistedState>) -> SpecClass {
    match (spec, persisted) {
        (None, _) => SpecClass::Blocking,
        (Some(spec), Some(known)) if known.assignment.epoch == spec.epoch => SpecClass::OwnEpoch,
        (Some(_), _) => SpecClass::OtherEpoch,
    }
}

fn sync_class(sync: SyncProgress, spec: Option<&SyncSpec>) -> SyncClass {
    let named = |generation: Gen| spec.is_some_and(|spec| spec.generation == generation);
    match sync {
        SyncProgress::Unknown => SyncClass::Unknown,
        SyncProgress::Blocked if spec.is_none() => SyncClass::Blocked,
        SyncProgress::Set(generation) if named(generation) => SyncClass::Set,
        SyncProgress::InForce(generation) if named(generation) => SyncClass::InForce,
        SyncProgress::Blocked | SyncProgress::Set(_) | SyncProgress::InForce(_) => {
            SyncClass::Contradiction
        }
    }
}

/// What a simulated keeper observed.
#[derive(Clone, Copy, Debug)]
pub struct KeeperSighting {
    node: NodeId,
    class: ObservationClass,
    /// The step that it carried out next.
    step: Option<&'static str>,
}

impl SimWorld {
    /// Records what a keeper has observed, if the world collects this.
    pub(crate) fn note_look(&mut self, id: NodeId, plan: &NodePlan) {
        let (Some(sightings), Some(machine)) = (&mut self.sightings, self.machines.get(id)) else {
            return;
        };
        let step = match &plan.next {
            NextAction::Do(step) => Some(step.name()),
            NextAction::Wait(_) | NextAction::Reached => None,
        };
        let class = ObservationClass::of(&machine.view, machine.persisted.as_ref());
        sightings.push(KeeperSighting { node: id, class, step });
    }

    fn classes(&self) -> Vec<(NodeId, ObservationClass)> {
        let class = |(id, machine): (NodeId, &SimMachine)| {
            (id, ObservationClass::of(&machine.view, machine.persisted.as_ref()))
        };
        self.machines.iter().map(class).collect()
    }
}

/// The classes and transitions found so far.
#[derive(Clone, Debug, Default)]
pub struct LearntModel {
    classes: HashSet<ObservationClass>,
    /// Transitions without a step of the keeper: each class with those that directly followed it.
    moves: HashMap<ObservationClass, HashSet<ObservationClass>>,
    /// The results of steps, complete or interrupted.
    steps: HashMap<(ObservationClass, Cow<'static, str>), HashSet<ObservationClass>>,
    walks: u64,
}

impl LearntModel {
    /// For another process of the same build, which would find the same in its walks.
    pub fn to_json(&self) -> serde_json::Result<Vec<u8>> {
        let moves: Vec<_> = self.moves.iter().collect();
        let steps: Vec<_> = self.steps.iter().collect();
        serde_json::to_vec(&(self.walks, &self.classes, moves, steps))
    }

    /// Reads the result of [`Self::to_json`].
    pub fn from_json(text: &[u8]) -> serde_json::Result<Self> {
        let (walks, classes, moves, steps): (_, _, Vec<_>, Vec<_>) = serde_json::from_slice(text)?;
        let (moves, steps) = (moves.into_iter().collect(), steps.into_iter().collect());
        Ok(Self { classes, moves, steps, walks })
    }

    /// The number of walks.
    pub fn walks(&self) -> u64 {
        self.walks
    }

    /// The number of classes.
    pub fn classes(&self) -> usize {
        self.classes.len()
    }

    /// Whether a walk has contained this class.
    pub fn knows(&self, class: &ObservationClass) -> bool {
        self.classes.contains(class)
    }

    /// Whether one of these classes can change into another without a step of the keeper.
    pub fn leads(&self, from: &[ObservationClass], to: &ObservationClass) -> bool {
        let mut seen: HashSet<_> = from.iter().copied().collect();
        let mut next: VecDeque<_> = from.iter().copied().collect();
        while let Some(class) = next.pop_front() {
            if class == *to {
                return true;
            }
            let more = self.moves.get(&class).into_iter().flatten().copied();
            next.extend(more.filter(|class| seen.insert(*class)));
        }
        false
    }

    /// The possible classes directly after a step.
    pub fn after(
        &self,
        view: &LocalView,
        persisted: Option<&PersistedState>,
        (step, outcome): (&PlanStep, StepOutcome),
    ) -> Vec<ObservationClass> {
        let done = effect(view, persisted, step);
        match outcome {
            StepOutcome::Done => vec![done],
            StepOutcome::NotYet | StepOutcome::Failed => {
                let before = ObservationClass::of(view, persisted);
                let known = self.steps.get(&(before, step.name().into()));
                known.into_iter().flatten().copied().chain([done, before]).collect()
            }
        }
    }

    /// Runs another walk.
    pub fn learn(&mut self) {
        let mut random = RandomSource::new(self.walks);
        let number = u32::try_from(random.below(3)).ok().filter(|_| random.one_in(2));
        let mut walk = WalkPlan::new(1 + self.walks % 4);
        walk.settings = GroupSettings { number_sync_standbys: number, ..walk.settings };
        let mut world = walk.world(self.walks);
        self.walks += 1;
        world.sightings = Some(Vec::new());
        world.keeps = 0;
        if random.one_in(4) {
            self.watch(&mut world, |world| happenings::bring_cluster(world, &mut random));
        }
        self.rounds(&mut world);
        if self.walks <= HANGING_WALKS {
            self.hang_through_an_election(&world);
        }
        world.faulty = true;
        // If files are lost often, a walk reaches few other classes.
        let files = random.one_in(2);
        for _ in 0..ACTIONS {
            self.watch(&mut world, |world| act(world, CALM));
            if random.one_in(HAPPENINGS) {
                self.watch(&mut world, |world| happenings::happen(world, &mut random, files));
            }
            if world.violation().is_some() {
                return;
            }
        }
        world.mend();
        self.rounds(&mut world);
    }

    /// PostgreSQL of the primary hangs until another node serves. A real keeper gives up its query meanwhile, and may
    /// accept the next epoch before the lease ends.
    fn hang_through_an_election(&mut self, formed: &SimWorld) {
        let Some(id) = formed.monitor.record.primary else { return };
        let mut replaced = formed.clone();
        replaced.mutation = Mutation::NoLease;
        replaced.freeze(id, FrozenProcess::Postgres);
        happenings::wait_for_another_primary(&mut replaced);
        round(&mut replaced);
        let Some(hanging) = replaced.machines.get(id) else { return };
        let class = |it: &SimMachine| ObservationClass::of(&it.view, it.persisted.as_ref());
        for (checkpointed, current) in [(false, false), (false, true), (true, false), (true, true)]
        {
            let mut machine = hanging.clone();
            (machine.view.server, machine.view.checkpointed) = (None, checkpointed);
            let silent = class(&machine);
            drop(machine.take_assignment(Mutation::None));
            machine.view.file.current = current;
            let assigned = class(&machine);
            machine.stop_postgres(false);
            self.note(silent, None, assigned);
            self.note(assigned, None, class(&machine));
        }
    }

    fn rounds(&mut self, world: &mut SimWorld) {
        for _ in 0..ROUNDS {
            self.watch(world, round);
        }
    }

    fn watch(&mut self, world: &mut SimWorld, what: impl FnOnce(&mut SimWorld)) {
        let before = world.classes();
        what(world);
        let sightings = world.sightings.replace(Vec::new()).unwrap_or_default();
        for ((id, begun), (_, ended)) in before.into_iter().zip(world.classes()) {
            let mut from = begun;
            let mut step = None;
            for sighting in sightings.iter().filter(|sighting| sighting.node == id) {
                self.note(from, step, sighting.class);
                (from, step) = (sighting.class, sighting.step);
            }
            self.note(from, step, ended);
        }
    }

    fn note(&mut self, from: ObservationClass, step: Option<&'static str>, to: ObservationClass) {
        self.classes.insert(to);
        match step {
            Some(step) => self.steps.entry((from, step.into())).or_default().insert(to),
            None => self.moves.entry(from).or_default().insert(to),
        };
    }
}

/// The result of a step.
fn effect(
    view: &LocalView,
    persisted: Option<&PersistedState>,
    step: &PlanStep,
) -> ObservationClass {
    let Some(persisted) = persisted else { return ObservationClass::of(view, None) };
    let (mut view, mut persisted) = (view.clone(), persisted.clone());
    if step.kind() == StepKind::Copy {
        begin_copy(&mut view, &mut persisted);
    } else {
        // Whose history it is makes no difference to a class.
        let history = ServerHistory { ancestors: Vec::new(), timeline: TimelineId(1) };
        apply(&mut view, &mut persisted, step, &history);
    }
    ObservationClass::of(&view, Some(&persisted))
}
