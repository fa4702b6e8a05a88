//! The attempts of the writers and their outcomes. Pure, so the verdict's tests can construct histories.
//!
//! Writers insert rows, one [`InsertAttempt`] for each; callers share registers and lists ([`operations`]); buyers and
//! readers share [`orders`].

pub mod operations;
pub mod orders;

use anyhow::{Result, ensure};
use operations::ClientOperation;
use orders::OrderHistory;
use shared::lsn::Lsn;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The outcome of an attempt, as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InsertOutcome<T = ServerReign> {
    /// The server answered COMMIT, without a warning.
    Acknowledged(T),
    /// The server reported an error, so the change was not made.
    Refused(String),
    /// Unknown: the connection was lost, or the wait for the standbys was cancelled.
    Unknown(String),
}

impl<T> InsertOutcome<T> {
    /// Converts the answer of an acknowledgement; if that fails, the outcome is unknown.
    #[must_use]
    pub fn read<U>(self, read: impl FnOnce(T) -> Option<U>) -> InsertOutcome<U> {
        match self {
            Self::Acknowledged(answer) => match read(answer) {
                Some(answer) => InsertOutcome::Acknowledged(answer),
                None => InsertOutcome::Unknown("the answer cannot be read".to_owned()),
            },
            Self::Refused(why) => InsertOutcome::Refused(why),
            Self::Unknown(why) => InsertOutcome::Unknown(why),
        }
    }
}

/// The server and timeline of an acknowledgement. A timeline number belongs to one promotion only, so a node that is
/// promoted again starts a new reign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerReign {
    /// Increases with every promotion.
    pub timeline: u32,
    /// The port of the server that answered.
    pub port: u16,
}

/// One attempt to insert one row.
#[derive(Clone, Debug)]
pub struct InsertAttempt {
    /// The writer.
    pub writer: i32,
    /// The row; unique for each writer.
    pub id: i64,
    /// When the statement was sent.
    pub started: Instant,
    /// When the answer arrived.
    pub ended: Instant,
    /// The answer.
    pub outcome: InsertOutcome,
    /// If it was acknowledged: a WAL location between its row and its commit record.
    pub lsn: Option<Lsn>,
}

impl InsertAttempt {
    /// The server that acknowledged it.
    pub fn acknowledged_by(&self) -> Option<ServerReign> {
        match &self.outcome {
            InsertOutcome::Acknowledged(reign) => Some(*reign),
            InsertOutcome::Refused(_) | InsertOutcome::Unknown(_) => None,
        }
    }
}

/// All attempts of a test.
#[derive(Clone, Debug)]
pub struct WorkloadHistory {
    attempts: Vec<InsertAttempt>,
    operations: Vec<ClientOperation>,
    orders: OrderHistory,
    ended: Instant,
}

impl WorkloadHistory {
    /// Creates a history from attempts in any order that were made until `ended`.
    pub fn new(mut attempts: Vec<InsertAttempt>, ended: Instant) -> Self {
        attempts.sort_by_key(|attempt| attempt.ended);
        Self { attempts, operations: Vec::new(), orders: OrderHistory::default(), ended }
    }

    /// Adds the callers' operations, in any order.
    #[must_use]
    pub fn with_operations(mut self, mut operations: Vec<ClientOperation>) -> Self {
        operations.sort_by_key(|operation| operation.started);
        self.operations = operations;
        self
    }

    /// Adds the record of the buyers and readers.
    #[must_use]
    pub fn with_orders(self, orders: OrderHistory) -> Self {
        Self { orders, ..self }
    }

    /// The record of the buyers and readers.
    pub fn orders(&self) -> &OrderHistory {
        &self.orders
    }

    /// The callers' operations, by the time at which they were sent.
    pub fn operations(&self) -> &[ClientOperation] {
        &self.operations
    }

    /// All attempts, by the time of their answers.
    pub fn attempts(&self) -> &[InsertAttempt] {
        &self.attempts
    }

    /// The acknowledged attempts with their servers, by the time of their answers.
    pub fn acknowledged(&self) -> impl Iterator<Item = (&InsertAttempt, ServerReign)> {
        self.attempts.iter().filter_map(|attempt| Some((attempt, attempt.acknowledged_by()?)))
    }

    /// Only the rows that the server with this port has acknowledged since its last promotion.
    #[must_use]
    pub fn of_last_reign_at(&self, port: u16) -> Self {
        let last = self.acknowledged().map(|(_, reign)| reign).filter(|it| it.port == port).last();
        let rows = self.acknowledged().filter(|(_, reign)| Some(*reign) == last);
        Self::new(rows.map(|(attempt, _)| attempt.clone()).collect(), self.ended)
    }

    /// All acknowledged rows and operations: when each was sent, when its answer arrived, and from which server.
    pub fn answers(&self) -> impl Iterator<Item = (Instant, Instant, ServerReign)> {
        let rows = self.acknowledged().map(|(row, reign)| (row.started, row.ended, reign));
        let answered = |operation: &ClientOperation| {
            let (reply, ended) = operation.reply()?;
            Some((operation.started, ended, reply.reign))
        };
        rows.chain(self.operations.iter().filter_map(answered))
    }

