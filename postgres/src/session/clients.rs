//! The sessions of applications: which of them lack the library that holds commits, and how they are ended.

use super::{PostgresSession, SessionError, column};
use std::path::Path;

/// The sessions that do not load the library, although it is on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnheldSessions {
    /// What has its own list of libraries, as `ALTER` names it: the system, a role or a database.
    pub overridden_by: Option<String>,
    /// The number of sessions from before the library was turned on.
    pub older: i64,
}

/// For whom a server has connections left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionRoom {
    /// For each role.
    Enough,
    /// Only reserved ones are left.
    OnlySuperusers,
    /// None is left.
    Exhausted,
}

/// What was done for a server on which only superusers can log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreedConnections {
    /// So many sessions were ended. 0 if no commit waits and no session is idle.
    Ended(i64),
    /// None: each session has a commit that waits for a standby. Its end would not free its connection, or else would show
    /// its rows.
    AllWait,
}

impl PostgresSession {
    /// Loads a library into this session, which has to be that of a superuser.
    pub async fn load(&self, library: &Path) -> Result<(), SessionError> {
        let path = postgres_protocol::escape::escape_literal(&library.display().to_string());
        let sql = format!("LOAD {path}");
        self.limited("load it", self.limit, self.client.batch_execute(&sql)).await
    }

    /// `since` is when the library was turned on, in seconds since 1970.
    pub async fn unheld_sessions(&self, since: f64) -> Result<UnheldSessions, SessionError> {
        let row = self.one("ask for the libraries of sessions", UNHELD, &[&since]).await?;
        Ok(UnheldSessions {
            overridden_by: column(&row, 0, "setrole")?,
            older: column(&row, 1, "count")?,
        })
    }

    /// Which roles can still log in.
    pub async fn connection_room(&self) -> Result<ConnectionRoom, SessionError> {
        let row = self.one("count the sessions", FREE_AND_RESERVED, &[]).await?;
        let free: i64 = column(&row, 0, "max_connections")?;
        Ok(if free <= 0 {
            ConnectionRoom::Exhausted
        } else if free <= column(&row, 1, "reserved_connections")? {
            ConnectionRoom::OnlySuperusers
        } else {
            ConnectionRoom::Enough
        })
    }

    /// Ends some sessions of other programs: idle ones, or else others while a commit waits for a standby.
    pub async fn free_connections(&self) -> Result<FreedConnections, SessionError> {
        let row = self.one("free some connections", FREE_CONNECTIONS, &[]).await?;
        let (ended, has_waiter) = (column(&row, 0, "count")?, column(&row, 1, "exists")?);
        Ok(if ended == 0 && has_waiter {
            FreedConnections::AllWait
        } else {
            FreedConnections::Ended(ended)
        })
    }

    /// Ends all sessions of applications.
    pub async fn end_clients(&self) -> Result<(), SessionError> {
        self.one("end the sessions of applications", END_CLIENTS, &[]).await.map(drop)
    }

    /// Ends the workers of subscriptions that have run for a second, unless their commit waits.
    pub async fn end_subscribers(&self) -> Result<(), SessionError> {
        self.one("end the workers of subscriptions", END_SUBSCRIBERS, &[]).await.map(drop)
    }
}

const UNHELD: &str = "\
    SELECT coalesce((SELECT 'SYSTEM' FROM pg_settings WHERE name = 'session_preload_libraries' \
                        AND sourcefile LIKE '%/postgresql.auto.conf'), \
           (SELECT CASE WHEN setrole = 0 AND setdatabase <> 0 THEN 'DATABASE ' || quote_ident(datname) \
                   ELSE 'ROLE ' || coalesce(quote_ident(rolname), 'ALL') \
                        || coalesce(' IN DATABASE ' || quote_ident(datname), '') END \
              FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS c \
              LEFT JOIN pg_database d ON d.oid = setdatabase LEFT JOIN pg_roles r ON r.oid = setrole \
             WHERE starts_with(c, 'session_preload_libraries=') ORDER BY 1 LIMIT 1)), \
           (SELECT count(*) FROM pg_stat_activity \
             WHERE backend_type = 'client backend' AND NOT starts_with(usename, 'pgtandem_') \
               AND backend_start < to_timestamp($1))";

const FREE_AND_RESERVED: &str = "\
    SELECT current_setting('max_connections')::int - count(*), \
           current_setting('superuser_reserved_connections')::int8 \
             + coalesce(current_setting('reserved_connections', true)::int, 0) \
      FROM pg_stat_activity WHERE backend_type = 'client backend'";

const FREE_CONNECTIONS: &str = "\
    WITH others AS ( \
      SELECT *, wait_event IS NOT DISTINCT FROM 'SyncRep' AS waits FROM pg_stat_activity \
       WHERE backend_type = 'client backend' AND NOT starts_with(usename, 'pgtandem_')) \
    SELECT count(pg_terminate_backend(pid)), EXISTS (SELECT FROM others WHERE waits) FROM ( \
      SELECT pid FROM others \
       WHERE state = 'idle' OR NOT waits AND EXISTS (SELECT FROM others WHERE waits) \
       ORDER BY state = 'idle' DESC, state_change LIMIT 8) AS chosen";

const END_CLIENTS: &str = "\
    SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
     WHERE backend_type = 'client backend' AND NOT starts_with(usename, 'pgtandem_') \
       AND pid <> pg_backend_pid()";

const END_SUBSCRIBERS: &str = "\
    SELECT count(pg_terminate_backend(pid)) FROM pg_stat_subscription JOIN pg_stat_activity USING (pid) \
     WHERE backend_start < now() - interval '1s' AND wait_event IS DISTINCT FROM 'SyncRep'";
