//! When a host has the virtual IP. No safety depends on it: the lease fences a former primary.
//!
//! A host that has lost the role keeps the address for a while. So sessions outlast a restart of the keeper, the clients of
//! a server that stops receive the end of their sessions, and new ones are refused at once in place of timing out.

use crate::Millis;
use shared::settings::GroupTimers;

/// For the successor's promotion. A client whose packet finds no host sends it again only after a second.
const HANDOVER_MS: u64 = 2000;

/// A suspended primary is stopped after this time, so that its clients get the end of their sessions from the address
/// before a successor takes it. The successor of an overloaded one usually comes later.
pub fn longest_suspension_ms(lease_ms: u64) -> u64 {
    lease_ms * 3 / 4
}

/// What the keeper observes of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressRole {
    /// It takes writes.
    Primary,
    /// It is the primary and has a lease, but its keeper's observations are late.
    LatePrimary,
    /// It is overloaded or suspended, and its sessions continue if it gets a lease in time.
    StalledPrimary,
    /// It is a standby, or another node is the primary.
    Other,
    /// Its server is down, or its lease has ended or not begun.
    Unknown,
}

/// The decision of one keeper process.
#[derive(Clone, Copy, Debug)]
pub struct AddressClaim {
    /// Or the start of the keeper.
    served_at: Millis,
}

impl AddressClaim {
    /// At the start of the keeper.
    pub fn new(now: Millis) -> Self {
        Self { served_at: now }
    }

    /// Whether this host should have the address; `None`: it stays as it is.
    pub fn wants(&mut self, role: AddressRole, timers: &GroupTimers, now: Millis) -> Option<bool> {
        match role {
            AddressRole::Primary | AddressRole::LatePrimary => {
                self.served_at = now;
                (role == AddressRole::Primary).then_some(true)
            }
            AddressRole::StalledPrimary => {
                // The address stays for the rest of a lease after the stop.
                let suspended_at = now.minus(longest_suspension_ms(timers.lease_ms));
                self.served_at = self.served_at.max(suspended_at);
                None
            }
            AddressRole::Other => (now.since(self.served_at) >= HANDOVER_MS).then_some(false),
            AddressRole::Unknown => (now.since(self.served_at) >= timers.lease_ms).then_some(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::settings::GroupSettings;

    #[test]
    fn only_a_primary_takes_the_address_and_a_short_doubt_keeps_it() {
        let (timers, mut claim) = (GroupSettings::default().timers(), AddressClaim::new(Millis(0)));
        for (at, role, wanted) in [
            (100, AddressRole::Unknown, None),
            (200, AddressRole::Primary, Some(true)),
            (9000, AddressRole::LatePrimary, None),
            (9100, AddressRole::Unknown, None),
            (9000 + timers.lease_ms, AddressRole::Unknown, Some(false)),
            (20_000, AddressRole::Primary, Some(true)),
            (20_001, AddressRole::Other, None),
            (20_000 + HANDOVER_MS, AddressRole::Other, Some(false)),
            (30_000, AddressRole::Primary, Some(true)),
            (40_000, AddressRole::StalledPrimary, None),
            (40_001, AddressRole::Unknown, None),
            (40_000 + timers.lease_ms / 4, AddressRole::Unknown, Some(false)),
        ] {
            assert_eq!(claim.wants(role, &timers, Millis(at)), wanted, "{at}");
        }
    }
}
