//! Compares the result of a promotion with its election (docs/internals/safety.md, rule 7).
//!
//! What must hold: the comparison uses only history files and the lineage. It relies on nothing that led to the promotion.

use super::{Lineage, LineageEntry, ServerHistory};
use crate::ids::Epoch;
use crate::lsn::LogPosition;
use serde::{Deserialize, Serialize};

/// A promotion that has left out WAL which its election had counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EarlyFork {
    /// The epoch of the promotion.
    pub epoch: Epoch,
    /// Where its timeline begins.
    pub fork: LogPosition,
    /// The position that won the election.
    pub elected_at: LogPosition,
}

impl Lineage {
    /// The newest such promotion in a history, unless the group continues it after an accepted loss.
    pub fn early_fork(&self, history: &ServerHistory) -> Option<EarlyFork> {
        self.0.iter().rev().filter(|entry| entry.start.is_none()).find_map(|entry| {
            let elected_at = entry.elected_at?;
            let later = history.ancestors.iter().skip(1).map(|segment| segment.timeline);
            let mut forks = history.ancestors.iter().zip(later.chain([history.timeline]));
            let (parent, _) = forks.find(|(_, timeline)| *timeline == entry.timeline)?;
            let fork = self.position(history, parent.end)?;
            (fork < elected_at).then_some(EarlyFork { epoch: entry.epoch, fork, elected_at })
        })
    }

    /// Whether a log that ends in this epoch lacks WAL, whatever its position says.
    pub fn is_rejected(&self, epoch: Epoch) -> bool {
        self.entry(epoch).is_some_and(|entry| entry.is_rejected && entry.start.is_none())
    }

    /// Whether a log that ends at `position` may have WAL which an election counted, and which the history of `primary`
    /// lacks although it continues the promotion of that election.
    pub fn has_counted_wal(&self, position: LogPosition, primary: Epoch) -> bool {
        let is_left_out = |entry: &LineageEntry| {
            let Some((counted, start)) = entry.elected_at.zip(entry.start) else { return false };
            let first = LogPosition { epoch: entry.epoch, lsn: start.lsn };
            !self.is_prefix(counted, entry.epoch)
                && !self.is_prefix(position, entry.epoch)
                && self.is_prefix(first, primary)
                && !self.0.iter().any(|later| later.epoch > entry.epoch && later.accepts_loss)
        };
        self.0.iter().filter(|entry| entry.epoch > position.epoch).any(is_left_out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::EpochStart;
    use crate::ids::TimelineId;
    use crate::lsn::Lsn;

    fn at(epoch: u64, lsn: u64) -> LogPosition {
        LogPosition { epoch: Epoch(epoch), lsn: Lsn(lsn) }
    }

    /// Epoch 2 begins at 0/10 on timeline 3. Epoch 3 was won with 0/20 of it, and has timeline 5.
    fn lineage() -> Lineage {
        let reserved = |epoch, timeline| LineageEntry::reserved(Epoch(epoch), TimelineId(timeline));
        let start = |parent, lsn| Some(EpochStart { parent, lsn: Lsn(lsn) });
        Lineage(vec![
            LineageEntry { start: start(None, 0), ..reserved(1, 1) },
            LineageEntry { start: start(Some(Epoch(1)), 0x10), ..reserved(2, 3) },
            LineageEntry { elected_at: Some(at(2, 0x20)), ..reserved(3, 5) },
        ])
    }

    #[test]
    fn a_fork_is_compared_by_epoch_and_location() {
        let fork = |timeline, text| {
            let history = ServerHistory::parse(TimelineId(timeline), text).unwrap();
            lineage().early_fork(&history).map(|early| early.fork)
        };
        assert_eq!(fork(3, "1 0/10"), None);
        assert_eq!(fork(5, "1 0/10\n3 0/20"), None);
        assert_eq!(fork(5, "1 0/10\n3 0/18"), Some(at(2, 0x18)));
        assert_eq!(fork(5, "1 0/30"), Some(at(1, 0x30)));
        assert_eq!(fork(7, "1 0/10\n5 0/40"), Some(at(1, 0x10)));
    }

    #[test]
    fn counted_wal_is_recognised_after_an_early_fork_was_recorded() {
        let mut lineage = lineage();
        lineage.0[2].start = Some(EpochStart { parent: Some(Epoch(2)), lsn: Lsn(0x20) });
        assert!(!lineage.has_counted_wal(at(2, 0x28), Epoch(3)), "no election has counted it");
        lineage.0[2].start = Some(EpochStart { parent: Some(Epoch(1)), lsn: Lsn(0x10) });
        assert!(lineage.has_counted_wal(at(2, 0x28), Epoch(3)));
        assert!(!lineage.has_counted_wal(at(1, 0x10), Epoch(3)));
    }
}
