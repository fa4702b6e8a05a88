//! The settings in force, their origin, and the catalogue of all settings.

pub mod places;

use super::{PostgresSession, SessionError, column};
use crate::config;
use crate::profile::{self, ServerProfile};
use shared::pgsettings::{KnownSetting, REQUIRED, SettingCatalogue, SettingValues};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// A row of `pg_settings` in this session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingRow {
    /// In the unit of the setting.
    pub value: String,
    /// The file of the value. If it is not the managed file but for example `postgresql.auto.conf`, the managed value
    /// is overridden. Visible only to a superuser and to `pg_read_all_settings`.
    pub source_file: Option<PathBuf>,
    /// The value takes effect only after a restart.
    pub pending_restart: bool,
}

/// An error in the present configuration files (`pg_file_settings`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    /// The setting, if the line could be parsed.
    pub name: Option<String>,
    /// The file.
    pub file: Option<String>,
    /// The line.
    pub line: Option<i32>,
    /// The message.
    pub error: String,
}

/// The values of a setting that must not be lower on a standby than on its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequiredSetting {
    /// The value of the running server.
    pub running: u64,
    /// The value in the files, which applies after a restart.
    pub next: Option<u64>,
    /// The value in the files without the managed file.
    pub beneath: Option<u64>,
}

impl PostgresSession {
    /// A setting; `None` if it does not exist. The answer of a *new* session shows that every process was signalled
    /// to reload, not that it has done so.
    pub async fn setting(&self, name: &str) -> Result<Option<SettingRow>, SessionError> {
        let sql = "SELECT setting, sourcefile, pending_restart FROM pg_settings WHERE name = $1";
        let rows = self.rows("ask for a setting", sql, &[&name]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(SettingRow {
            value: column::<Option<String>>(row, 0, "setting")?.unwrap_or_default(),
            source_file: column::<Option<String>>(row, 1, "sourcefile")?.map(PathBuf::from),
            pending_restart: column(row, 2, "pending_restart")?,
        }))
    }

    /// The names of all settings that need a restart.
    pub async fn pending_restart(&self) -> Result<BTreeSet<String>, SessionError> {
        // A look at the files marks a setting in this session, and its removal from them does not undo that.
        let sql = "SELECT name FROM pg_settings WHERE pending_restart AND (source = 'configuration file' \
                       OR lower(name) IN (SELECT lower(name) FROM pg_file_settings)) ORDER BY name";
        let rows = self.rows("ask for settings that wait for a restart", sql, &[]).await?;
        rows.iter().map(|row| column(row, 0, "name")).collect()
    }

    /// The errors in the present files. Check them before a reload: after a syntax error, no setting is applied, and
    /// only the server's log reports it. Changed settings that need a restart are not reported as errors, not even
    /// with an invalid value.
    pub async fn file_errors(&self) -> Result<Vec<FileError>, SessionError> {
        let rows = self.rows("check the configuration files", FILE_ERRORS, &[]).await?;
        let fault = |row| {
            Ok(FileError {
                name: column(row, 0, "name")?,
                file: column(row, 1, "sourcefile")?,
                line: column(row, 2, "sourceline")?,
                error: column(row, 3, "error")?,
            })
        };
        rows.iter().map(fault).collect()
    }

    /// The values in force for these settings, as in `SHOW`. Values that this session has overridden come from the
    /// files instead. Unknown settings are omitted.
    pub async fn in_force(&self, names: &[&str]) -> Result<SettingValues, SessionError> {
        let rows = self.rows("ask for settings", IN_FORCE, &[&names]).await?;
        let mut values = SettingValues::new();
        for row in &rows {
            if let Some(value) = column::<Option<String>>(row, 1, "setting")? {
                values.insert(column(row, 0, "name")?, value);
            }
        }
        Ok(values)
    }

