//! Why a server has ended by itself, from the end of its log and its exit status.
//!
//! A log has FATAL lines all day: wrong passwords, an upstream that is down. They explain an end only if the postmaster
//! names their process, or the server never accepted connections.

use super::phrases::{FATAL, PANIC, STARTUP_PROCESS};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

/// The signal by which the kernel ends a process if memory runs out.
const KILLED: u32 = 9;

/// Why a server has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrashCause {
    /// For operators.
    pub words: String,
    /// The data may be the cause: the server could not start, or could not replay.
    pub suspects_data: bool,
}

impl CrashCause {
    /// `was_starting`: the server was not seen to accept connections.
    pub(super) fn find(log: &str, status: Option<ExitStatus>, was_starting: bool) -> Option<Self> {
        if let Some(signal) = status.and_then(|status| status.signal()) {
            let words = format!("the postmaster was terminated by signal {signal}");
            return Some(Self { words, suspects_data: false });
        }
        let lines: Vec<_> = log.lines().collect();
        if let Some(cause) = of_child(&lines) {
            return Some(cause);
        }
        let is_cause = |line: &&str| PANIC.is_severity_of(line) || was_starting && is_fatal(line);
        let causes: Vec<_> = lines.into_iter().filter(is_cause).collect();
        let words = match causes.get(causes.len().saturating_sub(3)..) {
            Some(last) if !last.is_empty() => last.join("; "),
            Some(_) | None if log.contains("log destination \"syslog") => {
                format!("it exited with {}; the cause is in syslog", status?)
            }
            Some(_) | None => format!("it exited with {}", status?),
        };
        Some(Self { words, suspects_data: was_starting })
    }
}

/// The child whose end has ended the server (`LogChildExit` in postmaster.c), with its own last error.
fn of_child(lines: &[&str]) -> Option<CrashCause> {
    let is_crash = |line: &&str| {
        signal_in(line).is_some() || STARTUP_PROCESS.is_in(line) && line.contains("(PID ")
    };
    // The log of a collector may contain earlier servers. The version in the first line of each is not translated.
    let is_start = |line: &&str| line.contains("PostgreSQL ") && line.contains(", compiled by ");
    let start = lines.iter().rposition(is_start).unwrap_or(0);
    let lines = lines.get(start..)?;
    let (before, [crash, ..]) = lines.split_at(lines.iter().position(is_crash)?) else {
        return None;
    };
    let is_killed = signal_in(crash) == Some(KILLED);
    let pid = crash.split_once("(PID ").and_then(|(_, rest)| rest.split_once(')'));
    let is_own = |line: &&&str| pid.is_some_and(|(pid, _)| line.contains(&format!("[{pid}]")));
    // `log_line_prefix` may have no process ID.
    let has_pids = before.iter().any(|line| line.contains("] "));
    let mut errors = before.iter().filter(|line| is_fatal(line));
    let error = if has_pids { errors.rfind(is_own) } else { errors.next_back() };
    let words = match error {
        _ if is_killed => format!("{crash} (the kernel does that if memory runs out)"),
        Some(error) => format!("{error}; {crash}"),
        None => (*crash).to_owned(),
    };
    Some(CrashCause { words, suspects_data: STARTUP_PROCESS.is_in(crash) && !is_killed })
}

/// Reads `(PID 7) was terminated by signal 9: Killed`. Each language has the number before a colon, and an exit code has
/// no colon after it.
fn signal_in(line: &str) -> Option<u32> {
    let (_, rest) = line.split_once("(PID ")?.1.split_once(')')?;
    let (words, _) = rest.rsplit_once(": ")?;
    words.split(|letter: char| !letter.is_ascii_digit()).find_map(|digits| digits.parse().ok())
}

/// Without the errors for clients, if they are in English. Otherwise they are shown too.
fn is_fatal(line: &str) -> bool {
    const TO_CLIENTS: [&str; 2] = ["FATAL:  the database system is", "FATAL:  terminating"];
    let is_telling = PANIC.is_severity_of(line)
        || FATAL.is_severity_of(line)
        || line.contains("syntax error in");
    is_telling && !TO_CLIENTS.iter().any(|text| line.contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EARLIER: &str = "\
03:04:05 UTC [1] LOG:  starting PostgreSQL
03:04:05 UTC [2] FATAL:  the database system is starting up
03:04:05 UTC [7] FATAL:  could not connect to the primary server
";

    fn cause(last: &str, status: i32, was_starting: bool) -> CrashCause {
        let status = Some(ExitStatus::from_raw(status));
        CrashCause::find(&format!("{EARLIER}{last}"), status, was_starting).unwrap()
    }

    #[test]
    fn a_killed_process_is_named_and_is_no_fault_of_the_data() {
        for process in ["server process", "client backend", "startup process"] {
            let line = format!("[1] LOG:  {process} (PID 9) was terminated by signal 9: Killed");
            let found = cause(&line, 256, true);
            assert!(found.words.starts_with(&line) && !found.suspects_data, "{found:?}");
        }
        let found = cause("", 9, false);
        assert_eq!(found.words, "the postmaster was terminated by signal 9");
        assert!(!found.suspects_data);
    }

    #[test]
    fn a_failed_replay_comes_with_its_own_error() {
        let last = "\
03:04:06 UTC [3] PANIC:  WAL contains references to invalid pages
03:04:06 UTC [8] FATAL:  password authentication failed
03:04:06 UTC [1] LOG:  startup process (PID 3) was terminated by signal 6: Aborted";
        let CrashCause { words, suspects_data } = cause(last, 256, false);
        assert!(words.contains("invalid pages") && words.contains("signal 6") && suspects_data);
        assert!(!words.contains("FATAL"), "{words}");
    }

    #[test]
    fn a_translated_log_has_the_same_causes() {
        for killed in [
            "[1] LOG:  Startprozess (PID 3) wurde von Signal 9 beendet: Getötet",
            "[1] LOG:  processus de lancement (PID 3) a été arrêté par le signal 9 : Processus arrêté",
            "[1] LOG:  起動プロセス (PID 3)はシグナル9で終了しました: 強制終了",
        ] {
            let found = cause(killed, 256, true);
            assert!(found.words.starts_with(killed) && !found.suspects_data, "{found:?}");
        }
        let last = "\
[1] LOG:  Serverprozess (PID 2) wurde von Signal 9 beendet: Getötet
[1] LOG:  PostgreSQL 15.8 on x86_64-pc-linux-gnu, compiled by gcc 12.2.0, 64-bit startet
[1] LOG:  Background-Worker »logical replication launcher« (PID 4) beendete mit Status 1
[3] PANIK:  WAL enthält Verweise auf ungültige Seiten
[1] LOG:  Startprozess (PID 3) beendete mit Status 1";
        let found = cause(last, 256, false);
        assert!(found.words.starts_with("[3] PANIK") && found.suspects_data, "{found:?}");
    }

    #[test]
    fn other_errors_explain_only_a_failed_start() {
        let last = "03:04:06 UTC [1] FATAL:  could not create any TCP/IP sockets";
        assert!(cause(last, 256, true).words.ends_with("TCP/IP sockets"));
        assert_eq!(cause("", 256, false).words, "it exited with exit status: 1");
        assert_eq!(CrashCause::find(EARLIER, None, false), None);
    }
}
