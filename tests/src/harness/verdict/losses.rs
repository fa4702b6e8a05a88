//! Checks lost rows against `max-data-loss` and the events (docs/internals/safety.md, rule 30).
//!
//! A row may be lost only by an election whose event says so. The event's amount is within the limit, and covers the
//! row, unless the primary wrote that after its last report.

use super::rows::RowCounts;
use crate::harness::history::{InsertAttempt, ServerReign, WorkloadHistory};
use serde_json::Value;
use shared::event::GroupEvent;
use shared::lsn::Lsn;
use shared::size::ByteSize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// An election that has accepted a loss.
#[derive(Clone, Copy, Debug)]
pub struct RecordedLoss {
    /// That of the new primary.
    timeline: u32,
    epoch: u64,
    /// The epoch in which its log ends.
    parent: u64,
    /// The end of its log.
    fork: Lsn,
    bytes: Option<u64>,
}

/// What a group may lose.
#[derive(Clone, Debug)]
pub struct LossAllowance {
    /// `max-data-loss`.
    pub limit: Option<ByteSize>,
    /// For how long a primary may write after the last position that an election has.
    pub unreported: Duration,
    /// No keeper has limited that time for these.
    pub unfenced: BTreeSet<ServerReign>,
}

impl RecordedLoss {
    /// `None` for any other event.
    pub fn of(event: &GroupEvent) -> Option<Self> {
        if event.rule != "elected" || !event.evidence.get("data_loss_accepted")?.as_bool()? {
            return None;
        }
        let bytes = event.evidence.get("lost_bytes").and_then(Value::as_u64);
        let witnesses = event.evidence.get("witnesses")?.as_object()?.values();
        let parent = witnesses.filter_map(|position| position.get("epoch")?.as_u64()).max()?;
        Some(Self {
            timeline: event.timeline?.0,
            epoch: event.epoch.0,
            parent,
            fork: event.lsn?,
            bytes,
        })
    }

    /// The location after which accepted losses have given up the log of a reign.
    pub fn first_fork(reign: ServerReign, recorded: &[Self]) -> Option<Lsn> {
        Self::after(reign, recorded).map(|loss| loss.fork).min()
    }

    /// Those that may have given up commits of a reign.
    fn after(reign: ServerReign, recorded: &[Self]) -> impl Iterator<Item = Self> {
        let later = recorded.iter().filter(move |loss| loss.timeline > reign.timeline);
        later.map(move |loss| loss.against(reign, recorded))
    }

    /// With the place where its log parts from that of the reign. A former primary that is elected again has nothing of
    /// its successor, however far its own log goes.
    fn against(self, reign: ServerReign, recorded: &[Self]) -> Self {
        let is_left_out =
            |other: &&Self| other.epoch > self.parent && other.timeline <= reign.timeline;
        let forks = recorded.iter().filter(is_left_out).map(|other| other.fork);
        Self { fork: forks.fold(self.fork, Lsn::min), ..self }
    }
}

impl LossAllowance {
    /// Compares the rows of the primary with what was acknowledged before they were read. `recorded` is oldest first.
    pub fn check(
        &self,
        history: &WorkloadHistory,
        rows: &RowCounts,
        recorded: &[RecordedLoss],
    ) -> Vec<String> {
        let mut wrong = Vec::new();
        for loss in recorded {
            if loss.bytes.zip(self.limit).is_none_or(|(bytes, limit)| bytes > limit.0) {
                wrong.push(format!("{loss:?} was accepted, and max-data-loss is {:?}", self.limit));
            }
        }
        let ends: BTreeMap<_, _> =
            history.acknowledged().map(|(row, reign)| (reign, row.started)).collect();
        for (reign, lost) in lost_rows(history, rows) {
            let later: Vec<_> = RecordedLoss::after(reign, recorded).collect();
            let count = lost.len();
            if RecordedLoss::first_fork(reign, recorded).is_none_or(|fork| !are_after(&lost, fork))
            {
                wrong.push(format!(
                    "{count} rows that {reign:?} acknowledged are lost, and no event has that loss"
                ));
            } else if !self.unfenced.contains(&reign)
                && let Some(end) = ends.get(&reign)
                && let Some(excess) = self.excess(&lost, &later, *end)
            {
                wrong.push(format!("{count} rows that {reign:?} acknowledged are lost: {excess}"));
            }
        }
        wrong
    }

