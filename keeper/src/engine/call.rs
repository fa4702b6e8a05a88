//! Runs an engine for one file, until it ends or reaches its time limit. It uses no async runtime, since its callers
//! have none.
//!
//! What must hold: the engine ends together with the caller of the gate, so it stays in that process group. If an
//! engine hangs, it is ended with its child processes: PostgreSQL waits for it and archives nothing else meanwhile.

use super::ArchiveCall;
use postgres::process::descendants_of;
use postgres::run::last_lines;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

/// The base time for any file, including the connection.
const LIMIT: Duration = Duration::from_mins(1);
/// One more second is allowed for each of these many bytes. A slower archive cannot keep up with a server that fills
/// a segment of 16 MB every three minutes.
const SLOWEST: u64 = 100_000;
/// How long an engine may take to end after SIGTERM.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// Of `wal-g wal-fetch`, which exits with 1 at an error.
const WAL_G_ABSENT: i32 = 74;
/// How many lines and bytes of an engine's output are kept.
const KEPT: (usize, usize) = (5, 2000);

/// The time limit for a file of this size.
pub(crate) fn limit(bytes: u64) -> Duration {
    LIMIT.saturating_add(Duration::from_secs(bytes / SLOWEST))
}

pub(crate) fn run(call: &ArchiveCall, limit: Duration) -> ArchiveOutcome {
    let mut command = Command::new(&call.program);
    command.args(&call.arguments).envs(call.environment.iter().cloned());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let failed = |why| failure(format!("cannot run {}: {why}", call.program));
    let child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return failed(error),
    };
    let pid = child.id();
    let (tell, ended) = channel();
    // After the time limit, the receiver is gone.
    thread::spawn(move || drop(tell.send(child.wait_with_output())));
    if let Ok(ended) = ended.recv_timeout(limit) {
        return ended.map_or_else(failed, |output| outcome(&output));
    }
    for (signal, max_wait) in [(Signal::TERM, END_TIMEOUT), (Signal::KILL, END_TIMEOUT)] {
        end(pid, signal);
        if ended.recv_timeout(max_wait).is_ok() {
            break;
        }
    }
    let seconds = limit.as_secs();
    failure(format!("it was killed after {seconds} s"))
}

fn failure(message: String) -> ArchiveOutcome {
    ArchiveOutcome { message, ..ArchiveOutcome::default() }
}

/// The result of an engine, from its exit code and its output.
pub(crate) fn outcome(output: &Output) -> ArchiveOutcome {
    let message = if output.stderr.is_empty() { &output.stdout } else { &output.stderr };
    let message = String::from_utf8_lossy(message);
    if output.status.code() == Some(1)
        && let Some(warning) = message.lines().find(|line| is_about_repository(line))
    {
        let message = format!("cannot read a repository: {}", warning.trim());
        return ArchiveOutcome { is_partly_read: true, ..failure(message) };
    }
    let (lines, bytes) = KEPT;
    // Those of pgBackRest would push out the cause.
    let causes: Vec<_> =
        message.lines().filter(|line| !line.trim_start().starts_with("HINT: ")).collect();
    let message = last_lines(&causes.join("\n"), lines);
    // A single line may have any length.
    let mut from = message.len().saturating_sub(bytes);
    while !message.is_char_boundary(from) {
        from += 1;
    }
    let message = message.get(from..).unwrap_or_default();
    match output.status.code() {
        Some(WAL_G_ABSENT) => ArchiveOutcome {
            code: Some(WAL_G_ABSENT),
            ..failure(format!(
                "{message} (WAL-G needs a wrapper for its exit codes: see docs/guides/backups.md)"
            ))
        },
        Some(code) => ArchiveOutcome { code: Some(code), ..failure(message.to_owned()) },
        None => failure(format!("it was terminated ({}) {message}", output.status)),
    }
}

/// Whether pgBackRest reports an error of one repository (`repo1: [FileMissingError] ...`). With several
/// repositories, `archive-get` warns about those that it cannot read, and exits with 1 if the others do not have the
/// file.
fn is_about_repository(line: &str) -> bool {
    let errors = line.split("repo").skip(1);
    errors
        .filter_map(|rest| rest.split_once(": ["))
        .any(|(number, _)| number.parse::<u32>().is_ok())
}

