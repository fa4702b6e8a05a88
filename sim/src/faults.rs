//! The faults of the simulation.

use crate::machine::{FrozenProcess, ServerMemory};
use crate::node;
use crate::world::{MONITOR, Mutation, SimWorld, WorldMessage};
use fsm::Millis;
use fsm::group::GroupRecord;
use fsm::node::LocalData;
use shared::api::OperatorAction;
use shared::ids::{NodeId, TimelineId};
use std::collections::BTreeSet;

/// In turns: long enough to count in an election.
const LONGEST_BACKLOG: u64 = 80;

impl SimWorld {
    /// Ends all faults for a while.
    pub(crate) fn recover(&mut self) {
        self.cut.clear();
        self.partial.clear();
        self.mend_store();
        self.mend_followers();
        self.start_monitor();
        self.thaw_monitor();
        for id in self.ids() {
            self.thaw(id);
            self.restart(id);
            if let Some(machine) = self.machines.get_mut(id) {
                machine.cannot_start = false;
            }
        }
    }

    /// PostgreSQL stops, and cannot be started for a while.
    pub fn fill_disk(&mut self, id: NodeId) {
        self.crash_postgres(id);
        if let Some(machine) = self.machines.get_mut(id) {
            machine.cannot_start = true;
        }
    }

    /// PostgreSQL crashes.
    pub fn crash_postgres(&mut self, id: NodeId) {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(id).filter(|m| m.view.server.is_some()) else {
            return;
        };
        let now = machine.time(now);
        let serves = machine.right_until().is_none_or(|until| now < until);
        machine.stop_postgres(false);
        if let Some(keeper) = &mut machine.keeper {
            keeper.down_since = Some(Millis(now));
        }
        if serves && machine.is_kept() {
            machine.claim_for_recovery(true, now);
        }
        self.say(|| format!("node {id}: postgres crashes"));
    }

    /// A keeper crashes.
    pub fn crash_keeper(&mut self, id: NodeId) {
        if self.machines.get(id).is_none_or(|machine| machine.keeper.is_none()) {
            return;
        }
        self.end_keeper(id);
        self.say(|| format!("node {id}: the keeper crashes"));
        if self.random.one_in(2) {
            self.restart(id);
        }
    }

    /// A keeper process ends, and its connections are closed.
    pub fn end_keeper(&mut self, id: NodeId) {
        let forgets = self.mutation == Mutation::ForgetSeal;
        let Some(machine) = self.machines.get_mut(id) else { return };
        machine.keeper = None;
        machine.job = None;
        if matches!(machine.frozen, FrozenProcess::Keeper | FrozenProcess::Postgres) {
            machine.frozen = FrozenProcess::No;
        }
        if let Some(before) = machine.persisted_before.take()
            && forgets
        {
            machine.persisted = Some(before);
        }
        if self.reaches(MONITOR, id)
            && let Some(evidence) = self.monitor.view_mut().nodes.get_mut(&id)
        {
            evidence.closed = true;
        }
    }

    /// A host crashes.
    pub fn crash_host(&mut self, id: NodeId) {
        // A keeper that starts again in this instant does not get as far as its join.
        let written = self.monitor.view.written;
        self.crash_keeper(id);
        if self.monitor.view.written != written {
            self.monitor.view_mut().written = written;
        }
        let Some(machine) = self.machines.get_mut(id) else { return };
        machine.keeper = None;
        machine.lose_unflushed();
        machine.stop_postgres(false);
        machine.up = false;
        machine.frozen = FrozenProcess::No;
        self.say(|| format!("node {id}: the host is gone"));
    }

    /// Keeper and PostgreSQL are killed, but the host keeps running. Nothing shows later that the primary was down.
    pub(crate) fn crash_processes(&mut self, id: NodeId) {
        self.crash_host(id);
        if let Some(machine) = self.machines.get_mut(id) {
            machine.up = true;
        }
        self.say(|| format!("node {id}: only its processes were killed"));
    }

    /// The host runs again, with a new keeper if there was none.
    pub fn restart(&mut self, id: NodeId) {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(id).filter(|machine| !machine.dropped) else {
            return;
        };
        if machine.up && machine.keeper.is_some() {
            return;
        }
        machine.up = true;
        if machine.is_released {
            return machine.start_as_configured();
        }
        let now = machine.time(now);
        machine.start_keeper(now);
        machine.note_return(now);
        if machine.view.server.is_some() && self.reaches(MONITOR, id) {
            self.monitor.view_mut().note_running_join(id);
        }
        self.say(|| format!("node {id}: the keeper starts"));
    }

    /// The monitor process is killed, and started again at once or later.
    pub fn crash_monitor(&mut self, at_once: bool) {
        self.say(|| "the monitor is killed".to_owned());
        self.monitor.up = false;
        self.frozen_since = None;
        if at_once {
            self.start_monitor();
        }
    }

