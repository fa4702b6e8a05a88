//! What a keeper does so that the next primary has the working set in memory. It is a hint: no other decision depends on it.
//!
//! The primary lists its shared buffers. If the working set is larger, each list is another sample of it, and the page
//! cache of a standby collects them.

use super::view::{LocalView, PersistedState};
use shared::goal::NodeGoal;
use shared::ids::NodeId;

/// The shortest time between two lists.
const MIN_PAUSE_MS: u64 = 10_000;
/// Each millisecond of the pause pays for so many buffers. A list then takes about 1% of a core.
const BUFFERS_PER_MS: u64 = 7;

/// The part of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CacheDuty {
    /// No standby needs a list, or the node has more urgent work.
    #[default]
    Nothing,
    /// It lists its shared buffers.
    List,
    /// It reads the blocks that this primary has listed.
    Warm(NodeId),
}

/// The duty of a node in this state.
pub fn duty(view: &LocalView, persisted: &PersistedState) -> CacheDuty {
    let assignment = &persisted.assignment;
    let (Some(backup), Some(server)) = (&assignment.backup, &view.server) else {
        return CacheDuty::Nothing;
    };
    let mut warm = backup.nodes.iter().filter(|(_, node)| node.preferences.warms_cache());
    if let NodeGoal::Follow { upstream } = &assignment.goal {
        if server.streaming && warm.any(|(id, _)| Some(*id) == persisted.own) {
            return CacheDuty::Warm(upstream.primary());
        }
    } else if persisted.is_primary()
        && view.is_writable()
        && warm.any(|(id, _)| Some(*id) != persisted.own)
    {
        return CacheDuty::List;
    }
    CacheDuty::Nothing
}

/// The time between two lists of a primary with so many shared buffers.
pub fn list_pause_ms(buffers: u64) -> u64 {
    (buffers / BUFFERS_PER_MS).max(MIN_PAUSE_MS)
}

/// How far a standby is with one list, in blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WarmingProgress {
    /// Those in the list.
    pub listed: u64,
    /// Those that the keeper has read.
    pub read: u64,
    /// Those of them that were in memory already.
    pub found: u64,
    /// Those for which the standby has no memory.
    pub skipped: u64,
}

impl WarmingProgress {
    /// The share of the working set that is in memory. If the list `is_whole` set, what was read counts. Otherwise it is a
    /// sample, and only what was found says something about the rest.
    pub fn percent(&self, is_whole: bool) -> Option<u8> {
        let held = if is_whole { self.read } else { self.found };
        let unread = self.listed.saturating_sub(self.read + self.skipped);
        let expected = unread.saturating_mul(self.found).checked_div(self.read)?;
        u8::try_from(((held + expected) * 100).checked_div(self.listed)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_as_warm_as_it_was_found() {
        let percent = |read, found, is_whole| {
            WarmingProgress { listed: 1000, read, found, skipped: 0 }.percent(is_whole)
        };
        assert_eq!(percent(0, 0, true), None);
        assert_eq!([percent(400, 0, true), percent(1000, 0, true)], [Some(40), Some(100)]);
        assert_eq!([percent(400, 200, true), percent(400, 200, false)], [Some(70), Some(50)]);
        assert_eq!(percent(1000, 100, false), Some(10));
        let small = WarmingProgress { listed: 1000, read: 300, found: 300, skipped: 700 };
        assert_eq!(small.percent(true), Some(30));
    }
}
