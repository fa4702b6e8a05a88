//! Queries about what a server needs as the next primary: roles, access rules, libraries and collations.

use super::{PostgresSession, SessionError, column};
use shared::report::{RuleDigest, ServerFeatures};
use std::path::PathBuf;
use tokio_postgres::Row;

/// A role as the catalog has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogRole {
    /// Why it could not log in or do its work, as a clause.
    pub fault: Option<String>,
    /// Its SCRAM verifier.
    pub verifier: Option<String>,
}

/// What a role needs besides a login to the database `postgres`.
#[derive(Clone, Copy, Debug)]
pub struct RoleNeeds {
    /// Its name.
    pub name: &'static str,
    /// `SUPERUSER`, `REPLICATION`, or nothing.
    pub attribute: &'static str,
    /// The roles whose privileges it has.
    pub member_of: &'static [&'static str],
    /// The functions of `pg_catalog` that it may execute, with their arguments.
    pub functions: &'static [&'static str],
}

/// A line of the access rules that PostgreSQL cannot use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleError {
    /// The file.
    pub file: String,
    /// The line.
    pub line: u32,
    /// The message.
    pub error: String,
}

/// Where a server loads libraries from, and which ones it loads when it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryPlaces {
    /// `$libdir`.
    own: String,
    /// `dynamic_library_path`.
    path: String,
    /// The libraries that the files name for its next start, and for each session.
    pub preloads: Vec<String>,
}

impl LibraryPlaces {
    /// Whether PostgreSQL would find a library (`expand_dynamic_library_name` in dfmgr.c). Blocks on the disk.
    pub fn has(&self, library: &str) -> bool {
        let library = library.strip_prefix("$libdir/").unwrap_or(library);
        let dirs = self.path.split(':').chain(["$libdir"]);
        let mut files =
            dirs.map(|dir| PathBuf::from(dir.replace("$libdir", &self.own)).join(library));
        files.any(|file| file.is_file() || file.with_added_extension("so").is_file())
    }
}

/// What the objects of one database need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseNeeds {
    /// Extensions whose control file is missing.
    pub missing_extensions: Vec<String>,
    /// The libraries of its functions.
    pub libraries: Vec<String>,
}

/// A collation whose version is not the one in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedCollation {
    /// The collation, or the database whose default it is.
    pub name: String,
    /// The version that sorted the indexes.
    pub recorded: String,
    /// The version on this host.
    pub installed: Option<String>,
}

impl PostgresSession {
    /// `None` if there is no such role. Needs a superuser.
    pub async fn role(&self, needs: &RoleNeeds) -> Result<Option<CatalogRole>, SessionError> {
        let RoleNeeds { name, attribute, member_of, functions } = needs;
        let rows =
            self.rows("ask for a role", ROLE, &[name, attribute, member_of, functions]).await?;
        let role = |row| {
            Ok(CatalogRole {
                fault: column(row, 0, "fault")?,
                verifier: column(row, 1, "rolpassword")?,
            })
        };
        rows.first().map(role).transpose()
    }

    /// The errors in the present access rules. With any of them, a reload keeps the former rules, and a start fails.
    pub async fn rule_errors(&self) -> Result<Vec<RuleError>, SessionError> {
        let rows = self.rows("check the access rules", RULE_ERRORS, &[]).await?;
        let error = |row| {
            let (file, line) = (column(row, 0, "file_name")?, number(row, 1, "line_number")?);
            Ok(RuleError { file, line, error: column(row, 2, "error")? })
        };
        rows.iter().map(error).collect()
    }

