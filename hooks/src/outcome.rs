//! The result of a call of a command or a URL, and the limits of its text.

/// How much output of one run is logged; the rest is discarded.
pub(crate) const MOST_BYTES: usize = 64 << 10;
/// Longer reasons are truncated.
pub(crate) const LONGEST_REASON: usize = 500;

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunOutcome {
    /// Exit code 0, or an HTTP status 2xx.
    Done,
    /// Another exit code, or status 409, with the last line of the output.
    Refused(String),
    /// The time limit was exceeded, and the command was killed.
    TimedOut,
    /// The command could not be run, or the server gave no valid answer.
    Failed(String),
}

/// Removes control characters from a line of external text, so that it can be shown on a terminal.
pub(crate) fn printable(line: &str) -> String {
    let shown = |c: char| if c.is_control() { ' ' } else { c };
    line.chars().map(shown).collect::<String>().trim().to_owned()
}
