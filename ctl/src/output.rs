//! All output to standard output and standard error.
//!
//! Control characters in the monitor's texts are never written to the terminal. Each advised command names its cluster.

use crate::failure::CommandFailure;
use serde::Serialize;
use serde::de::IgnoredAny;
use shared::advice::AdviceTarget;
use shared::api::ApiError;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::sync::OnceLock;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

static TARGET: OnceLock<AdviceTarget> = OnceLock::new();

/// Sets the cluster that all further output is about.
pub fn set_target(target: AdviceTarget) {
    TARGET.get_or_init(|| target);
}

/// Completes the commands that a text advises.
pub fn targeted(text: &str) -> String {
    TARGET.get().map_or_else(|| text.to_owned(), |target| target.complete(text))
}

/// Prints a result as text.
pub fn text(text: &str) -> Result<(), CommandFailure> {
    write_out(&format!("{}\n", printable(text.trim_end())))
}

/// Prints a result as JSON: one object on one line.
pub fn json(value: &impl Serialize) -> Result<(), CommandFailure> {
    let plain = serde_json::to_string(value)?;
    // The path of `--config` may have a character that JSON would escape.
    let is_valid = |line: &String| serde_json::from_str::<IgnoredAny>(line).is_ok();
    let line = Some(targeted(&plain)).filter(is_valid).unwrap_or(plain);
    write_out(&format!("{line}\n"))
}

/// Prints a generated script or file, including control characters.
pub fn script(text: &str) -> Result<(), CommandFailure> {
    write_out(&format!("{}\n", text.trim_end()))
}

/// Waits until the reader closes the output, as after `| head`; forever if that cannot be detected, as for a file.
pub async fn closed() {
    // The unchecked constructor, since the descriptor must stay blocking and may not be a pipe.
    let out = io::stdout().as_fd().try_clone_to_owned();
    match out.and_then(Sender::from_owned_fd_unchecked) {
        // Whatever ends the wait, the next write reports the error.
        Ok(out) => drop(out.ready(Interest::ERROR).await),
        Err(_) => std::future::pending().await,
    }
}

/// Prints a message that is not part of the result. Errors are ignored.
pub fn note(text: &str) {
    drop(writeln!(io::stderr().lock(), "{}", printable(text)));
}

/// Prints an error: as JSON to standard output, or as text to standard error.
pub fn error(error: &ApiError, as_json: bool) {
    if as_json && json(error).is_ok() {
        return;
    }
    let nodes: Vec<_> = error.nodes.iter().map(ToString::to_string).collect();
    let nodes =
        if nodes.is_empty() { String::new() } else { format!(" (nodes: {})", nodes.join(", ")) };
    note(&format!("pgtandem: {}{nodes}", error.message));
}

/// Errors while a command follows changes: a repeated error is printed only once.
#[derive(Debug, Default)]
pub struct ReportedErrors {
    reported: Option<String>,
}

impl ReportedErrors {
    /// Prints an error unless it is the same as the last one.
    pub fn tell(&mut self, trouble: &impl ToString) {
        let trouble = Some(trouble.to_string());
        if self.reported != trouble {
            note(&format!("pgtandem: {}; retrying", trouble.as_deref().unwrap_or_default()));
            self.reported = trouble;
        }
    }

    /// Resets the last error, so that it is printed if it occurs again.
    pub fn over(&mut self) {
        self.reported = None;
    }
}

fn write_out(text: &str) -> Result<(), CommandFailure> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}

fn printable(text: &str) -> String {
    targeted(text).replace(|c: char| c.is_control() && c != '\n', "?")
}