    /// The monitor's database is lost. A new monitor starts without a record, and receives the keepers' reports.
    pub fn lose_record(&mut self) {
        self.crash_monitor(false);
        let known = &self.monitor.record;
        let settings = known.settings.clone();
        let lost = GroupRecord::lost(known.formation.clone(), known.group, settings);
        *self.monitor.record_mut() = lost;
        // A report is sent over a connection to one monitor process, so it is lost with that process. Answers may
        // still be read later.
        let is_answer = |message: &WorldMessage| matches!(message, WorldMessage::Answer { .. });
        self.messages.retain(is_answer);
        self.late.retain(is_answer);
        self.say(|| "the monitor's record is lost".to_owned());
        self.start_monitor();
    }

    /// The monitor's store loses its last decisions, and the monitor restarts with the older record.
    pub fn lose_decisions(&mut self, before: GroupRecord) {
        self.crash_monitor(false);
        *self.monitor.record_mut() = before;
        self.say(|| "the monitor's store has lost its last decisions".to_owned());
        self.start_monitor();
    }

    /// An operator gives up the nodes that have left permanently. The monitor that dropped them may have been lost
    /// before any other node received that decision.
    pub(crate) fn give_up_the_gone(&mut self) {
        let record = &self.monitor.record;
        let counts = |id| record.quarantined || record.nodes.contains_key(&id);
        let gone = self.machines.values().filter(|machine| machine.dropped && counts(machine.id));
        let gone: Vec<_> = gone.collect();
        let named = gone.into_iter().filter_map(|machine| {
            let persisted = machine.persisted.as_ref()?;
            Some(persisted.assignment.member(machine.id)?.name.clone())
        });
        for node in named.collect::<Vec<_>>() {
            self.ask(&OperatorAction::Drop { node, force: true, destroy: false, fenced: false });
        }
    }

    /// Starts the monitor if it is not running.
    pub(crate) fn start_monitor(&mut self) {
        if !self.monitor.up {
            self.say(|| "the monitor starts".to_owned());
            self.monitor.start(self.monitor_now());
        }
    }

    /// Pauses the monitor process.
    pub(crate) fn freeze_monitor(&mut self) {
        if self.monitor.up && self.frozen_since.is_none() {
            self.frozen_since = Some(self.monitor_now());
            self.say(|| "the monitor stands still".to_owned());
        }
    }

    /// Resumes the monitor, which notices how long it was paused.
    pub(crate) fn thaw_monitor(&mut self) {
        let now = self.monitor_now();
        let Some(since) = self.frozen_since.take() else { return };
        if now.saturating_sub(since) > self.monitor.record.settings.node_timeout_ms / 2 {
            self.monitor.view_mut().woke(Millis(now));
        }
        self.say(|| "the monitor goes on".to_owned());
    }

    /// Pauses a keeper, or a whole host.
    pub fn freeze(&mut self, id: NodeId, what: FrozenProcess) {
        let now = self.now;
        let Some(machine) =
            self.machines.get_mut(id).filter(|m| m.up && m.frozen == FrozenProcess::No)
        else {
            return;
        };
        let now = machine.time(now);
        if what == FrozenProcess::Postgres && !machine.is_ready() {
            return;
        }
        if what == FrozenProcess::Host || machine.keeper.is_some() {
            machine.frozen = what;
            if let Some(keeper) = &mut machine.keeper {
                keeper.silent_since = (what == FrozenProcess::Postgres).then_some(now);
            }
            self.say(|| format!("node {id}: {what:?} stands still"));
        }
    }

    /// Resumes a keeper or host with the memory that it had.
    pub(crate) fn thaw(&mut self, id: NodeId) {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(id).filter(|m| m.frozen != FrozenProcess::No)
        else {
            return;
        };
        let slept = matches!(machine.frozen, FrozenProcess::Keeper | FrozenProcess::Host);
        machine.frozen = FrozenProcess::No;
        machine.note_wake(slept, machine.time(now));
        self.say(|| format!("node {id}: goes on"));
    }

    /// Changes the wall clock of a host, forward or back.
    pub(crate) fn set_wall_clock(&mut self, id: NodeId) {
        let forward = i64::try_from(self.random.below(4000)).unwrap_or(0);
        if let Some(machine) = self.machines.get_mut(id) {
            machine.clock.wall += forward - 2000;
        }
    }

