//! What PostgreSQL does without its keeper: starting, connecting, streaming and acknowledging.

use crate::log::{RecordId, location};
use crate::machine::{SenderRow, SimMachine, SimReceiver};
use crate::node::{become_ready, show_mark};
use crate::world::{Mutation, SimWorld};
use fsm::Millis;
use fsm::node::right::RightSource;
use fsm::node::{ConfiguredUpstream, LocalData};
use shared::ids::{Epoch, NodeId, Ticket};
use shared::lsn::Lsn;

impl SimWorld {
    /// A client writes if the node accepts writes, and waits for its `COMMIT`.
    pub fn write(&mut self, id: NodeId) {
        let commit = self.fresh_commit();
        if self.fenced.contains_key(&id) || self.is_suspended(id) {
            return;
        }
        let Some(machine) = self.machines.get_mut(id).filter(|m| m.runs() && m.is_writable())
        else {
            return;
        };
        machine.log.push(commit);
        machine.refresh();
        self.acknowledge(id);
    }

    /// One such action of a node's PostgreSQL.
    pub fn postgres_turn(&mut self, id: NodeId) {
        self.receiver_turn(id);
        let Some(machine) = self.machines.get_mut(id).filter(|machine| machine.runs()) else {
            return;
        };
        if machine.view.server.is_none() {
            // A standby is consistent before the end of its log.
            let is_standby =
                matches!(machine.view.data, LocalData::Present { standby_signal: true, .. });
            let is_consistent = is_standby && machine.replay.left < machine.replay.total * 3 / 4;
            if machine.replay_some() || machine.replay_stuck || is_consistent {
                become_ready(&mut machine.view);
            }
            machine.refresh();
            if let Some(keeper) = machine.keeper.as_mut()
                && machine.view.server.is_some()
            {
                keeper.down_since = None;
            }
            return;
        }
        if machine.is_writable() {
            self.pick_up(id);
            self.acknowledge(id);
            self.archive_from(id);
            return;
        }
        self.standby_turn(id);
    }

    fn standby_turn(&mut self, id: NodeId) {
        let early = self.mutation == Mutation::EarlySeal;
        let Some(machine) = self.machines.get_mut(id) else { return };
        let wanted = receiver_of(machine);
        if !machine.replay_stuck && machine.server.receiver != wanted {
            // The startup process terminates a walreceiver whose settings have changed.
            machine.server.receiver = None;
        }
        if early && wanted.is_none() {
            show_mark(&mut machine.view, true);
        }
        let is_replayed = machine.replay_some();
        if is_replayed && machine.server.receiver.is_some() {
            // A restart point.
            machine.replay.total = 0;
        }
        // The startup process requests a walreceiver only at the end of its log. A stuck replay is exempt: it stands
        // for the worst hold, which only a restart ends, and a keeper restarts only a node without an upstream.
        let waits = machine.replay.left > 0 && !machine.replay_stuck;
        let upstream = machine.server.receiver.clone();
        match (upstream, wanted) {
            (Some(SimReceiver { from, slot }), _) => {
                if !self.transfer(id, from, slot)
                    && let Some(machine) = self.machines.get_mut(id)
                {
                    machine.server.receiver = None;
                }
            }
            (None, Some(_)) if waits => {}
            (None, Some(wanted)) => self.connect(id, wanted),
            (None, None) => {
                self.fetch_from_archive(id);
                if let Some(machine) = self.machines.get_mut(id).filter(|m| !m.replay_stuck) {
                    show_mark(&mut machine.view, is_replayed);
                }
            }
        }
        if let Some(machine) = self.machines.get_mut(id) {
            machine.refresh();
        }
    }

    /// PostgreSQL refuses a missing slot and an unknown timeline. The flush position of a standby counts from its
    /// first reply on, whatever its log contains (C5).
    fn connect(&mut self, id: NodeId, wanted: SimReceiver) {
        let from = wanted.from;
        let now = self.now;
        let reached = self.connects(id, from);
        let Some((own, replied)) = self.machines.get(id).map(|m| (m.log.end(), m.wall(now))) else {
            return;
        };
        let admits = self.machines.get_mut(from).filter(|m| reached && m.admits_others());
        let Some(upstream) = admits else { return };
        if let Some(slot) = &wanted.slot {
            if !upstream.slots.contains(&(id, *slot)) {
                return;
            }
            let moved = upstream.time(now);
            let row =
                SenderRow { slot: *slot, flushed: own, replayed: None, moved, replied, lag: None };
            upstream.server.rows.insert(id, row);
        }
        if let Some(machine) = self.machines.get_mut(id) {
            machine.server.receiver = Some(wanted);
        }
    }

