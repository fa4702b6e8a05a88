//! Lets PostgreSQL read the configuration that an adoption would write, and compares it with the present one. Nothing in
//! the cluster is changed.

use super::conf::cannot_stay;
use super::{AUTO, ConfigLayout, LayoutError};
use crate::datadir::DataDir;
use crate::instance::{INITDB_LIMIT, SINGLE_USER_SETTINGS, ServerInstance};
use crate::profile::{self, ParameterSource, ServerProfile};
use crate::programs::PostgresProgram;
use crate::run;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// How many values are asked for at once.
const AT_ONCE: usize = 4;
/// These keep the empty cluster small, and without the libraries of the real one.
const SMALL: [&str; 8] = [
    "shared_buffers=1MB",
    "huge_pages=off",
    "min_dynamic_shared_memory=0",
    "max_connections=20",
    "shared_preload_libraries=",
    "local_preload_libraries=",
    "statement_timeout=0",
    "jit=off",
];

/// What would be different after an adoption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigDifference {
    /// A parameter; an empty value may be a missing one.
    Parameter {
        /// In lower case.
        name: String,
        /// The present value.
        before: String,
        /// The value by the new files.
        after: String,
        /// Why they differ.
        cause: DifferenceCause,
    },
    /// The first access rule or mapping of a user name that the combined files lack.
    Rule(String),
    /// An access rule with which the server would not start.
    InvalidRule(String),
}

/// Why a parameter would change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DifferenceCause {
    /// The operator's files have a value that waits for a restart.
    PendingRestart,
    /// The files have another value than the running server.
    NotInForce(ParameterSource),
    /// The combined files have another value than the present ones.
    Combined,
}

/// A temporary directory of the cluster's owner, with the new files.
struct RehearsalDir<'a> {
    instance: &'a ServerInstance,
    dir: tempfile::TempDir,
    /// `postgresql.conf`, `pg_hba.conf`, `pg_ident.conf` and the file of `ALTER SYSTEM`.
    new_files: [PathBuf; 4],
}

impl ConfigLayout {
    /// Compares the new files with a `running` server, or else with the present files. Only the parameters for which
    /// `is_compared` is true count.
    pub async fn rehearse(
        &self,
        instance: &ServerInstance,
        running: Option<&ServerProfile>,
        is_compared: impl Fn(&str) -> bool,
    ) -> Result<Vec<ConfigDifference>, LayoutError> {
        let place = (!self.is_complete() || running.is_none())
            .then(|| RehearsalDir::new(self, instance))
            .transpose()?;
        let mut all = Vec::new();
        if let Some(place) = place.as_ref().filter(|_| running.is_none() || self.combines_rules) {
            all = self.compare_files(place).await?;
        }
        if let Some(running) = running {
            let own = instance.data_dir.join("postgresql.conf");
            let config = place.as_ref().and_then(|place| place.new_files.first()).unwrap_or(&own);
            let errors = running.rules.iter().filter_map(|rule| rule.error.clone());
            all.extend(errors.map(ConfigDifference::InvalidRule));
            all.extend(self.compare_in_force(instance, config, running, &is_compared).await?);
        }
        all.retain(|difference| match difference {
            ConfigDifference::Parameter { name, before, .. } => {
                is_compared(name) && !cannot_stay(name, before)
            }
            ConfigDifference::Rule(_) | ConfigDifference::InvalidRule(_) => true,
        });
        all.dedup();
        Ok(all)
    }

    /// Only a server shows how it reads access rules, so an empty cluster reads both sets of files.
    async fn compare_files(
        &self,
        place: &RehearsalDir<'_>,
    ) -> Result<Vec<ConfigDifference>, LayoutError> {
        let mut initdb = run::command(place.instance, PostgresProgram::Initdb);
        initdb.arg("-D").arg(place.cluster().path());
        initdb.args(["--no-sync", "--encoding=SQL_ASCII", "--locale=C", "--auth=reject"]);
        run::run(initdb, PostgresProgram::Initdb, "", INITDB_LIMIT).await?;
        let auto = place.instance.data_dir.join(AUTO);
        let present = [self.config.clone(), self.rules.clone(), self.mappings.clone(), auto];
        let mut before = place.read(&present).await?;
        before.written.extend(self.command_line.iter().cloned());
        let after = place.read(&place.new_files).await?;

        let mut all = Vec::new();
        for name in before.written.keys().chain(after.written.keys()).collect::<BTreeSet<_>>() {
            let [before, after] =
                [&before, &after].map(|side| side.written.get(name).cloned().unwrap_or_default());
            if before != after {
                let (name, cause) = (name.clone(), DifferenceCause::Combined);
                all.push(ConfigDifference::Parameter { name, before, after, cause });
            }
        }
        let errors = before.rules.iter().filter_map(|rule| rule.error.clone());
        let rule = first_difference(&before.rules, &after.rules).map(|rule| &rule.text);
        let changed = rule.or(first_difference(&before.mappings, &after.mappings));
        let rules = errors.map(ConfigDifference::InvalidRule);
        all.extend(rules.chain(changed.cloned().map(ConfigDifference::Rule)).next());
        Ok(all)
    }

