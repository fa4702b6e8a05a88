//! Unexpected errors in logs.
//!
//! pgtandem's programs log an error only if an operator has to act. PostgreSQL logs every rejected connection as
//! FATAL. The messages that the tests' faults cause are listed below, each with its reason; all others are
//! unexpected. A PANIC or a sign of corruption is expected only in a test that damages files or disks.

use anyhow::Result;
use std::fs;
use std::path::Path;

/// A text that marks an error line as expected.
#[derive(Clone, Copy, Debug)]
pub struct ExpectedLine {
    /// Part of the line.
    pub text: &'static str,
    /// The reason.
    pub why: &'static str,
    /// The test damages files or disks, so the line may be a sign of that.
    pub is_damage: bool,
}

/// Messages of PostgreSQL that mean damaged data, at any level.
const DAMAGE: &[&str] = &[
    "PANIC:  ",
    "invalid page in block",
    "page verification failed",
    "checksum verification failed",
    "could not read block",
    "could not access status of transaction",
    "contains unexpected zero page",
    "missing chunk number",
    "xlog min recovery request",
    "xlog flush request",
];

const fn expected(text: &'static str, why: &'static str) -> ExpectedLine {
    ExpectedLine { text, why, is_damage: false }
}

/// Messages of PostgreSQL that are expected in every test.
const ALWAYS: &[ExpectedLine] = &[
    expected("FATAL:  the database system is", "clients that come while it starts or stops"),
    expected("FATAL:  terminating connection due to", "clients at a stop, standbys at a conflict"),
    expected("FATAL:  canceling authentication due to", "clients that log in while it stops"),
    expected("FATAL:  connection to client lost", "clients and keepers that were killed"),
    expected("FATAL:  terminating walreceiver", "an upstream that stopped, or a standby that does"),
    expected("FATAL:  terminating background worker", "at a stop"),
    expected("FATAL:  terminating autovacuum process", "at a stop"),
    expected("FATAL:  postmaster exited during", "children of a killed postmaster"),
    expected("FATAL:  could not connect to the primary server", "a standby of a dead primary"),
    // What a standby was doing with its upstream at that moment: each step has its own message.
    expected("server closed the connection unexpectedly", "an upstream that died"),
    expected("data from server: Connection reset by peer", "an upstream that died"),
    expected("FATAL:  streaming replication receiver", "a standby of a dead primary"),
    expected("FATAL:  could not receive data from WAL stream", "a primary that died"),
    expected("FATAL:  could not send data to WAL stream", "a primary that died"),
    expected("FATAL:  could not send end-of-streaming message", "a primary that died"),
    expected("FATAL:  archive command was terminated", "one that would have held up a stop"),
    expected("FATAL:  archive command failed with exit code 126", "the gate, asked during a stop"),
    expected("FATAL:  unexpected postmaster exit", "children of a killed postmaster"),
    expected(
        "\"_sqlx_migrations\" does not exist",
        "the monitor's first look at an empty database",
    ),
    // The slot is the admission (docs/internals/safety.md, rule 10): without it, PostgreSQL refuses to stream.
    expected("replication slot \"pgtandem_", "a standby that is not admitted yet, or no more"),
    expected("\"postgres\", no encryption", "the first copy or client of a new cluster"),
    expected("read-only transaction", "writers that ask a primary that is one no more"),
    expected("ERROR:  canceling statement due to user request", "a probe that was not needed"),
    expected("ERROR:  canceling statement due to conflict with recovery", "readers on a standby"),
];

/// The unexpected error lines of a log.
pub fn unexpected(path: &Path, also: &[ExpectedLine]) -> Result<Vec<String>> {
    let bytes = fs::read(path)?;
    Ok(unexpected_in(&String::from_utf8_lossy(&bytes), also))
}

/// The lines of a log with a PANIC or a sign of corruption.
pub fn damage(path: &Path) -> Result<Vec<String>> {
    let mut lines = unexpected(path, &[])?;
    lines.retain(|line| shows_damage(line) || line.contains("panicked at"));
    Ok(lines)
}

fn unexpected_in(text: &str, also: &[ExpectedLine]) -> Vec<String> {
    let is_error = |line: &&str| {
        let ours = line.contains(" ERROR ");
        let postgres = ["ERROR:  ", "FATAL:  "].iter().any(|level| line.contains(level));
        ours || postgres || shows_damage(line) || line.contains("panicked at")
    };
    // An error of PostgreSQL in a log record of one of pgtandem's programs: that record's level counts.
    let is_quoted = |line: &&str| {
        let level = line.split_whitespace().nth(1).unwrap_or_default();
        ["TRACE", "DEBUG", "INFO", "WARN"].contains(&level)
    };
    let is_expected = |line: &&str| {
        let mut matching = ALWAYS.iter().chain(also).filter(|it| line.contains(it.text));
        matching.any(|it| it.is_damage || !shows_damage(line))
    };
    text.lines()
        .filter(|line| is_error(line) && !is_quoted(line) && !is_expected(line))
        .map(str::to_owned)
        .collect()
}

fn shows_damage(line: &str) -> bool {
    DAMAGE.iter().any(|text| line.contains(text))
}

/// The last lines of a log.
pub fn tail(path: &Path, count: usize) -> String {
    let bytes = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<_> = text.lines().collect();
    lines.get(lines.len().saturating_sub(count)..).unwrap_or_default().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unexpected_errors_are_findings() {
        let fine = "\
2026-01-02T03:04:05.000006Z  INFO keeper: node1 is the primary
2026-01-02T03:04:05.000006Z  WARN keeper: psql said: ERROR:  no
2026-01-02 03:04:05.678 UTC [12] LOG:  database system was interrupted
2026-01-02 03:04:05.678 UTC [12] a@b FATAL:  the database system is starting up
2026-01-02 03:04:05.678 UTC [12] FATAL:  could not receive database system identifier and timeline \
ID from the primary server: server closed the connection unexpectedly";
        assert_eq!(unexpected_in(fine, &[]), Vec::<String>::new());
        for line in [
            "2026-01-02T03:04:05.000006Z ERROR keeper: node1 cannot run Postgres",
            "2026-01-02 03:04:05.678 UTC [12] PANIC:  could not write to file",
            "2026-01-02 03:04:05.678 UTC [12] a@b ERROR:  relation does not exist",
            "thread 'main' panicked at src/main.rs:1:1:",
        ] {
            assert_eq!(unexpected_in(&format!("{fine}\n{line}\n"), &[]), [line]);
        }
    }

    #[test]
    fn a_test_can_expect_more() {
        let also = [expected("relation does not exist", "the test dropped it")];
        assert!(unexpected_in("1 2 ERROR:  relation does not exist", &also).is_empty());
    }

    #[test]
    fn only_a_test_that_does_damage_can_expect_its_signs() {
        let all = expected(" UTC [", "chaos");
        for text in ["PANIC:  could not fsync", "WARNING:  page verification failed"] {
            let line = format!("2026-01-02 03:04:05.678 UTC [12] {text}");
            assert_eq!(unexpected_in(&line, &[all]), [line.as_str()]);
            assert!(unexpected_in(&line, &[ExpectedLine { is_damage: true, ..all }]).is_empty());
        }
    }

    #[test]
    fn tails_are_short() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        fs::write(&path, "1\n2\n3\n").unwrap();
        assert_eq!(tail(&path, 2), "2\n3");
        assert_eq!(tail(&path, 9), "1\n2\n3");
        assert_eq!(tail(&dir.path().join("none.log"), 2), "");
    }
}
