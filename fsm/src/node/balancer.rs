//! Whether a load balancer depends on this keeper.

use crate::Millis;
use shared::report::BalancerKind;

/// A load balancer without an agent check for this long is gone.
const HAPROXY_SILENCE_MS: u64 = 2000;
/// The same for other load balancers, which usually ask at least every 30 s.
const OTHER_SILENCE_MS: u64 = 65_000;

/// When the keeper was last asked.
#[derive(Clone, Copy, Debug, Default)]
pub struct BalancerChecks {
    /// Whether the node takes new connections, by the agent check of `pgtandem haproxy`.
    pub agent_at: Option<Millis>,
    /// Whether it is the primary.
    pub primary_at: Option<Millis>,
}

impl BalancerChecks {
    /// What is asking at present.
    pub fn kind(&self, now: Millis) -> Option<BalancerKind> {
        let is_within = |at: Option<Millis>, ms| at.is_some_and(|at| now.since(at) < ms);
        if is_within(self.agent_at, HAPROXY_SILENCE_MS) {
            return Some(BalancerKind::Haproxy);
        }
        is_within(self.primary_at, OTHER_SILENCE_MS).then_some(BalancerKind::Other)
    }
}
