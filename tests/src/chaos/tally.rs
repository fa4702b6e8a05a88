//! The results of a run: the number of faults, and the interruptions of writes.

use crate::harness::WorkloadHistory;
use crate::harness::distribution::TimeDistribution;
use crate::harness::history::InsertOutcome;
use crate::harness::history::orders::{
    OrderAttempt, OrderEvidence, OrderHistory, StatementInterrupt,
};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct ChaosTally {
    /// The number of each fault, and the outages of those that came alone.
    faults: BTreeMap<String, (usize, TimeDistribution)>,
    several: TimeDistribution,
    episodes: usize,
    acknowledged: usize,
    refused: usize,
    unknown: usize,
    lost: usize,
    /// Changes of the primary.
    changes: u64,
    orders: OrderTally,
}

#[derive(Clone, Debug, Default)]
struct OrderTally {
    stored: usize,
    retried: usize,
    read: usize,
    cancelled: usize,
    terminated: usize,
}

impl OrderTally {
    fn add(&mut self, history: &OrderHistory) {
        for answer in history.answers.keys() {
            match answer.evidence {
                OrderEvidence::Success(OrderAttempt(1)) => self.stored += 1,
                OrderEvidence::Success(_) => self.retried += 1,
                OrderEvidence::Read(_) => self.read += 1,
            }
        }
        for (how, count) in &history.interrupts {
            match how {
                StatementInterrupt::Cancel => self.cancelled += count,
                StatementInterrupt::Terminate => self.terminated += count,
            }
        }
    }
}

impl ChaosTally {
    /// Adds one fault or several, with the longest time without an acknowledgement.
    pub fn disturbed(&mut self, kinds: &[impl fmt::Debug], outage: Duration) {
        let alone = kinds.len() == 1;
        for kind in kinds {
            let (count, outages) = self.faults.entry(format!("{kind:?}")).or_default();
            *count += 1;
            outages.0.extend(alone.then_some(outage));
        }
        self.several.0.extend((!alone).then_some(outage));
    }

    /// Adds an episode that has passed its verdict.
    pub fn passed(&mut self, history: &WorkloadHistory, changes: u64) {
        self.episodes += 1;
        self.changes += changes;
        self.orders.add(history.orders());
        for attempt in history.attempts() {
            match attempt.outcome {
                InsertOutcome::Acknowledged(_) => self.acknowledged += 1,
                InsertOutcome::Refused(_) => self.refused += 1,
                InsertOutcome::Unknown(_) => self.unknown += 1,
            }
        }
    }

    /// Adds acknowledged writes whose loss was allowed.
    pub fn lost(&mut self, rows: usize) {
        self.lost += rows;
    }

    /// The number of faults.
    pub fn faults(&self) -> usize {
        self.faults.values().map(|(count, _)| count).sum()
    }
}

fn row(what: &str, count: usize, times: &TimeDistribution) -> String {
    format!("{what:<28} {count:>6} {}", times.columns())
}

impl fmt::Display for ChaosTally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<28} {:>6} {}", "outage, in seconds", "faults", TimeDistribution::heads())?;
        for (kind, (count, outages)) in &self.faults {
            writeln!(f, "{}", row(kind, *count, outages))?;
        }
        writeln!(f, "{}", row("several at a time", self.several.0.len(), &self.several))?;
        let OrderTally { stored, retried, read, cancelled, terminated } = self.orders;
        writeln!(
            f,
            "orders: {stored} stored at once, {retried} by a retry, {read} read; {cancelled} statements cancelled, {terminated} terminated"
        )?;
        write!(
            f,
            "{} faults in {} episodes, {} changes of the primary; writes: {} acknowledged, {} refused, {} unknown; {} lost as max-data-loss allows",
            self.faults(),
            self.episodes,
            self.changes,
            self.acknowledged,
            self.refused,
            self.unknown,
            self.lost
        )
    }
}
