//! Parses a client's output and compares it with the rows in the table. Pure.
//!
//! Each line is one attempt: start and end in microseconds of the wall clock, the number, the outcome, and the
//! reason.

use anyhow::{Context as _, Result, bail};
use std::collections::HashMap;
use std::time::{Duration, SystemTime};

/// Microseconds.
pub type ClientTime = u64;

/// The time.
pub fn now() -> Result<ClientTime> {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    Ok(u64::try_from(since.as_micros())?)
}

/// The outcome of an attempt, as the client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The server answered COMMIT, without a warning.
    Acknowledged,
    /// The server reported an error, so the row was not written.
    Refused,
    /// The outcome is unknown.
    Unknown,
    /// The client found no server and sent nothing.
    Unreachable,
}

/// One attempt to write one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAttempt {
    /// When the attempt began.
    pub began: ClientTime,
    /// When the outcome was known.
    pub ended: ClientTime,
    /// The row.
    pub id: i64,
    /// The outcome.
    pub outcome: AttemptOutcome,
    /// The error.
    pub why: String,
}

/// All attempts of a client, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientAccount(Vec<ClientAttempt>);

/// The existing rows: the ports of the servers that wrote them, by client and number.
#[derive(Clone, Debug, Default)]
pub struct WrittenRows(HashMap<(String, i64), Vec<u16>>);

/// How a client recovered from the loss of its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientRecovery {
    /// Writes that failed or have an unknown outcome.
    pub failed: usize,
    /// Attempts that found no server.
    pub unreachable: usize,
    /// From the fault to the first row that another primary acknowledged.
    pub took: Duration,
}

impl WrittenRows {
    /// Adds a row that the server on this port has written.
    pub fn add(&mut self, client: &str, id: i64, port: u16) {
        self.0.entry((client.to_owned(), id)).or_default().push(port);
    }

    fn ports(&self, client: &str, id: i64) -> &[u16] {
        self.0.get(&(client.to_owned(), id)).map_or(&[], Vec::as_slice)
    }
}

impl ClientAccount {
    /// Parses all complete lines.
    pub fn read(text: &str) -> Result<Self> {
        let complete = text.rsplit_once('\n').map_or("", |(complete, _)| complete);
        let attempt = |line: &str| attempt(line).with_context(|| line.to_owned());
        Ok(Self(complete.lines().map(attempt).collect::<Result<_>>()?))
    }

    /// All attempts.
    pub fn attempts(&self) -> &[ClientAttempt] {
        &self.0
    }

    /// Those that were acknowledged.
    pub fn acknowledged(&self) -> impl Iterator<Item = &ClientAttempt> {
        self.0.iter().filter(|attempt| attempt.outcome == AttemptOutcome::Acknowledged)
    }

    /// Whether the client got a warning that a commit did not wait for a standby.
    pub fn was_warned(&self) -> bool {
        let warned = |a: &ClientAttempt| {
            a.outcome == AttemptOutcome::Unknown && a.why.contains("not waited for")
        };
        self.0.iter().any(warned)
    }

    /// Whether the result of a commit was unknown to the client.
    pub fn has_unknown(&self) -> bool {
        self.0.iter().any(|attempt| attempt.outcome == AttemptOutcome::Unknown)
    }

    /// The newest attempt, for a message.
    pub fn last(&self) -> String {
        self.0.last().map_or_else(|| "nothing yet".to_owned(), |attempt| format!("{attempt:?}"))
    }

    /// The errors: acknowledged rows that do not exist exactly once, and rows that must not exist.
    pub fn wrong(&self, client: &str, rows: &WrittenRows) -> Vec<String> {
        let mut wrong = Vec::new();
        for attempt in &self.0 {
            let there = rows.ports(client, attempt.id).len();
            let right = match attempt.outcome {
                AttemptOutcome::Acknowledged => there == 1,
                AttemptOutcome::Refused | AttemptOutcome::Unreachable => there == 0,
                AttemptOutcome::Unknown => there <= 1,
            };
            if !right {
                wrong.push(format!("{client}: there {there} times: {attempt:?}"));
            }
        }
        for (name, id) in rows.0.keys().filter(|(name, _)| name == client) {
            if !self.0.iter().any(|attempt| attempt.id == *id) {
                wrong.push(format!("{name}: row {id} exists, but was never tried"));
            }
        }
        wrong
    }