    /// The settings that must not be lower on a standby than on its primary.
    pub async fn required(&self) -> Result<BTreeMap<String, RequiredSetting>, SessionError> {
        let (names, file) = (REQUIRED.as_slice(), format!("%/{}", config::FILE));
        let rows =
            self.rows("ask for what standbys need", REQUIRED_SETTINGS, &[&names, &file]).await?;
        let number = |row, index, name| {
            let text: Option<String> = column(row, index, name)?;
            Ok(text.and_then(|text| text.parse::<u64>().ok()))
        };
        let read = |row| {
            let running = number(row, 1, "setting")?.ok_or(SessionError::Answer("a number"))?;
            let (next, beneath) = (number(row, 2, "next")?, number(row, 3, "beneath")?);
            Ok((column(row, 0, "name")?, RequiredSetting { running, next, beneath }))
        };
        rows.iter().map(read).collect()
    }

    /// All settings of the server, including those of loaded extensions.
    pub async fn catalogue(&self) -> Result<SettingCatalogue, SessionError> {
        let rows = self.rows("ask for all settings", CATALOGUE, &[]).await?;
        let known = |row| {
            let known = KnownSetting {
                vartype: column(row, 1, "vartype")?,
                unit: column(row, 2, "unit")?,
                min_val: column(row, 3, "min_val")?,
                max_val: column(row, 4, "max_val")?,
                enumvals: column::<Option<Vec<String>>>(row, 5, "enumvals")?.unwrap_or_default(),
                context: column(row, 6, "context")?,
            };
            Ok((column(row, 0, "name")?, known))
        };
        let settings = rows.iter().map(known).collect::<Result<_, SessionError>>()?;
        Ok(SettingCatalogue { version: self.server_version().await?, settings })
    }

    /// The parameters and access rules, for a comparison.
    pub async fn profile(&self) -> Result<ServerProfile, SessionError> {
        let row = self.one("ask for the configuration", profile::QUERY, &[]).await?;
        ServerProfile::parse(column(&row, 0, "encode")?).ok_or(SessionError::Answer("a profile"))
    }

    /// `pg_reload_conf()`; false if the postmaster could not be signalled.
    pub async fn reload(&self) -> Result<bool, SessionError> {
        let row = self.one("reload the configuration", "SELECT pg_reload_conf()", &[]).await?;
        column(&row, 0, "pg_reload_conf")
    }
}

/// PostgreSQL reports a changed setting that needs a restart and any rejected value with the same text
/// (`ProcessConfigFileInternal` in guc.c), so the query excludes the former by the kind of setting. Some minor
/// versions reject `synchronized_standby_slots` at a reload until its slots exist.
const FILE_ERRORS: &str = "\
    SELECT f.name, f.sourcefile, f.sourceline, f.error \
      FROM pg_file_settings f LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name) \
     WHERE f.error IS NOT NULL AND f.name IS DISTINCT FROM 'synchronized_standby_slots' \
       AND f.error NOT LIKE 'parameter % cannot be changed without restarting%' \
       AND NOT (coalesce(s.context, '') = 'postmaster' AND f.error = 'setting could not be applied') \
     ORDER BY f.seqno";

/// The last entry in the files counts. Values of this session, its role or its database are not those of the server.
const IN_FORCE: &str = "\
    SELECT n.name, CASE WHEN s.source IN \
               ('client', 'session', 'global', 'database', 'user', 'database user') \
             THEN (SELECT f.setting FROM pg_file_settings f \
                    WHERE lower(f.name) = lower(n.name) ORDER BY f.seqno DESC LIMIT 1) \
             ELSE current_setting(n.name, true) END \
      FROM unnest($1::text[]) n(name) LEFT JOIN pg_settings s ON s.name = n.name";

const REQUIRED_SETTINGS: &str = "\
    WITH f AS (SELECT lower(name) AS name, setting, seqno, sourcefile FROM pg_file_settings) \
    SELECT s.name, s.setting, \
           coalesce((SELECT f.setting FROM f WHERE f.name = s.name \
                      ORDER BY f.seqno DESC LIMIT 1), s.boot_val), \
           coalesce((SELECT f.setting FROM f WHERE f.name = s.name AND f.sourcefile NOT LIKE $2 \
                      ORDER BY f.seqno DESC LIMIT 1), s.boot_val) \
      FROM pg_settings s WHERE s.name = ANY ($1)";

const CATALOGUE: &str = "\
    SELECT name, vartype, unit, min_val, max_val, enumvals, context FROM pg_settings";
