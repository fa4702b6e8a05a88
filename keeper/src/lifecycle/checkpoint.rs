//! The checkpoint before a planned stop. It takes as long as it needs. Before a switchover, the standbys get time for
//! their replay too.

use crate::clock;
use crate::member::LocalMember;
use crate::roles::streaming;
use crate::scope::ScopedValue;
use crate::server::{LocalServer, ServerScopes};
use fsm::Millis;
use fsm::node::StopCheckpoint;
use fsm::node::view::PendingCommand;
use postgres::session::{PostgresSession, SessionError};
use program::tasks::{OwnedTask, spawn_owned};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The connection ends with the server, and `drain-timeout` detects a checkpoint that does not advance.
pub const NO_LIMIT: Duration = Duration::from_hours(24 * 365);
/// Clients make further pages dirty during a checkpoint. After one this short, too few are left for another to help.
const SHORT: Duration = Duration::from_millis(300);
/// A standby replays this much before it is elected.
const SMALL_BACKLOG: u64 = 16 << 20;
/// Standbys report their replay to an idle primary once a second.
const REPLAY_INTERVAL: Duration = Duration::from_millis(1100);

#[derive(Debug)]
pub struct StopPreparation {
    task: ScopedValue<Option<OwnedTask<()>>>,
    /// When a stop, or the work before it, last advanced.
    advanced: watch::Sender<Option<Millis>>,
}

impl StopPreparation {
    pub fn new(scopes: &ServerScopes, advanced: watch::Sender<Option<Millis>>) -> Self {
        Self { task: scopes.run.value(), advanced }
    }

    /// If this fails, the shutdown checkpoint writes the pages.
    pub fn begin(&mut self, local: &LocalMember, server: &LocalServer) {
        let (target, advanced) = (server.target(), self.advanced.clone());
        let timers =
            if local.drains() { local.persisted().map(|it| it.assignment.timers) } else { None };
        let max_wait = timers.map(|timers| Duration::from_millis(timers.max_replay_time_ms));
        *self.task = Some(spawn_owned(async move {
            let written = async {
                let session = PostgresSession::connect(&target, crate::limits::SQL_LIMIT).await?;
                if let Some(max_wait) = max_wait {
                    await_replay(&session, max_wait, &advanced).await?;
                }
                write_dirty_pages(&session).await
            };
            if let Err(error) = written.await {
                tracing::info!("the checkpoint before the stop was not written: {error}");
            }
        }));
    }

    pub fn is_preparing_stop(&self) -> bool {
        self.task.as_ref().is_some_and(|task| !task.is_finished())
    }

    /// `is_writable`: the server answers, as a primary.
    pub fn observe(
        &mut self,
        local: &LocalMember,
        is_writable: bool,
        due: Option<PendingCommand>,
    ) -> StopCheckpoint {
        if due != Some(PendingCommand::Restart) && !local.drains() {
            *self.task = None;
            return StopCheckpoint::Done;
        }
        match &*self.task {
            Some(task) if !task.is_finished() => StopCheckpoint::Running,
            None if is_writable => StopCheckpoint::Due,
            Some(_) | None => StopCheckpoint::Done,
        }
    }
}

/// Waits while the backlog of the standbys shrinks. After the stop, writes would wait for it.
async fn await_replay(
    session: &PostgresSession,
    max_wait: Duration,
    advanced: &watch::Sender<Option<Millis>>,
) -> Result<(), SessionError> {
    let (began, mut before) = (Instant::now(), u64::MAX);
    loop {
        let rows = session.replication().await?;
        let positions = streaming(&rows).filter_map(|(_, row)| row.flush_lsn.zip(row.replay_lsn));
        let backlogs = positions.map(|(flushed, replayed)| flushed.bytes_since(replayed));
        let left = backlogs.filter(|bytes| *bytes > SMALL_BACKLOG).sum();
        if left == 0 || left >= before || began.elapsed() > max_wait {
            return Ok(());
        }
        if before == u64::MAX {
            tracing::info!("writes continue while the standbys replay {} MB", left >> 20);
        }
        before = left;
        advanced.send_replace(Some(clock::now()));
        tokio::time::sleep(REPLAY_INTERVAL).await;
    }
}

/// Repeats the checkpoint as long as that halves its time.
async fn write_dirty_pages(session: &PostgresSession) -> Result<(), SessionError> {
    let mut before = Duration::MAX;
    loop {
        let began = Instant::now();
        session.checkpoint(NO_LIMIT).await?;
        let took = began.elapsed();
        if took < SHORT || took > before / 2 {
            return Ok(());
        }
        before = took;
    }
}
