//! A random walk: groups form, faults happen for a while, then all faults end and each group has to converge. A walk
//! is determined by its seed. Each step has its own random generator, so the fault of one step can be omitted without
//! changing the others.

use crate::disturb::{Disturbance, DisturbanceMix, EVERYTHING, MonitorFault};
use crate::ledger::BrokenPromise;
use crate::log::RecordId;
use crate::machine::SimMachine;
use crate::random::RandomSource;
use crate::world::{Mutation, SimWorld};
use fsm::group::election::covers;
use fsm::group::positions::is_set_back;
use fsm::group::{GroupPhase, GroupRecord};
use shared::goal::CascadeState;
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use shared::settings::GroupSettings;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The parameters of a walk.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent things that can go wrong")]
pub struct WalkPlan {
    /// The initial number of nodes in a group.
    pub nodes: u64,
    /// The number of groups that one monitor process manages.
    pub groups: u64,
    /// The number of actions while faults happen.
    pub actions: usize,
    /// One in this many actions is a fault.
    pub calm: u64,
    /// The events that may happen.
    pub mix: DisturbanceMix,
    /// The processes of a PostgreSQL server load a new sync spec at different times.
    pub lags: bool,
    /// Hooks before changes of the role take time, and may refuse promotions.
    pub hooks: bool,
    /// Messages may be lost or delayed.
    pub loses_messages: bool,
    /// Standbys stream from standbys before the first fault.
    pub cascades: bool,
    /// Another program streams the WAL, so timeline numbers are consecutive.
    pub is_streamed: bool,
    /// Firewalls refuse connections across each cut, and the first promotion leaves out WAL.
    pub misleads: bool,
    /// Whether the groups have to converge at the end.
    pub heals: bool,
    /// The rule that is switched off.
    pub mutation: Mutation,
    /// The formations' settings.
    pub settings: GroupSettings,
}

/// The maximum number of rounds for a group without faults to converge: more than ten drain timeouts.
const ROUNDS: usize = 3000;
/// After this many rounds an operator checks whether the group can prove anything at all.
const TIMEOUT: usize = 400;
/// The limits of the search for a shorter trace: the number of walks, and the duration.
const SHORTER: usize = 400;
const SHORTENING: Duration = Duration::from_secs(20);

/// The results of a walk.
#[derive(Clone, Copy, Debug, Default)]
pub struct WalkSummary {
    /// The number of acknowledged commits.
    pub acknowledged: usize,
    /// The number of promotions.
    pub promotions: usize,
    /// The number of rounds until the groups had converged after the faults.
    pub rounds: usize,
    /// The number of faults and requests.
    pub disturbances: usize,
    /// How often a node was assigned to a standby.
    pub cascaded: usize,
}

/// A violation of a promise.
#[derive(Clone, Debug)]
pub struct WalkFailure {
    /// The seed, with which the walk can be repeated.
    pub seed: u64,
    /// The violation.
    pub violation: BrokenPromise,
    /// The last events before it.
    pub trace: Vec<String>,
    /// The steps with a fault or request.
    pub disturbed: Vec<usize>,
}

impl std::fmt::Display for WalkFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let trace = self.trace.join("\n");
        write!(f, "seed {}: {:?}\n{trace}", self.seed, self.violation)
    }
}

/// The state of a running walk.
#[derive(Debug)]
struct WalkCourse {
    worlds: Vec<SimWorld>,
    disturbed: Vec<usize>,
}

impl WalkPlan {
    /// A walk with this number of nodes, no mutation, and the shortest possible timers.
    pub fn new(nodes: u64) -> Self {
        let settings = GroupSettings { node_timeout_ms: 300, ..GroupSettings::default() };
        Self {
            nodes,
            groups: 1,
            actions: 3000,
            calm: 70,
            mix: EVERYTHING,
            lags: true,
            hooks: true,
            loses_messages: true,
            cascades: false,
            is_streamed: false,
            misleads: false,
            heals: true,
            mutation: Mutation::None,
            settings,
        }
    }

