//! A keeper's turn: accept the newest assignment, observe, plan, report, act. The plan is the real one.

mod admission;
mod copy;
mod lease;
mod receiver;
mod report;
pub mod steps;
mod word;

use crate::machine::{FrozenProcess, SimMachine};
use crate::world::{Mutation, SimWorld};
use fsm::node::lease::WriteConditions;
use fsm::node::right::RightSource;
use fsm::node::view::{LogEvent, PersistedState};
use fsm::node::{NextAction, NodePlan, PlanStep, PostmasterState, plan};
use shared::goal::NodeGoal;
use shared::ids::{Gen, NodeId};
use shared::state::NodeState;

/// How long a stopping keeper waits for the monitor's consent. Like all timers, this is shorter than the real one.
const STOP_TIMEOUT_MS: u64 = 3000;

impl SimWorld {
    /// Runs one turn of a node's keeper, and returns the action that it found.
    pub fn keeper_turn(&mut self, id: NodeId) -> Option<NextAction> {
        let mutation = self.mutation;
        if self.machines.get(id).is_some_and(|machine| machine.frozen == FrozenProcess::Postgres) {
            self.repeat_report(id);
        }
        let machine = self.machines.get_mut(id).filter(|machine| machine.is_kept())?;
        let now = machine.time(self.now);
        if let Some(line) = machine.take_assignment(self.mutation) {
            self.say(|| line);
        }
        let copying = self.look_after_job(id);
        self.note_replies(id);
        self.ask_for_epochs(id);
        self.exchange_words(id);
        let lacks = self.upstream_lacks(id);
        self.look_at_archive(id);
        self.confirm_return(id);
        let machine = self.machines.get_mut(id)?;
        machine.view.upstream_lacks = lacks;
        machine.view.is_far_behind = self.has_receivers && machine.replay.left > 0;
        machine.follow_upgrade(now, self.mutation);
        machine.look(now);
        machine.note_acknowledged();
        if let Some(persisted) = &mut machine.persisted
            && persisted.has_stray_timeline(&machine.view)
            && !trusts_strays(mutation)
            && mutation != Mutation::TrustsNumbers
        {
            persisted.record(LogEvent::RanUnwatched);
        }
        if mutation == Mutation::RestartsSlowReplay {
            machine.judge_replay_by_time(now);
        }
        machine.view.may_write |= mutation == Mutation::StartsAlone;
        machine.view.returning &= mutation != Mutation::StartsAlone;
        if matches!(mutation, Mutation::IgnoresOrders | Mutation::SaysDone) {
            machine.view.due = None;
        }
        self.ask_hook(id, now);
        self.decide_access(id);
        let machine = self.machines.get(id)?;
        let plan = if copying { NodePlan::COPYING } else { planned(machine, mutation) };
        let hangs_at = machine.hangs_at;
        self.send_report(id, &plan);
        match &plan.next {
            NextAction::Do(step) if hangs_at == Some(step.name()) => {}
            NextAction::Do(step) => self.carry_out(id, step),
            NextAction::Reached => self.drop_old_slots(id),
            NextAction::Wait(_) => {}
        }
        if plan.next == NextAction::Reached {
            self.leave(id);
        }
        Some(plan.next)
    }

    /// Ends a stopping keeper that has nothing left to do.
    fn leave(&mut self, id: NodeId) {
        let stops = self.machines.get(id).is_some_and(|machine| {
            let leaving = machine.keeper.as_ref().is_some_and(|k| k.leaving_since.is_some());
            leaving && machine.view.stopping && machine.view.process == PostmasterState::Stopped
        });
        if stops {
            self.say(|| format!("node {id}: the keeper ends as asked"));
            self.end_keeper(id);
        }
    }
}

impl SimMachine {
    /// Accepts the newest assignment, and returns its description.
    pub(crate) fn take_assignment(&mut self, mutation: Mutation) -> Option<String> {
        let answer = self.keeper.as_ref()?.heard.clone()?;
        self.make_good();
        let before = self.persisted.clone();
        let mut known = if mutation == Mutation::Unordered { None } else { before.clone() };
        if let Some(known) = known.as_mut()
            && mutation == Mutation::NoGenerations
        {
            known.assignment.order.generation = Gen(0);
        }
        let Ok(Some(mut next)) = PersistedState::accept(known.as_ref(), &answer.assignment) else {
            return None;
        };
        next.own = Some(self.id);
        if mutation == Mutation::TrustsPromotion {
            next.assignment.lineage.0.iter_mut().for_each(|entry| entry.elected_at = None);
        }
        if let Some(before) = before.as_ref()
            && mutation == Mutation::Unordered
        {
            if before.assignment == next.assignment {
                return None;
            }
            next.promoted.clone_from(&before.promoted);
            if let Some(admission) = before.log.admitted() {
                next.record(LogEvent::Admitted(admission));
            }
        }
        let (order, goal) = (next.assignment.order, next.assignment.goal.clone());
        let line = format!("node {}: told {order:?} {goal:?}", self.id);
        self.persisted_before = if mutation == Mutation::ForgetSeal { before } else { None };
        self.persisted = Some(next);
        self.keeper.as_mut()?.words = fsm::node::word::MemberWords::default();
        Some(line)
    }

