//! Rule 29: the keeper's own WAL receiver. It is a task beside the keeper's loop, and ends with the process.

use crate::machine::{SenderRow, SimMachine};
use crate::world::{Mutation, SimWorld};
use fsm::node::receiver::ReceiverState;
use fsm::node::view::ProvenAdmission;
use fsm::node::{LocalView, LogEnd};
use shared::ids::NodeId;

impl SimWorld {
    /// After the admission. A walsender exists from the first reply on.
    pub(super) fn start_receiver(&mut self, id: NodeId) {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(id) else { return };
        let admitted = machine.persisted.as_ref().and_then(|it| it.log.admitted());
        let (Some(admitted), Some(keeper)) = (admitted, machine.keeper.as_mut()) else { return };
        keeper.receives = Some(admitted);
        (machine.view.receiver, machine.view.end) = (Some(ReceiverState::Replaying), LogEnd::Open);
        let (flushed, replied) = (machine.log.end(), machine.wall(now));
        if let Some(upstream) = self.machines.get_mut(admitted.upstream) {
            let (slot, moved) = (admitted.admission, upstream.time(now));
            let row = SenderRow { slot, flushed, replayed: None, moved, replied, lag: None };
            upstream.server.rows.insert(id, row);
        }
    }

    /// One turn of the receiver, if there is one.
    pub(crate) fn receiver_turn(&mut self, id: NodeId) {
        let machine = self.machines.get(id).filter(|machine| machine.is_guarded());
        let Some(admitted) = machine.and_then(|it| it.keeper.as_ref()?.receives) else { return };
        let ProvenAdmission { upstream, admission, .. } = admitted;
        let before = machine.map_or(0, |machine| machine.log.records().len());
        let continues = self.transfer(id, upstream, Some(admission));
        let (is_needed, mutation) = (self.random.one_in(2), self.mutation);
        let Some(machine) = self.machines.get_mut(id) else { return };
        if mutation == Mutation::ConfirmsUnflushed {
            machine.unflushed_from.get_or_insert(before);
        } else if mutation == Mutation::ForgetsReceived {
            machine.forgets_from.get_or_insert(before);
        }
        let state = if !continues {
            machine.keeper.iter_mut().for_each(|keeper| keeper.receives = None);
            ReceiverState::Done
        } else if machine.replay.left > 0 || machine.replay_stuck {
            ReceiverState::Replaying
        } else if is_needed {
            ReceiverState::Needed
        } else {
            ReceiverState::Done
        };
        machine.view.receiver = machine.view.receiver.and(Some(state));
        machine.refresh();
    }

    /// The walsender outlives it for a while, as that of a lost standby does.
    pub(super) fn end_receiver(&mut self, id: NodeId) {
        let outlives =
            matches!(self.mutation, Mutation::SealsBesideReceiver | Mutation::ReceivesTwice);
        let Some(machine) = self.machines.get_mut(id) else { return };
        (machine.view.receiver, machine.view.end) = (None, LogEnd::Open);
        if let Some(keeper) = machine.keeper.as_mut().filter(|_| !outlives) {
            keeper.receives = None;
        }
        machine.refresh();
    }

    /// For a mutation: the standbys whose two receivers both have a walsender.
    pub(crate) fn counted_twice(&self) -> Vec<NodeId> {
        let has_both = |machine: &&SimMachine| {
            machine.server.receiver.is_some()
                && machine.keeper.as_ref().is_some_and(|keeper| keeper.receives.is_some())
        };
        self.machines.values().filter(has_both).map(|machine| machine.id).collect()
    }
}

impl SimMachine {
    /// For a mutation: the view of a keeper whose position lacks what its receiver has stored.
    pub(crate) fn view_without_received(&self) -> Option<LocalView> {
        let end = crate::log::location(self.forgets_from?);
        let end = self.view.established().map_or(self.view.end, |_| LogEnd::Replayed(end));
        Some(LocalView { end, ..self.view.clone() })
    }

    /// For a mutation: a power cut takes the WAL that was confirmed and not flushed.
    pub(crate) fn lose_unflushed(&mut self) {
        if let Some(records) = self.unflushed_from.take() {
            self.log = self.log.up_to(records);
        }
    }
}