    /// The initial state for a seed.
    pub fn world(&self, seed: u64) -> SimWorld {
        SimWorld::new(RandomSource::new(seed), self.nodes, self.settings.clone(), self.mutation)
    }

    /// Runs the walk.
    pub fn run(&self, seed: u64) -> Result<WalkSummary, Box<WalkFailure>> {
        let found = self.run_without(seed, &BTreeSet::new(), 0);
        found.map_err(|failure| {
            // Repeats the walk with a trace.
            let again = self.run_without(seed, &BTreeSet::new(), 160);
            again.err().unwrap_or(failure)
        })
    }

    /// Runs the walk without the faults of these steps, and keeps this many lines of the trace.
    pub fn run_without(
        &self,
        seed: u64,
        without: &BTreeSet<usize>,
        keeps: usize,
    ) -> Result<WalkSummary, Box<WalkFailure>> {
        let mut course = self.begin(seed, keeps);
        let outcome = self.go(&mut course, seed, without);
        let counts = course.worlds.iter().map(|world| world.ledger.counts());
        let (acknowledged, promotions) = counts.fold((0, 0), |sum, n| (sum.0 + n.0, sum.1 + n.1));
        let disturbances = course.disturbed.len();
        let cascaded = course.worlds.iter().map(|world| world.monitor.cascaded).sum();
        let summary =
            |rounds| WalkSummary { acknowledged, promotions, rounds, disturbances, cascaded };
        outcome.map(summary).map_err(|(violation, group)| {
            let trace = course.worlds.get(group).map_or_default(SimWorld::trace);
            let disturbed = course.disturbed;
            Box::new(WalkFailure { seed, violation, trace, disturbed })
        })
    }

    /// The same failure with as few faults as can be found.
    pub fn shorten(&self, failure: &WalkFailure) -> WalkFailure {
        let seed = failure.seed;
        let same = std::mem::discriminant(&failure.violation);
        let mut best = failure.clone();
        let mut without = BTreeSet::new();
        let began = Instant::now();
        let mut tries = 0;
        let mut size = best.disturbed.len().div_ceil(2);
        while size > 0 && tries < SHORTER && began.elapsed() < SHORTENING {
            let mut found = false;
            for chunk in best.disturbed.clone().chunks(size) {
                tries += 1;
                if began.elapsed() > SHORTENING {
                    break;
                }
                let more: BTreeSet<_> = without.iter().chain(chunk).copied().collect();
                if let Err(shorter) = self.run_without(seed, &more, 400)
                    && std::mem::discriminant(&shorter.violation) == same
                    && tries < SHORTER
                {
                    (best, without, found) = (*shorter, more, true);
                    break;
                }
            }
            if !found {
                size /= 2;
            }
            size = size.min(best.disturbed.len());
        }
        best
    }

    fn begin(&self, seed: u64, keeps: usize) -> WalkCourse {
        let worlds = (0..self.groups).map(|group| {
            let mut world = self.world(seed ^ group.wrapping_mul(0xA5A5_5A5A_1234_5678));
            world.keeps = keeps;
            world.set_clocks();
            world.lags = self.lags;
            world.hooks = self.hooks;
            world.is_streamed = self.is_streamed;
            world.cuts_reject = self.misleads;
            world.early_promotions = self.misleads.into();
            (world.archives, world.has_receivers) = (true, true);
            if self.mix.iter().any(|(_, it)| *it == Disturbance::AnyAction) {
                world.tasks.get_or_insert_default();
            }
            if self.mix.iter().any(|(_, it)| *it == Disturbance::Monitors(MonitorFault::Takeover)) {
                world.add_followers();
            }
            world
        });
        WalkCourse { worlds: worlds.collect(), disturbed: Vec::new() }
    }