    /// Describes WAL that the primary had time to report before its `end`, and that the event lacks.
    fn excess(
        &self,
        lost: &[&InsertAttempt],
        later: &[RecordedLoss],
        end: Instant,
    ) -> Option<String> {
        let reported = lost.iter().filter(|row| row.ended + self.unreported < end);
        let furthest = reported.filter_map(|row| row.lsn).max()?;
        let loss = later.iter().find(|loss| loss.fork < furthest)?;
        let bytes = furthest.bytes_since(loss.fork);
        let stated = loss.bytes?;
        (bytes > stated).then(|| {
            format!(
                "{bytes} bytes of WAL without its last {:?}; the event says {stated}, and max-data-loss is {:?}",
                self.unreported, self.limit
            )
        })
    }
}

/// The acknowledged rows that are missing.
pub fn lost_rows<'a>(
    history: &'a WorkloadHistory,
    rows: &RowCounts,
) -> BTreeMap<ServerReign, Vec<&'a InsertAttempt>> {
    let mut lost: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (row, reign) in history.acknowledged() {
        if !rows.contains_key(&(row.writer, row.id)) {
            lost.entry(reign).or_default().push(row);
        }
    }
    lost
}

/// A fork can lie between the location and the commit of one row of each writer.
fn are_after(lost: &[&InsertAttempt], fork: Lsn) -> bool {
    let mut writers = BTreeSet::new();
    lost.iter().filter(|row| row.lsn <= Some(fork)).all(|row| writers.insert(row.writer))
}

#[cfg(test)]
pub(super) mod made_up {
    use super::*;

    /// The election of timeline 2.
    pub(crate) fn loss(fork: u64, bytes: u64) -> RecordedLoss {
        RecordedLoss { timeline: 2, epoch: 2, parent: 1, fork: Lsn(fork), bytes: Some(bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::made_up::loss;
    use super::*;
    use crate::harness::history::made_up::AttemptLog;

    fn allowance() -> LossAllowance {
        LossAllowance {
            limit: Some(ByteSize(500)),
            unreported: Duration::from_millis(250),
            unfenced: BTreeSet::new(),
        }
    }

    /// Rows are written at 100, 200, ... 900, and those from 400 on are lost. 600 had to be reported.
    fn passes(allowance: &LossAllowance, recorded: &[RecordedLoss]) -> bool {
        let mut log = AttemptLog::new();
        for (id, at) in (1..).zip((100..1000).step_by(100)) {
            log = log.ack(id, (at, at + 1), 1, 1);
        }
        let rows = (1..=3).map(|id| ((1, id), 1)).collect();
        allowance.check(&log.until(1000), &rows, recorded).is_empty()
    }

    #[test]
    fn a_loss_needs_an_event_of_a_later_timeline() {
        assert!(!passes(&allowance(), &[]));
        assert!(!passes(&allowance(), &[RecordedLoss { timeline: 1, ..loss(350, 250) }]));
    }

    #[test]
    fn the_event_covers_all_but_the_last_writes() {
        assert!(passes(&allowance(), &[loss(350, 250)]));
        assert!(!passes(&allowance(), &[loss(350, 249)]));
    }

    #[test]
    fn the_event_is_within_the_limit() {
        assert!(!passes(&allowance(), &[loss(350, 501)]));
        assert!(!passes(&LossAllowance { limit: None, ..allowance() }, &[loss(350, 250)]));
    }

    #[test]
    fn commits_before_the_fork_are_kept() {
        assert!(passes(&allowance(), &[loss(400, 500)]));
        assert!(!passes(&allowance(), &[loss(500, 500)]));
    }

    #[test]
    fn a_former_primary_gives_up_the_whole_reign_of_its_successor() {
        let begun = RecordedLoss { timeline: 1, epoch: 1, parent: 0, ..loss(350, 0) };
        let returned = |bytes| RecordedLoss { parent: 0, ..loss(700, bytes) };
        assert!(passes(&allowance(), &[begun, returned(250)]));
        assert!(!passes(&allowance(), &[begun, returned(249)]));
        assert!(!passes(&allowance(), &[begun, loss(700, 250)]), "its log has those rows");
    }

    #[test]
    fn a_primary_without_a_keeper_reports_nothing() {
        let unfenced = [ServerReign { timeline: 1, port: 1 }].into();
        assert!(passes(&LossAllowance { unfenced, ..allowance() }, &[loss(350, 0)]));
    }
}
