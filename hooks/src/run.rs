//! Runs a hook once, within a time limit.
//!
//! A command gets its own process group. The whole group is killed when the command has ended, when the time limit is
//! over, or when the call is dropped. The output goes to the log line by line, with the event's id. POST requests are
//! in [`crate::web`].

use crate::hook::{Hook, HookTarget};
use crate::notice::variables;
use crate::outcome::{LONGEST_REASON, MOST_BYTES, RunOutcome, printable};
use crate::web::WebSender;
use program::process_group::ProcessGroup;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde_json::{Map, Value};
use std::os::fd::OwnedFd;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Interest,
};
use tokio::process::{Child, Command};

/// How long to wait for the end of the output after the command has ended: a process that it left behind may keep the
/// output open.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// Exit codes with which a shell or `env` reports that it could not run or find a program.
const NOT_RUN: [i32; 2] = [126, 127];
/// Environment variables for the program that runs the hook, which the hook must not inherit.
const OURS: [&str; 6] = [
    "NOTIFY_SOCKET",
    "WATCHDOG_USEC",
    "WATCHDOG_PID",
    "LISTEN_FDS",
    "LISTEN_PID",
    "LISTEN_FDNAMES",
];

/// Runs a hook. `object` is its input ([`crate::HookNotice::object`]).
pub async fn run(
    hook: &Hook,
    web: &WebSender,
    object: &Map<String, Value>,
    limit: Duration,
) -> RunOutcome {
    let id = object.get("event_id").and_then(Value::as_str).unwrap_or_default();
    let body = Value::from(object.clone()).to_string();
    match &hook.target {
        HookTarget::Command { program, arguments } => {
            let starter = program::session::starter(program.as_ref());
            let mut command = starter.map_or_else(|| Command::new(program), Command::new);
            if starter.is_some() {
                command.arg(program);
            } else {
                command.process_group(0);
            }
            command.args(arguments).envs(variables(object));
            execute(command, (hook, id), body.as_bytes(), limit).await
        }
        HookTarget::Webhook(url) => {
            let posted = tokio::time::timeout(limit, web.post(url, id, body)).await;
            posted.unwrap_or(RunOutcome::TimedOut)
        }
    }
}

async fn execute(
    mut command: Command,
    about: (&Hook, &str),
    input: &[u8],
    limit: Duration,
) -> RunOutcome {
    leave_out_what_is_ours(&mut command);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true).current_dir("/");
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return RunOutcome::Failed(format!("it could not be started: {error}")),
    };
    let group = ProcessGroup::of(&child);
    let last = tokio::time::timeout(limit, attend(&mut child, group.id(), about, input)).await;
    // Kill the group before the process is reaped: until then its number cannot be reused.
    drop(group);
    let ended = tokio::time::timeout(LAST_WORDS, child.wait()).await;
    match (last, ended) {
        (Ok(Ok(last)), Ok(Ok(status))) => outcome_of(status, last),
        (Ok(Err(error)), _) | (Ok(Ok(_)), Ok(Err(error))) => {
            RunOutcome::Failed(format!("waiting for it failed: {error}"))
        }
        (Err(_), _) | (Ok(Ok(_)), Err(_)) => RunOutcome::TimedOut,
    }
}

fn outcome_of(status: ExitStatus, last: Option<String>) -> RunOutcome {
    match status.code() {
        Some(0) => RunOutcome::Done,
        Some(code) if NOT_RUN.contains(&code) => {
            let why = last.map_or_default(|last| format!(": {last}"));
            RunOutcome::Failed(format!("its command cannot be run ({status}){why}"))
        }
        Some(_) => RunOutcome::Refused(last.unwrap_or_else(|| status.to_string())),
        None => RunOutcome::Failed(status.to_string()),
    }
}

fn leave_out_what_is_ours(command: &mut Command) {
    let given: Vec<_> = command.as_std().get_envs().map(|(name, _)| name.to_owned()).collect();
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        let ours = text.starts_with("PGTANDEM_") || OURS.contains(&text.as_ref());
        if ours && !given.contains(&name) {
            command.env_remove(&name);
        }
    }
}