    fn go(
        &self,
        course: &mut WalkCourse,
        seed: u64,
        without: &BTreeSet<usize>,
    ) -> Result<usize, (BrokenPromise, usize)> {
        for (group, world) in course.worlds.iter_mut().enumerate() {
            converge(world).map_err(|violation| (violation, group))?;
            if self.cascades {
                world.cascade();
                converge(world).map_err(|violation| (violation, group))?;
            }
            world.faulty = true;
        }
        for index in 0..self.actions {
            let group = index.checked_rem(course.worlds.len()).unwrap_or(0);
            self.step(course, seed, index, without);
            let violation = course.worlds.get(group).and_then(SimWorld::violation);
            violation.map_or(Ok(()), |violation| Err((violation, group)))?;
        }
        let mut rounds = 0;
        let healed = if self.heals { &mut course.worlds[..] } else { &mut [] };
        for (group, world) in healed.iter_mut().enumerate() {
            world.random = RandomSource::of_step(seed, usize::MAX - group);
            world.mend();
            rounds += converge(world).map_err(|violation| (violation, group))?;
        }
        Ok(rounds)
    }

    fn step(&self, course: &mut WalkCourse, seed: u64, index: usize, without: &BTreeSet<usize>) {
        let group = index.checked_rem(course.worlds.len()).unwrap_or(0);
        let Some(world) = course.worlds.get_mut(group) else { return };
        world.random = RandomSource::of_step(seed, index);
        turn(world);
        let mut chance = RandomSource::of_step(!seed, index);
        let harm = StepHarm::draw(&mut chance, self.calm, self.loses_messages);
        if harm.is_none() {
            return;
        }
        if without.contains(&index) {
            return;
        }
        course.disturbed.push(index);
        world.random = chance;
        if harm.common {
            // One process manages all groups.
            let at_once = world.random.one_in(2);
            course.worlds.iter_mut().for_each(|world| world.crash_monitor(at_once));
        } else {
            harm.apply(world, self.mix);
        }
    }
}

/// The fault of a step.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent things that go wrong")]
struct StepHarm {
    common: bool,
    disturbs: bool,
    late: bool,
    loses: bool,
}

impl StepHarm {
    fn draw(chance: &mut RandomSource, calm: u64, messages: bool) -> Self {
        Self {
            common: chance.one_in(calm * 40),
            disturbs: chance.one_in(calm),
            late: messages && chance.one_in(30),
            loses: messages && chance.one_in(40),
        }
    }

    fn is_none(self) -> bool {
        !(self.common || self.disturbs || self.late || self.loses)
    }

    fn apply(self, world: &mut SimWorld, mix: DisturbanceMix) {
        if self.disturbs {
            world.disturb(mix);
        }
        if self.late {
            world.deliver_late();
        }
        if self.loses && !world.messages.is_empty() {
            world.messages.swap_remove(0);
        }
    }
}

/// How many of a test's walks are made: an eighth in `make test` and in a plain `cargo test`, otherwise all.
pub fn in_this_tier(walks: u64) -> u64 {
    let is_gate = std::env::var("NEXTEST_PROFILE").is_ok_and(|profile| profile == "gate");
    if cfg!(feature = "long") && !is_gate { walks } else { walks / 8 }
}

/// One action, which may be a fault.
pub fn act(world: &mut SimWorld, calm: u64) {
    turn(world);
    StepHarm::draw(&mut world.random, calm, true).apply(world, EVERYTHING);
}

/// A random process acts, and time advances, sometimes to the exact end of a lease.
fn turn(world: &mut SimWorld) {
    let ids = world.ids();
    let Some(id) = world.random.pick(&ids) else { return };
    match world.random.below(11) {
        0..=2 => drop(world.keeper_turn(id)),
        3..=5 => world.postgres_turn(id),
        6..=8 => world.deliver(),
        9 => world.monitor_turn(),
        _ => world.write(id),
    }
    world.store_turn();
    world.followers_turn();
    // Every process gets the same number of turns within a lease, however many there are.
    let pace = 1 + 9 / world.machines.count().max(1);
    let ms = match world.random.below(600) {
        0..=1 => world.random.below(400),
        2..=3 => world.until_lease_edge(),
        _ => world.random.below(pace),
    };
    world.pass(ms);
}

