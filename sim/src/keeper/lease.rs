//! The lease of a primary (rules 12 and 13): when a keeper claims one, what confirms it, and when the guard stops the
//! primary.

use crate::machine::{SimKeeper, SimMachine};
use crate::world::SimWorld;
use fsm::Millis;
use fsm::node::PostmasterState;
use fsm::node::lease::{RecoveryClaim, RecoveryConditions, is_refused};
use fsm::node::right::{GuardFacts, RightFacts, ServingRight, right};
use fsm::node::view::PersistedState;
use shared::ids::NodeId;
use shared::report::ReportAnswer;
use shared::spec::SyncSpec;

impl SimWorld {
    /// `pgtandem-keeper detach` on a node that reaches no monitor; returns whether it is accepted.
    pub fn detach(&mut self, id: NodeId, force: bool) -> bool {
        let Some(machine) = self.machines.get_mut(id) else { return false };
        let (Some(persisted), Some(keeper)) = (&machine.persisted, &mut machine.keeper) else {
            return false;
        };
        if persisted.is_replaced_after_lease() && !force {
            return false;
        }
        keeper.lease.waive(persisted.may_waive_lease(machine.view.file.spec.as_ref()));
        true
    }

    /// Rule 32. Only a detached primary asks here, so that the checks of P1 and P2 do not depend on the answers.
    pub(super) fn ask_for_epochs(&mut self, id: NodeId) {
        let is_detached =
            |own: &&SimMachine| own.keeper.as_ref().is_some_and(|keeper| keeper.lease.is_waived());
        let Some(own) = self.machines.get(id).filter(is_detached) else { return };
        let now = Millis(own.time(self.now));
        let epoch =
            |machine: &SimMachine| machine.persisted.as_ref().map(|known| known.assignment.epoch);
        let is_later = |other: &SimMachine| {
            other.is_guarded() && self.reaches(id, other.id) && epoch(other) > epoch(own)
        };
        if self.machines.values().any(is_later)
            && let Some(keeper) = self.machines.get_mut(id).and_then(|own| own.keeper.as_mut())
        {
            keeper.lease.saw_later_epoch(now);
        }
    }
}

impl SimMachine {
    /// Whether the node would reject the assignment in this answer. Such an answer grants no lease, and does not
    /// count as contact with the monitor.
    pub fn refuses(&self, answer: &ReportAnswer) -> bool {
        is_refused(self.persisted.as_ref().map(|p| p.assignment.order), answer)
    }

    /// See [`fsm::node::view::PersistedState::may_claim_lease`].
    pub fn claim_lease(&mut self, now: u64) {
        if let (Some(persisted), Some(keeper)) = (&self.persisted, &mut self.keeper)
            && persisted.may_claim_lease(self.stored_right.has_claimed())
        {
            keeper.lease.claim(persisted, Millis(now));
            keeper.claimed_at = Some(now);
            self.stored_right.claim();
        }
    }

    pub(crate) fn claim_for_recovery(&mut self, has_crashed: bool, now: u64) {
        let Some(right) = self.right(now) else { return };
        let needs_proof = right.until.is_some_and(|until| until.0 <= now + self.lease_ms() / 2);
        let (Some(persisted), Some(keeper)) = (&self.persisted, &mut self.keeper) else { return };
        let conditions = RecoveryConditions {
            written_spec: self.view.file.spec.as_ref(),
            has_claimed: self.stored_right.has_claimed(),
            has_crashed,
            // A start without a replay takes no time here.
            is_starting: self.view.process == PostmasterState::Starting && self.replay.left > 0,
            holds_lease: right.lasts(),
            needs_proof,
        };
        match conditions.claim(persisted) {
            Some(RecoveryClaim::First) => self.claim_lease(now),
            Some(RecoveryClaim::Prolonged) => keeper.lease.claim(persisted, Millis(now)),
            None => {}
        }
    }

    /// A claimed lease is confirmed by the answer to a report that was sent after the claim. An answer to an older
    /// report says nothing about later changes in the group.
    pub(super) fn make_good(&mut self) {
        let granted = |keeper: &SimKeeper| keeper.granted_at > keeper.claimed_at;
        if self.keeper.as_ref().is_some_and(granted) {
            self.end_claim();
        }
    }

    /// The standbys prove that the node is still the primary, so the claim is confirmed.
    pub(super) fn unclaim(&mut self, now: u64) {
        if self.right(now).is_some_and(|right| right.is_proven()) {
            self.end_claim();
        }
    }

    fn end_claim(&mut self) {
        self.stored_right.confirm();
        if let Some(keeper) = &mut self.keeper {
            keeper.claimed_at = None;
        }
    }

    /// The right of its primary at this time of its own clock; `None` without a keeper.
    pub fn right(&self, now: u64) -> Option<ServingRight> {
        let keeper = self.keeper.as_ref()?;
        let (persisted, in_force) = (self.persisted.as_ref(), self.spec_in_force());
        let facts = RightFacts {
            in_force: in_force.as_ref(),
            timers: persisted.map(|known| &known.assignment.timers),
            is_replaced_after_lease: persisted.is_some_and(PersistedState::is_replaced_after_lease),
            is_only_node: persisted.is_some_and(PersistedState::is_only_node),
            is_overridden: false,
            guard: GuardFacts { woke: keeper.woke.map(Millis), ..GuardFacts::default() },
        };
        Some(right(&keeper.lease, &facts, Millis(now)))
    }

    /// Until when the primary can serve, on its own clock; `None` without a limit.
    pub fn right_until(&self) -> Option<u64> {
        Some(self.right(0)?.until?.0)
    }

    /// Whether the guard has to stop this primary now.
    pub fn is_fenced(&self, now: u64) -> bool {
        let ours = self.persisted.as_ref().is_some_and(|p| p.promoted.is_some());
        self.is_writable() && ours && self.right(now).is_some_and(|right| right.is_to_fence())
    }

    /// Whether the guard may still wait for a new lease.
    pub(crate) fn may_be_suspended(&self, now: u64) -> bool {
        self.right(now).is_some_and(|right| right.may_stay_suspended())
    }

    /// Notes a keeper that was paused when its lease ended (`slept`: until now), as long as it has no new lease.
    pub fn note_wake(&mut self, slept: bool, now: u64) {
        let over = self.right_until().is_some_and(|until| until <= now);
        let writable = self.is_writable();
        if let Some(keeper) = &mut self.keeper {
            let woke = keeper.woke.or(slept.then_some(now));
            keeper.woke = if over && writable { woke } else { None };
        }
    }

    pub(crate) fn lease_ms(&self) -> u64 {
        self.persisted.as_ref().map_or(0, |persisted| persisted.assignment.timers.lease_ms)
    }

    pub(super) fn spec_in_force(&self) -> Option<SyncSpec> {
        self.persisted.as_ref()?.in_force(&self.view.file, self.view.sync)
    }
}
