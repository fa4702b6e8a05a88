//! Keepers without a monitor ask each other (rule 33).

use crate::world::{MONITOR, Mutation, SimWorld};
use fsm::Millis;
use fsm::node::word::{KeeperAttachment, KeeperWord, MonitorContact};
use shared::ids::NodeId;

impl SimWorld {
    pub(super) fn exchange_words(&mut self, id: NodeId) -> Option<()> {
        let attachment = self.attachment(id);
        self.update_word(id);
        let mut asked = self.ids();
        asked.retain(|other| attachment != KeeperAttachment::Attached && self.reaches(id, *other));
        let words: Vec<_> =
            asked.into_iter().filter_map(|from| Some((from, self.word_of(from, id)?))).collect();
        let machine = self.machines.get_mut(id)?;
        let now = Millis(machine.time(self.now));
        let own = machine.persisted.as_ref()?;
        let keeper = machine.keeper.as_mut()?;
        for (from, word) in words {
            keeper.words.record(own, from, word, now);
        }
        keeper.lease.set_by_words(keeper.words.lease_end(own, &machine.view));
        keeper.lease.add_promises(keeper.words.promised_until(own));
        machine.view.stored_assignment = keeper.words.stored_assignment(own, attachment);
        machine.view.is_bound_by_promise &= self.mutation != Mutation::BreaksPromise;
        Some(())
    }

    fn update_word(&mut self, id: NodeId) -> Option<()> {
        let attachment = self.attachment(id);
        let machine = self.machines.get_mut(id)?;
        let now = Millis(machine.time(self.now));
        let own = machine.persisted.as_ref()?;
        let keeper = machine.keeper.as_mut()?;
        let contact = MonitorContact::new(attachment, keeper.heard.as_ref());
        let word = &mut keeper.word;
        machine.stored_right.may_have_promised = word.needs_mark(&machine.view, contact);
        word.set_mark(machine.stored_right.may_have_promised);
        word.observe(own, &mut machine.view, contact, now);
        Some(())
    }

    fn word_of(&mut self, id: NodeId, asker: NodeId) -> Option<KeeperWord> {
        let own = self.machines.get(asker)?.persisted.as_ref()?;
        let primary = own.address_for_promises().map(str::to_owned);
        let machine = self.machines.get_mut(id).filter(|machine| machine.is_guarded())?;
        let now = Millis(machine.time(self.now));
        machine.keeper.as_mut()?.word.give(primary.as_deref(), now)
    }

    fn attachment(&self, id: NodeId) -> KeeperAttachment {
        if self.monitor.up && self.reaches(id, MONITOR) {
            KeeperAttachment::Attached
        } else if self.mutation == Mutation::FollowsUnconfirmed {
            KeeperAttachment::Detached
        } else {
            KeeperAttachment::Unanswered
        }
    }

    /// It would make each report of a search a new one. So it is left out unless a loss is accepted, or the primary has
    /// no keeper.
    pub(crate) fn promise_age_ms(&self, id: NodeId) -> Option<u64> {
        let record = &self.monitor.record;
        let has_keeper =
            self.machines.get(record.primary?).is_some_and(|primary| primary.keeper.is_some());
        if record.settings.max_data_loss.is_none() && has_keeper {
            record.phase.election()?.loss()?;
        }
        let machine = self.machines.get(id)?;
        machine.keeper.as_ref()?.word.promise_age_ms(Millis(machine.time(self.now)))
    }
}
