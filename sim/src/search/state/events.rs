//! The effects of faults and of operators' requests.

use super::super::action::{SearchFault, SearchRequest};
use super::SearchState;
use shared::api;
use shared::ids::{NodeId, NodeName, Revision};

impl SearchState {
    pub(super) fn harm(&mut self, fault: SearchFault) {
        match fault {
            SearchFault::Postgres(node) => self.world.crash_postgres(node),
            SearchFault::Keeper(node) => {
                self.world.crash_keeper(node);
                self.forget(node);
            }
            SearchFault::Host(node) => {
                self.world.crash_host(node);
                self.forget(node);
            }
            SearchFault::Monitor => self.world.monitor.start(self.world.now),
            SearchFault::Takeover => self.world.monitor.lead(self.world.now),
            SearchFault::SlowStore => self.world.monitor.proposals.is_slow = true,
            SearchFault::Cut(a, b) => self.world.set_cut(a, b, true),
            SearchFault::Disk { node, state } => {
                self.world.wipe(node, state);
                self.forget(node);
            }
            SearchFault::State(node) => {
                self.world.crash_keeper(node);
                self.forget(node);
                if let Some(machine) = self.world.machines.get_mut(node) {
                    machine.lose_state();
                }
            }
            SearchFault::Copy(node) => self.copy_answer(node),
            SearchFault::PromoteByHand(node) => self.world.promote_by_hand(node),
            SearchFault::HoldReplay(node) => {
                if let Some(machine) = self.world.machines.get_mut(node) {
                    machine.replay_stuck = true;
                }
            }
        }
    }

    /// Makes a request, and returns whether the monitor accepted it.
    pub(super) fn ask(&mut self, request: SearchRequest) -> bool {
        let before = self.decided();
        if matches!(request, SearchRequest::Drop(_)) {
            self.accept_fewer_copies();
        }
        let name = |node| self.name(node);
        let action = match request {
            SearchRequest::Switchover(to) => {
                Some(api::OperatorAction::Switchover { to: to.and_then(name) })
            }
            SearchRequest::Maintenance(node) => name(node).map(|node| {
                api::OperatorAction::Maintenance { node, on: true, allow_failover: true }
            }),
            SearchRequest::Drop(node) => name(node).map(|node| api::OperatorAction::Drop {
                node,
                force: false,
                destroy: false,
                fenced: false,
            }),
            SearchRequest::Number(number) => Some(api::OperatorAction::SetFormation {
                key: "number-sync-standbys".to_owned(),
                value: number.to_string(),
                force: false,
            }),
            SearchRequest::Restart(node) => {
                name(node).map(|node| api::OperatorAction::Restart { node })
            }
            SearchRequest::Copy(node) => {
                name(node).map(|node| api::OperatorAction::Reinit { node })
            }
            SearchRequest::Pause => Some(api::OperatorAction::Pause),
            SearchRequest::Join => {
                return self.world.monitor.up && self.world.join(true).is_some();
            }
            SearchRequest::AcceptLoss { fenced } => {
                let old = if fenced { self.world.monitor.record.primary } else { None };
                self.world.fail_over_with_loss(fenced);
                if let Some(old) = old {
                    self.forget(old);
                }
                return fenced || self.decided() != before;
            }
            SearchRequest::Quorum(node, on) => {
                name(node).map(|node| api::OperatorAction::SetNode {
                    node,
                    key: "replication-quorum".to_owned(),
                    value: on.to_string(),
                })
            }
        };
        if let Some(action) = action {
            self.world.ask(&action);
        }
        self.decided() != before
    }

    /// Lowers `number-sync-standbys` to what a drop leaves. The monitor would refuse the drop, and advise this.
    fn accept_fewer_copies(&mut self) {
        let record = &self.world.monitor.record;
        let left = u8::try_from(record.nodes.len().saturating_sub(2)).unwrap_or(u8::MAX);
        if record.number_sync_standbys() > usize::from(left) {
            self.ask(SearchRequest::Number(left));
        }
    }

    /// Changes with each decision, stored or open.
    fn decided(&self) -> (Revision, usize) {
        (self.world.monitor.record.revision, self.world.monitor.proposals.open.len())
    }

    pub(super) fn name(&self, node: NodeId) -> Option<NodeName> {
        self.world.monitor.record.nodes.get(&node).map(|node| node.name.clone())
    }
}
