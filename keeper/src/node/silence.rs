//! A server that runs and does not answer the keeper. Often its sessions only wait for a lock on a catalog, which
//! `VACUUM FULL` holds, while the applications in other databases are not affected.
//!
//! What must hold: the looks do not wait for such a server, since an election needs them. And sessions that wait do not
//! pile up: a backend does not notice that its client has left, and takes a connection of the applications.

use crate::node::{LocalNode, SQL_LIMIT, managed};
use postgres::children::ServerChild;
use postgres::session::{PostgresSession, SessionError};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::task::JoinHandle;

const WARNING: &str = "the keeper's queries wait for a lock on a system catalog of the database postgres; until its holder ends, the sync set and the settings of this node cannot change. If this lasts, look for it in pg_locks and pg_prepared_xacts on the primary, from another database";

/// An attempt to get an answer, beside the looks. Its result says first whether sessions had waited for a lock.
#[derive(Debug)]
pub struct PendingLogin(JoinHandle<(bool, Result<PostgresSession, SessionError>)>);

impl Drop for PendingLogin {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// How often this process has ended sessions that waited. Such a session gets no error that says so.
static ENDED_WAITS: AtomicU64 = AtomicU64::new(0);

/// Changes whenever [`end_lock_waits`] ends a session.
pub(crate) fn ended_waits() -> u64 {
    ENDED_WAITS.load(Ordering::SeqCst)
}

/// Ends the sessions of pgtandem that wait for a lock. Returns whether there was one.
pub(crate) async fn end_lock_waits(postmaster: i32) -> bool {
    let mut children = ServerChild::all(postmaster).await;
    children.retain(|child| child.waits_for_lock(managed::KEEPER));
    ENDED_WAITS.fetch_add(u64::from(!children.is_empty()), Ordering::SeqCst);
    children.iter().for_each(ServerChild::terminate);
    !children.is_empty()
}

impl LocalNode {
    /// The server has not answered in time.
    pub(super) fn note_silence(&mut self) {
        self.session = None;
        let (target, Some(postmaster)) = (self.target(), self.running()) else { return };
        self.seen.login = Some(PendingLogin(tokio::spawn(async move {
            let was_locked = end_lock_waits(postmaster.pid()).await;
            let answered = async {
                let session = PostgresSession::connect(&target, SQL_LIMIT).await?;
                session.overview().await.map(|_| session)
            };
            (was_locked, answered.await)
        })));
    }

    /// Whether a query would only wait again.
    pub(super) async fn is_silent(&mut self) -> bool {
        let Some(mut login) = self.seen.login.take_if(|login| login.0.is_finished()) else {
            return self.seen.login.is_some();
        };
        let Ok((was_locked, answered)) = (&mut login.0).await else { return false };
        if was_locked && answered.is_err() {
            self.warnings.insert("lock", WARNING.to_owned());
        }
        match answered {
            Ok(session) => self.session = Some(session),
            Err(error) if was_locked || matches!(error, SessionError::Timeout { .. }) => {
                self.note_silence();
            }
            Err(_) => {}
        }
        self.seen.login.is_some()
    }
}