/// A round without faults in which every process gets a turn, and maintenance ends.
pub fn round(world: &mut SimWorld) {
    world.end_maintenance();
    turns(world);
}

/// Every process gets a turn, without faults.
pub fn turns(world: &mut SimWorld) {
    turns_of(world, &world.ids());
}

/// These nodes and the monitor get a turn, without faults.
pub fn turns_of(world: &mut SimWorld, nodes: &[NodeId]) {
    for id in nodes.iter().copied() {
        drop(world.keeper_turn(id));
        world.postgres_turn(id);
    }
    while !world.messages.is_empty() {
        world.deliver();
    }
    world.monitor_turn();
    world.pass(10);
}

/// P3: without faults there is soon one primary that accepts writes, and all other nodes stream from it. Returns the
/// number of rounds.
pub fn converge(world: &mut SimWorld) -> Result<usize, BrokenPromise> {
    // It does not matter if one probe commit remains unconfirmed, since the next may succeed.
    let mut probes = Vec::new();
    for rounds in 0..ROUNDS {
        round(world);
        // `resume --force` is refused until a primary that was cut off has reported again.
        if rounds == TIMEOUT / 2 && world.monitor.record.is_on_way_back() {
            world.mend();
        }
        // A node that could be elected may have been in the middle of a copy.
        let looks = rounds == TIMEOUT || rounds == 3 * TIMEOUT;
        if looks && !is_provable(world) {
            // Convergence is not promised if a disk or a node with the only proof is lost permanently. An operator
            // can then accept the data loss, if any log of the group is left.
            if !could_be_elected(world) {
                return Ok(rounds);
            }
            world.fail_over_with_loss(false);
        } else if rounds == 2 * TIMEOUT && world.monitor.record.phase.election().is_some() {
            // As the operator is advised, since the old primary could not be shown to be stopped.
            world.fail_over_with_loss(true);
            world.mend();
        }
        if rounds > TIMEOUT {
            world.give_up_the_gone();
            // The elected log may be one that was written to by hand.
            if world.ledger.has_losses()
                || world.has_twin_timelines()
                || world.has_rewritten_timeline()
            {
                world.discard_other_histories();
            }
        }
        world.violation().map_or(Ok(()), Err)?;
        let Some(primary) = settled(world) else {
            probes.clear();
            continue;
        };
        if probes.iter().any(|record| world.ledger.is_acknowledged(*record)) {
            return Ok(rounds);
        }
        probes.extend(write(world, primary));
    }
    Err(BrokenPromise::Stuck(describe(world)))
}

/// Whether the nodes that have their data can prove that they have every acknowledged commit.
pub fn is_provable(world: &SimWorld) -> bool {
    covers(&world.monitor.record.specs, &positions(world).collect())
}

/// Whether a node could be elected without any proof. A node that was promoted outside pgtandem has no log of the
/// group.
fn could_be_elected(world: &SimWorld) -> bool {
    positions(world).next().is_some()
}

/// The ends of the nodes' logs, without nodes that have not reached their minimum position.
fn positions(world: &SimWorld) -> impl Iterator<Item = (NodeId, LogPosition)> {
    let record = &world.monitor.record;
    world
        .machines
        .values()
        .filter(|machine| machine.has_data() && is_member(world, machine.id))
        .filter(|machine| !record.versions.former_systems.contains(&machine.system()))
        .filter_map(|machine| {
            let position = record.lineage.position(&machine.log.history(), machine.log.end())?;
            let persisted = machine.persisted.as_ref();
            let owes =
                persisted.and_then(|it| it.log.min_position()).is_some_and(|owed| position < owed)
                    || is_set_back(record, &world.monitor.view, machine.id, position);
            let is_proven = persisted.is_none_or(|it| it.is_proven(&machine.view));
            // It was set back to before its own promotion.
            let lacks_epoch = record.phase == GroupPhase::Serving
                && record.primary == Some(machine.id)
                && position.epoch < record.epoch;
            (is_proven && !owes && !lacks_epoch).then_some((machine.id, position))
        })
}

