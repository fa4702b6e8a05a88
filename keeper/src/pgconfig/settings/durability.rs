//! Settings that break the guarantees of pgtandem: which are in force, where they are set, and which statement resets
//! them.
//!
//! `fsm::pgsettings::durability` decides which values are unsafe. The managed file overrides them if it can; the rest
//! belongs to the operator and is reported. Not here: `synchronous_standby_names`, which is checked whenever the
//! state of a primary is queried.

use super::{ReplicationSide, side};
use crate::clock;
use crate::member::LocalMember;
use crate::scope::{ScopedValue, ValidityScope};
use crate::server::LocalServer;
use fsm::Millis;
use fsm::pgsettings::durability::{counts_on_primary_only, harm, names};
use postgres::session::overview::{ServerOverview, ServerRole};
use postgres::session::settings::places::{ServerValue, SessionValue, SettingPlaces};
use postgres::{config, storage};
use shared::pgsettings::SettingValues;
use std::path::Path;

/// How often a primary is queried for settings of databases and roles; no event reports a change of them.
const ASK_MS: u64 = 2000;
/// Subjects of warnings about databases and roles. There may be hundreds of such settings; those without a subject
/// are counted in the last warning.
const SESSIONS: [&str; 3] = ["session settings 1", "session settings 2", "session settings 3"];
/// Sorts after the others.
const MORE_SESSIONS: &str = "session settings, more";
/// Limits what another site lacks, and so matters only to a group with a site.
const ARCHIVE_TIMEOUT: &str = "archive_timeout";

#[derive(Debug)]
pub(super) struct DurabilityWatch {
    /// When the settings of databases and roles were last queried.
    asked: ScopedValue<Option<Millis>>,
    /// The `pg_conf_load_time()` for the values in `server`.
    loaded: ScopedValue<Option<String>>,
    /// They outlast the server: data that it wrote without `fsync` still has to be flushed.
    server: Vec<ServerValue>,
}

impl DurabilityWatch {
    pub(super) fn new(run: &ValidityScope) -> Self {
        Self { asked: run.value(), loaded: run.value(), server: Vec::new() }
    }

    /// The unsafe values that are in force for the whole server, or were before it ended.
    pub(super) fn in_force(&self) -> SettingValues {
        let found = self.server.iter().filter(|it| harm(&it.name, &it.value).is_some());
        found.map(|it| (it.name.clone(), it.value.clone())).collect()
    }

    /// Returns whether `fsync` was off and is on again.
    fn take(&mut self, places: SettingPlaces) -> bool {
        // A reset in the files is not in force until the server has reloaded them.
        if self.loaded.as_ref() == Some(&places.loaded) {
            return false;
        }
        *self.loaded = Some(places.loaded);
        let was_off = self.lacks_fsync();
        self.server = places.server;
        was_off && !self.lacks_fsync()
    }

    fn lacks_fsync(&self) -> bool {
        self.server.iter().any(|it| it.name == "fsync" && harm(&it.name, &it.value).is_some())
    }

    /// Whether the server archives a segment only when it is full.
    pub fn lacks_archive_timeout(&self) -> bool {
        self.server.iter().any(|it| it.name == ARCHIVE_TIMEOUT && it.value == "0")
    }

    /// Queries unsafe settings after each reload, and updates the warnings about them.
    pub(super) async fn observe(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        overview: &ServerOverview,
    ) {
        if self.loaded.as_ref() != Some(&overview.loaded) {
            self.ask_for_durability(local, server).await;
            // Changes of databases and roles need no reload, but one often follows.
            *self.asked = None;
        }
        let now = clock::now();
        if self.asked.is_some_and(|at| now.since(at) < ASK_MS) {
            return;
        }
        // A standby replicates these from its primary, which warns about them.
        let found = match overview.role {
            ServerRole::Standby(_) => Ok(Vec::new()),
            ServerRole::Primary { .. } => {
                let names: Vec<_> = names().collect();
                async { server.session().await?.session_values(&names).await }.await
            }
        };
        match found {
            Ok(found) => warn_of_sessions(local, &found),
            Err(error) => tracing::debug!("cannot read the settings of roles: {error}"),
        }
        *self.asked = Some(now);
    }

