//! One node, copies of its machine, and a monitor. Checks that only one keeper process represents the node, and that
//! two processes never hold a lease at the same time. It uses the decisions of `fsm::group::join`. This simulation is
//! separate, since no data is involved. Its mutation is `takes-twins`.

use crate::random::RandomSource;
use crate::world::request;
use crate::{Mutation, at};
use fsm::Millis;
use fsm::group::detector::wants_probe;
use fsm::group::join::{AddressOccupant, admit, former, is_superseded, join};
use fsm::group::view::{GroupView, NodeEvidence, ProbeResult};
use fsm::group::{GroupRecord, GroupSnapshot};
use shared::api::{ErrorReason, JoinRequest, KeeperProcess, NodeIdentity};
use shared::ids::{GroupId, NodeId};
use shared::report::NodeReport;
use shared::settings::{GroupSettings, GroupTimers};

const NODE: NodeId = NodeId(1);
const SECRET: &str = "secret";
/// The maximum number of machines, including copies of copies.
const MACHINES: usize = 4;
/// The maximum time between two actions, in milliseconds: a report interval.
const PAUSE: u64 = 500;

/// A machine with the state of its keeper.
#[derive(Clone, Debug)]
struct TwinMachine {
    address: usize,
    announced: usize,
    starts: u64,
    since: u64,
    is_on: bool,
    /// The connection between the monitor and this machine is cut.
    is_cut: bool,
    /// It was refused as a copy, and has stored that.
    is_refused: bool,
    /// The last keeper process since the machine was started.
    last: Option<String>,
    keeper: Option<TwinKeeper>,
}

#[derive(Clone, Debug)]
struct TwinKeeper {
    id: String,
    reports: u64,
    lease_ends: Millis,
    /// The result of the monitor's search for the former process, and the accepted process at that time.
    looked: Option<(AddressOccupant, Option<String>)>,
}

/// The result of a walk.
#[derive(Clone, Copy, Debug, Default)]
pub struct TwinResult {
    /// The number of processes that replaced another one.
    pub accepted: u64,
    /// The number of machines that were refused as copies.
    pub refused: u64,
}

/// The state of this simulation.
#[derive(Clone, Debug)]
pub struct TwinWorld {
    mutation: Mutation,
    random: RandomSource,
    now: Millis,
    record: GroupRecord,
    view: GroupView,
    machines: Vec<TwinMachine>,
    seen: TwinResult,
}

impl TwinWorld {
    /// A node that has joined and is running.
    pub fn new(seed: u64, mutation: Mutation) -> Option<Self> {
        let record = GroupRecord::new(request(1).formation, GroupId(0), GroupSettings::default());
        let joined = join(&record, &request(1), SECRET, at(1)).ok()?;
        let machine = TwinMachine {
            address: 0,
            announced: 0,
            starts: 0,
            since: 0,
            is_on: true,
            is_cut: false,
            is_refused: false,
            last: None,
            keeper: None,
        };
        Some(Self {
            mutation,
            random: RandomSource::new(seed),
            now: Millis(1),
            record: joined.decision?.record,
            view: GroupView::starting(Millis(1), 0),
            machines: vec![machine],
            seen: TwinResult::default(),
        })
    }

    /// Runs a walk; an error if two processes hold a lease.
    pub fn walk(mut self, actions: u64) -> Result<TwinResult, String> {
        for _ in 0..actions {
            let number = self.random.below(self.machines.len().try_into().unwrap_or(1));
            let number = usize::try_from(number).unwrap_or_default();
            self.now = self.now.plus(self.random.below(PAUSE));
            self.probe();
            self.act(number);
            let holds = |machine: &TwinMachine| {
                machine.keeper.as_ref().is_some_and(|keeper| keeper.lease_ends > self.now)
            };
            if self.machines.iter().filter(|machine| holds(machine)).count() > 1 {
                return Err(format!("two leases at {:?}: {:#?}", self.now, self.machines));
            }
        }
        Ok(self.seen)
    }