    /// What the monitor compares between the nodes.
    pub async fn features(&self) -> Result<ServerFeatures, SessionError> {
        let rules = self.rows("ask for the access rules", RULES, &[]).await?;
        let digest = |row| {
            let meaning: &str = column(row, 1, "rule")?;
            Ok(RuleDigest(number(row, 0, "line_number")?, crc32c::crc32c(meaning.as_bytes())))
        };
        let row = self.one("ask for settings", FEATURES, &[]).await?;
        Ok(ServerFeatures {
            decodes: column(&row, 0, "wal_level")?,
            archives: column(&row, 1, "archive_mode")?,
            preloads: libraries(column(&row, 2, "shared_preload_libraries")?),
            workers: number(&row, 3, "max_logical_replication_workers")?,
            read_only: column(&row, 4, "default_transaction_read_only")?,
            rules: rules.iter().map(digest).collect::<Result<_, SessionError>>()?,
        })
    }

    /// Needs a superuser.
    pub async fn library_places(&self) -> Result<LibraryPlaces, SessionError> {
        let row = self.one("ask for the libraries", LIBRARY_PLACES, &[]).await?;
        Ok(LibraryPlaces {
            own: column(&row, 0, "PKGLIBDIR")?,
            path: column(&row, 1, "dynamic_library_path")?,
            preloads: libraries(column(&row, 2, "shared_preload_libraries")?),
        })
    }

    /// The databases that applications connect to. A session in a template would hold up `CREATE DATABASE`.
    pub async fn databases(&self) -> Result<Vec<String>, SessionError> {
        let sql = "SELECT datname::text FROM pg_database \
                    WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 ORDER BY 1";
        let rows = self.rows("ask for the databases", sql, &[]).await?;
        rows.iter().map(|row| column(row, 0, "datname")).collect()
    }

    /// For the database of this session.
    pub async fn database_needs(&self) -> Result<DatabaseNeeds, SessionError> {
        let row = self.one("ask for the extensions", DATABASE_NEEDS, &[]).await?;
        Ok(DatabaseNeeds {
            missing_extensions: column(&row, 0, "extname")?,
            libraries: column(&row, 1, "probin")?,
        })
    }

    /// The default collations that have changed, each with its first database.
    pub async fn changed_defaults(&self) -> Result<Vec<ChangedCollation>, SessionError> {
        self.rows("check the collations", DEFAULTS, &[]).await?.iter().map(collation).collect()
    }

    /// The other collations that have changed, and are used in the database of this session.
    pub async fn changed_collations(&self) -> Result<Vec<ChangedCollation>, SessionError> {
        self.rows("check the collations", COLLATIONS, &[]).await?.iter().map(collation).collect()
    }

    /// The file that the archiver has last failed at, unless it has stored another one since.
    pub async fn archiver_fails_at(&self) -> Result<Option<String>, SessionError> {
        let sql = "SELECT CASE WHEN last_failed_time > coalesce(last_archived_time, '-infinity') \
                          THEN last_failed_wal END FROM pg_stat_archiver";
        column(&self.one("ask for the archiver", sql, &[]).await?, 0, "last_failed_wal")
    }
}

fn number(row: &Row, index: usize, name: &'static str) -> Result<u32, SessionError> {
    Ok(column::<Option<i32>>(row, index, name)?.unwrap_or_default().unsigned_abs())
}

fn collation(row: &Row) -> Result<ChangedCollation, SessionError> {
    Ok(ChangedCollation {
        name: column(row, 0, "name")?,
        recorded: column(row, 1, "collversion")?,
        installed: column(row, 2, "actual_version")?,
    })
}

