//! Hooks before a change of the role. They take a random time and refuse promotions at random; once the faults have
//! ended, they agree.

use crate::machine::SimHookAnswer;
use crate::world::SimWorld;
use fsm::node::HookAnswer;
use fsm::node::consent::{RoleChange, coming};
use shared::ids::NodeId;

/// How long a refusal counts. Like all timers, this is shorter than the real one.
const HOLD_MS: u64 = 500;

impl SimWorld {
    /// Starts the hook for the change that the assignment requires, or reads its answer.
    pub(crate) fn ask_hook(&mut self, id: NodeId, now: u64) {
        let Some(machine) = self.machines.get(id) else { return };
        let about = machine.persisted.as_ref().and_then(|persisted| {
            Some((coming(&machine.view, persisted)?, persisted.assignment.epoch))
        });
        let before = machine.keeper.as_ref().and_then(|keeper| keeper.hook);
        let known = before.filter(|hook| Some(hook.about) == about);
        let hook_answer = match known.map(|hook| (hook.hook_answer, hook.until)) {
            Some((HookAnswer::Clear, _)) => HookAnswer::Clear,
            Some((HookAnswer::Refused, until)) if now < until => return,
            Some((HookAnswer::Running | HookAnswer::Refused, _)) | None => {
                self.drawn(about.map(|it| it.0))
            }
        };
        let Some(machine) = self.machines.get_mut(id) else { return };
        machine.view.hook = if about.is_some() { hook_answer } else { HookAnswer::Clear };
        let Some(keeper) = machine.keeper.as_mut() else { return };
        match about {
            Some(about) => {
                keeper.hook = Some(SimHookAnswer { about, hook_answer, until: now + HOLD_MS });
            }
            // A refusal still counts in the next election.
            None if before.is_some_and(|hook| hook.hook_answer != HookAnswer::Refused) => {
                keeper.hook = None;
            }
            None => {}
        }
    }

    fn drawn(&mut self, coming: Option<RoleChange>) -> HookAnswer {
        if coming.is_none() || !(self.hooks && self.faulty) {
            return HookAnswer::Clear;
        }
        match (self.random.below(4), coming) {
            (0, _) => HookAnswer::Running,
            (1, Some(RoleChange::Promotion)) => HookAnswer::Refused,
            _ => HookAnswer::Clear,
        }
    }
}