    /// The values of extensions are compared as they are written, since `postgres -C` loads no library.
    async fn compare_in_force(
        &self,
        instance: &ServerInstance,
        config: &Path,
        running: &ServerProfile,
        is_compared: impl Fn(&str) -> bool,
    ) -> Result<Vec<ConfigDifference>, LayoutError> {
        let mut present = Vec::new();
        for (name, value) in running.written.iter().filter(|(name, _)| name.contains('.')) {
            let given = self.command_line.iter().rfind(|(own, _)| own == name);
            present.push((
                name,
                given.map_or(value, |(_, value)| value),
                DifferenceCause::Combined,
            ));
        }
        for (name, found) in running.parameters.iter().filter(|(name, _)| !name.contains('.')) {
            let cause = match found.source {
                ParameterSource::Other => continue,
                ParameterSource::Default if !running.written.contains_key(name) => continue,
                ParameterSource::Default | ParameterSource::File if found.is_pending => {
                    DifferenceCause::PendingRestart
                }
                source @ (ParameterSource::Default
                | ParameterSource::File
                | ParameterSource::Variable
                | ParameterSource::CommandLine) => DifferenceCause::NotInForce(source),
            };
            present.push((name, &found.value, cause));
        }
        present.retain(|(name, value, _)| {
            let stays = self.is_complete() && running.written.get(*name) == Some(*value);
            is_compared(name) && !stays
        });
        let mut comparisons = Vec::new();
        for (name, before, cause) in present {
            comparisons.push(async move {
                let after = instance.configured_by(config, name).await?;
                let (name, before) = (name.clone(), before.trim().to_owned());
                let differs = before != after;
                Ok(differs.then_some(ConfigDifference::Parameter { name, before, after, cause }))
            });
        }
        let all: Result<Vec<_>, LayoutError> =
            stream::iter(comparisons).buffered(AT_ONCE).try_collect().await;
        Ok(all?.into_iter().flatten().collect())
    }
}

impl<'a> RehearsalDir<'a> {
    fn new(layout: &ConfigLayout, instance: &'a ServerInstance) -> Result<Self, LayoutError> {
        let create = || {
            // The owner of the cluster may have no access to root's `TMPDIR`, and a container may have no `/tmp`.
            let dir = tempfile::tempdir_in("/tmp")
                .or_else(|_| tempfile::tempdir_in(&instance.socket_dir))?;
            layout
                .files
                .iter()
                .try_for_each(|(name, text)| fs::write(dir.path().join(name), text))?;
            Ok(dir)
        };
        let dir = as_owner(instance, create)?;
        let names = ["postgresql.conf", "pg_hba.conf", "pg_ident.conf", AUTO];
        let new_files = names.map(|name| match layout.names().find(|new| *new == name) {
            Some(_) => dir.path().join(name),
            None => instance.data_dir.join(name),
        });
        Ok(Self { instance, dir, new_files })
    }

    fn cluster(&self) -> DataDir {
        DataDir::new(self.dir.path().join("cluster"))
    }

    /// The server checks each value at its start, also one that the command line overrides.
    async fn read(&self, files: &[PathBuf; 4]) -> Result<ServerProfile, LayoutError> {
        let [config, rules, mappings, auto] = files;
        let (cluster, answer) = (self.cluster(), self.dir.path().join("answer"));
        as_owner(self.instance, || {
            fs::write(cluster.join(AUTO), fs::read(auto).unwrap_or_default())
        })?;
        let mut server = run::command(self.instance, PostgresProgram::Postgres);
        server.args(["--single", "-D"]).arg(cluster.path());
        let places: [(&str, &Path); 4] = [
            ("data_directory", cluster.path()),
            ("config_file", config),
            ("hba_file", rules),
            ("ident_file", mappings),
        ];
        server.args(places.map(|(name, path)| format!("--{name}={}", path.display())));
        server
            .args(SMALL.iter().chain(&SINGLE_USER_SETTINGS).map(|setting| format!("--{setting}")));
        server.args(["--exit_on_error=on", "postgres"]);
        let sql = format!("COPY ({}) TO '{}'\n", profile::QUERY, answer.display());
        run::run(server, PostgresProgram::Postgres, &sql, INITDB_LIMIT).await?;
        let answer = as_owner(self.instance, || fs::read_to_string(answer))?;
        ServerProfile::parse(&answer)
            .ok_or_else(|| LayoutError::Rehearsal(io::ErrorKind::InvalidData.into()))
    }
}

fn as_owner<T: Send>(
    instance: &ServerInstance,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> Result<T, LayoutError> {
    instance.owner.with_permissions(work).flatten().map_err(LayoutError::Rehearsal)
}

fn first_difference<'a, T: PartialEq>(before: &'a [T], after: &'a [T]) -> Option<&'a T> {
    let same = before.iter().zip(after).take_while(|(before, after)| before == after).count();
    before.get(same).or(after.get(same))
}
