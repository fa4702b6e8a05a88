//! The state of a simulation: hosts, a monitor, a network and a clock. Actions change it one after the other.

use crate::at;
use crate::copied_monitor::SecondMonitor;
use crate::ledger::{BrokenPromise, CommitLedger};
use crate::log::{DiskLog, RecordId};
use crate::machine::{FrozenProcess, HostClock, SimMachine, SimMachines};
use crate::monitor::SimMonitor;
use crate::node::SYSTEM;
use crate::partial::PartialFault;
use crate::random::RandomSource;
use crate::tamper::DiskSnapshot;
use fsm::Millis;
use fsm::group::view::ProbeResult;
use fsm::group::{GroupRecord, detector, join};
use shared::api::{JoinRequest, NodeIdentity};
use shared::ids::{Epoch, FormationId, GroupId, NodeId, NodeName};
use shared::lsn::Lsn;
use shared::report::{DataState, NodeReport, ReportAnswer};
use shared::settings::GroupSettings;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of trace lines that are kept.
const TRACE: usize = 160;
/// A line is not repeated if it is among this many newest ones.
const REPEATS: usize = 6;
/// The secret of every node.
pub(crate) const SECRET: &str = "secret";
/// The id of the monitor's host.
pub const MONITOR: NodeId = NodeId(0);

pub use crate::mutation::{InvalidMutation, Mutation};

/// A message between two hosts.
#[derive(Clone, Debug)]
pub enum WorldMessage {
    /// A report to the monitor.
    Report(NodeId, Box<NodeReport>),
    /// The monitor's answer to one report of one keeper process.
    Answer {
        /// The receiving node.
        to: NodeId,
        /// The receiving process.
        keeper: String,
        /// The report that it answers.
        seq: u64,
        /// The content.
        answer: Box<ReportAnswer>,
    },
}

/// The state of a simulation.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts of a simulated world")]
pub struct SimWorld {
    /// The simulated time in milliseconds.
    pub now: u64,
    /// The random generator.
    pub random: RandomSource,
    /// The monitor.
    pub monitor: SimMonitor,
    /// A second monitor with a copy of the record.
    pub second: Option<Box<SecondMonitor>>,
    /// For each node, when its newest answered report was sent.
    pub answered: BTreeMap<NodeId, u64>,
    /// The hosts.
    pub machines: SimMachines,
    /// Messages in transit.
    pub messages: Vec<WorldMessage>,
    /// Copies of messages that arrive much later than the originals.
    pub late: Vec<WorldMessage>,
    /// Pairs of hosts without a connection.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// Firewalls make these cuts, and refuse each connection.
    pub cuts_reject: bool,
    /// The nodes whose keepers repeat the position of an old observation.
    pub stale_positions: BTreeMap<NodeId, Lsn>,
    /// The parts of hosts that do not work, and since when.
    pub partial: BTreeMap<(NodeId, PartialFault), u64>,
    /// A load balancer checks the keepers.
    pub has_balancer: bool,
    /// The node whose keeper reports an overload. Partial faults stand for its late answers.
    pub overloaded: Option<NodeId>,
    /// The acknowledged commits and the promotions.
    pub ledger: CommitLedger,
    /// The rule that is switched off.
    pub mutation: Mutation,
    /// Steps may be interrupted.
    pub faulty: bool,
    /// A disk has been lost already.
    pub disk_lost: bool,
    /// The processes of a PostgreSQL server load a new sync spec one after the other.
    pub lags: bool,
    /// Hooks before changes of the role take time, and may refuse promotions.
    pub hooks: bool,
    /// Another program streams the WAL, so timeline numbers are consecutive.
    pub is_streamed: bool,
    /// Keepers receive WAL themselves after an admission. Otherwise each such receiver fails at once.
    pub has_receivers: bool,
    /// Keepers close their servers to applications (rule 35). Only clients that read depend on it.
    pub closes_servers: bool,
    /// So many of the next promotions end the recovery before the last commit.
    pub early_promotions: u8,
    /// WAL archiving is configured.
    pub archives: bool,
    /// Set if keepers take backups and restore them.
    pub tasks: Option<crate::tasks::CompletedTasks>,
    /// The contents of the archive. They may include WAL of a primary that was already replaced, since not every
    /// archive command asks the keeper.
    pub archive: Option<DiskLog>,
    /// The monitor's clock.
    pub clock: HostClock,
    /// Since when the monitor process has been paused, on its clock.
    pub frozen_since: Option<u64>,
    /// Old primaries that an operator has fenced, until they have received an epoch later than this one.
    pub fenced: BTreeMap<NodeId, Epoch>,
    /// The number of joins so far, used for names.
    pub joins: u64,
    /// The number of each node's join.
    pub numbers: BTreeMap<NodeId, u64>,
    /// How many trace lines are kept; 0 if the trace is not used.
    pub keeps: usize,
    /// Snapshots of disks, to which machines may be set back.
    pub snapshots: BTreeMap<NodeId, DiskSnapshot>,
    /// The members whose place a keeper without state wants.
    pub replacing: BTreeSet<NodeId>,
    trace: VecDeque<String>,
    next_commit: u64,
}

