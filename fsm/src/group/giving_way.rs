//! A candidate that stands still or has failed gives way to the next one (rule 7).
//!
//! What must hold: the patience doubles with each attempt, so that a promotion which is only slow on every node ends.

use super::snapshot::GroupSnapshot;
use shared::ids::{Epoch, NodeId};
use shared::span::format_ms;
use shared::spec::SyncSpec;
use std::collections::BTreeSet;

/// Without a better candidate, a new attempt only restarts PostgreSQL, and is made so many times later.
const PATIENCE_ALONE: u64 = 10;
/// So many failed attempts are followed by the next one at once.
const PROMPT_ATTEMPTS: usize = 3;

impl GroupSnapshot<'_> {
    /// The epochs for which the node was elected in vain since a primary last took writes, oldest first.
    pub(crate) fn attempts_of(&self, id: NodeId) -> impl Iterator<Item = Epoch> {
        let epochs: BTreeSet<_> =
            self.attempts().filter(|spec| spec.primary == id).map(|spec| spec.epoch).collect();
        epochs.into_iter()
    }

    pub(crate) fn has_given_way(&self, id: NodeId) -> bool {
        self.attempts_of(id).next().is_some()
    }

    /// How many elections before the present one have led to no writes.
    pub(crate) fn earlier_attempts(&self) -> usize {
        let earlier = self.attempts().map(|spec| spec.epoch).filter(|it| *it < self.record.epoch);
        earlier.collect::<BTreeSet<_>>().len()
    }

    /// Whether it is too early to replace a candidate that has failed. If each one fails, each election would add a spec
    /// and a timeline to the record within a second or two.
    pub(crate) fn rests_between_attempts(&self) -> bool {
        let rests = self.earlier_attempts().saturating_sub(PROMPT_ATTEMPTS);
        let timeouts = u64::try_from(rests).unwrap_or(u64::MAX).min(PATIENCE_ALONE);
        self.phase_ms() < self.timers.node_timeout_ms.saturating_mul(timeouts)
    }

    /// What a candidate has waited for, if that was too long.
    pub(crate) fn standstill(&self, id: NodeId, has_rival: bool) -> Option<String> {
        let report = self.report(id)?;
        report.accepted.filter(|accepted| accepted.order.ticket == self.record.ticket)?;
        let ms = report.standstill_ms?.min(self.phase_ms());
        let factor =
            2_u64.saturating_pow(u32::try_from(self.earlier_attempts()).unwrap_or(u32::MAX));
        let factor = factor.saturating_mul(if has_rival { 1 } else { PATIENCE_ALONE });
        // The next node would get the same load, and storage that hangs is a failure of its own.
        let is_slow = self.is_overloaded(id) || !self.flushes_promptly(id);
        let step = report.step.as_ref().map_or("its keeper", |step| &step.name);
        (!is_slow && ms >= self.timers.node_timeout_ms.saturating_mul(factor))
            .then(|| format!("it has made no progress for {} at: {step}", format_ms(ms)))
    }

    /// The specs of the epochs that have taken no writes. A confirmed spec replaces all earlier ones.
    fn attempts(&self) -> impl Iterator<Item = &SyncSpec> {
        let confirmed = self.record.specs.first().map(|spec| spec.epoch);
        self.record.specs.iter().filter(move |spec| Some(spec.epoch) > confirmed)
    }
}
