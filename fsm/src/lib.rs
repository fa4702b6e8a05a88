//! All decisions of pgtandem, as pure functions: the group's state machine and the failure detector (for the
//! monitor), the plan of a node and the lease of a primary (for the keepers).
//!
//! Time, random numbers and settings are arguments. This crate uses no clock, file, lock or unordered map, so the
//! simulator runs the same functions as the services. The rules are those of `docs/internals/safety.md`.
//!
//! The monitor's modules are in layers, and each uses only the earlier ones: [`group`] (the state of a group and what
//! follows from it), [`recovery`] (rebuilding a lost record), [`explain`] (explanations for operators), [`operations`]
//! (work that takes time), [`rules`] (the state machine), [`requests`] (operators' requests), [`advice`] (explanations
//! and refusals, as operators read them), [`whatif`] (predictions).

pub mod advice;
pub mod backups;
pub mod explain;
pub mod group;
pub mod node;
pub mod operations;
pub mod pgsettings;
pub mod recovery;
pub mod replaceable;
pub mod requests;
pub mod rules;
pub mod trace;
pub mod whatif;

use serde::{Deserialize, Serialize};
use shared::Timestamp;

/// A monotonic time in milliseconds. Times of different processes cannot be compared.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Millis(pub u64);

impl Millis {
    /// Later than any time.
    pub const NEVER: Self = Self(u64::MAX);

    /// The milliseconds from `earlier` to this time; 0 if `earlier` is later.
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// This many milliseconds earlier.
    #[must_use]
    pub fn minus(self, ms: u64) -> Self {
        Self(self.0.saturating_sub(ms))
    }

    /// This many milliseconds later.
    #[must_use]
    pub fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

/// The time of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Now {
    /// Used to measure durations.
    pub mono: Millis,
    /// Shown in events.
    pub wall: Timestamp,
}

/// How long another host may hold a lease of this duration: two clocks may drift apart by a tenth.
pub(crate) fn with_drift(ms: u64) -> u64 {
    ms.saturating_add(ms / 10)
}