impl SimWorld {
    /// A group of this many joined nodes, and a running monitor.
    pub fn new(
        random: RandomSource,
        nodes: u64,
        settings: GroupSettings,
        mutation: Mutation,
    ) -> Self {
        let record = GroupRecord::new(formation(), GroupId(0), settings);
        let mut world = Self {
            now: 1000,
            random,
            monitor: SimMonitor::new(record),
            second: None,
            answered: BTreeMap::new(),
            machines: SimMachines::default(),
            messages: Vec::new(),
            late: Vec::new(),
            cut: BTreeSet::new(),
            cuts_reject: false,
            stale_positions: BTreeMap::new(),
            partial: BTreeMap::new(),
            has_balancer: false,
            overloaded: None,
            ledger: CommitLedger::default(),
            mutation,
            faulty: false,
            disk_lost: false,
            lags: false,
            hooks: false,
            is_streamed: false,
            has_receivers: false,
            closes_servers: false,
            early_promotions: 0,
            archives: false,
            tasks: None,
            archive: None,
            clock: HostClock::default(),
            frozen_since: None,
            fenced: BTreeMap::new(),
            joins: 0,
            numbers: BTreeMap::new(),
            keeps: TRACE,
            snapshots: BTreeMap::new(),
            replacing: BTreeSet::new(),
            trace: VecDeque::new(),
            next_commit: 1,
        };
        world.monitor.blind.mutation = mutation;
        world.monitor.start(world.now);
        for _ in 1..=nodes {
            world.join(true);
        }
        world
    }

    /// Another node joins, with or without `replication_quorum`.
    pub fn join(&mut self, replication_quorum: bool) -> Option<NodeId> {
        self.joins += 1;
        let request = JoinRequest { replication_quorum, ..request(self.joins) };
        let now = self.monitor_now();
        let joined = join::join(&self.monitor.record, &request, SECRET, at(now)).ok()?;
        // Its id was assigned by a monitor that was lost before any other node received it.
        if self.machines.get(joined.node).is_some() {
            return None;
        }
        self.numbers.insert(joined.node, self.joins);
        if let Some(decision) = joined.decision {
            self.monitor.commit(*decision, now);
        }
        let mut machine = SimMachine::new(joined.node);
        machine.start_keeper(self.now);
        self.machines.insert(joined.node, machine);
        Some(joined.node)
    }

    /// The monitor's clock.
    pub fn monitor_now(&self) -> u64 {
        self.clock.read(self.now)
    }

    /// Whether the monitor is active.
    pub fn is_watched(&self) -> bool {
        self.monitor.up && self.frozen_since.is_none()
    }

    /// Numbers the next commits from here on, so that those of two simulations differ.
    pub fn number_commits_from(&mut self, first: u64) {
        self.next_commit = first;
    }

    /// A new commit.
    pub fn fresh_commit(&mut self) -> RecordId {
        self.next_commit += 1;
        RecordId::Commit(self.next_commit)
    }

    /// All nodes.
    pub fn ids(&self) -> Vec<NodeId> {
        self.machines.keys().copied().collect()
    }