    fn note_acknowledged(&mut self) {
        let heard = self.keeper.as_ref().and_then(|keeper| keeper.heard.as_ref());
        if let Some(group) = heard.and_then(|answer| answer.acknowledged)
            && let Some(persisted) = &mut self.persisted
            && let Some(own) = persisted.newly_acknowledged(&self.view, group)
        {
            persisted.record(LogEvent::Acknowledged(own));
        }
    }

    /// Updates what the keeper observes.
    fn look(&mut self, now: u64) {
        self.note_wake(false, now);
        self.refresh();
        self.unclaim(now);
        self.claim_for_recovery(false, now);
        self.view.due = self.due();
        let primary = self.persisted.as_ref().is_some_and(|p| p.assignment.goal.spec().is_some());
        self.view.returning = self.is_returning(now);
        let writable = self.view.is_primary();
        let accepted = self.persisted.as_ref().map(|persisted| persisted.assignment.order);
        let Some(keeper) = self.keeper.as_mut() else { return };
        if let Some(accepted) = accepted
            && !primary
            && !writable
        {
            keeper.lease.end(accepted);
        }
        let heard = keeper.heard.is_some();
        let running = self.view.process != PostmasterState::Stopped;
        let consent = keeper.heard.as_ref().is_some_and(|answer| answer.assignment.may_stop);
        self.view.stopping = keeper
            .leaving_since
            .is_some_and(|since| consent || !heard || now.saturating_sub(since) > STOP_TIMEOUT_MS);
        self.view.heard = heard;
        let Some(right) = self.right(now) else { return };
        let conditions = WriteConditions {
            holds_lease: right.lasts(),
            has_answer: heard || right.is_by(RightSource::Promises),
            is_running: running,
            written_spec: self.view.file.spec.as_ref(),
        };
        self.view.may_write = conditions.allow();
        self.look_at_stall(now);
    }
}

/// The real plan, or the one without the rule that is switched off.
fn planned(machine: &SimMachine, mutation: Mutation) -> NodePlan {
    let persisted = machine.persisted.as_ref();
    let serves = persisted.is_some_and(|p| p.assignment.goal.spec().is_some());
    if mutation == Mutation::FencedStays && machine.was_fenced && !serves {
        let next = NextAction::wait("to be the primary again");
        return NodePlan { state: NodeState::DemoteTimeout, next };
    }
    if let Some(step) = promotes_anyway(machine)
        && trusts_strays(mutation)
    {
        return NodePlan { state: NodeState::PreparePromotion, next: NextAction::Do(step) };
    }
    if let Some((view, persisted)) = machine.misread(mutation) {
        return plan(&view, Some(&persisted));
    }
    plan(machine.view_without_sessions().as_ref().unwrap_or(&machine.view), persisted)
}

/// Whether the mutation treats a timeline of no epoch like any other.
fn trusts_strays(mutation: Mutation) -> bool {
    matches!(mutation, Mutation::PromotesStrays | Mutation::NumberedPositions)
}

/// The step of a promotion with any log, for the mutation of rule 7.
fn promotes_anyway(machine: &SimMachine) -> Option<PlanStep> {
    let persisted = machine.persisted.as_ref()?;
    let NodeGoal::Primary { timeline: Some(timeline), .. } = persisted.assignment.goal else {
        return None;
    };
    let promoted = persisted.promoted.as_ref().map(|promoted| promoted.epoch);
    let is_new = promoted != Some(persisted.assignment.epoch);
    if !is_new {
        return None;
    }
    let server = machine.view.server.as_ref()?;
    match (server.in_recovery, server.history.timeline == timeline) {
        (false, true) => Some(PlanStep::ConfirmPromotion),
        (true, false) if machine.view.replayed().is_some() => Some(PlanStep::Promote { timeline }),
        (true | false, true | false) => None,
    }
}