    /// The same without a delay. Before a reload, this is the last time to see whether `fsync` is off.
    pub(super) async fn ask_for_durability(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
    ) {
        let names: Vec<_> = names().collect();
        let queried = [&names[..], &[ARCHIVE_TIMEOUT]].concat();
        let asked = async { server.session().await?.places(&queried).await };
        let places = match asked.await {
            Ok(places) => places,
            Err(error) => {
                tracing::debug!("cannot read where settings are set: {error}");
                return;
            }
        };
        if self.take(places) {
            flush_data(local, server);
        }
        let side =
            local.persisted().map_or(ReplicationSide::Standby, |known| side(&known.assignment));
        let node = local.config().name.as_str();
        for name in names {
            let found = self.server.iter().find(|it| it.name == name);
            match found.and_then(|found| of_server(found, side, node)) {
                Some(text) => local.notices().warn(name, text),
                None => local.notices().clear(name),
            }
        }
    }
}

fn warn_of_sessions(local: &LocalMember, found: &[SessionValue]) {
    let texts: Vec<_> = found.iter().filter_map(of_session).collect();
    for (index, subject) in SESSIONS.into_iter().enumerate() {
        match texts.get(index) {
            Some(text) => local.notices().warn(subject, text.clone()),
            None => local.notices().clear(subject),
        }
    }
    let more = texts.len().saturating_sub(SESSIONS.len());
    if more == 0 {
        local.notices().clear(MORE_SESSIONS);
        return;
    }
    let text =
        format!("{more} more databases or roles have such settings: pg_db_role_setting lists them");
    local.notices().warn(MORE_SESSIONS, text);
}

/// With `fsync` on again, PostgreSQL syncs new writes, but not what it wrote before.
fn flush_data(local: &LocalMember, server: &LocalServer) {
    tracing::info!(node.id = local.id().0, "fsync was off: flushing the data directory");
    let data_dir = server.instance().data_dir.clone();
    tokio::task::spawn_blocking(move || match storage::sync(&data_dir) {
        Ok(()) => tracing::info!("the data directory was flushed"),
        Err(error) => tracing::error!(
            "cannot flush what PostgreSQL wrote without fsync: {error}; these data may be lost at the next boot, so copy this node again with `pgtandem reinit`"
        ),
    });
}

/// The warning about a value for the whole server.
fn of_server(found: &ServerValue, side: ReplicationSide, node: &str) -> Option<String> {
    let ServerValue { name, value, line, pending_restart } = found;
    let harm = harm(name, value)?;
    let later = match side {
        ReplicationSide::Standby if counts_on_primary_only(name) => {
            "once this node is the primary, "
        }
        ReplicationSide::Standby | ReplicationSide::Primary => "",
    };
    let file = |path: &Path, name: &str| path.file_name().is_some_and(|file| file == name);
    let (place, remedy) = match line {
        _ if *pending_restart => (
            "until PostgreSQL restarts".to_owned(),
            format!("`pgtandem restart {node}` applies what the configuration files say"),
        ),
        None => (
            "on the command line of PostgreSQL".to_owned(),
            format!("`pgtandem restart {node}` starts it without this option"),
        ),
        Some((path, _)) if file(path, "postgresql.auto.conf") => (
            "by ALTER SYSTEM".to_owned(),
            format!("remove it with `ALTER SYSTEM RESET {name}` and `SELECT pg_reload_conf()`"),
        ),
        Some((path, _)) if file(path, config::FILE) => (
            "by `pgtandem config`".to_owned(),
            format!("remove it with `pgtandem config unset {name} [--node {node}]`"),
        ),
        Some((path, line)) => (
            format!("in {}, line {line}", path.display()),
            "remove that line and run `SELECT pg_reload_conf()`".to_owned(),
        ),
    };
    Some(format!("{name} is {value} {place}: {later}{harm}; {remedy}"))
}