    /// A receiver gets WAL and replies. Returns whether its stream continues.
    pub(crate) fn transfer(&mut self, id: NodeId, from: NodeId, slot: Option<Ticket>) -> bool {
        let now = self.now;
        if self.machines.get(from).is_some_and(|source| source.up && !source.runs())
            || !self.sends_wal(from)
        {
            // The standby receives no WAL and no error.
            return true;
        }
        let source =
            self.machines.get(from).filter(|m| m.admits_others() && self.reaches(id, from));
        // A restarted upstream has no walsender for this receiver.
        let source = source.filter(|source| {
            let row = source.server.rows.get(&id);
            slot.is_none() || row.map(|row| row.slot) == slot
        });
        let recycled = source.map_or(0, |source| source.wal_from);
        let Some(log) = source.map(|source| source.log.clone()) else { return false };
        let Some(machine) = self.machines.get_mut(id) else { return false };
        if !machine.log.can_follow(&log) || machine.log.records().len() < recycled {
            return false;
        }
        for _ in 0..=self.random.below(3) {
            // Records without a client are transferred together with the next commit.
            while machine.log.take_from(&log) && !machine.log.ends_with_commit() {}
        }
        let (flushed, has_backlog) = (machine.log.end(), machine.replay.left > 0);
        let stamp = machine.wall(now);
        if let Some(upstream) = self.machines.get_mut(from)
            && slot.is_some()
        {
            let (end, now) = (upstream.log.end(), upstream.time(now));
            if let Some(row) = upstream.server.rows.get_mut(&id) {
                if flushed > row.flushed || flushed >= end {
                    row.moved = now;
                }
                row.replayed = has_backlog.then_some(row.replayed.unwrap_or(row.flushed));
                row.flushed = flushed;
                row.replied = stamp;
            }
        }
        if self.lags && slot.is_some() {
            self.release_by(from, id);
        }
        true
    }

    /// A fast shutdown of a primary: its standbys receive all WAL if they are reachable.
    pub fn send_all(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get_mut(id).filter(|m| m.is_writable()) else { return };
        // The shutdown checkpoint.
        machine.log.push_own(id);
        machine.refresh();
        let log = machine.log.clone();
        for peer in self.ids() {
            let reached = self.reaches(id, peer) && self.sends_wal(id);
            let Some(standby) = self.machines.get_mut(peer).filter(|m| reached && m.runs()) else {
                continue;
            };
            let follows = standby.server.receiver.as_ref().is_some_and(|r| r.from == id);
            if follows && standby.log.can_follow(&log) {
                while standby.log.take_from(&log) {}
                standby.refresh();
            }
        }
    }

    /// Releases the clients whose commits have reached the standbys that the current spec requires.
    pub fn acknowledge(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get(id).filter(|m| m.is_writable()) else { return };
        let twice = if self.mutation == Mutation::ReceivesTwice {
            self.counted_twice()
        } else {
            Vec::new()
        };
        let bound = if self.lags { Some(freed(machine)) } else { released(machine, &twice) };
        let Some(bound) = bound else { return };
        let records = machine.log.records();
        let released: Vec<_> = records
            .iter()
            .enumerate()
            .skip(machine.server.waiting_from)
            .take_while(|(index, _)| location(index + 1) <= bound)
            .map(|(_, record)| *record)
            .collect();
        if released.is_empty() {
            return;
        }
        let Some(machine) = self.machines.get_mut(id) else { return };
        machine.server.waiting_from += released.len();
        let released: Vec<_> = released.into_iter().filter(|record| record.is_commit()).collect();
        let timeline = machine.log.timeline();
        let waits = machine.server.waits();
        let now = Millis(machine.time(self.now));
        let over = machine.is_fenced(now.0);
        let unguarded = !machine.is_guarded() || machine.stored_right.has_claimed() || over;
        let is_promised = machine.right(now.0).is_some_and(|it| it.is_by(RightSource::Promises));
        let all = matches!(self.mutation, Mutation::NoLease | Mutation::StartsAlone);
        if !waits && unguarded && self.ledger.has_losses() && !all {
            // Asynchronous commits of a primary whose keeper cannot act, or has just been restarted and has only its
            // first lease: docs/internals/safety.md, "A pause" and "The keeper runs".
            return;
        }
        // A monitor that has lost its record has no epochs, and one of two monitors may lack this one. The node
        // itself has received it.
        let own = self.machines.get(id).and_then(|machine| machine.persisted.as_ref());
        let asks_node = self.monitor.record.quarantined || self.second.is_some();
        let received = if asks_node { own.map(|own| &own.assignment.lineage) } else { None };
        let lineage = received.unwrap_or(&self.monitor.record.lineage);
        let Some(epoch) = lineage.epoch_of(timeline) else {
            if !released.is_empty() {
                self.ledger.accuse(crate::ledger::BrokenPromise::NoEpoch { node: id });
            }
            return;
        };
        // A promise holds back the promotion, not the election (rule 33). P2 is still checked for these commits.
        let is_given_up = lineage.0.iter().any(|later| later.epoch > epoch && later.accepts_loss);
        if !waits && is_promised && is_given_up {
            self.ledger.give_up(&released);
        }
        self.note_acknowledged(id, epoch, &released);
    }