fn is_member(world: &SimWorld, id: NodeId) -> bool {
    world.monitor.record.nodes.contains_key(&id)
}

fn write(world: &mut SimWorld, primary: NodeId) -> Option<RecordId> {
    world.write(primary);
    world.machines.get(primary)?.log.records().last().copied()
}

/// The primary that all other nodes follow, if there is one. Its log must have a position. Otherwise it could not be
/// a witness later, and no node could be proved to follow it.
pub fn settled(world: &SimWorld) -> Option<NodeId> {
    let record = &world.monitor.record;
    if record.phase != GroupPhase::Serving {
        return None;
    }
    let primary = record.primary?;
    let log = &world.machines.get(primary)?.log;
    record.lineage.position(&log.history(), log.end())?;
    let serves = |id: NodeId| world.machines.get(id).is_some_and(SimMachine::is_writable);
    let follows = |id: NodeId| {
        let upstream = record.nodes.get(&id).and_then(|node| node.cascade.upstream);
        let upstream = upstream.unwrap_or(primary);
        world.machines.get(id).is_some_and(|machine| {
            machine.view.server.as_ref().is_some_and(|server| server.streaming)
                && machine.server.receiver.as_ref().is_some_and(|r| r.from == upstream)
        }) && has_its_upstream(record, id)
    };
    let all = world.ids().into_iter().all(|id| match id {
        id if id == primary => serves(id),
        id => !serves(id) && (follows(id) || !is_member(world, id)),
    });
    (all && record.is_sync_settled() && record.operation.is_none()).then_some(primary)
}

/// Whether a node streams from its configured upstream, unless commits need it at the primary.
fn has_its_upstream(record: &GroupRecord, id: NodeId) -> bool {
    let Some(node) = record.nodes.get(&id) else { return true };
    let CascadeState { replicate_from, upstream, .. } = node.cascade;
    let configured = replicate_from.filter(|id| record.primary != Some(*id));
    let others = record.nodes.iter().filter(|(other, node)| {
        let direct =
            node.cascade.replicate_from.is_none_or(|chosen| record.primary == Some(chosen));
        **other != id
            && record.primary != Some(**other)
            && node.preferences.replication_quorum
            && direct
    });
    let needed = node.preferences.replication_quorum
        && others.count() < record.number_sync_standbys().max(1);
    upstream == configured || (needed && upstream.is_none())
}

/// A description of the state, for debugging.
pub fn describe(world: &SimWorld) -> String {
    let record = &world.monitor.record;
    let mut text = format!(
        "phase {:?}, primary {:?}, specs {:?}, operation {:?}, lineage {:?}",
        record.phase, record.primary, record.specs, record.operation, record.lineage
    );
    let group = world.monitor.snapshot(world.monitor_now());
    text += &format!("\nblocked by {:?}", fsm::explain::blockers(&group));
    for (id, machine) in world.machines.iter() {
        let persisted = machine.persisted.as_ref();
        let plan = fsm::node::plan(&machine.view, persisted);
        text += &format!(
            "\nnode {id}: {:?}, slots {:?}, WAL from record {}, goal {:?}, sealed {:?}, admitted {:?}, view {:?}, plan {plan:?}",
            machine.log.history(),
            machine.slots,
            machine.wal_from,
            persisted.map(|p| &p.assignment.goal),
            persisted.and_then(|p| p.sealed),
            persisted.and_then(|p| p.log.admitted()),
            machine.view,
        );
    }
    text
}