/// The names in a list such as `shared_preload_libraries`.
fn libraries(list: &str) -> Vec<String> {
    let names = list.split(',').map(|name| name.trim().trim_matches('"'));
    let names = names.map(|name| name.strip_prefix("$libdir/").unwrap_or(name));
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

const ROLE: &str = "\
    SELECT CASE \
      WHEN NOT rolcanlogin THEN 'it had NOLOGIN' \
      WHEN rolvaliduntil < 'infinity' THEN 'its password had VALID UNTIL' \
      WHEN rolconnlimit <> -1 THEN 'it had a connection limit' \
      WHEN $2 = 'SUPERUSER' AND NOT rolsuper OR $2 = 'REPLICATION' AND NOT rolreplication \
        THEN 'it lacked ' || $2 \
      WHEN NOT has_database_privilege(oid, 'postgres', 'CONNECT') \
        THEN 'it lacked CONNECT on the database postgres' \
      ELSE 'it lacked ' || coalesce( \
        (SELECT min(r) FROM unnest($3::text[]) r WHERE NOT pg_has_role(a.oid, r::name, 'USAGE')), \
        (SELECT 'EXECUTE on ' || min(f) FROM unnest($4::text[]) f \
          WHERE NOT has_function_privilege(a.oid, 'pg_catalog.' || f, 'EXECUTE'))) END, \
      rolpassword FROM pg_authid a WHERE rolname = $1::text::name";

/// A rule that has its type and an error, such as `hostssl` without TLS, only never matches. Before version 16, rules
/// are in one file.
const RULE_ERRORS: &str = "\
    SELECT coalesce(to_jsonb(r) ->> 'file_name', current_setting('hba_file')), line_number, \
           coalesce(error, 'invalid rule') \
      FROM pg_hba_file_rules r WHERE type IS NULL";

const RULES: &str = "\
    SELECT line_number, concat_ws(' ', type, database, user_name, address, netmask, auth_method) \
      FROM pg_hba_file_rules \
     WHERE type IS NOT NULL AND database <> '{replication}' \
       AND NOT user_name <@ '{pgtandem_keeper,pgtandem_monitor,pgtandem_replicator}'";

const FEATURES: &str = "\
    SELECT coalesce(current_setting('effective_wal_level', true), current_setting('wal_level')) = 'logical', \
           current_setting('archive_mode') <> 'off', \
           current_setting('shared_preload_libraries'), \
           current_setting('max_logical_replication_workers')::int, \
           coalesce((SELECT setting ~* '^(on|t|y|1)' FROM pg_file_settings \
                      WHERE lower(name) = 'default_transaction_read_only' \
                      ORDER BY seqno DESC LIMIT 1), false)";

const LIBRARY_PLACES: &str = "\
    SELECT (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'), \
           current_setting('dynamic_library_path'), \
           (SELECT coalesce(string_agg(setting, ','), '') FROM ( \
              SELECT DISTINCT ON (lower(name)) setting FROM pg_file_settings \
               WHERE lower(name) IN ('shared_preload_libraries', 'session_preload_libraries') \
               ORDER BY lower(name), seqno DESC) last)";

const DATABASE_NEEDS: &str = "\
    SELECT ARRAY(SELECT extname::text FROM pg_extension WHERE extname <> 'plpgsql' \
                    AND extname NOT IN (SELECT name FROM pg_available_extensions()) ORDER BY 1), \
           ARRAY(SELECT DISTINCT probin FROM pg_proc WHERE probin IS NOT NULL AND oid >= 16384)";

/// Each call loads a locale, so it is made once for the databases that share one.
const DEFAULTS: &str = "\
    WITH used AS MATERIALIZED ( \
      SELECT DISTINCT ON (datlocprovider, datcollate, datcollversion) oid, datname, datcollversion \
        FROM pg_database WHERE datcollversion IS NOT NULL \
       ORDER BY datlocprovider, datcollate, datcollversion, datistemplate, datname) \
    SELECT quote_ident(datname), datcollversion, actual \
      FROM used, pg_database_collation_actual_version(oid) actual \
     WHERE actual IS DISTINCT FROM datcollversion";

const COLLATIONS: &str = "\
    WITH used AS MATERIALIZED ( \
      SELECT oid, collname, collversion FROM pg_collation WHERE collversion IS NOT NULL \
         AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass)) \
    SELECT quote_ident(collname), collversion, actual \
      FROM used, pg_collation_actual_version(oid) actual WHERE actual IS DISTINCT FROM collversion";