    fn note_acknowledged(&mut self, id: NodeId, epoch: Epoch, records: &[RecordId]) {
        for record in records {
            self.ledger.acknowledge(*record, epoch);
        }
        if let (Some(first), Some(last)) = (records.first(), records.last()) {
            self.say(|| format!("node {id} acknowledges {first:?}..={last:?} in epoch {epoch}"));
        }
    }

    /// Processes the replies that have arrived since a primary's keeper last observed them.
    pub fn note_replies(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get_mut(id) else { return };
        let now = Millis(machine.time(self.now));
        let Some(keeper) = machine.keeper.as_mut() else { return };
        for (node, row) in &machine.server.rows {
            keeper.lease.saw_reply(*node, row.replied, now);
        }
    }
}

/// The walreceiver that the file configures.
fn receiver_of(machine: &SimMachine) -> Option<SimReceiver> {
    match machine.view.file.upstream.as_ref()? {
        ConfiguredUpstream::Member { node, admission } => {
            Some(SimReceiver { from: *node, slot: Some(*admission) })
        }
        ConfiguredUpstream::Fetch { node } => Some(SimReceiver { from: *node, slot: None }),
    }
}

/// The location up to which commits are released if the processes have different settings: by walsenders that
/// received a reply, or by the checkpointer's flag.
fn freed(machine: &SimMachine) -> Lsn {
    if machine.server.waits() { machine.server.released } else { machine.log.end() }
}

/// The location up to which commits are released if every process uses the setting in the file.
fn released(machine: &SimMachine, twice: &[NodeId]) -> Option<Lsn> {
    let spec = machine.server.spec.as_ref()?;
    if spec.is_asynchronous() {
        return Some(machine.log.end());
    }
    let mut flushed: Vec<_> = spec
        .standbys
        .iter()
        .chain(twice)
        .filter_map(|id| Some(machine.server.rows.get(id)?.flushed))
        .collect();
    flushed.sort_unstable_by(|a, b| b.cmp(a));
    flushed.get(spec.required.checked_sub(1)?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{WalkPlan, walk};
    use fsm::node::view::{LogDifference, LogEvent};

    /// C34: during an election, another node fetches WAL from a standby that was written to by hand.
    #[test]
    fn a_log_in_doubt_is_not_sent_to_others() {
        let mut world = WalkPlan::new(3).world(1);
        walk::converge(&mut world).unwrap();
        let primary = walk::settled(&world).unwrap();
        let standbys: Vec<_> = world.ids().into_iter().filter(|id| *id != primary).collect();
        let (source, node) = (standbys[0], standbys[1]);
        let mut fetches = |event| {
            world.record_event(source, event);
            world.machines.get_mut(node).unwrap().server.receiver = None;
            world.connect(node, SimReceiver { from: source, slot: None });
            world.machines.get(node).unwrap().server.receiver.is_some()
        };
        assert!(fetches(LogEvent::OtherWal));
        assert!(
            !fetches(LogEvent::RanUnwatched)
                && !fetches(LogEvent::Differed(LogDifference::Unknown))
        );
    }
}
