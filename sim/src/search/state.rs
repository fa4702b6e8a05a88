//! One state of a search, and the effect of each action.

mod choices;
mod events;
mod link;
mod tidy;
mod turn;

use super::action::SearchAction;
use super::{BoundedSearch, FaultBudget, fair};
use crate::ledger::BrokenPromise;
use crate::random::RandomSource;
use crate::shared_part::{WorldPart, number};
use crate::world::SimWorld;
use shared::api;
use shared::ids::NodeId;
use shared::report::{NodeReport, ReportAnswer};
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

/// The duration of one tick, in which every timer expires.
const TICK: u64 = 1_000_000;

/// A copied answer to one keeper process, with the time from which it counts. The original may be lost, so this also
/// covers a late answer. Reports are not copied: they are sent one after the other over a connection, and are lost
/// with it.
type LateAnswer = (String, WorldPart<ReportAnswer>, u64);

/// A state.
#[derive(Clone, Debug)]
pub struct SearchState {
    /// The world.
    pub world: SimWorld,
    /// The newest report of each keeper.
    reports: BTreeMap<NodeId, WorldPart<NodeReport>>,
    late: BTreeMap<NodeId, LateAnswer>,
    left: FaultBudget,
    guarded: bool,
}

impl PartialEq for SearchState {
    fn eq(&self, other: &Self) -> bool {
        let facts = |s: &Self| (s.world.now, s.world.monitor.up, s.left, s.world.violation());
        facts(self) == facts(other)
            && self.world.machines == other.world.machines
            && self.reports == other.reports
            && self.late == other.late
            && self.world.monitor.record == other.world.monitor.record
            && self.world.monitor.view == other.world.monitor.view
            && self.world.cut == other.world.cut
            && self.world.ledger == other.world.ledger
            && self.world.fenced == other.world.fenced
            && self.world.monitor.owed == other.world.monitor.owed
            && self.world.monitor.proposals == other.world.monitor.proposals
    }
}

impl Hash for SearchState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.world.now, self.world.monitor.up, self.left).hash(hasher);
        self.world.machines.hash(hasher);
        self.reports.hash(hasher);
        self.late.hash(hasher);
        self.world.monitor.record.hash(hasher);
        self.world.monitor.view.hash(hasher);
        self.world.cut.hash(hasher);
        self.world.ledger.hash(hasher);
        self.world.fenced.hash(hasher);
        self.world.monitor.owed.hash(hasher);
        self.world.monitor.proposals.hash(hasher);
    }
}

impl SearchState {
    /// A formed group: one primary, from which the other nodes stream, under a confirmed spec.
    pub fn formed(search: &BoundedSearch) -> Self {
        let settings = search.settings.clone();
        let mut world =
            SimWorld::new(RandomSource::none(), search.nodes, settings, search.mutation);
        world.lags = search.lags;
        // The trace is not used: the path to a state is described by its actions.
        world.keeps = 0;
        let mut state = Self {
            world,
            reports: BTreeMap::new(),
            late: BTreeMap::new(),
            left: FaultBudget::default(),
            guarded: search.guarded,
        };
        fair::settle(&mut state);
        state.left = search.budget;
        state
    }

    /// A hash of the state.
    pub fn fingerprint(&self) -> u64 {
        number(self)
    }

    /// A description of the violation.
    pub fn complaint(&self) -> String {
        match self.world.violation() {
            Some(violation) => format!("{violation:?}"),
            None => fair::converges(self, None).err().unwrap_or_else(|| "nothing".to_owned()),
        }
    }

    /// Carries out an action.
    pub fn act(&mut self, action: SearchAction) {
        match action {
            SearchAction::Turn { node, hears } => self.turn(node, hears),
            SearchAction::Look => self.world.monitor_turn(),
            SearchAction::Stream(node) => self.world.postgres_turn(node),
            SearchAction::Start(node) => self.world.restart(node),
            SearchAction::Mend(a, b) => self.world.set_cut(a, b, false),
            SearchAction::Late(node) => self.deliver_late(node),
            SearchAction::MaintenanceOver(node) => {
                if let Some(node) = self.name(node) {
                    let (on, allow_failover) = (false, false);
                    self.world.ask(&api::OperatorAction::Maintenance { node, on, allow_failover });
                }
            }
            SearchAction::Resume => self.world.resume(),
            SearchAction::Settle { arrives } => {
                self.world.monitor.proposals.is_slow = false;
                self.world.settle_proposal(arrives);
            }
            SearchAction::PickUp { node, walsender } => self.pick_up(node, walsender),
            SearchAction::Write(node) => {
                self.left.writes -= 1;
                self.world.write(node);
            }
            SearchAction::Tick => {
                self.left.ticks -= 1;
                self.tick();
            }
            SearchAction::Harm(fault) => {
                *self.left.of_fault(fault) -= 1;
                self.harm(fault);
            }
            SearchAction::Ask(request) => {
                // A refused request has no effect, so it does not use up the budget.
                if self.ask(request) {
                    *self.left.of_request(request) -= 1;
                }
            }
        }
        self.tidy();
    }

    /// Every timer expires.
    pub fn tick(&mut self) {
        if self.guarded {
            self.world.pass(TICK);
        } else {
            self.world.now += TICK;
        }
    }

    fn pick_up(&mut self, node: NodeId, walsender: Option<NodeId>) {
        let Some(machine) = self.world.machines.get_mut(node) else { return };
        match walsender {
            Some(id) => {
                if let Some(row) = machine.server.rows.get_mut(&id) {
                    row.lag = None;
                }
            }
            None => machine.server.checkpointer = None,
        }
    }

    /// The violation, if there is one.
    pub fn violation(&self) -> Option<BrokenPromise> {
        self.world.violation()
    }

    /// Removes the remaining budget, so that no further fault happens.
    pub(super) fn heal(&mut self) {
        self.left = FaultBudget::default();
        self.late.clear();
        self.world.mend();
        for node in self.world.ids() {
            if let Some(machine) = self.world.machines.get_mut(node).filter(|m| m.replay_stuck) {
                machine.replay_stuck = false;
            }
        }
        self.tidy();
    }
}
