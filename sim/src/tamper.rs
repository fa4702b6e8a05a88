//! Changes to a node outside pgtandem: its PostgreSQL is started and written to, or the machine is set back to an
//! older state, with the keeper's state or without.

use crate::machine::{FrozenProcess, ReturningServer, ServerMemory, SimMachine};
use crate::world::{Mutation, SimWorld};
use fsm::node::view::LogProof;
use fsm::node::{LocalData, PlanStep, PostmasterState};
use shared::ids::NodeId;

/// A snapshot of a machine's disk.
#[derive(Clone, Debug)]
pub struct DiskSnapshot(SimMachine);

impl SimWorld {
    /// Takes a snapshot of a node's disk.
    pub fn take_snapshot(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get(id).filter(|m| m.has_data() && m.job.is_none())
        else {
            return;
        };
        self.snapshots.insert(id, DiskSnapshot(machine.clone()));
        self.say(|| format!("node {id}: a snapshot is taken"));
    }

    /// Sets a node back, once per walk and only if the other nodes can still prove P1: an older state can lack as
    /// much as a lost disk.
    pub(crate) fn set_back_something(&mut self, id: NodeId) {
        if self.can_lose_disk(id) && self.is_known_to_be_older(id) {
            self.disk_lost = true;
            let with_state = self.random.one_in(2);
            self.set_back(id, with_state);
        }
    }

    /// Whether the monitor has recorded a higher position than that of the snapshot, if any node has more. Nothing is
    /// promised for a snapshot from the last second before all hosts went down (rule 11).
    fn is_known_to_be_older(&self, id: NodeId) -> bool {
        let Some(DiskSnapshot(old)) = self.snapshots.get(&id) else { return false };
        let end = old.log.end();
        let others = self.machines.values().filter(|machine| machine.id != id);
        let is_last = others.map(|machine| machine.log.end()).max() <= Some(end);
        is_last || self.monitor.furthest > end
    }

    /// Sets a machine back to its snapshot, with the keeper's state or without. The host was down meanwhile, and the
    /// keeper starts afterwards.
    pub fn set_back(&mut self, id: NodeId, with_state: bool) {
        self.crash_host(id);
        let forgets = self.mutation == Mutation::TrustsForeignLogs;
        let Some(DiskSnapshot(old)) = self.snapshots.remove(&id) else { return };
        let Some(machine) = self.machines.get_mut(id) else { return };
        machine.log = old.log.clone();
        machine.log.live_again();
        machine.view.data = old.view.data.clone();
        machine.view.file = old.view.file.clone();
        machine.view.adopted = old.view.adopted;
        machine.view.upstream_lacks = None;
        machine.hidden = None;
        machine.slots.clone_from(&old.slots);
        machine.control = old.control;
        machine.wal_from = old.wal_from;
        machine.asked = None;
        machine.server = ServerMemory::default();
        if with_state {
            machine.persisted.clone_from(&old.persisted);
            machine.persisted_before = None;
            machine.claimed = old.claimed;
            machine.done = old.done;
            machine.from_backup = old.from_backup;
        } else if let Some(persisted) = machine.persisted.as_mut().filter(|_| !forgets) {
            // The control file is not the one that the keeper last observed.
            persisted.doubt_log();
        }
        machine.is_set_back = true;
        machine.stop_postgres(false);
        self.say(|| format!("node {id}: set back, with the keeper's state: {with_state}"));
        self.restart(id);
    }

    /// While the keeper is stopped, a standby's PostgreSQL is started without `standby.signal`, and a client writes.
    pub(crate) fn write_by_hand(&mut self, id: NodeId) {
        let is_standby = |machine: &&SimMachine| {
            let promoted = machine.persisted.as_ref().is_some_and(|p| p.promoted.is_some());
            machine.up && machine.frozen == FrozenProcess::No && machine.has_data() && !promoted
        };
        let other = self.monitor.record.primary != Some(id);
        let found = self.machines.get(id).is_some_and(|machine| is_standby(&machine));
        if !found || !other || !self.can_lose_disk(id) {
            return;
        }
        // The commits that it acknowledged still exist, but its log can no longer prove them.
        self.disk_lost = true;
        self.end_keeper(id);
        let commits: Vec<_> = (0..=self.random.below(3)).map(|_| self.fresh_commit()).collect();
        let skips_check = self.mutation == Mutation::TrustsForeignLogs;
        let Some(machine) = self.machines.get_mut(id) else { return };
        machine.stop_postgres(false);
        for commit in commits {
            machine.log.push(commit);
        }
        if let Some(persisted) = machine.persisted.as_mut().filter(|_| !skips_check) {
            persisted.doubt_log();
        }
        machine.refresh();
        self.say(|| format!("node {id}: written to by hand"));
        self.restart(id);
    }

    /// Compares the log with the primary's, as far as both exist.
    pub(crate) fn compare_logs(&mut self, id: NodeId, with: NodeId) {
        let Some(upstream) = self.confirm_upstream(id, with) else { return };
        let (log, from) = (upstream.log.clone(), upstream.wal_from);
        let Some(machine) = self.machines.get_mut(id) else { return };
        let shared = machine.log.shared_records(&log).filter(|shared| *shared > from);
        let is_same = shared.is_some_and(|shared| machine.log.agrees(&log, shared));
        if is_same {
            self.simple(id, &PlanStep::CompareLogs { with });
        } else if let Some(persisted) = machine.persisted.as_mut() {
            persisted.proof = LogProof::Refuted;
        }
    }
}

impl SimMachine {
    /// Whether a primary can start without an answer of the monitor: not after it was set back. No local state shows
    /// that a whole machine was set back, so an available monitor has to answer first.
    pub(crate) fn may_start_alone(&self) -> bool {
        !self.is_set_back
    }

    /// The keeper has started and finds a primary that was stopped cleanly, or whose host was down.
    pub(crate) fn note_return(&mut self, was_down: bool, now: u64) {
        let is_clean = matches!(self.view.data, LocalData::Present { clean_end: Some(_), .. });
        let rests = self.view.process == PostmasterState::Stopped && (was_down || is_clean);
        if let Some(keeper) = self.keeper.as_mut().filter(|_| rests) {
            keeper.returning = Some(ReturningServer { since: now, known_at: None });
        }
    }

    /// Whether the monitor still has to confirm that the primary was not set back. If no monitor answers, the
    /// standbys have to prove it, as after a crash.
    pub(crate) fn is_returning(&mut self, now: u64) -> bool {
        let (is_known, lease) = (self.view.established().is_some(), self.lease_ms());
        let is_set_back = self.is_set_back;
        let Some(keeper) = self.keeper.as_mut() else { return false };
        let (heard, Some(returning)) = (keeper.heard.is_some(), &mut keeper.returning) else {
            return false;
        };
        if is_known {
            returning.known_at.get_or_insert(now);
        }
        heard || is_set_back || now.saturating_sub(returning.since) < lease / 4
    }
}
