//! A simulated group that follows a primary which pgtandem does not manage. Checks that its takeover loses no commit of
//! that primary (docs/internals/safety.md, rule 31).

use crate::actions::{self, promote_site};
use crate::ledger::BrokenPromise;
use crate::log::DiskLog;
use crate::node::SYSTEM;
use crate::walk::{self, WalkPlan};
use crate::world::SimWorld;
use fsm::Millis;
use fsm::node::outside::{OutsideDowntime, OutsideLogin};
use shared::ids::{Epoch, NodeId};
use shared::report::{OutsideReport, OutsideState};
use std::collections::BTreeMap;

/// The host of the outside primary.
const PRODUCTION: NodeId = NodeId(99);
/// Enough for a copy of each node, and for the answer to a takeover.
const ROUNDS: usize = 120;

/// What the outside primary does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProductionState {
    /// It commits, and sends its WAL.
    Serving,
    /// It commits, and rejects the nodes.
    Rejecting,
    /// It has written its shutdown checkpoint, and has not exited yet.
    Stopping,
    /// It does not run.
    Down,
}

/// The group and its outside primary.
#[derive(Clone, Debug)]
pub struct OutsideWorld {
    /// The group.
    pub world: SimWorld,
    /// A rule that is switched off: a rejected login does not end the downtime.
    pub ignores_rejections: bool,
    state: ProductionState,
    log: DiskLog,
    /// What each keeper process has seen, by its name.
    downtimes: BTreeMap<String, OutsideDowntime>,
}

impl OutsideWorld {
    /// This many nodes that have copied the outside primary.
    pub fn new(seed: u64, nodes: u64) -> Self {
        let mut outside = Self {
            world: WalkPlan::new(nodes).world(seed),
            ignores_rejections: false,
            state: ProductionState::Serving,
            log: DiskLog::new(PRODUCTION),
            downtimes: BTreeMap::new(),
        };
        outside.rounds(ROUNDS);
        outside
    }

    /// Every process gets this many turns, and clients write.
    pub fn rounds(&mut self, count: usize) {
        for _ in 0..count {
            if self.commits() && self.world.random.one_in(4) {
                let commit = self.world.fresh_commit();
                self.log.push(commit);
                self.world.ledger.acknowledge(commit, Epoch(0));
            }
            for id in self.world.ids() {
                // Copies and WAL take the way of an archive that only this node reads.
                self.world.archive = self.serves(id).then(|| self.log.clone());
                self.watch(id);
                drop(self.world.keeper_turn(id));
                self.world.postgres_turn(id);
            }
            self.world.archive = None;
            walk::turns_of(&mut self.world, &[]);
        }
    }

    /// The outside primary starts, stops or crashes. Nothing fences it, so it stays down once a takeover is requested.
    pub fn set_state(&mut self, state: ProductionState) {
        let cluster = self.world.monitor.record.standby_cluster();
        let may_start = cluster.is_some_and(|cluster| cluster.takeover.is_none());
        match state {
            ProductionState::Stopping if self.commits() => self.send_checkpoint(),
            ProductionState::Serving | ProductionState::Rejecting if may_start => {}
            ProductionState::Down => {}
            ProductionState::Stopping | ProductionState::Serving | ProductionState::Rejecting => {
                return;
            }
        }
        self.state = state;
        self.world.say(|| format!("the outside primary: {state:?}"));
    }

    /// Faults of both sides and requests at random, until the group has a primary.
    pub fn walk(&mut self, steps: usize) {
        for _ in 0..steps {
            self.rounds(1);
            let world = &mut self.world;
            let Some(id) = world.random.pick(&world.ids()) else { return };
            if world.monitor.record.has_taken_writes() {
                return;
            }
            match world.random.below(160) {
                0 => world.crash_host(id),
                1 => world.crash_keeper(id),
                2 => world.crash_postgres(id),
                3 => world.crash_monitor(true),
                4 => world.cut_something(),
                5..=6 => world.set_cut(id, PRODUCTION, true),
                7..=11 => world.recover(),
                12..=15 => world.ask(&promote_site(false)),
                16..=23 => self.ask_anything(id),
                24..=27 => self.set_state(ProductionState::Serving),
                28..=31 => self.set_state(ProductionState::Rejecting),
                32..=37 => self.set_state(ProductionState::Stopping),
                38..=41 => self.set_state(ProductionState::Down),
                _ => {}
            }
        }
    }

