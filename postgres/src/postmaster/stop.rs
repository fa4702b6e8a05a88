//! What can delay a fast shutdown: its checkpoint, which takes as long as it needs, and processes that wait for other
//! programs, which are ended. Only a hanging process delays an immediate one.

use super::Postmaster;
use crate::activity::{ProcessWork, WorkWatch};
use crate::archiver;
use crate::children::{ChildRole, ServerChild};
use crate::control_file::ControlFile;
use crate::pidfile::PidStatus;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time in which a consumer of WAL can confirm the end of the log. PostgreSQL would wait for it without a limit,
/// and so would all writes of a switchover.
const CONSUMER_TIMEOUT: Duration = Duration::from_millis(400);
/// A process that is left this long after an immediate shutdown hangs.
const QUIT_TIMEOUT: Duration = Duration::from_millis(500);
/// A postmaster that does not hang has passed an immediate shutdown on to its children by then.
const RELAY_TIMEOUT: Duration = Duration::from_millis(50);
/// How often the checkpointer is observed.
const POLL: Duration = Duration::from_millis(250);
/// How often the end of a shutdown is looked for. No event reports it, and writes wait.
const END_POLL: Duration = Duration::from_millis(10);

impl Postmaster {
    /// Waits until a primary that is stopping has written its shutdown checkpoint, and has no child left but its logger.
    /// It then only frees its shared memory, which takes the longer the more there is.
    pub async fn has_shut_down(&self) {
        while !self.is_shut_down().await {
            sleep(END_POLL).await;
        }
    }

    async fn is_shut_down(&self) -> bool {
        let dir = self.instance.data_dir.clone();
        let is_clean = move || ControlFile::read(&dir).is_ok_and(|file| file.is_shut_down);
        matches!(self.status().await, Ok(Some(PidStatus::Stopping)))
            && tokio::task::spawn_blocking(is_clean).await.unwrap_or_default()
            && ServerChild::all(self.pid()).await.iter().all(|it| it.role == ChildRole::Helper)
    }

    /// Waits for the end of a fast shutdown; `false` if it has made no progress for `max_wait`.
    pub(super) async fn ends_in_order(&self, max_wait: Duration) -> bool {
        let helped = async {
            let archiver = archiver::end_what_holds_up(&self.instance, self.pid());
            tokio::join!(self.end_consumers(), archiver);
        };
        tokio::select! {
            _ = self.exited() => true,
            () = self.stands_still(max_wait) => false,
            () = helped => false,
        }
    }

    /// Waits until the same sessions have ignored a fast shutdown for this long, and returns a description of each.
    pub async fn ignoring_sessions(&self, max_wait: Duration) -> Vec<String> {
        let (mut known, mut since) = (None, Instant::now());
        loop {
            sleep(POLL).await;
            let sessions: Vec<_> = ServerChild::all(self.pid())
                .await
                .iter()
                .filter_map(ServerChild::describe_session)
                .collect();
            if sessions.is_empty() {
                return std::future::pending().await;
            }
            if known.replace(sessions.len()) > Some(sessions.len()) {
                since = Instant::now();
            } else if since.elapsed() + POLL >= max_wait {
                return sessions;
            }
        }
    }

    /// Begins an immediate shutdown. Afterwards no session commits, even if the postmaster hangs.
    pub async fn quit(&self) -> std::io::Result<()> {
        if self.is_suspended() {
            return self.quit_suspended();
        }
        self.process.signal(Signal::QUIT)?;
        self.end_sessions().await
    }

    /// A postmaster that waits for a disk signals no child, and the sessions may need only another disk.
    async fn end_sessions(&self) -> std::io::Result<()> {
        match tokio::time::timeout(RELAY_TIMEOUT, self.exited()).await {
            Ok(_) => Ok(()),
            // A stopped process gets its signal only when it continues.
            Err(_) => self.signal_children(Signal::QUIT).and(self.signal_children(Signal::CONT)),
        }
    }

    /// Waits for the end of an immediate shutdown. No signal ends a process that waits for a disk, and its kernel answers
    /// keepalives, so its client would wait as long as the disk hangs.
    pub(super) async fn ends_at_once(&self) {
        if let Err(error) = self.end_sessions().await {
            tracing::warn!("cannot signal the sessions of PostgreSQL: {error}");
        }
        if tokio::time::timeout(QUIT_TIMEOUT, self.exited()).await.is_ok() {
            return;
        }
        let errors: Vec<_> = self
            .children()
            .filter_map(|child| child.and_then(|it| it.disconnect()).err())
            .collect();
        if let Some(error) =
            errors.iter().find(|it| it.kind() == std::io::ErrorKind::PermissionDenied)
        {
            tracing::warn!(%error, "cannot disconnect the clients of hanging processes");
        }
        // PostgreSQL would kill them after 5 s, unless its postmaster is stopped too. An election may be waiting.
        if let Err(error) =
            self.signal_children(Signal::KILL).and(self.process.signal(Signal::CONT))
        {
            tracing::debug!("cannot kill the hanging processes of PostgreSQL: {error}");
        }
        self.exited().await;
    }

    async fn stands_still(&self, max_wait: Duration) {
        let (mut checkpointer, mut since) = (WorkWatch::checkpointer(), Instant::now());
        while let Some(left) = max_wait.checked_sub(since.elapsed()) {
            sleep(left.min(POLL)).await;
            if checkpointer.observe(self.pid()).await == ProcessWork::Advanced {
                since = Instant::now();
            }
        }
    }

    /// Their slots keep the WAL that they have not confirmed. The signal is repeated: after the first one, a process
    /// may block while it sends the error to a client that does not read.
    async fn end_consumers(&self) {
        let mut named = BTreeSet::new();
        loop {
            sleep(CONSUMER_TIMEOUT).await;
            for child in ServerChild::all(self.pid()).await {
                if child.is_foreign_walsender() && named.insert(child.pid) {
                    tracing::warn!(
                        pid = child.pid,
                        "walsender {} of another program delays the shutdown: terminating it",
                        child.pid
                    );
                }
                if child.is_foreign() {
                    child.terminate();
                }
            }
        }
    }
}
