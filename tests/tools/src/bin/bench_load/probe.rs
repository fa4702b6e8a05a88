//! A client program, and the times of the lines that it prints.

use anyhow::{Context as _, Result};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::process::Child;
use tokio::sync::watch;
use tokio::time::timeout;

/// Enough to compile a client, and for each outage.
const LIMIT: Duration = Duration::from_mins(3);

/// Dropping it kills the program.
pub struct ClientProbe {
    pub name: &'static str,
    seen: watch::Receiver<ProbeLines>,
    _child: Child,
}

#[derive(Default)]
struct ProbeLines {
    commits: Vec<Instant>,
    errors: Vec<(Instant, String)>,
}

impl ClientProbe {
    /// Returns once it commits.
    pub async fn start(name: &'static str, command: Command) -> Result<Self> {
        let mut command = tokio::process::Command::from(command);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let (lines, seen) = watch::channel(ProbeLines::default());
        tokio::spawn(read(child.stdout.take().context("no output")?, lines.clone()));
        tokio::spawn(read(child.stderr.take().context("no output")?, lines));
        let probe = Self { name, seen, _child: child };
        probe.next_commit().await?;
        Ok(probe)
    }

    async fn next_commit(&self) -> Result<Instant> {
        let mut seen = self.seen.clone();
        let count = seen.borrow().commits.len();
        drop(timeout(LIMIT, seen.wait_for(|lines| lines.commits.len() > count)).await);
        let lines = seen.borrow();
        let failure = || format!("{} does not commit: {:?}", self.name, lines.errors.last());
        lines.commits.get(count).copied().with_context(failure)
    }

    /// The time between its next two commits, which includes its own pause.
    pub async fn pace(&self) -> Result<Duration> {
        let first = self.next_commit().await?;
        Ok(self.next_commit().await? - first)
    }

    /// Its longest time without a commit since the fault, and its first and last error in that time.
    pub fn longest_wait(&self, fault: Instant) -> Option<(Duration, String)> {
        let lines = self.seen.borrow();
        let waits = lines.commits.array_windows().filter(|[_, end]| *end > fault);
        let [start, end] = *waits.max_by_key(|[start, end]| *end - *start)?;
        let mut errors = lines.errors.iter().filter(|(at, _)| (start..end).contains(at));
        let described = [errors.next(), errors.next_back()].into_iter().flatten();
        let trace: Vec<_> =
            described.map(|(at, why)| format!("after {:.2?}: {why:.160}", *at - start)).collect();
        Some((end - start, trace.join("; ")))
    }
}

/// The clients print a commit as two numbers, or as three and `acknowledged`.
async fn read(output: impl AsyncRead + Unpin, all: watch::Sender<ProbeLines>) {
    let mut lines = BufReader::new(output).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let text = line.trim_start_matches(|c: char| c.is_ascii_digit() || c == ' ').trim();
        all.send_modify(|all| match text {
            _ if line.trim().is_empty() => {}
            "" | "acknowledged" => all.commits.push(Instant::now()),
            why => all.errors.push((Instant::now(), why.to_owned())),
        });
    }
}