/// Becomes readable when the process has ended.
#[expect(deprecated, reason = "its successor is unsafe; an OwnedFd is what that asks for")]
fn watch(process: OwnedFd) -> std::io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(process, Interest::READABLE)
}

/// Writes the input, reads the output, and waits until the process has ended, without reaping it. Returns the last
/// line of the output.
async fn attend(
    child: &mut Child,
    pid: Option<Pid>,
    about: (&Hook, &str),
    input: &[u8],
) -> std::io::Result<Option<String>> {
    let pid = pid.ok_or_else(|| std::io::Error::other("it has no number"))?;
    let process = watch(pidfd_open(pid, PidfdFlags::empty())?)?;
    let stdin = child.stdin.take();
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let feed = async {
        if let Some(mut pipe) = stdin {
            // The command need not read its input.
            drop(pipe.write_all(input).await);
        }
    };
    let (mut out, mut err) = (None, None);
    {
        let talk = async {
            tokio::join!(feed, listen(stdout, about, &mut out), listen(stderr, about, &mut err))
        };
        tokio::pin!(talk);
        let talked = tokio::select! {
            ended = process.readable() => ended.map(|_| false)?,
            _ = &mut talk => true,
        };
        if talked {
            drop(process.readable().await?);
        } else {
            drop(tokio::time::timeout(LAST_WORDS, talk).await);
        }
    }
    Ok(err.or(out))
}