    /// All faults end, and an operator takes over as the manual says.
    pub fn converge(&mut self) -> Result<usize, BrokenPromise> {
        self.world.mend();
        for state in [
            ProductionState::Down,
            ProductionState::Serving,
            ProductionState::Stopping,
            ProductionState::Down,
        ] {
            self.set_state(state);
            for _ in 0..ROUNDS {
                self.world.end_maintenance();
                self.rounds(1);
            }
        }
        self.world.ask(&promote_site(false));
        self.rounds(ROUNDS);
        if self.world.monitor.record.is_following() {
            return Err(BrokenPromise::Stuck(walk::describe(&self.world)));
        }
        walk::converge(&mut self.world)
    }

    fn ask_anything(&mut self, id: NodeId) {
        if self.world.monitor.record.is_following() {
            let lists = [
                actions::on_data(self.log.timeline()),
                actions::on_site(SYSTEM),
                actions::on_way_back(),
            ];
            self.world.ask_one_of(id, lists.concat());
        }
    }

    fn commits(&self) -> bool {
        matches!(self.state, ProductionState::Serving | ProductionState::Rejecting)
    }

    fn serves(&self, id: NodeId) -> bool {
        self.state == ProductionState::Serving && self.world.reaches(id, PRODUCTION)
    }

    fn streams(&self, id: NodeId) -> bool {
        let machine = self.world.machines.get(id);
        self.serves(id)
            && machine.is_some_and(|machine| machine.is_ready() && machine.view.file.restore)
    }

    /// A fast shutdown waits for the standbys that stream.
    fn send_checkpoint(&mut self) {
        self.log.push_own(PRODUCTION);
        for id in self.world.ids() {
            if self.streams(id)
                && let Some(machine) = self.world.machines.get_mut(id)
            {
                while machine.log.take_from(&self.log) {}
                machine.refresh();
            }
        }
    }

    /// A keeper observes the outside primary for its next report.
    fn watch(&mut self, id: NodeId) {
        let state = self.observed_state(id).unwrap_or_default();
        let Some(machine) = self.world.machines.get_mut(id) else { return };
        let follows = machine.persisted.as_ref().is_none_or(|persisted| {
            persisted.assignment.epoch == Epoch(0) || persisted.assignment.follows_outside()
        });
        let history = machine.view.history().cloned();
        let report = OutsideReport { of: "production".to_owned(), state, history };
        machine.outside = follows.then(|| Box::new(report));
    }

    fn observed_state(&mut self, id: NodeId) -> Option<OutsideState> {
        let streams = self.streams(id);
        let serves = self.serves(id);
        let machine = self.world.machines.get(id).filter(|machine| machine.has_data())?;
        let downtime = self.downtimes.entry(machine.keeper.as_ref()?.name.clone()).or_default();
        let now = Millis(machine.time(self.world.now));
        let login = match self.state {
            _ if !self.world.reaches(id, PRODUCTION) => OutsideLogin::MayRun,
            ProductionState::Rejecting if self.ignores_rejections => return None,
            ProductionState::Serving | ProductionState::Rejecting => OutsideLogin::MayRun,
            ProductionState::Stopping => OutsideLogin::Closed,
            ProductionState::Down => {
                OutsideLogin::Down(machine.persisted.as_ref()?.assignment.order.ticket)
            }
        };
        if streams {
            downtime.saw_stream(Some(self.log.end()), now);
        } else {
            downtime.saw_login(login, now);
        }
        if serves {
            return Some(OutsideState::Runs);
        }
        // Without a client, the outside primary writes only shutdown checkpoints.
        downtime
            .stopped(now, Some(machine.log.end()), || !machine.log.ends_with_commit())
            .map(OutsideState::Stopped)
    }
}
