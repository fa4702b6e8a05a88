//! A primary that has ended while its postmaster still exists. The kernel needs up to half a second for each gigabyte of
//! shared memory that it frees, and a change of the primary must not wait for that.
//!
//! What must hold: such a server accepts no session again, and no other server starts beside it.

use super::LocalServer;
use crate::clock;
use fsm::Millis;
use postgres::postmaster::{Postmaster, ServerSignal};
use std::time::Duration;

/// After this time it counts as running again, so that a postmaster that hangs is stopped like any other.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The postmaster of a primary that has ended.
#[derive(Debug)]
pub struct ExitingServer {
    postmaster: Postmaster,
    since: Millis,
    /// No process is left that could write WAL.
    is_shut_down: bool,
}

impl LocalServer {
    /// The postmaster, if it has not exited yet.
    pub(super) fn exiting(&self) -> Option<&Postmaster> {
        let is_recent =
            |it: &&ExitingServer| Duration::from_millis(clock::now().since(it.since)) < TIMEOUT;
        self.exiting.as_ref().filter(is_recent).map(|it| &it.postmaster).filter(|it| it.is_alive())
    }

    pub(super) fn has_just_shut_down(&self) -> bool {
        self.exiting().is_some() && self.exiting.as_ref().is_some_and(|it| it.is_shut_down)
    }

    /// The server has written its shutdown checkpoint, and its children have ended.
    pub(super) fn record_shutdown(&mut self, postmaster: Postmaster) {
        self.exiting = Some(ExitingServer { postmaster, since: clock::now(), is_shut_down: true });
    }

    /// A child has crashed. The signal keeps PostgreSQL from starting again by itself, whatever its settings are.
    pub(super) fn end_crashed(&mut self, postmaster: Postmaster) {
        if let Err(error) = postmaster.signal(ServerSignal::ImmediateStop) {
            tracing::warn!("{error}");
        }
        self.postmaster.send_replace(None);
        self.forget_server();
        self.exiting = Some(ExitingServer { postmaster, since: clock::now(), is_shut_down: false });
    }

    /// Waits for the exit; returns whether it came within `limit`.
    pub async fn exits_within(&self, limit: Duration) -> bool {
        let Some(postmaster) = self.exiting() else { return true };
        tokio::time::timeout(limit, postmaster.exited()).await.is_ok()
    }

    pub async fn await_exit(&self) {
        self.exits_within(TIMEOUT).await;
    }
}