/// Logs the output, and returns its last line.
async fn listen(
    pipe: Option<impl AsyncRead + Unpin>,
    (hook, id): (&Hook, &str),
    last: &mut Option<String>,
) {
    let Some(pipe) = pipe else { return };
    let mut reader = BufReader::new(pipe);
    let mut left = MOST_BYTES;
    while left > 0 {
        let mut line = Vec::new();
        let bound = u64::try_from(left).unwrap_or(u64::MAX);
        match (&mut reader).take(bound).read_until(b'\n', &mut line).await {
            Ok(0) | Err(_) => return,
            Ok(read) => left = left.saturating_sub(read),
        }
        let line = printable(&String::from_utf8_lossy(&line));
        if !line.is_empty() {
            tracing::info!(event.id = id, "{hook}: {line}");
            *last = Some(line.chars().take(LONGEST_REASON).collect());
        }
    }
    tracing::info!(event.id = id, "{hook}: further output is not logged");
    // Discard the rest, so that the writer does not block.
    drop(tokio::io::copy(&mut reader, &mut tokio::io::sink()).await);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    const LIMIT: Duration = Duration::from_secs(20);

    fn command(line: &str) -> Hook {
        Hook::parse(&format!("on_fence={line}"), &["on_fence"]).unwrap()
    }

    fn object() -> Map<String, Value> {
        serde_json::json!({ "event_id": "f-1-7", "role": "standby" }).as_object().unwrap().clone()
    }

    async fn run_hook(hook: &Hook, object: &Map<String, Value>, limit: Duration) -> RunOutcome {
        run(hook, &WebSender::new(&[], None).unwrap(), object, limit).await
    }

    #[tokio::test]
    async fn a_command_gets_json_and_variables() {
        let script = r#"sh -c 'test "$PGTANDEM_EVENT_ID $PGTANDEM_ROLE" = "f-1-7 standby" && grep -q "\"event_id\":\"f-1-7\""'"#;
        assert_eq!(run_hook(&command(script), &object(), LIMIT).await, RunOutcome::Done);
    }

    #[tokio::test]
    async fn the_last_line_is_the_reason() {
        let hook = command("sh -c 'echo first; echo the disk is old >&2; exit 3'");
        let refused = RunOutcome::Refused("the disk is old".to_owned());
        assert_eq!(run_hook(&hook, &object(), LIMIT).await, refused);
        let silent = run_hook(&command("false"), &object(), LIMIT).await;
        assert_eq!(silent, RunOutcome::Refused("exit status: 1".to_owned()));
        let binary = command(r#"sh -c 'printf "the \377\033[2Jdisk\r\n" >&2; exit 3'"#);
        let shown = RunOutcome::Refused("the \u{fffd} [2Jdisk".to_owned());
        assert_eq!(run_hook(&binary, &object(), LIMIT).await, shown, "nothing steers a terminal");
    }

    /// The keeper's session has a higher priority than those of PostgreSQL.
    #[tokio::test]
    async fn a_command_has_a_session_of_its_own() {
        let hook = command(r#"sh -c 'test "$(cut -d " " -f 6 /proc/$$/stat)" = $$'"#);
        assert_eq!(run_hook(&hook, &object(), LIMIT).await, RunOutcome::Done);
    }

    /// A missing script does not prevent a promotion.
    #[tokio::test]
    async fn what_cannot_be_run_refuses_nothing() {
        for line in [
            "/no/such/program",
            "env A=1 /no/such/program",
            "sh -c 'no-such-program'",
            "sh -c /etc/passwd",
        ] {
            let outcome = run_hook(&command(line), &object(), LIMIT).await;
            assert!(matches!(outcome, RunOutcome::Failed(_)), "{line}: {outcome:?}");
        }
    }

    /// A value that is too long for a variable is still in the JSON. A daemon that keeps the input open is not waited
    /// for.
    #[tokio::test]
    async fn long_values_are_in_the_json() {
        let reason = "\u{1f418}".repeat(100_000);
        let object = serde_json::json!({ "reason": reason }).as_object().unwrap().clone();
        let whole = r#"sh -c 'test ${#PGTANDEM_REASON} -ge 30000 && test "$(wc -c)" -gt 400000'"#;
        assert_eq!(run_hook(&command(whole), &object, LIMIT).await, RunOutcome::Done);
        let hook = command("sh -c 'exec 3<&0; setsid sleep 20 <&3 & exit 0'");
        assert_eq!(run_hook(&hook, &object, Duration::from_secs(10)).await, RunOutcome::Done);
    }

    /// Processes that are left in its group end with it.
    #[tokio::test]
    async fn endless_output_ends_with_the_hook() {
        let outcome = run_hook(&command("sh -c 'yes & exit 3'"), &object(), LIMIT).await;
        assert!(matches!(outcome, RunOutcome::Refused(_)), "{outcome:?}");
    }

    /// All processes that it has started are killed with it.
    #[tokio::test]
    async fn a_hook_that_hangs_is_killed_with_all_that_it_started() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        let hook = command(&format!("sh -c 'sleep 1000 & echo $! > {}; wait'", file.display()));
        let outcome = run_hook(&hook, &object(), Duration::from_millis(500)).await;
        assert_eq!(outcome, RunOutcome::TimedOut);
        let pid = std::fs::read_to_string(&file).unwrap();
        let stat = std::path::PathBuf::from(format!("/proc/{}/stat", pid.trim()));
        let begin = Instant::now();
        let lives = || {
            let stat = std::fs::read_to_string(&stat).unwrap_or_default();
            !stat.is_empty() && !stat.contains(") Z ")
        };
        while lives() {
            assert!(begin.elapsed() < LIMIT, "the grandchild lives on");
            tokio::task::yield_now().await;
        }
    }

    /// A daemon that keeps the output open is not waited for.
    #[tokio::test]
    async fn what_is_left_behind_holds_up_nothing() {
        let hook = command("sh -c 'setsid sleep 30 & echo $!; exit 0'");
        assert_eq!(run_hook(&hook, &object(), LIMIT).await, RunOutcome::Done);
    }

    #[tokio::test]
    async fn more_than_a_pipe_holds_is_read_away() {
        let hook = command("sh -c 'head -c 1000000 /dev/zero | tr \"\\\\0\" x; echo; exit 0'");
        assert_eq!(run_hook(&hook, &object(), LIMIT).await, RunOutcome::Done);
    }
}
