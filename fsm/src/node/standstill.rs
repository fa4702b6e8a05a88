//! Measures for how long a candidate has made no progress, so that the monitor can let it give way (rule 7).
//!
//! What must hold: work is never judged by its duration, and neither is a wait that has a limit of its own.

use super::step::{NextAction, NodePlan, PlanStep, StepKind};
use super::view::{HookAnswer, LocalView, PersistedState, PostmasterState, SyncProgress};
use crate::Millis;
use shared::goal::NodeGoal;
use shared::ids::Ticket;
use shared::lsn::Lsn;
use shared::report::PostgresView;

/// What a keeper has observed at one moment.
#[derive(Clone, Copy, Debug)]
pub struct CandidateFacts<'a> {
    /// The node.
    pub view: &'a LocalView,
    /// The stored state of its keeper.
    pub persisted: &'a PersistedState,
    /// What it does next.
    pub plan: &'a NodePlan,
    /// The positions of its server.
    pub postgres: &'a PostgresView,
    /// When its startup process last worked.
    pub worked_at: Option<Millis>,
    /// How long a restart of its server would replay.
    pub restart_ms: u64,
}

/// The last progress of one keeper process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Standstill(Option<(ProgressMark, Millis)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ProgressMark {
    ticket: Ticket,
    received: Option<Lsn>,
    replayed: Option<Lsn>,
    stage: PromotionStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum PromotionStage {
    InRecovery,
    Requested,
    Confirmed,
    CommitsBlocked,
    SpecSet,
}

impl Standstill {
    /// For how long the node has stood still; `None` unless a change of the primary waits for it. Once its promotion is
    /// requested, the next candidate may have to wait for its restart, so that time is deducted.
    pub fn observe(&mut self, facts: CandidateFacts<'_>, now: Millis) -> Option<u64> {
        let last = self.0.take().filter(|_| facts.is_awaited() && !facts.is_excused());
        let mut mark = ProgressMark {
            ticket: facts.persisted.assignment.order.ticket,
            // The log of a primary also grows with commits that wait.
            received: if facts.view.is_primary() { None } else { facts.postgres.lsn },
            replayed: facts.postgres.replayed,
            stage: facts.stage(),
        };
        let mut since = now;
        if let Some((before, at)) = last.filter(|(before, _)| before.ticket == mark.ticket) {
            // A server that answers only now and then shows no positions in between.
            mark.received = mark.received.max(before.received);
            mark.replayed = mark.replayed.max(before.replayed);
            mark.stage = mark.stage.max(before.stage);
            if mark == before {
                since = facts.worked_at.map_or(at, |worked| worked.max(at));
            }
        }
        self.0 = Some((mark, since));
        let cost_ms = if mark.stage == PromotionStage::InRecovery { 0 } else { facts.restart_ms };
        last.map(|_| now.since(since).saturating_sub(cost_ms))
    }
}

impl CandidateFacts<'_> {
    fn is_awaited(&self) -> bool {
        match self.persisted.assignment.goal {
            NodeGoal::FastForward { .. } => self.plan.next != NextAction::Reached,
            NodeGoal::Primary { timeline, .. } => {
                timeline.is_some() && (!self.persisted.is_promoted() || self.holds_up_commits())
            }
            NodeGoal::Wait
            | NodeGoal::Follow { .. }
            | NodeGoal::Seal { .. }
            | NodeGoal::FollowArchive { .. }
            | NodeGoal::Maintenance
            | NodeGoal::Dropped => false,
        }
    }

    /// The barrier waits for the standbys, not for this node.
    fn holds_up_commits(&self) -> bool {
        !self.view.settled
            && !matches!(self.plan.next, NextAction::Reached | NextAction::Do(PlanStep::Barrier(_)))
    }

    fn stage(&self) -> PromotionStage {
        if self.persisted.is_promoted() {
            match self.view.sync {
                SyncProgress::Unknown | SyncProgress::Overridden => PromotionStage::Confirmed,
                SyncProgress::Blocked => PromotionStage::CommitsBlocked,
                SyncProgress::Set(_) | SyncProgress::InForce(_) => PromotionStage::SpecSet,
            }
        } else if self.view.promoting || self.view.is_primary() {
            PromotionStage::Requested
        } else {
            PromotionStage::InRecovery
        }
    }

    /// A server that does not start counts as failed after `restart-budget`.
    fn is_excused(&self) -> bool {
        let view = self.view;
        let is_long_step = matches!(&self.plan.next, NextAction::Do(step) if matches!(step.kind(), StepKind::Stop | StepKind::Copy));
        is_long_step
            || view.process != PostmasterState::Running
            || view.hook != HookAnswer::Clear
            || view.is_bound_by_promise
            || !view.heard
            || self.persisted.assignment.versions.in_outage().is_some()
    }
}
