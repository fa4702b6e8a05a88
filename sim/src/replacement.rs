//! Machines that return with an empty disk. The old disk is only unmounted, so it may return too.

use crate::at;
use crate::ledger::BrokenPromise;
use crate::machine::SimMachine;
use crate::world::{Mutation, SECRET, SimWorld, request};
use fsm::requests;
use shared::api::{JoinRequest, OperatorAction};
use shared::ids::NodeId;

impl SimWorld {
    /// The host of a member fails, and a keeper without state tries to take its place from now on.
    pub fn replace_machine(&mut self, id: NodeId) {
        if self.name_of(id).is_some() {
            self.crash_host(id);
            self.replacing.insert(id);
            self.say(|| format!("node {id}: a machine with an empty disk wants its place"));
        }
    }

    /// Each such keeper repeats its request.
    pub(crate) fn try_replacements(&mut self) {
        for old in self.replacing.clone() {
            if self.try_replacement(old) {
                self.replacing.remove(&old);
                self.check_copies();
            }
        }
    }

    fn try_replacement(&mut self, old: NodeId) -> bool {
        let number = self.numbers.get(&old).copied().unwrap_or(old.0);
        let asked = JoinRequest { takes_place: true, ..request(number) };
        if self.mutation == Mutation::ReplacesAny {
            let node = asked.name.clone();
            self.ask(&OperatorAction::Drop { node, force: true, destroy: false, fenced: false });
        }
        let now = self.monitor_now();
        let is_off = self.machines.get(old).is_some_and(|machine| !machine.up);
        let group =
            fsm::group::GroupSnapshot::new(&self.monitor.record, &self.monitor.view, at(now));
        let answers_there = is_off && group.node(old).is_some() && !group.is_reporting(old);
        let joined = requests::join(&group, &JoinRequest { answers_there, ..asked }, SECRET);
        let Ok(joined) = joined else { return false };
        if let Some(decision) = joined.decision {
            self.monitor.commit(*decision, now);
        }
        self.numbers.insert(joined.node, number);
        let mut machine = SimMachine::new(joined.node);
        machine.start_keeper(self.now);
        self.machines.insert(joined.node, machine);
        self.say(|| format!("node {} takes the place of node {old}", joined.node));
        true
    }

    /// Each acknowledged commit is still on the disk of a member.
    fn check_copies(&mut self) {
        let record = &self.monitor.record;
        let members = || self.machines.values().filter(|it| record.nodes.contains_key(&it.id));
        let mut needed = self.ledger.acknowledged().filter(|it| !self.ledger.is_forgiven(*it));
        let lost = needed.find(|commit| !members().any(|it| it.log.records().contains(commit)));
        drop(needed);
        if let Some(lost) = lost {
            let (acknowledged, promoted) = (record.epoch, record.epoch.next());
            self.ledger.accuse(BrokenPromise::Lost { record: lost, acknowledged, promoted });
        }
    }
}
