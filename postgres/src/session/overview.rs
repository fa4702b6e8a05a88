//! The state of a server that is queried several times per second, by a single cheap statement. Data that is rarely
//! needed is queried separately ([`crate::session::standby::RecoveryStatus`],
//! [`crate::session::settings::SettingRow`]).

use super::standby::lsn;
use super::{PostgresSession, SessionError, column};
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use tokio_postgres::Row;

/// The state of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerOverview {
    /// Its role.
    pub role: ServerRole,
    /// The value in this session, from any source.
    pub synchronous_standby_names: String,
    /// Changes whenever the server loads its configuration files.
    pub loaded: String,
}

/// The role of a server, with the data that only this role has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerRole {
    /// `pg_is_in_recovery()` is false.
    Primary {
        /// The timeline that it writes, see [`PostgresSession::current_timeline`].
        timeline: TimelineId,
        /// `pg_current_wal_flush_lsn()`.
        flushed: Lsn,
    },
    /// `pg_is_in_recovery()` is true.
    Standby(StandbyOverview),
}

/// The state of a standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyOverview {
    /// `pg_last_wal_receive_lsn()`; NULL after each restart until WAL was received.
    pub received: Option<Lsn>,
    /// `pg_last_wal_replay_lsn()`.
    pub replayed: Option<Lsn>,
    /// The slot that it streams from.
    pub streams_from: Option<String>,
    /// The end of the sender's log according to its last message, while the standby streams.
    pub upstream_end: Option<Lsn>,
    /// The process ID of the walreceiver, while the standby streams.
    pub receiver: Option<i32>,
}

impl ServerOverview {
    /// Whether it differs from `before` only by positions in the log.
    pub fn continues(&self, before: &Self) -> bool {
        let is_same_role = match (&self.role, &before.role) {
            (ServerRole::Primary { timeline, .. }, ServerRole::Primary { timeline: was, .. }) => {
                timeline == was
            }
            (ServerRole::Standby(is), ServerRole::Standby(was)) => {
                is.receiver == was.receiver && is.streams_from == was.streams_from
            }
            (ServerRole::Primary { .. } | ServerRole::Standby(_), _) => false,
        };
        is_same_role
            && self.loaded == before.loaded
            && self.synchronous_standby_names == before.synchronous_standby_names
    }
}

impl StandbyOverview {
    /// The end of its log.
    pub fn end(&self) -> Option<Lsn> {
        self.received.max(self.replayed)
    }
}

impl PostgresSession {
    /// Queries the state of the server.
    pub async fn overview(&self) -> Result<ServerOverview, SessionError> {
        let row = self.one("ask how the server stands", OVERVIEW, &[]).await?;
        let in_recovery = column(&row, 0, "pg_is_in_recovery")?;
        Ok(ServerOverview {
            role: if in_recovery { standby(&row)? } else { primary(&row)? },
            synchronous_standby_names: column(&row, 1, "synchronous_standby_names")?,
            loaded: column(&row, 8, "pg_conf_load_time")?,
        })
    }
}

fn standby(row: &Row) -> Result<ServerRole, SessionError> {
    Ok(ServerRole::Standby(StandbyOverview {
        received: lsn(row, 2, "pg_last_wal_receive_lsn")?,
        replayed: lsn(row, 3, "pg_last_wal_replay_lsn")?,
        streams_from: column(row, 4, "slot_name")?,
        upstream_end: lsn(row, 5, "latest_end_lsn")?,
        receiver: column(row, 9, "pid")?,
    }))
}

fn primary(row: &Row) -> Result<ServerRole, SessionError> {
    let flushed = lsn(row, 6, "pg_current_wal_flush_lsn")?;
    let file: Option<String> = column(row, 7, "pg_walfile_name")?;
    let digits = file.as_deref().and_then(|file| file.get(..8));
    let timeline = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
    Ok(ServerRole::Primary {
        timeline: timeline.map(TimelineId).ok_or(SessionError::Answer("pg_walfile_name"))?,
        flushed: flushed.ok_or(SessionError::Answer("pg_current_wal_flush_lsn"))?,
    })
}

/// Functions for a primary fail on a standby. If the server is promoted while the statement runs, the first column
/// still says standby, and the columns for a primary are ignored. `current_user` fails if the role was dropped: its
/// session would stay, and see no standbys.
const OVERVIEW: &str = "\
    SELECT pg_is_in_recovery(), current_setting('synchronous_standby_names'), \
           pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(), r.slot_name, r.latest_end_lsn, \
           CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() END, \
           CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_insert_lsn()) END, \
           extract(epoch FROM pg_conf_load_time())::text, r.pid, current_user \
      FROM (SELECT 1) one LEFT JOIN pg_stat_wal_receiver r ON r.status = 'streaming'";
