//! The keeper's session. If it gets no answer, it often only waits for a lock on a catalog, which `VACUUM FULL` holds,
//! while the applications in other databases are not affected.
//!
//! What must hold: no observation waits for such a server, since an election needs them. And sessions that wait do not
//! pile up.

use super::LocalServer;
use crate::limits::SQL_LIMIT;
use crate::roles;
use crate::roles::lock_waits::end_lock_waits;
use postgres::postmaster::Postmaster;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use program::tasks::{OwnedTask, spawn_owned};

const WARNING: &str = "the keeper's queries wait for a lock on a system catalog of the database postgres; until its holder ends, the sync set and the settings of this node cannot change. If this lasts, look for it in pg_locks and pg_prepared_xacts on the primary, from another database";

/// An attempt to get an answer, beside the observations. Its result says first whether sessions had waited for a lock.
#[derive(Debug)]
pub struct PendingLogin(OwnedTask<(bool, Result<PostgresSession, SessionError>)>);

impl LocalServer {
    /// The local address for the keeper's own sessions.
    pub fn target(&self) -> SessionTarget {
        let running = self.running();
        let instance = running.as_ref().map_or(&self.instance, Postmaster::instance);
        roles::keeper_at(instance, &self.passwords.borrow())
    }

    /// Opens a new connection: only a new one shows the settings that are in force.
    pub async fn connect(&self) -> Result<PostgresSession, SessionError> {
        let target = self.target();
        // Its socket is still open, so a login would wait until the postmaster has freed its memory.
        if self.exiting().is_some() {
            let (to, message) = (target.name(), "it has stopped".to_owned());
            return Err(SessionError::NotNow { to, message });
        }
        PostgresSession::connect(&target, SQL_LIMIT).await
    }

    /// The open connection; opened if there is none.
    pub async fn session(&mut self) -> Result<&PostgresSession, SessionError> {
        if self.session.as_ref().is_none_or(PostgresSession::is_closed) {
            self.session = Some(self.connect().await?);
        }
        self.session.as_ref().ok_or(SessionError::Answer("a connection"))
    }

    pub fn open_session(&self) -> Option<&PostgresSession> {
        self.session.as_ref()
    }

    pub fn close_session(&mut self) {
        self.session = None;
    }

    /// Why the server has rejected the keeper's last login.
    pub fn rejection(&self) -> Option<&str> {
        self.run.rejection.as_deref()
    }

    /// The server has not answered in time.
    pub(super) fn record_silence(&mut self) {
        let slow = self.session.take();
        let (target, Some(postmaster)) = (self.target(), self.running()) else { return };
        self.run.login = Some(PendingLogin(spawn_owned(async move {
            let was_locked = end_lock_waits(postmaster.pid()).await;
            let answered = async {
                let session = PostgresSession::connect(&target, SQL_LIMIT).await?;
                session.overview().await.map(|_| session)
            };
            // An overloaded server answers an open session long before it completes a login.
            let continued = async {
                let session = slow?;
                session.overview().await.ok().map(|_| session)
            };
            tokio::select! {
                Some(session) = continued => (was_locked, Ok(session)),
                answer = answered => (was_locked, answer),
            }
        })));
    }

    /// Whether a query would only wait again.
    pub(super) async fn is_silent(&mut self) -> bool {
        let Some(mut login) = self.run.login.take_if(|login| login.0.is_finished()) else {
            return self.run.login.is_some();
        };
        let Ok((was_locked, answered)) = (&mut login.0).await else { return false };
        if was_locked && answered.is_err() {
            self.notices.warn("lock", WARNING.to_owned());
        }
        match answered {
            Ok(session) => self.session = Some(session),
            Err(error) if was_locked || matches!(error, SessionError::Timeout { .. }) => {
                self.record_silence();
            }
            Err(_) => {}
        }
        self.run.login.is_some()
    }
}
