//! The archiver of a server that is being stopped, which can delay the stop without a limit.
//!
//! At a fast shutdown, PostgreSQL ends the sessions, writes the shutdown checkpoint, lets the walsenders send it, and
//! then waits for the archiver, however long its command takes (`PM_SHUTDOWN_2` in postmaster.c;
//! docs/internals/postgres-facts.md, section 12).
//!
//! What must hold: the archiver is ended only after the control file says "shut down" and no process that sends or
//! writes data is left, so that neither the data nor a standby is incomplete. A segment that was not archived keeps
//! its `.ready` file for the next start as a primary. The archiver gets the same signal as from PostgreSQL (SIGTERM
//! to its process group): the server then ends in order and keeps its statistics, which version 18 writes last. Not
//! here: what happens if that does not help ([`crate::postmaster::Postmaster::stop`]).

use crate::children::{ChildRole, ServerChild};
use crate::instance::ServerInstance;
use crate::process::{self, ProcessHandle};
use std::time::Duration;
use tokio::time::Instant;

/// The time for an archive command, including its time before the stop. The next primary archives that segment again.
const GRACE: Duration = Duration::from_secs(1);

/// After this time, the archive command and the server should have ended.
const TERM_TIMEOUT: Duration = Duration::from_millis(500);

/// How often the control file, and then the archive command, are checked; neither sends an event.
const POLL: Duration = Duration::from_millis(100);

/// Waits until a stopping server waits only for its archiver, and ends the archiver if it takes too long. Returns
/// only if that did not help either: the caller waits for the end of the server at the same time.
pub(crate) async fn end_what_holds_up(instance: &ServerInstance, postmaster: i32) {
    let archiver = last_one(instance, postmaster).await;
    allow(archiver).await;
    tracing::warn!(
        pid = archiver,
        "the archive command is still running after the shutdown checkpoint: terminating it; files that are not archived stay in pg_wal"
    );
    for process in members(archiver) {
        if let Err(error) = process.signal(rustix::process::Signal::TERM) {
            tracing::warn!(pid = process.pid(), %error, "cannot terminate the archive command");
        }
    }
    tokio::time::sleep(TERM_TIMEOUT).await;
}

/// Lets a working command finish within its limit. An archive library has no process of its own.
async fn allow(archiver: i32) {
    let deadline = Instant::now() + GRACE;
    let is_stuck =
        |pid: &i32| *pid != archiver && process::age(*pid).is_some_and(|age| age > GRACE);
    while Instant::now() < deadline && !process::members_of(archiver).iter().any(is_stuck) {
        tokio::time::sleep(POLL).await;
    }
}

/// Waits until only the archiver delays the server; waits forever if there is no archiver.
async fn last_one(instance: &ServerInstance, postmaster: i32) -> i32 {
    loop {
        let children = ServerChild::all(postmaster).await;
        if let Some(other) = children.iter().find(|child| comes_first(&child.role)) {
            // The end of the process is an event. If it has ended already, the next check does not find it.
            if let Ok(Some(other)) = ProcessHandle::open(other.pid) {
                other.exited().await;
            }
            continue;
        }
        let Some(archiver) = children.iter().find(|child| child.role == ChildRole::Archiver) else {
            return std::future::pending().await;
        };
        // A read during a write may return damaged content; it is then read again.
        if instance.control_data().await.is_ok_and(|control| control.state.is_clean()) {
            return archiver.pid;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Whether a process ends before the archiver. From version 18 on, the checkpointer and the helpers end after it.
fn comes_first(role: &ChildRole) -> bool {
    !matches!(role, ChildRole::Archiver | ChildRole::Checkpointer | ChildRole::Helper)
}

/// The archiver and its child processes.
fn members(archiver: i32) -> Vec<ProcessHandle> {
    let found = process::members_of(archiver);
    // Checked again with the pidfd open, since the process ID may have been reused.
    let held = found.into_iter().filter_map(|pid| ProcessHandle::open(pid).ok().flatten());
    held.filter(|held| process::members_of(archiver).contains(&held.pid())).collect()
}
