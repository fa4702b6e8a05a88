//! Unexpected errors in logs.
//!
//! pgtandem's programs log an error only if an operator has to act, so a test names each one that it causes.
//!
//! PostgreSQL logs an error for each connection or statement that meets a fault, with a text that depends on the
//! moment. Only the messages that no order of events explains are findings: damage, and wrong SQL. Damage is expected
//! only in a test that damages files or disks.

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
    "terminated by signal 11",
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

/// Errors of PostgreSQL for a statement that is wrong at any moment, such as one for another major version.
const WRONG_SQL: &[&str] = &[
    "ERROR:  syntax error",
    "ERROR:  column ",
    "ERROR:  function ",
    "ERROR:  operator does not exist",
    "ERROR:  permission denied for",
    "ERROR:  unrecognized configuration parameter",
];

/// Warnings of a keeper after which it copies all data. The test would pass by that copy.
const FALLBACKS: &[&str] = &["rewind failed", "cannot make a copy by pgbackrest"];

/// A transfer whose source has gone away is no finding.
const LOST_SOURCE: &[&str] = &["connection", "SSL SYSCALL"];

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
    // Most logs have none of these, and one search of the whole text is faster than one of each line.
    let signs = [" ERROR ", "panicked at"].iter().chain(DAMAGE).chain(WRONG_SQL).chain(FALLBACKS);
    let signs: Vec<_> = signs.filter(|sign| text.contains(**sign)).collect();
    let is_error = |line: &&str| signs.iter().any(|sign| line.contains(**sign));
    // An error of PostgreSQL in a log record of one of pgtandem's programs: that record's level counts.
    let is_quoted = |line: &&str| {
        let level = line.split_whitespace().nth(1).unwrap_or_default();
        let has = |texts: &[&str]| texts.iter().any(|text| line.contains(text));
        ["TRACE", "DEBUG", "INFO", "WARN"].contains(&level) && (!has(FALLBACKS) || has(LOST_SOURCE))
    };
    let is_expected = |line: &&str| {
        let mut matching = also.iter().filter(|it| line.contains(it.text));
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

    fn expected(text: &'static str, why: &'static str) -> ExpectedLine {
        ExpectedLine { text, why, is_damage: false }
    }

    #[test]
    fn only_unexpected_errors_are_findings() {
        let fine = "\
2026-01-02T03:04:05.000006Z  INFO keeper: node1 is the primary
2026-01-02T03:04:05.000006Z  WARN keeper: psql said: ERROR:  no
2026-01-02 03:04:05.678 UTC [12] LOG:  database system was interrupted
2026-01-02 03:04:05.678 UTC [12] a@b FATAL:  the database system is starting up
2026-01-02 03:04:05.678 UTC [12] ERROR:  recovery is in progress";
        assert_eq!(unexpected_in(fine, &[]), Vec::<String>::new());
        for line in [
            "2026-01-02T03:04:05.000006Z ERROR keeper: node1 cannot run Postgres",
            "2026-01-02 03:04:05.678 UTC [12] PANIC:  could not write to file",
            "2026-01-02 03:04:05.678 UTC [12] a@b ERROR:  column \"synced\" does not exist",
            "2026-01-02T03:04:05.000006Z  WARN keeper: rewind failed: could not restore file",
            "thread 'main' panicked at src/main.rs:1:1:",
        ] {
            assert_eq!(unexpected_in(&format!("{fine}\n{line}\n"), &[]), [line]);
        }
    }

    #[test]
    fn a_test_can_expect_more() {
        let also = [expected("the lease has expired", "the test cut it off")];
        assert!(unexpected_in("1 ERROR keeper: the lease has expired", &also).is_empty());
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
