//! How much of the primary's working set a standby has in memory.

use serde::{Deserialize, Serialize};

/// Below this share, reads from the disk limit the throughput after a promotion.
const WARM_PERCENT: u8 = 90;
/// A slow disk reads this much in about a second.
const QUICKLY_READ: u64 = 32 << 20;

/// An estimate, from the blocks in the primary's shared buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CacheWarmth {
    /// The size of these blocks.
    pub bytes: u64,
    /// The share of them that the standby has in memory, from 0 to 100.
    pub percent: u8,
}

impl CacheWarmth {
    /// Whether applications would notice what is missing.
    pub fn is_cold(&self) -> bool {
        let missing = self.bytes / 100 * u64::from(100_u8.saturating_sub(self.percent));
        self.percent < WARM_PERCENT && missing >= QUICKLY_READ
    }
}
