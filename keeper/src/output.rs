//! The output of the commands: results on standard output, and one line for an error.

use shared::api::ApiError;
use std::io::Write as _;

/// Prints an error as one line on standard error, or as JSON on standard output if that was requested.
pub(crate) fn complain(failure: &ApiError) {
    let line = program::input::readable(&failure.message).lines().collect::<Vec<_>>().join(" ");
    drop(writeln!(std::io::stderr(), "pgtandem-keeper: {line}"));
    if wants_json()
        && let Ok(text) = serde_json::to_string(failure)
    {
        say(&text);
    }
}

/// Prints a warning on standard error.
pub(crate) fn warn(text: &str) {
    drop(writeln!(std::io::stderr(), "warning: {text}"));
}

pub(crate) fn wants_json() -> bool {
    std::env::args().any(|word| word == "--json")
}

/// Prints a result. Errors are ignored, since a reader such as `head` may close the pipe early.
pub(crate) fn say(text: &str) {
    drop(writeln!(std::io::stdout(), "{text}"));
}