    /// The recovery after a fault of the primary on this port. `None`: not finished yet.
    pub fn recovery(
        &self,
        client: &str,
        rows: &WrittenRows,
        fault: ClientTime,
        old: u16,
    ) -> Option<ClientRecovery> {
        let is_elsewhere = |attempt: &&ClientAttempt| {
            rows.ports(client, attempt.id).iter().any(|port| *port != old)
        };
        let after = |attempt: &&ClientAttempt| attempt.ended >= fault;
        let first = self.acknowledged().filter(after).find(is_elsewhere)?;
        let between: Vec<_> = self
            .0
            .iter()
            .filter(after)
            .take_while(|attempt| attempt.ended <= first.began)
            .collect();
        let count = |outcomes: &[AttemptOutcome]| {
            between.iter().filter(|attempt| outcomes.contains(&attempt.outcome)).count()
        };
        Some(ClientRecovery {
            failed: count(&[AttemptOutcome::Refused, AttemptOutcome::Unknown]),
            unreachable: count(&[AttemptOutcome::Unreachable]),
            took: Duration::from_micros(first.ended.saturating_sub(fault)),
        })
    }
}

fn attempt(line: &str) -> Result<ClientAttempt> {
    let mut words = line.splitn(5, ' ');
    let mut word = || words.next().context("too few words");
    let (began, ended) = (word()?.parse()?, word()?.parse()?);
    let id = word()?.parse()?;
    let outcome = match word()? {
        "acknowledged" => AttemptOutcome::Acknowledged,
        "refused" => AttemptOutcome::Refused,
        "unknown" => AttemptOutcome::Unknown,
        "unreachable" => AttemptOutcome::Unreachable,
        other => bail!("{other} is no outcome"),
    };
    Ok(ClientAttempt {
        began,
        ended,
        id,
        outcome,
        why: words.next().unwrap_or_default().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAID: &str = "\
10 20 1 acknowledged
30 40 2 unknown connection lost
50 60 3 unreachable no server
70 80 4 refused read-only
90 120 5 acknowledged
130 140 6 ackn";

    fn account() -> ClientAccount {
        ClientAccount::read(SAID).unwrap()
    }

    fn rows(there: &[(i64, u16)]) -> WrittenRows {
        let mut rows = WrittenRows::default();
        for (id, port) in there {
            rows.add("psql", *id, *port);
        }
        rows
    }

    #[test]
    fn half_a_line_is_not_read_and_a_wrong_one_is_named() {
        let account = account();
        assert_eq!(account.attempts().len(), 5);
        assert_eq!(account.acknowledged().map(|attempt| attempt.id).collect::<Vec<_>>(), [1, 5]);
        assert_eq!(account.attempts()[1].why, "connection lost");
        assert!(!account.was_warned());
        assert_eq!(ClientAccount::read("half").unwrap(), ClientAccount::default());
        assert!(ClientAccount::read("1 2 3 perhaps\n").is_err());
        assert!(ClientAccount::read("1 2\n").is_err());
    }

    #[test]
    fn acknowledged_rows_exist_once_and_unknown_ones_may_exist() {
        let wrong = |there: &[(i64, u16)]| account().wrong("psql", &rows(there)).len();
        assert_eq!(wrong(&[(1, 1), (5, 2)]), 0);
        assert_eq!(wrong(&[(1, 1), (2, 1), (5, 2)]), 0);
        // A lost row, a duplicate, a rejected one, one that was never sent, and one of unknown origin.
        assert_eq!(wrong(&[(1, 1)]), 1);
        assert_eq!(wrong(&[(1, 1), (5, 2), (5, 2)]), 1);
        assert_eq!(wrong(&[(1, 1), (4, 1), (5, 2)]), 1);
        assert_eq!(wrong(&[(1, 1), (3, 1), (5, 2)]), 1);
        assert_eq!(wrong(&[(1, 1), (5, 2), (9, 2)]), 1);
    }

    #[test]
    fn recovery_ends_at_another_primary() {
        let there = rows(&[(1, 1), (5, 2)]);
        let recovery = account().recovery("psql", &there, 15, 1).unwrap();
        assert_eq!((recovery.failed, recovery.unreachable), (2, 1));
        assert_eq!(recovery.took, Duration::from_micros(105));
        assert_eq!(account().recovery("psql", &rows(&[(1, 1), (5, 1)]), 15, 1), None);
    }
}