    /// The longest time without an acknowledgement for any client, among the interruptions that ended after `since`,
    /// including one up to the end of the history.
    pub fn outage_since(&self, since: Instant) -> Duration {
        let ends = self.acknowledged().map(|(attempt, _)| attempt.ended).chain([self.ended]);
        let (mut last, mut longest) = (None::<Instant>, Duration::ZERO);
        for end in ends {
            if end > since {
                let from = last.unwrap_or(since);
                longest = longest.max(end.duration_since(from));
            }
            last = Some(end);
        }
        longest
    }

    /// The attempts that were made in a span of time and were not acknowledged.
    pub fn failed_between(&self, from: Instant, to: Instant) -> Vec<&InsertAttempt> {
        let within = |attempt: &&InsertAttempt| attempt.ended >= from && attempt.started <= to;
        let failed = |attempt: &&InsertAttempt| attempt.acknowledged_by().is_none();
        self.attempts.iter().filter(within).filter(failed).collect()
    }

    /// Fails where an attempt in a span of time was not acknowledged.
    pub fn none_failed_between(&self, from: Instant, to: Instant) -> Result<()> {
        let failed = self.failed_between(from, to);
        let first = failed.first().map(|attempt| format!("{:?}", attempt.outcome));
        ensure!(failed.is_empty(), "{} writes failed, the first: {first:?}", failed.len());
        Ok(())
    }

    /// The reigns, in the order of their timelines, with the number of their acknowledgements.
    pub fn reigns(&self) -> BTreeMap<ServerReign, usize> {
        let mut reigns = BTreeMap::new();
        for (_, reign) in self.acknowledged() {
            *reigns.entry(reign).or_default() += 1;
        }
        reigns
    }

    /// A summary in one sentence.
    pub fn summary(&self) -> String {
        let count = |wanted: fn(&InsertOutcome) -> bool| {
            self.attempts.iter().filter(|attempt| wanted(&attempt.outcome)).count()
        };
        let reigns = self.reigns();
        let by = if reigns.len() > 5 {
            format!("{} reigns", reigns.len())
        } else {
            format!("{reigns:?}")
        };
        format!(
            "{} acknowledged, {} refused, {} unknown, by {by}",
            count(|outcome| matches!(outcome, InsertOutcome::Acknowledged(_))),
            count(|outcome| matches!(outcome, InsertOutcome::Refused(_))),
            count(|outcome| matches!(outcome, InsertOutcome::Unknown(_))),
        )
    }
}

#[cfg(test)]
pub(crate) mod made_up {
    //! Constructed histories. Times are milliseconds after a common start, and the WAL grows by a byte in each.

    use super::*;

    /// Makes attempts.
    pub(crate) struct AttemptLog {
        began: Instant,
        attempts: Vec<InsertAttempt>,
    }

    impl AttemptLog {
        pub(crate) fn new() -> Self {
            Self { began: Instant::now(), attempts: Vec::new() }
        }

        pub(crate) fn at(&self, ms: u64) -> Instant {
            self.began + Duration::from_millis(ms)
        }

        fn attempt(mut self, id: i64, (from, to): (u64, u64), outcome: InsertOutcome) -> Self {
            let (started, ended) = (self.at(from), self.at(to));
            let lsn = Some(Lsn(from));
            self.attempts.push(InsertAttempt { writer: 1, id, started, ended, outcome, lsn });
            self
        }

        pub(crate) fn ack(self, id: i64, span: (u64, u64), timeline: u32, port: u16) -> Self {
            self.attempt(id, span, InsertOutcome::Acknowledged(ServerReign { timeline, port }))
        }

        pub(crate) fn refused(self, id: i64, span: (u64, u64)) -> Self {
            self.attempt(id, span, InsertOutcome::Refused("read-only".to_owned()))
        }

        pub(crate) fn unknown(self, id: i64, span: (u64, u64)) -> Self {
            self.attempt(id, span, InsertOutcome::Unknown("connection lost".to_owned()))
        }

        pub(crate) fn until(self, ms: u64) -> WorkloadHistory {
            let end = self.at(ms);
            WorkloadHistory::new(self.attempts, end)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::made_up::AttemptLog;
    use super::*;

    #[test]
    fn an_outage_is_the_longest_pause_around_the_fault() {
        let log = AttemptLog::new();
        let fault = log.at(100);
        let history = log
            .ack(1, (0, 5), 1, 1)
            .ack(2, (90, 95), 1, 1)
            .unknown(3, (98, 110))
            .ack(4, (390, 400), 3, 2)
            .ack(5, (401, 410), 3, 2)
            .until(420);
        assert_eq!(history.outage_since(fault), Duration::from_millis(305));
    }

    #[test]
    fn an_outage_that_never_ends_is_seen() {
        let log = AttemptLog::new();
        let fault = log.at(50);
        let history = log.ack(1, (0, 10), 1, 1).unknown(2, (40, 60)).until(1000);
        assert_eq!(history.outage_since(fault), Duration::from_millis(990));
        let nothing = AttemptLog::new().until(1000);
        assert!(nothing.outage_since(fault) > Duration::from_millis(900));
    }

    #[test]
    fn failures_are_counted_where_they_overlap_the_span() {
        let log = AttemptLog::new();
        let (from, to) = (log.at(100), log.at(200));
        let history = log
            .refused(1, (50, 60))
            .unknown(2, (90, 110))
            .ack(3, (120, 130), 1, 1)
            .refused(4, (190, 300))
            .refused(5, (250, 260))
            .until(400);
        let ids: Vec<_> = history.failed_between(from, to).iter().map(|a| a.id).collect();
        assert_eq!(ids, [2, 4]);
    }
}
