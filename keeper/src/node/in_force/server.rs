//! The conditions that the local server shows over the keeper's session, within milliseconds.

use crate::clock;
use crate::node::{LocalNode, disk};
use fsm::Millis;
use postgres::programs::PostgresProgram;
use postgres::session::SessionError;
use postgres::session::conditions::ChangedCollation;
use postgres::session::overview::{ServerOverview, ServerRole};
use postgres::session::settings::FileError;
use shared::report::{FailedCondition, ReadyCondition, ServerFeatures};

/// How often the catalog is queried, and how often files are read that have shown no change: included files and
/// packages are not watched.
const CATALOG_MS: u64 = 10_000;
const FILES_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct ServerWatch {
    catalog_at: Option<Millis>,
    /// When the files were checked, and the `pg_conf_load_time()` then.
    files_at: Option<(Millis, String)>,
    pub(super) features: Option<ServerFeatures>,
}

impl ServerWatch {
    /// The files have to be checked again.
    pub(super) fn forget(&mut self) {
        self.files_at = None;
    }
}

impl LocalNode {
    pub(super) async fn check_server(&mut self, overview: &ServerOverview, is_requested: bool) {
        let (now, watch) = (clock::now(), &self.in_force.server);
        let is_failing = self.in_force.failed.get("server").is_some_and(|it| !it.is_empty());
        let pause = if is_failing { CATALOG_MS } else { FILES_MS };
        let is_known =
            |(at, loaded): &(Millis, String)| *loaded == overview.loaded && now.since(*at) < pause;
        let has_catalog = watch.catalog_at.is_some_and(|at| now.since(at) < CATALOG_MS);
        if is_requested || !watch.files_at.as_ref().is_some_and(is_known) {
            self.in_force.server.files_at = Some((now, overview.loaded.clone()));
            self.read_own_settings();
            match self.check_files().await {
                Ok(failed) => self.in_force.found("server", failed),
                Err(error) => tracing::debug!("cannot check the configuration: {error}"),
            }
        }
        if is_requested || !has_catalog {
            self.in_force.server.catalog_at = Some(now);
            self.check_default_collations().await;
            self.look_after_skipped_timelines().await;
            // A look has the walsenders only of a primary.
            if matches!(overview.role, ServerRole::Standby(_))
                && let Ok(senders) = async { self.session().await?.replication().await }.await
            {
                self.in_force.note_streams(&senders);
            }
        }
    }

    async fn check_files(&mut self) -> Result<Vec<FailedCondition>, SessionError> {
        let own_rules = self.instance.data_dir.join("pg_hba.conf");
        let programs = PostgresProgram::ALL.map(|program| self.instance.programs.path(program));
        let session = self.session().await?;
        let mut failed: Vec<_> =
            session.file_errors().await?.first().map(of_file).into_iter().collect();
        failed.extend(session.rule_errors().await?.first().map(|it| {
            ReadyCondition::Start.fails(format!(
                "{}, line {}: {}; PostgreSQL loads no changed access rules and would not start: correct that line",
                it.file, it.line, it.error
            ))
        }));
        let (rules, places) =
            (session.current_setting("hba_file").await?, session.library_places().await?);
        let features = session.features().await?;
        disk(|| {
            if std::fs::canonicalize(&rules).ok() != own_rules.canonicalize().ok() {
                failed.push(ReadyCondition::AccessRules.fails(format!(
                    "PostgreSQL reads {rules}, which lacks the managed rules: remove hba_file from its configuration, and restart it"
                )));
            }
            failed.extend(places.preloads.iter().filter(|it| !places.has(it)).map(|library| {
                ReadyCondition::Start.fails(format!(
                    "the preloaded library {library} is not installed, so PostgreSQL would not start: install its package"
                ))
            }));
            failed.extend(programs.iter().find(|path| !path.is_file()).map(|path| {
                let text = format!("{} is missing: install its package again", path.display());
                ReadyCondition::Programs.fails(text)
            }));
        });
        self.in_force.server.features = Some(features);
        Ok(failed)
    }

    async fn check_default_collations(&mut self) {
        let changed = async { self.session().await?.changed_defaults().await }.await;
        let describe = |it: &ChangedCollation| {
            of_collation(
                it,
                &format!("database {}", it.name),
                &format!("DATABASE {} REFRESH COLLATION", it.name),
            )
        };
        match changed {
            Ok(changed) => self.in_force.found("collations", changed.iter().map(describe)),
            Err(error) if error.is_missing_locale() => {
                let text = format!("{error}; install the locales of the primary");
                self.in_force.found("collations", [ReadyCondition::Collations.fails(text)]);
            }
            Err(error) => tracing::debug!("{error}"),
        }
    }
}

/// PostgreSQL skips an invalid value at a reload. After any other error, it applies nothing.
fn of_file(found: &FileError) -> FailedCondition {
    let FileError { name, file, line, error } = found;
    let file = file.as_deref().unwrap_or("postgresql.conf");
    let line = line.map(|line| format!(", line {line}")).unwrap_or_default();
    match name.as_ref().filter(|_| error == "setting could not be applied") {
        Some(name) => ReadyCondition::Start.fails(format!(
            "{file}{line}: invalid value of {name}; PostgreSQL would not start: correct it"
        )),
        None => ReadyCondition::Reload.fails(format!(
            "{file}{line}: {error}; PostgreSQL ignores reloads and would not start, so neither its role nor the sync set can change: correct it"
        )),
    }
}

/// `what` names the collation, and `object` completes `ALTER ... VERSION`.
pub(super) fn of_collation(
    changed: &ChangedCollation,
    what: &str,
    object: &str,
) -> FailedCondition {
    ReadyCondition::Collations.fails(format!(
        "the collation of {what} has version {} on this host, and its indexes were sorted by {}: queries can miss rows; install the same glibc or ICU on all hosts, or run REINDEX and `ALTER {object} VERSION` on the primary",
        changed.installed.as_deref().unwrap_or("none"),
        changed.recorded
    ))
}