/// The warning about a value for a database, a role or both. It may be intended.
fn of_session(found: &SessionValue) -> Option<String> {
    let SessionValue { name, value, database, role } = found;
    let harm = harm(name, value)?;
    let (whose, statement) = match (role, database) {
        (Some(role), Some(database)) => (
            format!("role {role} in database {database}"),
            format!("ALTER ROLE {role} IN DATABASE {database}"),
        ),
        (Some(role), None) => (format!("role {role}"), format!("ALTER ROLE {role}")),
        (None, Some(database)) => {
            (format!("database {database}"), format!("ALTER DATABASE {database}"))
        }
        (None, None) => ("all roles".to_owned(), "ALTER ROLE ALL".to_owned()),
    };
    Some(format!(
        "{name} is {value} for {whose}: in its sessions {harm}; if that is not intended, remove it with `{statement} RESET {name}`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(name: &str, value: &str, file: Option<&str>) -> ServerValue {
        let line = file.map(|file| (Path::new("/pg").join(file), 7));
        let (name, value) = (name.to_owned(), value.to_owned());
        ServerValue { name, value, line, pending_restart: false }
    }

    #[test]
    fn a_warning_names_the_place_and_the_way_back() {
        let warning =
            |found: &ServerValue, side| of_server(found, side, "node1").unwrap_or_default();
        for (file, place, remedy) in [
            (Some("postgresql.auto.conf"), "by ALTER SYSTEM:", "`ALTER SYSTEM RESET fsync`"),
            (Some("postgresql.conf"), "in /pg/postgresql.conf, line 7:", "remove that line"),
            (Some("pgtandem.conf"), "by `pgtandem config`:", "unset fsync [--node node1]`"),
            (None, "on the command line", "`pgtandem restart node1`"),
        ] {
            let text = warning(&value("fsync", "off", file), ReplicationSide::Standby);
            assert!(text.starts_with(&format!("fsync is off {place}")), "{text}");
            assert!(text.contains(remedy) && !text.contains("once this node"), "{text}");
        }
        let waits = ServerValue { pending_restart: true, ..value("data_sync_retry", "on", None) };
        assert!(warning(&waits, ReplicationSide::Primary).contains("until PostgreSQL restarts"));
        let commit = value("synchronous_commit", "Local", Some("postgresql.conf"));
        assert!(
            warning(&commit, ReplicationSide::Standby)
                .contains(": once this node is the primary, commits")
        );
        assert!(warning(&commit, ReplicationSide::Primary).contains("line 7: commits do not wait"));
        assert_eq!(warning(&value("fsync", "on", None), ReplicationSide::Primary), "");
    }

    #[test]
    fn the_statement_is_that_of_the_database_and_the_role() {
        let warning = |database: Option<&str>, role: Option<&str>| {
            let (name, value) = ("synchronous_commit".to_owned(), "off".to_owned());
            let (database, role) = (database.map(str::to_owned), role.map(str::to_owned));
            of_session(&SessionValue { name, value, database, role }).unwrap()
        };
        for (text, expected) in [
            (warning(None, Some("\"Load\"")), "`ALTER ROLE \"Load\" RESET synchronous_commit`"),
            (warning(Some("app"), None), "`ALTER DATABASE app RESET synchronous_commit`"),
            (
                warning(Some("a"), Some("b")),
                "`ALTER ROLE b IN DATABASE a RESET synchronous_commit`",
            ),
            (warning(None, None), "`ALTER ROLE ALL RESET synchronous_commit`"),
        ] {
            assert!(text.ends_with(expected), "{text}");
        }
    }

    #[test]
    fn what_is_not_loaded_is_not_in_force() {
        let run = ValidityScope::default();
        let mut watch = DurabilityWatch::new(&run);
        let places = |loaded: &str, fsync: &str| SettingPlaces {
            loaded: loaded.to_owned(),
            server: vec![value("fsync", fsync, None)],
        };
        assert!(!watch.take(places("1", "off")));
        assert!(!watch.take(places("1", "on")));
        assert_eq!(watch.in_force().len(), 1);
        // `fsync` is on again: earlier writes have to be flushed once.
        assert!(watch.take(places("2", "on")));
        assert!(!watch.take(places("3", "on")));
        assert!(watch.in_force().is_empty());
        // The same after a restart.
        assert!(!watch.take(places("4", "off")));
        run.end();
        assert_eq!(watch.in_force().len(), 1);
        assert!(watch.take(places("4", "on")));
    }
}