    fn act(&mut self, number: usize) {
        let choice = self.random.below(40);
        let is_next_address = self.machines.len();
        let Some(machine) = self.machines.get_mut(number) else { return };
        match choice {
            0 if is_next_address < MACHINES => {
                // A snapshot of its disk, with its own address.
                let (address, last) = (is_next_address, None);
                let copy = TwinMachine { address, last, keeper: None, ..machine.clone() };
                self.machines.push(copy);
            }
            1 => machine.is_cut = !machine.is_cut,
            2 | 3 => self.end(number, false),
            4 => self.end(number, true),
            5 => machine.is_on = true,
            6 => self.view = GroupView::starting(self.now, self.timers().lease_ms),
            7..=12 => self.start(number),
            13..=20 => self.look(number),
            21..=28 => self.join(number),
            _ => self.report(number),
        }
    }

    fn timers(&self) -> GroupTimers {
        self.record.settings.timers()
    }

    /// The keeper is killed, or the whole machine loses power. In the second case no connection is closed.
    fn end(&mut self, number: usize, whole: bool) {
        let Some(machine) = self.machines.get_mut(number) else { return };
        let Some(keeper) = machine.keeper.take() else { return };
        machine.is_on = !whole;
        machine.last = if whole { None } else { Some(keeper.id.clone()) };
        let evidence = self.view.nodes.entry(NODE).or_default();
        let is_last = evidence.report.as_ref().is_some_and(|report| report.keeper == keeper.id);
        evidence.closed |= is_last && !whole && !machine.is_cut;
    }

    fn start(&mut self, number: usize) {
        let (now, id) = (self.now.0, format!("{:x}", self.random.draw()));
        let Some(machine) = self.machines.get_mut(number) else { return };
        if !machine.is_on || machine.is_refused || machine.keeper.is_some() {
            return;
        }
        machine.starts += 1;
        if machine.announced != machine.address {
            machine.since = now.max(machine.since + 1);
        }
        machine.keeper = Some(TwinKeeper { id, reports: 0, lease_ends: Millis(0), looked: None });
    }

    fn asks(&self, machine: &TwinMachine) -> Option<JoinRequest> {
        if machine.is_cut {
            return None;
        }
        let keeper = machine.keeper.as_ref()?;
        let (start, since) = (machine.starts, machine.since);
        let formation = self.record.formation.clone();
        Some(JoinRequest {
            host: host(machine.address),
            rest: format!("{}:8008", host(machine.address)),
            identity: Some(NodeIdentity { formation, node_id: NODE, secret: SECRET.to_owned() }),
            unchanged: machine.announced == machine.address,
            process: KeeperProcess {
                id: keeper.id.clone(),
                start,
                since,
                after: machine.last.clone(),
            },
            replaces: keeper.looked.as_ref().and_then(|(_, accepted)| accepted.clone()),
            ..request(1)
        })
    }

    /// What answers at the recorded address of the node.
    fn occupant(&self, joining: Option<&str>) -> AddressOccupant {
        let node = self.record.nodes.get(&NODE);
        let is_there = |machine: &&TwinMachine| {
            node.is_some_and(|node| node.rest.starts_with(&format!("{}:", host(machine.address))))
        };
        let Some(machine) = self.machines.iter().find(is_there) else {
            return AddressOccupant::Silence;
        };
        match &machine.keeper {
            _ if machine.is_cut || !machine.is_on => AddressOccupant::Silence,
            None => AddressOccupant::Nothing,
            Some(keeper) if Some(keeper.id.as_str()) == joining => AddressOccupant::Joining,
            Some(_) => AddressOccupant::Other,
        }
    }

    /// The monitor probes the node if it is suspect.
    fn probe(&mut self) {
        if !wants_probe(&self.view, NODE, &self.timers(), self.now) {
            return;
        }
        let result = match self.occupant(None) {
            AddressOccupant::Silence => ProbeResult::Silent(self.now),
            AddressOccupant::Nothing => ProbeResult::Refused(self.now),
            AddressOccupant::Joining
            | AddressOccupant::Other
            | AddressOccupant::Unnamed
            | AddressOccupant::Postgres => ProbeResult::Answered(self.now),
        };
        let evidence: &mut NodeEvidence = self.view.nodes.entry(NODE).or_default();
        (evidence.keeper, evidence.postgres) = (result, result);
    }

