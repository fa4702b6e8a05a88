//! Runs a PostgreSQL program to its end, with a time limit.
//!
//! Not here: programs that report progress ([`crate::transfer`]) and the server ([`crate::postmaster`]).

use crate::instance::ServerInstance;
use crate::programs::PostgresProgram;
use shared::span::format_duration;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// The output of a successful program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramOutput {
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

/// Why a program failed.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The program could not be started, or its end could not be awaited.
    #[error("cannot run {program}")]
    Spawn {
        /// The program.
        program: PostgresProgram,
        /// The cause.
        source: io::Error,
    },
    /// The program exceeded its time limit and was killed.
    #[error("{program} was killed after {}", format_duration(*limit))]
    Timeout {
        /// The program.
        program: PostgresProgram,
        /// The time limit.
        limit: Duration,
    },
    /// The program ended with an error.
    #[error("{program} failed ({status}): {output}")]
    Failed {
        /// The program.
        program: PostgresProgram,
        /// The exit status.
        status: ExitStatus,
        /// The last lines of its output.
        output: String,
    },
}

/// A command for a program of the instance, as its owner, with messages in English.
pub fn command(instance: &ServerInstance, program: PostgresProgram) -> Command {
    let mut command = instance.owner.command(instance.programs.path(program));
    command.env("LC_ALL", "C").kill_on_drop(true);
    command
}

/// The `PGOPTIONS` that override what the server, its roles and its databases have set for applications.
pub fn unlimited(instance: &ServerInstance) -> String {
    let newer =
        if instance.data_dir.major() >= Some(17) { " -c transaction_timeout=0" } else { "" };
    format!(
        "-c default_transaction_read_only=off -c statement_timeout=0 -c lock_timeout=0 -c idle_session_timeout=0 -c idle_in_transaction_session_timeout=0{newer}"
    )
}

/// Runs a command to its end with `input` as its standard input. It is killed if it takes longer than `limit`, or if
/// the future is dropped.
pub async fn run(
    mut command: Command,
    program: PostgresProgram,
    input: &str,
    limit: Duration,
) -> Result<ProgramOutput, ProgramError> {
    let failed = |source| ProgramError::Spawn { program, source };
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let mut stdin = child.stdin.take();
    let work = async {
        let feed = async {
            if let Some(pipe) = &mut stdin {
                // A program that ends early does not read everything; its exit status shows the error.
                drop(pipe.write_all(input.as_bytes()).await);
            }
            drop(stdin);
        };
        let ((), output) = tokio::join!(feed, child.wait_with_output());
        output
    };
    let output = tokio::time::timeout(limit, work)
        .await
        .map_err(|_| ProgramError::Timeout { program, limit })?
        .map_err(failed)?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() {
        return Ok(ProgramOutput { stdout, stderr });
    }
    let messages = if stderr.trim().is_empty() { &stdout } else { &stderr };
    Err(ProgramError::Failed { program, status: output.status, output: last_lines(messages, 10) })
}

/// The last `count` non-empty lines, joined for an error message.
pub fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let skipped = lines.len().saturating_sub(count);
    lines.into_iter().skip(skipped).collect::<Vec<_>>().join("; ")
}