    /// Whether two hosts can reach each other.
    pub fn reaches(&self, a: NodeId, b: NodeId) -> bool {
        let up = |id: NodeId| self.machines.get(id).is_none_or(SimMachine::runs);
        up(a) && up(b) && !self.cut.contains(&(a.min(b), a.max(b)))
    }

    /// Cuts or restores the connection between two hosts.
    pub fn set_cut(&mut self, a: NodeId, b: NodeId, cut: bool) {
        let pair = (a.min(b), a.max(b));
        if cut {
            self.cut.insert(pair);
        } else {
            self.cut.remove(&pair);
        }
    }

    /// Adds a line to the trace.
    pub fn say(&mut self, text: impl FnOnce() -> String) {
        if self.keeps == 0 {
            return;
        }
        if self.trace.len() >= self.keeps {
            self.trace.pop_front();
        }
        let text = text();
        // Repeated attempts appear only once.
        if !self.trace.iter().rev().take(REPEATS).any(|line| line.get(7..) == Some(&text)) {
            self.trace.push_back(format!("{:>6} {text}", self.now));
        }
    }

    /// The newest lines.
    pub fn trace(&self) -> Vec<String> {
        self.trace.iter().cloned().collect()
    }

    /// The first violation, if there is one.
    pub fn violation(&self) -> Option<BrokenPromise> {
        self.ledger.violation.clone().or_else(|| self.monitor.violation.clone())
    }

    fn is_past_lease(&self, machine: &SimMachine) -> bool {
        let heard = machine.keeper.as_ref().is_some_and(|keeper| keeper.heard.is_some());
        self.mutation != Mutation::NoLease
            && (heard || self.mutation != Mutation::StartsAlone)
            && machine.is_guarded()
            && machine.is_fenced(machine.time(self.now))
    }

    /// Whether the guard holds up the sessions of a primary that could commit alone (rule 12). One whose commits wait
    /// for a standby keeps running here: none of them may depend on the suspension.
    pub fn is_suspended(&self, id: NodeId) -> bool {
        self.machines.get(id).is_some_and(|machine| {
            self.is_past_lease(machine)
                && !machine.server.waits()
                && machine.may_be_suspended(machine.time(self.now))
        })
    }

    /// Time advances. A primary whose lease has ended is stopped after its suspension.
    pub fn pass(&mut self, ms: u64) {
        self.now += ms;
        let over = |machine: &SimMachine| {
            self.is_past_lease(machine) && !machine.may_be_suspended(machine.time(self.now))
        };
        let fenced: Vec<_> =
            self.machines.iter().filter(|(_, m)| over(m)).map(|(id, _)| id).collect();
        for id in fenced {
            if let Some(machine) = self.machines.get_mut(id) {
                machine.stop_postgres(false);
                machine.was_fenced = true;
                self.say(|| format!("node {id} fences itself"));
            }
        }
    }

    /// The time until the end of a random lease, or just before or after it.
    pub fn until_lease_edge(&mut self) -> u64 {
        let held = self.machines.values().filter_map(|machine| {
            if !machine.is_writable() {
                return None;
            }
            let until = machine.right_until()?;
            Some(machine.clock.when(until))
        });
        let awaited = self.clock.when(self.monitor.view.leases_end.0);
        let ahead: Vec<_> = held.chain([awaited]).filter(|at| *at > self.now).collect();
        let edge = self.random.pick(&ahead).map_or(0, |at| at - self.now);
        (edge + self.random.below(3)).saturating_sub(1)
    }

    /// Delivers a random message.
    pub fn deliver(&mut self) {
        let count = u64::try_from(self.messages.len()).unwrap_or(0);
        if count == 0 {
            return;
        }
        let index = usize::try_from(self.random.below(count)).unwrap_or(0);
        let message = self.messages.swap_remove(index);
        if self.faulty && self.random.one_in(8) {
            self.late.push(message.clone());
        }
        self.receive(message);
    }

    /// Delivers or drops a copy that was delayed for long.
    pub fn deliver_late(&mut self) {
        let count = u64::try_from(self.late.len()).unwrap_or(0);
        if count > 0 {
            let index = usize::try_from(self.random.below(count)).unwrap_or(0);
            let message = self.late.swap_remove(index);
            if self.random.one_in(2) {
                self.receive(message);
            }
        }
    }

