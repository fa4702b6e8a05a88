//! Keepers without a monitor ask each other (rule 33).

use crate::machine::SimMachine;
use crate::world::{MONITOR, Mutation, SimWorld};
use fsm::Millis;
use fsm::node::word::{KeeperWord, StoredAssignment};
use shared::ids::NodeId;

impl SimWorld {
    pub(super) fn exchange_words(&mut self, id: NodeId) {
        let lacks_monitor = self.lacks_monitor(id);
        let reached = self.machines.values().filter(|it| lacks_monitor && self.reaches(id, it.id));
        let words: Vec<_> = reached.filter_map(|it| Some((it.id, self.word_of(it)?))).collect();
        let Some(machine) = self.machines.get_mut(id) else { return };
        let now = Millis(machine.time(self.now));
        let (Some(own), Some(keeper)) = (&machine.persisted, &mut machine.keeper) else { return };
        for (from, word) in words {
            keeper.words.record(own, from, word, now);
        }
        keeper.lease.set_by_words(keeper.words.lease_end(own, &machine.view));
        machine.view.stored_assignment = if lacks_monitor {
            keeper.words.stored_assignment(own, self.mutation == Mutation::FollowsUnconfirmed)
        } else {
            StoredAssignment::AwaitsMonitor
        };
    }

    fn word_of(&self, machine: &SimMachine) -> Option<KeeperWord> {
        if !machine.is_guarded() || !self.lacks_monitor(machine.id) {
            return None;
        }
        machine.persisted.as_ref()?.word(&machine.view)
    }

    fn lacks_monitor(&self, id: NodeId) -> bool {
        !self.monitor.up || !self.reaches(id, MONITOR)
    }
}