    /// Gives every host its own clocks, up to 4.5 % fast or slow, so that two drift apart by less than a tenth.
    pub fn set_clocks(&mut self) {
        for id in self.ids() {
            let (rate, offset) = (955 + self.random.below(91), self.random.below(1_000_000));
            if let Some(machine) = self.machines.get_mut(id) {
                machine.clock.rate = rate;
                machine.clock.offset = offset;
            }
        }
        self.clock.rate = 955 + self.random.below(91);
        self.clock.offset = self.random.below(1_000_000);
        self.monitor.start(self.monitor_now());
    }

    /// A server recycles WAL that a standby may still need.
    pub(crate) fn recycle_wal(&mut self, id: NodeId) {
        if let Some(machine) = self.machines.get_mut(id).filter(|m| m.view.server.is_some()) {
            // The last record is always on disk.
            machine.wal_from = machine.log.records().len().saturating_sub(1);
            self.say(|| format!("node {id}: recycles its WAL"));
        }
    }

    /// A keeper receives a request to stop.
    pub(crate) fn ask_to_leave(&mut self, id: NodeId) {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(id) else { return };
        let now = machine.time(now);
        if let Some(keeper) = &mut machine.keeper {
            keeper.leaving_since.get_or_insert(now);
            self.say(|| format!("node {id}: the keeper is asked to stop"));
        }
    }

    /// A standby is promoted outside pgtandem. PostgreSQL uses the timeline number after its own.
    pub fn promote_by_hand(&mut self, id: NodeId) {
        let standby = |machine: &&mut crate::machine::SimMachine| {
            machine.runs() && machine.view.server.as_ref().is_some_and(|s| s.in_recovery)
        };
        let Some(machine) = self.machines.get_mut(id).filter(standby) else { return };
        let timeline = TimelineId(machine.log.timeline().0 + 1);
        machine.log.fork(timeline);
        machine.log.push_own(id);
        node::promote(&mut machine.view, timeline);
        machine.server.receiver = None;
        machine.server.waiting_from = machine.log.records().len();
        machine.refresh();
        self.say(|| format!("node {id}: is promoted by hand"));
    }

    fn places(&mut self) -> Option<(NodeId, NodeId)> {
        let mut places = self.ids();
        places.push(MONITOR);
        Some((self.random.pick(&places)?, self.random.pick(&places)?))
    }

    pub(crate) fn cut_something(&mut self) {
        if let Some((a, b)) = self.places().filter(|(a, b)| a != b) {
            self.set_cut(a, b, true);
            self.say(|| format!("{a} and {b} are cut from each other"));
        }
    }

    pub(crate) fn mend_something(&mut self) {
        self.start_monitor();
        let cuts: Vec<_> = self.cut.iter().copied().collect();
        if let Some((a, b)) = self.random.pick(&cuts) {
            self.set_cut(a, b, false);
            self.say(|| format!("{a} and {b} reach each other"));
        }
    }

    pub(crate) fn hold_up_replay(&mut self, id: NodeId) {
        if self.random.one_in(2) {
            let turns = self.random.below(LONGEST_BACKLOG);
            return self.add_backlog(id, turns);
        }
        if let Some(machine) = self.machines.get_mut(id)
            && machine.view.server.as_ref().is_some_and(|server| server.in_recovery)
        {
            machine.replay_stuck = true;
        }
    }

    /// Whether the other nodes can still prove P1, and no disk was lost before.
    pub(crate) fn can_lose_disk(&self, id: NodeId) -> bool {
        let left: BTreeSet<_> = self
            .machines
            .values()
            .filter(|m| m.id != id && m.has_data() && self.monitor.record.nodes.contains_key(&m.id))
            .map(|machine| machine.id)
            .collect();
        let provable = self.monitor.record.specs.iter().all(|spec| spec.is_covered_by(&left));
        !self.disk_lost && left.len() >= 2 && provable
    }

    /// Loses a disk, once per walk and only if the other nodes can still prove P1.
    pub(crate) fn lose_disk(&mut self, id: NodeId) {
        if !self.can_lose_disk(id) {
            return;
        }
        self.disk_lost = true;
        let with_state = self.random.one_in(2);
        self.wipe(id, with_state);
        self.restart(id);
    }

    /// Deletes a node's disk, with the keeper's state or without.
    pub fn wipe(&mut self, id: NodeId, with_state: bool) {
        self.crash_keeper(id);
        if let Some(machine) = self.machines.get_mut(id) {
            machine.keeper = None;
            machine.stop_postgres(false);
            machine.view = node::empty_view();
            machine.view.data = LocalData::Empty;
            machine.log = crate::log::DiskLog::new(id);
            machine.slots.clear();
            machine.upgrade = crate::machine::SimUpgrade::default();
            machine.wal_from = 0;
            machine.server = ServerMemory::default();
            if with_state {
                machine.lose_state();
            }
        }
        self.say(|| format!("node {id}: the disk is lost, the keeper's state too: {with_state}"));
    }
}