    fn receive(&mut self, message: WorldMessage) {
        // A message to a paused process waits in its socket.
        let waits = match &message {
            WorldMessage::Report(..) => self.frozen_since.is_some(),
            WorldMessage::Answer { to, .. } => {
                let asleep = |frozen| matches!(frozen, FrozenProcess::Keeper | FrozenProcess::Host);
                self.machines.get(*to).is_some_and(|machine| asleep(machine.frozen))
            }
        };
        if waits {
            self.late.push(message);
            return;
        }
        match message {
            WorldMessage::Report(from, report) => {
                if self.report_to_followers(from, &report) {
                    self.with_monitor_of(from, |world| world.hear_report(from, *report));
                }
            }
            WorldMessage::Answer { to, keeper, seq, answer } => {
                self.hear_answer(to, &keeper, seq, *answer);
            }
        }
    }

    fn hear_report(&mut self, from: NodeId, report: NodeReport) {
        if !self.monitor.up || !self.reaches(MONITOR, from) {
            return;
        }
        let (keeper, seq, nonce) = (report.keeper.clone(), report.seq, report.nonce);
        if self.monitor.record.nodes.get(&from).is_none_or(|node| node.secret.is_empty()) {
            self.hear_stranger(from);
            return;
        }
        if !self.monitor.handle_report(from, report, self.monitor_now()) {
            return;
        }
        self.decide();
        if let Some(answer) = self.monitor.answer(from, nonce, self.monitor_now()) {
            let answer = Box::new(answer);
            self.messages.push(WorldMessage::Answer { to: from, keeper, seq, answer });
        }
    }

    fn hear_answer(&mut self, to: NodeId, keeper: &str, seq: u64, answer: ReportAnswer) {
        if !self.is_answered(to) {
            return;
        }
        let refused = self.machines.get(to).is_some_and(|machine| machine.refuses(&answer));
        if refused && !matches!(self.mutation, Mutation::LeaseOfRefused | Mutation::Unordered) {
            return;
        }
        let stateless = self.machines.get(to).is_some_and(|machine| machine.persisted.is_none());
        let unordered = self.mutation == Mutation::Unordered
            || (stateless && self.mutation == Mutation::NoNonce);
        let own = self.machines.get_mut(to).and_then(|machine| machine.keeper.as_mut());
        let Some(own) = own.filter(|own| own.name == keeper || unordered) else { return };
        let sent = own.calls.iter().find(|call| call.0 == seq).map(|call| call.1);
        own.calls.retain(|call| call.0 != seq);
        if sent.is_none() && !unordered {
            return;
        }
        let older = own.heard.as_ref().is_some_and(|heard| answer.is_older_than(heard));
        if older && !unordered {
            return;
        }
        own.hear(answer, sent);
        let clock = self.machines.get(to).map_or_default(|machine| machine.clock);
        self.answered.extend(sent.map(|sent| (to, clock.when(sent))));
    }

    /// A keeper that is missing from the monitor's record joins again with its existing identity.
    fn hear_stranger(&mut self, id: NodeId) {
        let formation = self.monitor.record.formation.clone();
        let identity = NodeIdentity { formation, node_id: id, secret: SECRET.to_owned() };
        let number = self.numbers.get(&id).copied().unwrap_or(id.0);
        let request = JoinRequest { identity: Some(identity), ..request(number) };
        let now = self.monitor_now();
        match join::join(&self.monitor.record, &request, SECRET, at(now)) {
            Ok(joined) => {
                if let Some(decision) = joined.decision {
                    self.monitor.commit(*decision, now);
                }
            }
            Err(error) if error.reason == "dropped" => self.dismiss(id),
            Err(error) => self.say(|| format!("node {id} is not taken: {}", error.reason)),
        }
    }

    /// A dropped node is informed, and stops permanently.
    pub(crate) fn dismiss(&mut self, id: NodeId) {
        let promotes = self.mutation == Mutation::DroppedPromotes;
        if let Some(machine) = self.machines.get_mut(id) {
            machine.stop_postgres(true);
            if promotes {
                crate::node::start(&mut machine.view, false);
            }
            machine.keeper = None;
            machine.job = None;
            machine.dropped = true;
            self.say(|| format!("node {id}: told that it was dropped"));
        }
    }

