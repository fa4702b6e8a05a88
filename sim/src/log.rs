//! An abstract write-ahead log: numbered records on timelines, with the history that PostgreSQL's `.history` files
//! contain. Each record is 100 bytes long.

use shared::history::{HistorySegment, ServerHistory};
use shared::ids::{NodeId, TimelineId};
use shared::lsn::Lsn;

const RECORD_BYTES: u64 = 100;

/// A record, unique in its simulation: equal values mean equal contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordId {
    /// A client's commit.
    Commit(u64),
    /// A record that a server writes without a client: at a start, a promotion, a shutdown, or for a barrier. It is
    /// identified by writer and place, since no node writes twice at one place of a timeline.
    Own {
        /// The writer.
        node: NodeId,
        /// The timeline.
        timeline: TimelineId,
        /// How many records are before it.
        index: usize,
        /// How often the writer's disk was set back before. Only then does a node write twice at one place.
        life: u8,
    },
}

impl RecordId {
    /// Whether it is a client's commit.
    pub fn is_commit(self) -> bool {
        matches!(self, Self::Commit(_))
    }
}

/// The log on a disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DiskLog {
    /// The timelines of the log, with the number of records before each.
    forks: Vec<(TimelineId, usize)>,
    records: Vec<RecordId>,
    life: u8,
}

/// The location after this many records.
pub fn location(records: usize) -> Lsn {
    Lsn(u64::try_from(records).unwrap_or(u64::MAX).saturating_mul(RECORD_BYTES))
}

impl DiskLog {
    /// The log of a cluster that this node creates.
    pub fn new(node: NodeId) -> Self {
        let mut log = Self { forks: vec![(TimelineId(1), 0)], records: Vec::new(), life: 0 };
        log.push_own(node);
        log
    }

    /// Its records, oldest first.
    pub fn records(&self) -> &[RecordId] {
        &self.records
    }

    /// Its records up to a location.
    pub fn records_to(&self, end: Lsn) -> impl Iterator<Item = RecordId> {
        let upto = move |(index, _): &(usize, &RecordId)| location(index + 1) <= end;
        self.records.iter().enumerate().take_while(upto).map(|(_, record)| *record)
    }

    /// Its end.
    pub fn end(&self) -> Lsn {
        location(self.records.len())
    }

    /// The current timeline.
    pub fn timeline(&self) -> TimelineId {
        self.forks.last().map_or(TimelineId(1), |fork| fork.0)
    }

    /// The contents of its history file.
    pub fn history(&self) -> ServerHistory {
        let ancestors = self
            .forks
            .windows(2)
            .filter_map(|pair| {
                let [before, after] = pair else { return None };
                Some(HistorySegment { timeline: before.0, end: location(after.1) })
            })
            .collect();
        ServerHistory { ancestors, timeline: self.timeline() }
    }

    /// Appends a record.
    pub fn push(&mut self, record: RecordId) {
        self.records.push(record);
    }

    /// Appends a record without a client.
    pub fn push_own(&mut self, node: NodeId) {
        let (timeline, index) = (self.timeline(), self.records.len());
        let life = self.life;
        self.push(RecordId::Own { node, timeline, index, life });
    }

    /// Continues on a new timeline.
    pub fn fork(&mut self, timeline: TimelineId) {
        self.forks.push((timeline, self.records.len()));
    }

    /// Whether PostgreSQL would stream from `upstream` to this log: the upstream's history includes this log's
    /// timeline, and does not leave it earlier. The contents are not compared.
    pub fn can_follow(&self, upstream: &Self) -> bool {
        let left = upstream.forks.get(self.forks.len());
        upstream.forks.starts_with(&self.forks)
            && left.is_none_or(|fork| fork.1 >= self.records.len())
    }

    /// The disk was set back, so records written at the same places from here on are different ones.
    pub fn live_again(&mut self) {
        self.life = self.life.saturating_add(1);
    }

    /// Whether its disk was ever set back.
    pub fn was_set_back(&self) -> bool {
        self.life > 0
    }

    /// The number of records on timelines that both logs share; `None` if the other log has fewer.
    pub fn shared_records(&self, other: &Self) -> Option<usize> {
        let common = self.forks.iter().zip(&other.forks).take_while(|(a, b)| a == b).count();
        let left = |log: &Self| log.forks.get(common).map(|fork| fork.1);
        let own = left(self).unwrap_or(self.records.len());
        let shared = left(other).map_or(own, |fork| fork.min(own));
        (shared <= other.records.len()).then_some(shared)
    }

    /// Whether this many first records are the same in both logs.
    pub fn agrees(&self, other: &Self, records: usize) -> bool {
        self.records.iter().zip(&other.records).take(records).all(|(a, b)| a == b)
    }

    /// Copies the next record from `upstream`; `false` if there is none.
    pub fn take_from(&mut self, upstream: &Self) -> bool {
        let have = self.records.len();
        let Some(record) = upstream.records.get(have) else { return false };
        self.records.push(*record);
        self.forks = upstream.forks.iter().filter(|fork| fork.1 <= have).copied().collect();
        true
    }

    /// Its first records, as in an earlier backup.
    #[must_use]
    pub fn up_to(&self, records: usize) -> Self {
        let forks = self.forks.iter().filter(|fork| fork.1 < records || fork.1 == 0).copied();
        let records = self.records.iter().take(records).copied();
        Self { forks: forks.collect(), records: records.collect(), life: self.life }
    }

    /// The data of a new version, from relation files with so many of its records. Catalogs with so many records refer
    /// to them, and nothing shows that some are missing.
    #[must_use]
    pub fn converted(
        &self,
        written: usize,
        records: usize,
        upgrade: &shared::upgrade::MajorUpgrade,
    ) -> Self {
        let kept = self.records.iter().take(written.min(records)).copied();
        let mut log = Self { forks: vec![(upgrade.timeline, 0)], records: kept.collect(), life: 0 };
        while log.records.len() <= records {
            log.push_own(upgrade.source);
        }
        log
    }

    /// Whether its last record is a client's commit.
    pub fn ends_with_commit(&self) -> bool {
        self.records.last().is_some_and(|record| record.is_commit())
    }

    /// Whether it contains a record.
    pub fn holds(&self, record: RecordId) -> bool {
        self.records.contains(&record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_continues_past_the_fork_cannot_follow() {
        let mut standby = DiskLog::new(NodeId(1));
        let mut upstream = standby.clone();
        upstream.fork(TimelineId(2));
        assert!(standby.can_follow(&upstream));
        standby.push_own(NodeId(1));
        assert!(!standby.can_follow(&upstream));
    }
}
