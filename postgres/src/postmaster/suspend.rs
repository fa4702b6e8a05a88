//! Suspends all processes of a server. Only a clean stop waits for the disk or for the server.

use super::{Postmaster, PostmasterError, ServerSignal};
use crate::children::{ChildRole, ServerChild};
use crate::process::{self, ProcessHandle};
use program::tasks::spawn_to_end;
use rustix::process::Signal;
use std::io;
use std::io::PipeWriter;
use std::process::Stdio;
use std::time::Duration;

/// Gets the postmaster and its children as arguments, and waits for the end of its input. Each process is judged by
/// itself, since the postmaster may die or continue without its sessions. Only a stopped process keeps its ID for certain.
const WATCHER: &str = r#"read -r nothing
PATH=$PATH:/usr/bin:/bin
files=$(printf '/proc/%s/status ' "$@")
rounds=0
while stopped=$(grep -ls '^State:.T' $files | cut -d / -f 3) && [ -n "$stopped" ]; do
  if [ $((rounds += 1)) -gt 30 ]; then
    if grep -qs "^PPid:.$1\$" $files; then kill -QUIT "$1"; fi
    kill -QUIT $stopped
    kill -CONT $stopped
    exit
  fi
  sleep 0.5 || exit
done"#;

/// After this is dropped or its process has died, a new keeper has 15 s to join and resume the server. Then the server
/// gets an immediate shutdown, since it would hold its clients for ever.
#[derive(Debug)]
#[must_use]
pub struct ServerSuspension {
    _to_watcher: PipeWriter,
}

impl Postmaster {
    /// No client gets an answer until [`Self::resume`].
    pub fn suspend(&self) -> io::Result<ServerSuspension> {
        self.process.signal(Signal::STOP)?;
        // A search of all processes takes seconds beside busy sessions. It finds those that the list has missed.
        for child in self.children_among(process::likely_children(self.pid())).flatten() {
            drop(child.signal(Signal::STOP));
        }
        self.signal_children(Signal::STOP)?;
        Ok(ServerSuspension { _to_watcher: self.start_watcher()? })
    }

    fn start_watcher(&self) -> io::Result<PipeWriter> {
        let (input, to_watcher) = io::pipe()?;
        let pids = [self.pid()].into_iter().chain(process::children_of(self.pid()));
        let mut watcher = tokio::process::Command::new("/bin/sh");
        watcher.args(["-c", WATCHER, "sh"]).args(pids.map(|pid| pid.to_string()));
        watcher.stdin(input).stdout(Stdio::null()).stderr(Stdio::null());
        watcher.current_dir("/").process_group(0);
        // The disk of the program may hang.
        tokio::task::spawn_blocking(move || match watcher.spawn() {
            Ok(mut child) => drop(spawn_to_end(async move { child.wait().await })),
            Err(error) => tracing::warn!("cannot watch the suspension of PostgreSQL: {error}"),
        });
        Ok(to_watcher)
    }

    /// Whether a suspension outlasts this process. The kernel lets a postmaster of the same session continue, as the
    /// member of an orphaned process group.
    pub fn stays_suspended(&self) -> bool {
        self.exit.is_none() || process::leads_session(self.pid())
    }

    /// The sessions continue.
    pub fn resume(&self) -> io::Result<()> {
        self.signal_children(Signal::CONT)?;
        self.process.signal(Signal::CONT)
    }

    /// Begins the immediate shutdown of a suspended server. Each process has the signal before it runs again.
    pub fn quit_suspended(&self) -> io::Result<()> {
        self.signal_children(Signal::QUIT)?;
        self.process.signal(Signal::QUIT)?;
        self.resume()
    }

    /// Shuts a suspended server down cleanly, unless that makes no progress for `max_wait`. No session begins another statement.
    pub async fn stop_suspended(&self, max_wait: Duration) -> Result<(), PostmasterError> {
        // The postmaster would let the walsenders wait for standbys that are out of reach.
        for child in ServerChild::all(self.pid()).await {
            if matches!(child.role, ChildRole::Session { .. } | ChildRole::Walsender { .. }) {
                child.terminate();
            }
        }
        self.signal(ServerSignal::FastStop)?;
        let failed =
            |source| PostmasterError::Process { action: "resume", pid: self.pid(), source };
        self.resume().map_err(failed)?;
        self.stop(&[(ServerSignal::FastStop, max_wait)]).await.map(drop)
    }

    /// Whether a signal has suspended any of its processes.
    pub fn is_suspended(&self) -> bool {
        process::children_of(self.pid()).into_iter().chain([self.pid()]).any(process::is_suspended)
    }

    pub(super) fn signal_children(&self, signal: Signal) -> io::Result<()> {
        let results: Vec<_> = self.children().map(|child| child?.signal(signal)).collect();
        // An error spares no other child.
        results.into_iter().collect()
    }

    pub(super) fn children(&self) -> impl Iterator<Item = io::Result<ProcessHandle>> {
        self.children_among(process::children_of(self.pid()))
    }

    fn children_among(&self, pids: Vec<i32>) -> impl Iterator<Item = io::Result<ProcessHandle>> {
        pids.into_iter().filter_map(|pid| {
            // Checked with the pidfd open, since the process ID may have been reused.
            ProcessHandle::open(pid)
                .transpose()
                .filter(|_| process::parent(pid) == Some(self.pid()))
        })
    }
}