    /// The first half of a join. Its result may be outdated when the second half begins.
    fn look(&mut self, number: usize) {
        let Some(machine) = self.machines.get(number) else { return };
        let Some(asked) = self.asks(machine) else { return };
        let found = self.occupant(Some(&asked.process.id));
        let node = self.record.nodes.get(&NODE);
        let accepted = node.and_then(|node| node.process.as_ref()).map(|it| it.id.clone());
        if let Some(keeper) = self.machines.get_mut(number).and_then(|it| it.keeper.as_mut()) {
            keeper.looked = Some((found, accepted));
        }
    }

    fn join(&mut self, number: usize) {
        let Some(machine) = self.machines.get(number) else { return };
        let looked = machine.keeper.as_ref().and_then(|keeper| keeper.looked.clone());
        let (Some((found, accepted)), Some(mut asked)) = (looked, self.asks(machine)) else {
            return;
        };
        let takes_all = self.mutation == Mutation::TakesTwins;
        if takes_all {
            asked.replaces = former(&self.record, &asked)
                .and_then(|(_, node)| node.process.as_ref())
                .map(|process| process.id.clone());
        } else {
            let group = GroupSnapshot::new(&self.record, &self.view, at(self.now.0));
            if let Err(error) = admit(&group, &asked, found) {
                self.refuse(number, error.is(ErrorReason::Copy));
                return;
            }
        }
        let Ok(joined) = join(&self.record, &asked, SECRET, at(self.now.0)) else { return };
        self.view.record_join(NODE, self.now);
        if let Some(decision) = joined.decision {
            self.seen.accepted += u64::from(accepted.is_some());
            self.record = decision.record;
        }
        if let Some(machine) = self.machines.get_mut(number) {
            machine.announced = machine.address;
        }
    }

    fn refuse(&mut self, number: usize, is_copy: bool) {
        let Some(machine) = self.machines.get_mut(number) else { return };
        if is_copy {
            machine.is_refused = true;
            machine.keeper = None;
            self.seen.refused += 1;
        } else if let Some(keeper) = &mut machine.keeper {
            keeper.looked = None;
        }
    }

    /// A report, and the lease that its answer grants.
    fn report(&mut self, number: usize) {
        let lease_ms = self.timers().lease_ms;
        let Some(machine) = self.machines.get_mut(number).filter(|it| !it.is_cut) else { return };
        let (Some(keeper), Some(node)) = (&mut machine.keeper, self.record.nodes.get(&NODE)) else {
            return;
        };
        keeper.reports += 1;
        let report = NodeReport { seq: keeper.reports, ..NodeReport::of_new_node(&keeper.id) };
        if is_superseded(node, &report) && self.mutation != Mutation::TakesTwins {
            return;
        }
        self.view.handle_report(&self.record, NODE, report, self.now);
        keeper.lease_ends = self.now.plus(lease_ms);
    }
}

fn host(address: usize) -> String {
    format!("host-{address}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn walk(seed: u64, mutation: Mutation) -> Result<TwinResult, String> {
        TwinWorld::new(seed, mutation).unwrap().walk(2000)
    }

    #[test]
    fn never_two_processes_hold_a_lease() {
        let mut all = TwinResult::default();
        for seed in 0..2000 {
            let seen = walk(seed, Mutation::None).unwrap_or_else(|why| panic!("{seed}: {why}"));
            all.accepted += seen.accepted;
            all.refused += seen.refused;
        }
        assert!(all.accepted > 10_000 && all.refused > 1000, "{all:?}");
    }

    /// C32 (P2): A's machine is copied. The copy reports with A's secret and gets A's lease. Both take writes.
    /// Prevented by rule 20.
    #[test]
    fn without_the_rule_a_copy_gets_a_lease_as_well() {
        assert!((0..100).any(|seed| walk(seed, Mutation::TakesTwins).is_err()));
    }
}
