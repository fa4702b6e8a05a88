//! Whether the server could reload its configuration and start again. It shows that within milliseconds.

mod processes;
mod promotion;

use super::{ServerConfiguration, adopted, hold};
use crate::clock;
use crate::disk::disk;
use crate::member::LocalMember;
use crate::server::LocalServer;
use fsm::Millis;
use fsm::node::access::ClientAccess;
use postgres::environment;
use postgres::programs::PostgresProgram;
use postgres::session::SessionError;
use postgres::session::overview::{ServerOverview, ServerRole};
use postgres::session::settings::FileError;
use processes::check_processes;
use promotion::check_promotion;
use shared::report::{FailedCondition, ReadyCondition};

/// How often files are read that have shown no change: included files and packages are not watched.
const CHECK_MS: u64 = 60_000;
/// The same after a finding.
const RETRY_MS: u64 = 10_000;

const CHECK: &str = "server";

impl ServerConfiguration {
    pub async fn check_validity(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        overview: &ServerOverview,
        is_requested: bool,
    ) {
        let now = clock::now();
        let has_finding = local.notices().is_failing(CHECK)
            || local.notices().warning(hold::OLDER_SESSIONS).is_some();
        let pause = if has_finding { RETRY_MS } else { CHECK_MS };
        let is_known =
            |(at, loaded): &(Millis, String)| *loaded == overview.loaded && now.since(*at) < pause;
        if is_requested || !self.checked.as_ref().is_some_and(is_known) {
            *self.checked = Some((now, overview.loaded.clone()));
            self.read_own_settings(server);
            match self.check_files(local, server).await {
                Ok(mut failed) => {
                    // No failover needs the processes of a primary, and its fencing stops them.
                    if matches!(overview.role, ServerRole::Standby(_)) {
                        failed.extend(check_processes(server).await);
                    }
                    local.notices().set_failed(CHECK, failed);
                }
                Err(error) => tracing::debug!("cannot check the configuration: {error}"),
            }
            if let Some(rules) = self.hba.as_ref().map(Vec::len)
                && (!*self.is_compared || local.notices().warning(adopted::WARNING).is_some())
            {
                let compared = adopted::compare(local, server, rules).await;
                *self.is_compared = compared
                    .inspect_err(|error| tracing::debug!("cannot compare the server: {error}"))
                    .is_ok();
            }
        }
    }

    async fn check_files(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
    ) -> Result<Vec<FailedCondition>, SessionError> {
        let own_rules = server.instance().data_dir.join("pg_hba.conf");
        let dir = server.instance().data_dir.clone();
        let programs = PostgresProgram::ALL.map(|program| server.instance().programs.path(program));
        let session = server.session().await?;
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
        let end_command = session.current_setting("recovery_end_command").await?;
        failed.extend(check_promotion(server.instance(), &end_command).await);
        if !environment::is_valid(server.instance()).await {
            failed.push(ReadyCondition::Start.fails(format!(
                "PostgreSQL would not start: correct the line that `sh -n {}` names",
                dir.join(environment::FILE).display()
            )));
        }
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
            let managers = postgres::managers::of(&dir);
            failed.extend(managers.first().map(|it| ReadyCondition::Manager.fails(it.to_string())));
        });
        failed.extend(hold::check_sessions(local, server).await?);
        // The rules that close a server are not to be compared with those of other nodes.
        if self.access == ClientAccess::Open {
            *self.features = Some(features);
        }
        Ok(failed)
    }
}

/// PostgreSQL skips an invalid value at a reload. After any other error, it applies nothing.
fn of_file(found: &FileError) -> FailedCondition {
    let FileError { name, file, line, error } = found;
    let file = file.as_deref().unwrap_or("postgresql.conf");
    let line = line.map_or_default(|line| format!(", line {line}"));
    match name.as_ref() {
        Some(name) if error == "setting could not be applied" => ReadyCondition::Start.fails(format!(
            "{file}{line}: invalid value of {name}; PostgreSQL would not start: correct it"
        )),
        Some(_) | None => ReadyCondition::Reload.fails(format!(
            "{file}{line}: {error}; PostgreSQL ignores reloads and would not start, so neither its role nor the sync set can change: correct it"
        )),
    }
}
