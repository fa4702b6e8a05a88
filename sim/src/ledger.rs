//! Records the acknowledged commits and the logs with which epochs were promoted, and checks P1 and P2 of
//! `docs/internals/safety.md` at each event.

use crate::log::RecordId;
use shared::ids::{Epoch, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// A violation of a promise.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BrokenPromise {
    /// P1: an epoch was promoted with a log that lacks an acknowledged record.
    Lost {
        /// The record.
        record: RecordId,
        /// The epoch that acknowledged it.
        acknowledged: Epoch,
        /// The epoch that lacks it.
        promoted: Epoch,
    },
    /// P2: an older epoch acknowledged a record that a newer epoch's log lacks.
    TwoWriters {
        /// The record.
        record: RecordId,
        /// The older epoch.
        old: Epoch,
        /// The newer epoch, which was promoted before.
        new: Epoch,
    },
    /// A commit was acknowledged on a timeline of no epoch, or a node was promoted with such a timeline in its log.
    NoEpoch {
        /// The node.
        node: NodeId,
    },
    /// The record, or a decision about it, violates an invariant.
    Record(String),
    /// P3: the group does not converge after the faults.
    Stuck(String),
}

/// All acknowledgements and promotions so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CommitLedger {
    acknowledged: BTreeMap<RecordId, Epoch>,
    promotions: Vec<(Epoch, BTreeSet<RecordId>)>,
    /// Commits that an operator gave up.
    forgiven: BTreeSet<RecordId>,
    losses: usize,
    /// The first violation.
    pub violation: Option<BrokenPromise>,
}

impl CommitLedger {
    /// Records a violation; only the first one is kept.
    pub fn accuse(&mut self, violation: BrokenPromise) {
        self.violation.get_or_insert(violation);
    }

    /// A client received `COMMIT`.
    pub fn acknowledge(&mut self, record: RecordId, epoch: Epoch) {
        let lacking = self
            .promotions
            .iter()
            .find(|(promoted, log)| *promoted > epoch && !log.contains(&record))
            .map(|(promoted, _)| *promoted);
        if let Some(new) = lacking {
            self.accuse(BrokenPromise::TwoWriters { record, old: epoch, new });
        }
        self.acknowledged.insert(record, epoch);
    }

    /// A node was promoted to this epoch with this log. Commits of the same epoch count too: it may have been given twice.
    pub fn promote(&mut self, epoch: Epoch, log: &[RecordId]) {
        let log: BTreeSet<_> = log.iter().copied().filter(|record| record.is_commit()).collect();
        let lost = self
            .acknowledged
            .iter()
            .filter(|(record, _)| !self.forgiven.contains(record))
            .find(|(record, acknowledged)| **acknowledged <= epoch && !log.contains(record))
            .map(|(record, acknowledged)| (*record, *acknowledged));
        if let Some((record, acknowledged)) = lost {
            self.accuse(BrokenPromise::Lost { record, acknowledged, promoted: epoch });
        }
        self.promotions.push((epoch, log));
    }

    /// A node has switched to the data of a new version, whose first epoch is this one.
    pub fn convert(&mut self, epoch: Epoch, log: &[RecordId]) {
        let is_lost = |(record, at): &(&RecordId, &Epoch)| {
            **at < epoch && !self.forgiven.contains(record) && !log.contains(record)
        };
        if let Some((record, acknowledged)) = self.acknowledged.iter().find(is_lost) {
            self.accuse(BrokenPromise::Lost {
                record: *record,
                acknowledged: *acknowledged,
                promoted: epoch,
            });
        }
    }

    /// An election was decided with accepted data loss. Commits from the epoch `since` on that no witness has
    /// are given up, and no others.
    pub fn forgive(&mut self, kept: &BTreeSet<RecordId>, since: Epoch) {
        self.losses += 1;
        let lost =
            self.acknowledged.iter().filter(|(record, at)| **at >= since && !kept.contains(record));
        self.forgiven.extend(lost.map(|(record, _)| record));
    }

    /// These commits come after such an election, and belong to its loss.
    pub fn give_up(&mut self, records: &[RecordId]) {
        self.forgiven.extend(records);
    }

    /// Whether an operator has accepted data loss.
    pub fn has_losses(&self) -> bool {
        self.losses > 0
    }

    /// Whether an operator gave up this commit.
    pub fn is_forgiven(&self, record: RecordId) -> bool {
        self.forgiven.contains(&record)
    }

    /// Whether a client received `COMMIT` for it.
    pub fn is_acknowledged(&self, record: RecordId) -> bool {
        self.acknowledged.contains_key(&record)
    }

    /// The commits for which a client received `COMMIT`.
    pub fn acknowledged(&self) -> impl Iterator<Item = RecordId> {
        self.acknowledged.keys().copied()
    }

    /// The numbers of acknowledged commits and of promotions.
    pub fn counts(&self) -> (usize, usize) {
        (self.acknowledged.len(), self.promotions.len())
    }
}
