//! Decisions whose outcome is open: the store is slow, and reports are answered meanwhile (docs/internals/safety.md,
//! rule 16). A proposal may outlive the process that made it.

use super::SimMonitor;
use crate::world::{Mutation, SimWorld};
use fsm::group::{GroupDecision, GroupRecord};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// The decisions that were sent to the store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OpenProposals {
    /// A decision is not stored in the step that makes it.
    pub is_slow: bool,
    /// The leader waits for the outcome of the newest one, and decides nothing.
    pub is_awaited: bool,
    /// The oldest first.
    pub open: VecDeque<GroupDecision>,
}

impl Hash for OpenProposals {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.is_slow, self.is_awaited).hash(hasher);
        self.open.iter().for_each(|decision| decision.record.hash(hasher));
    }
}

impl SimMonitor {
    /// Sends a decision to the store.
    pub fn propose(&mut self, decision: GroupDecision, now: u64) {
        if self.proposals.is_slow {
            self.proposals.open.push_back(decision);
            self.proposals.is_awaited = true;
        } else {
            self.commit(decision, now);
        }
    }

    /// The record from which keepers get their assignments.
    pub(super) fn told_record(&self) -> &GroupRecord {
        let is_early = self.blind.mutation == Mutation::TellsBeforeCommit;
        match self.proposals.open.back() {
            Some(open) if is_early && self.proposals.is_awaited => &open.record,
            Some(_) | None => &self.record,
        }
    }
}

impl SimWorld {
    /// The oldest open proposal reaches the store, or is lost. It has an effect only on the record that it was made for.
    pub fn settle_proposal(&mut self, arrives: bool) {
        let now = self.monitor_now();
        let Some(decision) = self.monitor.proposals.open.pop_front() else { return };
        self.monitor.proposals.is_awaited &= !self.monitor.proposals.open.is_empty();
        let revision = decision.record.revision;
        let fits = revision == self.monitor.record.revision.next()
            || self.mutation == Mutation::AppliesAnyRevision;
        if arrives && fits {
            self.monitor.commit(decision, now);
            self.forgive();
            self.say_record();
        } else {
            self.say(|| format!("the proposal of revision {revision} has no effect"));
        }
    }

    /// The leader's time limit ends. It finds its record unchanged and decides again, although the proposal may still
    /// arrive.
    pub fn give_up_proposal(&mut self) {
        self.monitor.proposals.is_awaited = false;
    }

    /// Now and then an open proposal ends.
    pub(crate) fn store_turn(&mut self) {
        if self.monitor.proposals.open.is_empty() {
            return;
        }
        match self.random.below(80) {
            0..=3 => self.settle_proposal(true),
            4 => self.settle_proposal(false),
            5 => self.give_up_proposal(),
            _ => {}
        }
    }

    /// The store catches up, and is fast again.
    pub(crate) fn mend_store(&mut self) {
        self.monitor.proposals.is_slow = false;
        while !self.monitor.proposals.open.is_empty() {
            self.settle_proposal(true);
        }
    }
}
