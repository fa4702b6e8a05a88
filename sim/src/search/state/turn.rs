//! A keeper's turn, up to the next step that other processes can observe.

use super::SearchState;
use crate::keeper::steps::is_visible;
use crate::machine::SimMachine;
use fsm::node::{NextAction, PostmasterState};
use shared::ids::NodeId;

/// A limit above the number of successive local steps in any plan.
const LOCAL_STEPS: usize = 24;

impl SearchState {
    /// Carries out a keeper's steps until another process can observe one. The steps before that are independent of
    /// the actions of all other processes.
    pub(super) fn turn(&mut self, node: NodeId, hears: bool) {
        if hears && let Some((answer, sent)) = self.answer(node) {
            // The monitor also records the lease.
            drop(self.world.monitor.answer(node, 0, self.world.now));
            let keeper = self.world.machines.get(node).and_then(|m| m.keeper.as_ref());
            let process = keeper.map_or_default(|keeper| keeper.name.clone());
            self.hear(node, &process, answer, sent);
        }
        self.act_locally(node);
        if let Some(report) = self.reports.get(&node).cloned() {
            self.report(node, &report);
        }
    }

    fn act_locally(&mut self, node: NodeId) {
        for _ in 0..LOCAL_STEPS {
            let next = self.world.keeper_turn(node);
            self.collect();
            let more = match next {
                Some(NextAction::Do(step)) => !is_visible(&step),
                Some(NextAction::Wait(_)) => self.postgres_moves(node),
                Some(NextAction::Reached) | None => false,
            };
            if !more {
                return;
            }
        }
    }

    /// PostgreSQL completes its start, or shows the mark of a seal, before any other event.
    fn postgres_moves(&mut self, node: NodeId) -> bool {
        let Some(machine) = self.world.machines.get(node) else { return false };
        let sealing = |machine: &SimMachine| {
            let unsealed = machine.view.server.as_ref().is_some_and(|s| s.in_recovery)
                && machine.view.replayed().is_none();
            machine.view.file.upstream.is_none()
                && !machine.view.file.restore
                && unsealed
                && !machine.replay_stuck
        };
        let starting =
            machine.view.server.is_none() && machine.view.process != PostmasterState::Stopped;
        if !starting && !sealing(machine) {
            return false;
        }
        self.world.postgres_turn(node);
        true
    }
}
