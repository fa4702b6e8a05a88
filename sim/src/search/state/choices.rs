//! The possible actions in a state, within the budget.

use super::super::action::{SearchAction, SearchFault, SearchRequest};
use super::SearchState;
use crate::machine::SimMachine;
use crate::world::MONITOR;
use shared::ids::NodeId;

impl SearchState {
    /// Collects the possible actions.
    pub fn actions(&self, actions: &mut Vec<SearchAction>) {
        let mut faults = vec![SearchFault::Monitor, SearchFault::Takeover, SearchFault::SlowStore];
        let mut requests =
            vec![SearchRequest::Switchover(None), SearchRequest::Join, SearchRequest::Pause];
        requests.extend([false, true].map(|fenced| SearchRequest::AcceptLoss { fenced }));
        requests.extend((0..=2).map(SearchRequest::Number));
        for machine in self.world.machines.values() {
            self.by_itself(machine, actions);
            self.faults_of(machine, &mut faults);
            self.requests_about(machine.id, &mut requests);
        }
        actions.push(SearchAction::Look);
        actions.extend(self.world.monitor.record.paused.as_ref().map(|_| SearchAction::Resume));
        actions.extend((self.left.ticks > 0).then_some(SearchAction::Tick));
        if !self.world.monitor.proposals.open.is_empty() {
            actions.extend([true, false].map(|arrives| SearchAction::Settle { arrives }));
        }
        let mut places = self.world.ids();
        places.push(MONITOR);
        for (index, a) in places.iter().enumerate() {
            for b in places.iter().skip(index + 1) {
                let (a, b) = (*a.min(b), *a.max(b));
                if self.world.cut.contains(&(a, b)) {
                    actions.push(SearchAction::Mend(a, b));
                } else {
                    faults.push(SearchFault::Cut(a, b));
                }
            }
        }
        let mut left = self.left;
        faults.retain(|fault| *left.of_fault(*fault) > 0);
        requests.retain(|request| *left.of_request(*request) > 0);
        actions.extend(faults.into_iter().map(SearchAction::Harm));
        actions.extend(requests.into_iter().map(SearchAction::Ask));
    }

    fn by_itself(&self, machine: &SimMachine, actions: &mut Vec<SearchAction>) {
        let node = machine.id;
        if !machine.up || machine.keeper.is_none() {
            actions.push(SearchAction::Start(node));
        }
        if self.world.monitor.record.nodes.get(&node).is_some_and(|node| node.maintenance) {
            actions.push(SearchAction::MaintenanceOver(node));
        }
        if !machine.up {
            return;
        }
        if machine.keeper.is_some() {
            actions.push(SearchAction::Turn { node, hears: false });
            if self.answer(node).is_some() {
                actions.push(SearchAction::Turn { node, hears: true });
            }
            if self.late.contains_key(&node) {
                actions.push(SearchAction::Late(node));
            }
        }
        let walsenders = machine.server.rows.iter().filter(|(_, row)| row.lag.is_some());
        actions
            .extend(walsenders.map(|(id, _)| SearchAction::PickUp { node, walsender: Some(*id) }));
        if machine.server.checkpointer.is_some() {
            actions.push(SearchAction::PickUp { node, walsender: None });
        }
        match &machine.view.server {
            Some(server) if server.in_recovery => actions.push(SearchAction::Stream(node)),
            Some(_) if self.left.writes > 0 => actions.push(SearchAction::Write(node)),
            Some(_) | None => {}
        }
    }

    fn faults_of(&self, machine: &SimMachine, faults: &mut Vec<SearchFault>) {
        let node = machine.id;
        if machine.has_data() {
            faults.extend([false, true].map(|state| SearchFault::Disk { node, state }));
        }
        if !machine.up {
            return;
        }
        faults.push(SearchFault::Host(node));
        if machine.keeper.is_some() {
            faults.extend([SearchFault::Keeper(node), SearchFault::State(node)]);
            if !self.late.contains_key(&node) {
                faults.push(SearchFault::Copy(node));
            }
        }
        let Some(server) = &machine.view.server else { return };
        faults.push(SearchFault::Postgres(node));
        if server.in_recovery {
            faults.push(SearchFault::PromoteByHand(node));
            if !machine.replay_stuck {
                faults.push(SearchFault::HoldReplay(node));
            }
        }
    }

    fn requests_about(&self, node: NodeId, requests: &mut Vec<SearchRequest>) {
        let Some(known) = self.world.monitor.record.nodes.get(&node) else { return };
        requests.extend([
            SearchRequest::Switchover(Some(node)),
            SearchRequest::Maintenance(node),
            SearchRequest::Drop(node),
            SearchRequest::Restart(node),
            SearchRequest::Copy(node),
            SearchRequest::Quorum(node, !known.preferences.replication_quorum),
        ]);
    }
}