    /// The monitor evaluates its view and decides.
    pub fn decide(&mut self) {
        let before = self.monitor.record.revision;
        let now = self.monitor_now();
        self.monitor.advance(now, &mut self.random);
        self.forgive();
        self.lift_fences();
        if self.monitor.record.revision != before {
            self.say_record();
        }
    }

    pub(crate) fn say_record(&mut self) {
        if self.keeps > 0 {
            let line = outline(&self.monitor.record);
            self.say(|| line);
        }
    }

    /// The monitor probes suspect nodes, directly and through their peers, and then decides.
    pub fn monitor_turn(&mut self) {
        if !self.is_watched() {
            return;
        }
        let timers = self.monitor.record.settings.timers();
        for id in self.ids() {
            if !detector::wants_probe(&self.monitor.view, id, &timers, Millis(self.monitor_now())) {
                self.probe_port(id);
                continue;
            }
            let keeper =
                self.probe(MONITOR, id, |machine| machine.keeper.is_some(), SimMachine::is_kept);
            let postgres = self.probe(MONITOR, id, SimMachine::is_ready, |_| true);
            let peers: BTreeMap<_, _> = self
                .ids()
                .into_iter()
                .filter(|peer| *peer != id && self.reaches(MONITOR, *peer))
                .filter(|peer| self.machines.get(*peer).is_some_and(SimMachine::is_kept))
                .map(|peer| (peer, self.probe(peer, id, SimMachine::is_ready, |_| true)))
                .collect();
            let reaches = |place| {
                matches!(
                    self.probe(place, id, |_| true, SimMachine::is_kept),
                    ProbeResult::Answered(_)
                )
            };
            let is_reached = reaches(MONITOR) || peers.keys().any(|peer| reaches(*peer));
            if let Some(contact) = self.contact(id, is_reached) {
                self.monitor.view_mut().take_contact(id, contact);
            }
            let evidence = self.monitor.view_mut().nodes.entry(id).or_default();
            evidence.keeper = keeper;
            evidence.postgres = postgres;
            evidence.peers = peers;
            self.stop_former_primary(id);
        }
        self.try_replacements();
        self.decide();
    }

    fn probe(
        &self,
        from: NodeId,
        to: NodeId,
        there: impl Fn(&SimMachine) -> bool,
        answers: impl Fn(&SimMachine) -> bool,
    ) -> ProbeResult {
        let at = Millis(self.monitor_now());
        match self.machines.get(to) {
            Some(machine) if self.reaches(from, to) && !there(machine) => ProbeResult::Refused(at),
            Some(machine) if self.reaches(from, to) && answers(machine) => {
                ProbeResult::Answered(at)
            }
            Some(_) if self.cuts_reject && self.cut.contains(&(from.min(to), from.max(to))) => {
                ProbeResult::Refused(at)
            }
            Some(_) | None => ProbeResult::Silent(at),
        }
    }
}

fn outline(record: &GroupRecord) -> String {
    let specs: Vec<_> =
        record.specs.iter().map(|s| (s.generation.0, s.primary.0, s.to_string())).collect();
    format!(
        "monitor: {} epoch {} ticket {} primary {:?} specs {specs:?} confirmed {:?}",
        record.phase.stored_name(),
        record.epoch,
        record.ticket,
        record.primary.map(|id| id.0),
        record.confirmed.map(|generation| generation.0),
    )
}

fn formation() -> FormationId {
    #[expect(clippy::expect_used, reason = "a constant")]
    "default".parse().expect("a valid name")
}

fn node_name(number: u64) -> NodeName {
    #[expect(clippy::expect_used, reason = "letters and digits only")]
    format!("n{number}").parse().expect("a valid name")
}

/// The join request of a new node.
pub fn request(number: u64) -> JoinRequest {
    JoinRequest {
        host: format!("host-{number}"),
        rest: format!("host-{number}:6432"),
        ..JoinRequest::of_new_node(formation(), node_name(number))
    }
}

/// The state of an existing data directory, for join requests.
pub fn present() -> DataState {
    DataState::Present { system_identifier: SYSTEM }
}
