//! The WAL that a node has on disk and has not replayed yet. It has to replay all of it before it can take writes, or
//! stream from another node.

use serde::{Deserialize, Serialize};

/// A shorter replay is the usual lag of a busy standby.
const NOTABLE_MS: u64 = 1000;

/// What a node still has to replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReplayBacklog {
    /// From the replayed position to the end of the local WAL.
    pub bytes: u64,
    /// How long that takes if nothing holds it up, at the speed that the keeper has measured on this node.
    pub ms: u64,
}

impl ReplayBacklog {
    /// Whether the replay takes long enough to matter to an election, and to an operator.
    pub fn is_notable(&self) -> bool {
        self.ms >= NOTABLE_MS
    }
}
