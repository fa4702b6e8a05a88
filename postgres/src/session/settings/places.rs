//! The origin of settings: files, the command line, databases and roles.
//!
//! The keeper's own session overrides some settings. So for settings that a session can change, the files are read
//! instead, which costs the server a millisecond. Their values are in force only if the server has loaded the files
//! since, see [`SettingPlaces::loaded`].

use crate::session::{PostgresSession, SessionError, column};
use std::path::PathBuf;
use tokio_postgres::Row;

/// The values of some settings and their origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingPlaces {
    /// As in [`ServerOverview::loaded`](crate::session::overview::ServerOverview::loaded).
    pub loaded: String,
    /// The values for the whole server.
    pub server: Vec<ServerValue>,
}

/// The value of a setting for the whole server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerValue {
    /// The setting.
    pub name: String,
    /// As shown by the server, or as written in a file.
    pub value: String,
    /// The file and its line; `None` for a default and for the server's command line.
    pub line: Option<(PathBuf, i32)>,
    /// The files contain another value, which applies after a restart.
    pub pending_restart: bool,
}

/// The value of a setting for new sessions: of a database, of a role, or of a role in a database. If both are `None`,
/// it applies to all roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionValue {
    /// The setting.
    pub name: String,
    /// The value as it was set.
    pub value: String,
    /// The database, quoted for SQL.
    pub database: Option<String>,
    /// The role, quoted for SQL.
    pub role: Option<String>,
}

impl PostgresSession {
    /// Queries the values of these settings and their origin.
    pub async fn places(&self, names: &[&str]) -> Result<SettingPlaces, SessionError> {
        let rows = self.rows("ask where settings are set", PLACES, &[&names]).await?;
        let mut places = SettingPlaces::default();
        for row in &rows {
            places.loaded = column(row, 0, "pg_conf_load_time")?;
            places.server.push(server_value(row)?);
        }
        Ok(places)
    }

    /// The values that override them for new sessions of a database or a role.
    pub async fn session_values(&self, names: &[&str]) -> Result<Vec<SessionValue>, SessionError> {
        let rows = self.rows("ask for settings of roles", SESSION_VALUES, &[&names]).await?;
        rows.iter().map(session_value).collect()
    }
}

fn server_value(row: &Row) -> Result<ServerValue, SessionError> {
    let file: Option<String> = column(row, 3, "sourcefile")?;
    let line: Option<i32> = column(row, 4, "sourceline")?;
    Ok(ServerValue {
        name: column(row, 1, "name")?,
        value: column(row, 2, "setting")?,
        line: file.map(PathBuf::from).zip(line),
        pending_restart: column(row, 5, "pending_restart")?,
    })
}

fn session_value(row: &Row) -> Result<SessionValue, SessionError> {
    Ok(SessionValue {
        name: column(row, 0, "name")?,
        value: column(row, 1, "setting")?,
        database: column(row, 2, "datname")?,
        role: column(row, 3, "rolname")?,
    })
}

/// The last valid entry in the files counts. For a setting that no session can change, or that is on the command
/// line, `pg_settings` shows the value in force.
const PLACES: &str = "\
    WITH entry AS ( \
      SELECT DISTINCT ON (lower(name)) lower(name) AS name, setting, sourcefile, sourceline \
        FROM pg_file_settings WHERE error IS NULL AND lower(name) = ANY ($1) \
       ORDER BY lower(name), seqno DESC), \
    own AS ( \
      SELECT *, context IN ('sighup', 'postmaster') OR source = 'command line' AS is_shown \
        FROM pg_settings WHERE name = ANY ($1)) \
    SELECT extract(epoch FROM pg_conf_load_time())::text, s.name, \
           CASE WHEN s.is_shown THEN s.setting ELSE coalesce(e.setting, s.boot_val) END, \
           CASE WHEN s.is_shown THEN s.sourcefile ELSE e.sourcefile END, \
           CASE WHEN s.is_shown THEN s.sourceline ELSE e.sourceline END, s.pending_restart \
      FROM own s LEFT JOIN entry e ON e.name = s.name ORDER BY s.name";

const SESSION_VALUES: &str = "\
    SELECT split_part(c, '=', 1), substr(c, strpos(c, '=') + 1), \
           quote_ident(d.datname), quote_ident(r.rolname) \
      FROM pg_db_role_setting g CROSS JOIN unnest(g.setconfig) AS c \
      LEFT JOIN pg_database d ON d.oid = g.setdatabase LEFT JOIN pg_roles r ON r.oid = g.setrole \
     WHERE split_part(c, '=', 1) = ANY ($1) \
     ORDER BY 1, 3 NULLS FIRST, 4 NULLS FIRST";