/// Ends the engines that this client of the gate has started.
pub(crate) fn end_engines_of(client: i32) {
    signal_all(descendants_of(client).into_iter().rev(), Signal::KILL);
}

/// Ends the child processes first: after the engine has ended, they can no longer be assigned to it.
fn end(pid: u32, signal: Signal) {
    let Ok(pid) = i32::try_from(pid) else { return };
    signal_all(descendants_of(pid).into_iter().rev().chain([pid]), signal);
}

fn signal_all(pids: impl Iterator<Item = i32>, signal: Signal) {
    for pid in pids {
        let held = Pid::from_raw(pid).map(|pid| pidfd_open(pid, PidfdFlags::empty()));
        if let Some(Ok(held)) = held {
            // The process may have ended already.
            let _ = pidfd_send_signal(&held, signal);
        }
    }
}

/// The result of the command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ArchiveOutcome {
    /// The exit code; `None` if the command was killed, could not be started, or did not produce what it reported.
    pub(crate) code: Option<i32>,
    /// The end of its output.
    pub(crate) message: String,
    /// The archive has a different file with this name, and the local one is not needed.
    #[serde(default)]
    pub(crate) left_out: bool,
    /// The segments that a batch has stored.
    #[serde(default)]
    pub(crate) also_stored: Vec<String>,
    /// Some repositories cannot be read, and the others lack the file.
    #[serde(skip)]
    pub(crate) is_partly_read: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    fn shell(text: &str) -> ArchiveCall {
        let arguments = vec!["-c".to_owned(), text.to_owned()];
        ArchiveCall { program: "/bin/sh".to_owned(), arguments, environment: Vec::new() }
    }

    #[test]
    fn the_exit_code_decides_the_outcome() {
        let long = limit(0);
        let run = |text: &str| run(&shell(text), long);
        assert_eq!(run("exit 0").code, Some(0));
        let failed = run("echo all is lost >&2; exit 3");
        assert_eq!((failed.code, failed.message.as_str()), (Some(3), "all is lost"));
        let killed = run("kill -9 $$");
        assert!(killed.code.is_none() && killed.message.contains("signal"), "{killed:?}");
        let chatty = run("head -c 100000 /dev/zero | tr '\\0' x; exit 1");
        assert_eq!(chatty.message.len(), KEPT.1);
        let missing = ArchiveCall { program: "/nonexistent".to_owned(), ..shell("") };
        assert!(super::run(&missing, long).message.contains("/nonexistent"));
    }

    #[test]
    fn an_absence_counts_only_if_all_repositories_were_read() {
        let run = |text: &str| run(&shell(text), limit(0));
        assert_eq!(run("exit 1").code, Some(1));
        assert_eq!(run("echo 'WARN: invalid option repo1-x: [none]' >&2; exit 1").code, Some(1));
        let hints = "for i in 1 2 3 4 5 6 7 8; do echo HINT >&2; done";
        let unread = format!("echo 'P00   WARN: repo12: [FileOpenError] denied' >&2; {hints}; ");
        let outcome = run(&format!("{unread} exit 1"));
        assert!(outcome.code.is_none() && outcome.message.contains("denied"), "{outcome:?}");
        assert_eq!(run(&format!("{unread} exit 0")).code, Some(0), "another one has it");
    }

    #[test]
    fn a_hanging_engine_is_ended_with_its_children() {
        let began = Instant::now();
        let outcome = run(&shell("sleep 600; echo never"), Duration::from_millis(100));
        assert!(outcome.code.is_none() && outcome.message.contains("killed"), "{outcome:?}");
        // If the child were still running, its output pipe would be read to the end.
        assert!(began.elapsed() < END_TIMEOUT, "{:?}", began.elapsed());
    }

    #[test]
    fn large_files_may_take_longer() {
        assert_eq!(limit(0), LIMIT);
        assert!(limit(16 << 20) > Duration::from_mins(3));
    }
}
