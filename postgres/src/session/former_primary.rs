//! The function with which the monitor stops a former primary that has no keeper.
//!
//! What must hold: a late call stops no later primary, since that has a higher timeline. The function is in
//! `pg_catalog`, where no user can put another one in its place, and which dumps leave out. They would include a grant,
//! so it checks its caller itself.

use super::{PostgresSession, SessionError, column};
use shared::ids::TimelineId;

/// A server whose commits wait for no standby is no trap for clients, and may be one that an operator has started.
const CREATE: &str = "\
SET synchronous_commit = local;
CREATE OR REPLACE FUNCTION pg_catalog.pgtandem_stop_former_primary(newest_timeline bigint) RETURNS void
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $body$
BEGIN
  IF session_user <> 'pgtandem_monitor' THEN
    RAISE insufficient_privilege;
  END IF;
  IF pg_is_in_recovery() OR current_setting('synchronous_standby_names') = '' THEN
    RETURN;
  END IF;
  IF ('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::bigint <= newest_timeline THEN
    RAISE LOG 'pgtandem: this primary was replaced, and its keeper does not answer: stopping it';
    COPY (SELECT WHERE false) TO PROGRAM 'read -r pid <postmaster.pid && kill -s QUIT $pid';
  END IF;
END $body$";

impl PostgresSession {
    /// Creates the function if it is missing. Needs a superuser on a primary.
    pub async fn ensure_stop_function(&self) -> Result<(), SessionError> {
        if self.has_stop_function().await? { Ok(()) } else { self.execute(CREATE).await }
    }

    /// Stops the server immediately if it is a primary on this timeline or an earlier one. That may end the session
    /// before its answer.
    pub async fn stop_former_primary(&self, newest: TimelineId) -> Result<(), SessionError> {
        if !self.has_stop_function().await? {
            return Ok(());
        }
        let sql = "SELECT pg_catalog.pgtandem_stop_former_primary($1)";
        self.one("stop a former primary", sql, &[&i64::from(newest.0)]).await.map(drop)
    }

    async fn has_stop_function(&self) -> Result<bool, SessionError> {
        let sql =
            "SELECT to_regprocedure('pg_catalog.pgtandem_stop_former_primary(bigint)') IS NOT NULL";
        column(&self.one("look for a function", sql, &[]).await?, 0, "to_regprocedure")
    }
}
