//! Which of two sets of monitors is the later one (docs/internals/safety.md, rule 20).

use serde::{Deserialize, Serialize};

/// Rises with each rescue of the monitors, and with each change of their members. A keeper takes no answer of a lower
/// rank than it has heard before.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MonitorRank {
    /// When the record was last rescued or adopted, in milliseconds since 1970; 0: never.
    pub founded: u64,
    /// The index of the newest change of the members in the monitors' log; 0 without a log.
    pub members: u64,
}
