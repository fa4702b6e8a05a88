//! What a keeper does so that the next primary has the working set in memory. It is a hint: no other decision depends on it.
//!
//! The primary lists its shared buffers. If the working set is larger, each list is another sample of it, and the page
//! cache of a standby collects them.

use super::view::{LocalView, PersistedState, PostmasterState};
use shared::goal::NodeGoal;
use shared::ids::NodeId;

/// The shortest time between two lists.
const MIN_PAUSE_MS: u64 = 10_000;
/// While a standby is new, each millisecond of the pause pays for so many buffers. Lists then take about 3% of a core.
const BUFFERS_PER_MS: u64 = 7;
/// Later, each buffer costs a pause of so many milliseconds. Lists then take about 0.2% of a core.
const LATER_MS_PER_BUFFER: u64 = 2;
/// The pause grows no further, so that a standby follows a working set that changes during the day.
const LATER_MAX_MS: u64 = 30 * 60_000;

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

/// The duty of a node in this state. Each change of it begins the work again, so a late answer of PostgreSQL or a break
/// of the stream causes none.
pub fn duty(view: &LocalView, persisted: &PersistedState, former: CacheDuty) -> CacheDuty {
    if view.server.is_none() && view.process == PostmasterState::Running {
        return former;
    }
    let assignment = &persisted.assignment;
    let (Some(backup), Some(server)) = (&assignment.backup, &view.server) else {
        return CacheDuty::Nothing;
    };
    let mut warm = backup.nodes.iter().filter(|(_, node)| node.preferences.warms_cache());
    if let NodeGoal::Follow { upstream } = &assignment.goal {
        let warming = CacheDuty::Warm(upstream.primary());
        if (server.streaming || former == warming) && warm.any(|(id, _)| Some(*id) == persisted.own)
        {
            return warming;
        }
    } else if persisted.is_primary()
        && view.is_writable()
        && warm.any(|(id, _)| Some(*id) != persisted.own)
    {
        return CacheDuty::List;
    }
    CacheDuty::Nothing
}

/// The newest list of a primary.
#[derive(Clone, Copy, Debug)]
pub struct ListAge {
    /// The number of the primary's shared buffers.
    pub buffers: u64,
    /// The time since the list.
    pub age_ms: u64,
    /// The time since the newest standby has connected.
    pub streamed_ms: u64,
}

impl ListAge {
    /// For how long another list has been due, if the buffers have changed. A standby that has just connected may be cold
    /// and needs many lists. From then on, the pauses double.
    pub fn overdue_ms(&self) -> Option<u64> {
        let least = (self.buffers / BUFFERS_PER_MS).max(MIN_PAUSE_MS);
        let most = (self.buffers * LATER_MS_PER_BUFFER).min(LATER_MAX_MS).max(least);
        self.age_ms.checked_sub(self.streamed_ms.saturating_sub(self.age_ms).clamp(least, most))
    }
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
    fn lists_become_rare_while_no_standby_connects() {
        let seconds_of_lists = |buffers| {
            let mut lists = vec![0];
            for now in 1..1000 {
                let age_ms = (now - lists.last().unwrap()) * 1000;
                if (ListAge { buffers, age_ms, streamed_ms: now * 1000 }).overdue_ms().is_some() {
                    lists.push(now);
                }
            }
            lists
        };
        assert_eq!(seconds_of_lists(140_000), [0, 20, 40, 80, 160, 320, 600, 880]);
        assert_eq!(seconds_of_lists(1000)[..3], [0, 10, 20]);
        let after_a_connection = ListAge { buffers: 140_000, age_ms: 25_000, streamed_ms: 0 };
        assert_eq!(after_a_connection.overdue_ms(), Some(5000));
    }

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
