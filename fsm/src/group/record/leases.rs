//! Which leases a primary may hold, according to the record. A monitor that has just started has no other information
//! about the leases that the previous process granted (docs/internals/safety.md, rule 17).
//!
//! It assumes the longest lease that was in use before the last change of that setting, plus a tenth, from its
//! take-over. It also assumes a lease without end, unless another node has joined and the primary has reported since.

use super::GroupRecord;
use shared::ids::Epoch;

impl GroupRecord {
    /// The longest limited lease that a primary may hold, in milliseconds.
    pub fn longest_lease_ms(&self) -> u64 {
        self.settings.timers().lease_ms.max(self.earlier_lease_ms)
    }

    /// Whether the primary may hold an unlimited lease: it was the only node, and has not yet reported that it
    /// received an assignment with another node.
    pub fn may_hold_endless_lease(&self) -> bool {
        let heard_of = |id, joined: bool| Some(id) != self.primary && !joined;
        self.primary.is_some()
            && !self.nodes.iter().any(|(id, node)| heard_of(*id, node.joined.is_some()))
    }

    /// Keeps the longest lease in use before the setting changed. A group without an epoch has granted none.
    pub(super) fn keep_lease_of(&mut self, before: &Self) {
        let lease_ms = self.settings.timers().lease_ms;
        if before.epoch > Epoch(0) && before.settings.timers().lease_ms != lease_ms {
            self.earlier_lease_ms = self.earlier_lease_ms.max(before.longest_lease_ms());
        }
        if self.earlier_lease_ms <= lease_ms {
            self.earlier_lease_ms = 0;
        }
    }
}
