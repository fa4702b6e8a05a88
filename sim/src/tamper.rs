//! Changes to a node outside pgtandem: its PostgreSQL is started and written to, or the machine is set back to an
//! older state, with the keeper's state or without.

use crate::log::RecordId;
use crate::machine::{FrozenProcess, ReturningServer, ServerMemory, SimMachine};
use crate::world::{Mutation, SimWorld};
use fsm::node::returning::ReturnEvidence;
use fsm::node::view::{LogDifference, LogEvent};
use fsm::node::{PlanStep, SyncProgress};
use shared::ids::NodeId;
use std::collections::BTreeMap;

/// A snapshot of a machine's disk.
#[derive(Clone, Debug)]
pub struct DiskSnapshot(SimMachine);

impl SimWorld {
    /// Whether two nodes have written on timelines of the same number, as after two promotions by hand. The keeper
    /// leaves the choice between them to an operator.
    pub(crate) fn has_twin_timelines(&self) -> bool {
        let mut writers = BTreeMap::new();
        self.machines.values().flat_map(|machine| machine.log.records()).any(|record| {
            matches!(*record, RecordId::Own { node, timeline, .. }
                if *writers.entry(timeline).or_insert(node) != node)
        })
    }

    /// Whether a primary that was set back has written its timeline again, since only the archive had the rest of it.
    pub(crate) fn has_rewritten_timeline(&self) -> bool {
        let logs = || self.machines.values().map(|machine| &machine.log);
        logs().filter(|own| own.was_set_back()).any(|own| {
            logs().any(|other| own.shared_records(other).is_some_and(|it| !own.agrees(other, it)))
        })
    }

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
        machine.slots.clone_from(&old.slots);
        machine.control = old.control;
        machine.upgrade = old.upgrade.clone();
        machine.wal_from = old.wal_from;
        machine.asked = None;
        machine.server = ServerMemory::default();
        if with_state {
            machine.persisted.clone_from(&old.persisted);
            machine.persisted_before = None;
            machine.stored_right.lease = old.stored_right.lease;
            machine.done = old.done;
            machine.from_backup = old.from_backup;
        } else if let Some(persisted) = machine.persisted.as_mut()
            && !forgets
        {
            // The control file is not the one that the keeper last observed.
            persisted.record(LogEvent::RanUnwatched);
        }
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
        if let Some(persisted) = machine.persisted.as_mut()
            && !skips_check
        {
            persisted.record(LogEvent::RanUnwatched);
        }
        machine.refresh();
        self.say(|| format!("node {id}: written to by hand"));
        self.restart(id);
    }

    /// Another program empties `synchronous_standby_names` of a primary, and its keeper observes that.
    pub fn override_sync(&mut self, id: NodeId) {
        let is_reported = self.mutation != Mutation::HidesOverride;
        let Some(machine) = self.machines.get_mut(id).filter(|it| it.is_writable()) else { return };
        if let Some(spec) = &mut machine.server.spec {
            spec.required = 0;
            spec.standbys.clear();
        }
        (machine.server.barrier, machine.server.overridden) = (None, is_reported);
        machine.view.sync = SyncProgress::Overridden;
        self.say(|| format!("node {id}: synchronous_standby_names is emptied by hand"));
    }

    /// Compares the log with the primary's, as far as both exist.
    pub(crate) fn compare_logs(&mut self, id: NodeId, with: NodeId) {
        let Some(upstream) = self.confirm_upstream(id, with) else { return };
        let (log, from) = (upstream.log.clone(), upstream.wal_from);
        let Some(machine) = self.machines.get_mut(id) else { return };
        // The part that the primary should have according to the numbers.
        let end = machine.persisted.as_ref().and_then(|persisted| {
            let position = persisted.claimed_position(&machine.view)?;
            Some(persisted.assignment.lineage.shared_part(position).lsn)
        });
        let shared = end.filter(|end| *end <= log.end()).map(|end| log.records_to(end).count());
        if shared.is_some_and(|shared| shared > from && machine.log.agrees(&log, shared)) {
            self.simple(id, &PlanStep::CompareLogs { with });
        } else {
            let how = if end > Some(log.end()) {
                LogDifference::Longer
            } else if shared > Some(from) {
                LogDifference::OtherRecords
            } else {
                LogDifference::Unknown
            };
            self.record_event(id, LogEvent::Differed(how));
        }
    }

    /// A returning primary that has no answer of the monitor queries the other nodes.
    pub(crate) fn confirm_return(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get(id) else { return };
        let keeper = machine.keeper.as_ref().filter(|keeper| keeper.heard.is_none());
        let (Some(returning), Some(persisted)) =
            (keeper.and_then(|keeper| keeper.returning), &machine.persisted)
        else {
            return;
        };
        let answers = |other: &&SimMachine| {
            let is_standby =
                other.admits_others() && !other.is_writable() && other.replay.left == 0;
            other.id != id && is_standby && other.runs() && self.reaches(id, other.id)
        };
        let standbys = self.machines.values().filter(answers).map(|it| (it.id, it.log.end()));
        let evidence = ReturnEvidence {
            written: machine.log.end(),
            standbys: &standbys
                .chain(keeper.into_iter().flat_map(|it| it.words.left_behind()))
                .collect(),
            spec: machine.view.file.spec.as_ref(),
            attachment: fsm::node::word::KeeperAttachment::Unanswered,
        };
        let is_late = machine.time(self.now) > returning.since + machine.lease_ms() / 4;
        if (evidence.confirms(persisted) || is_late && self.mutation == Mutation::ReturnsOnTimeout)
            && let Some(keeper) = self.machines.get_mut(id).and_then(|it| it.keeper.as_mut())
        {
            keeper.returning = None;
        }
    }
}

impl SimMachine {
    /// The keeper has started, and may find a primary that is down.
    pub(crate) fn note_return(&mut self, now: u64) {
        if let Some(keeper) = &mut self.keeper {
            keeper.returning = Some(ReturningServer { since: now, known_at: None });
        }
    }

    /// Whether the end of the log still has to be confirmed.
    pub(crate) fn is_returning(&mut self, now: u64) -> bool {
        let is_known = self.view.established().is_some();
        let Some(keeper) = self.keeper.as_mut() else { return false };
        let has_answer = keeper.heard.is_some();
        let may_be_set_back =
            self.persisted.as_ref().is_some_and(|it| it.may_be_set_back(&self.view, has_answer));
        if !may_be_set_back {
            keeper.returning = None;
        }
        if let Some(returning) = keeper.returning.as_mut()
            && is_known
        {
            returning.known_at.get_or_insert(now);
        }
        keeper.returning.is_some()
    }
}
