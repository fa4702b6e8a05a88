//! Checks a cluster that existed before its keeper: what it is, what pgtandem will change, and what prevents the
//! adoption. Nothing is changed here; the changes are in `lifecycle/create.rs`.

mod differences;

use crate::disk::disk;
use crate::failure::KeeperFailure;
use crate::options::config::KeeperConfig;
use crate::output::say;
use crate::roles::superuser;
use postgres::config::ManagedConfig;
use postgres::datadir::DirectoryContents;
use postgres::instance::ServerInstance;
use postgres::layout::{self, ConfigLayout};
use postgres::postmaster::Postmaster;
use postgres::profile::{self, ServerProfile};
use postgres::sync_names::required_by;
use postgres::{storage, unit};
use serde::Serialize;
use shared::api::ApiError;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Debug, Default, Serialize)]
pub(crate) struct AdoptionFindings {
    data_dir: PathBuf,
    /// A short name for what was found.
    kind: &'static str,
    /// The major version of the cluster.
    version: Option<u32>,
    /// The process ID of the running server.
    pid: Option<i32>,
    /// The systemd unit that started the server.
    unit: Option<String>,
    /// The `postgresql.conf` that is in effect.
    configuration: Option<PathBuf>,
    changes: Vec<String>,
    /// Those of the changes that concern parameters, variables and the files that are read.
    differences: Vec<String>,
    hindrances: Vec<String>,
    /// Those of the hindrances that are other managers.
    managers: Vec<String>,
    /// A running server has to be restarted once.
    needs_restart: bool,
}

impl AdoptionFindings {
    /// Collects the findings. Changes nothing.
    pub(crate) async fn of(config: &KeeperConfig, instance: &ServerInstance) -> Self {
        let data_dir = config.pgdata.clone();
        let mut found = Self { data_dir, ..Self::default() };
        if disk(|| ManagedConfig::read(&instance.data_dir)).is_ok_and(|managed| managed.is_none()) {
            found.observe_place();
        }
        match disk(|| instance.data_dir.contents()) {
            DirectoryContents::Missing | DirectoryContents::Empty => {
                found.kind = "empty";
                found.change(
                    "a cluster will be created here: a new one for the first node, a copy for the others",
                );
                return found;
            }
            DirectoryContents::Unusable { reason } => {
                found.kind = "unusable";
                found.hindrances.push(reason);
                return found;
            }
            DirectoryContents::Cluster { major } => found.version = Some(major),
        }
        found.kind = if instance.data_dir.is_standby() { "standby" } else { "primary" };
        if disk(|| ManagedConfig::read(&instance.data_dir)).is_ok_and(|managed| managed.is_some()) {
            return found;
        }
        if instance.data_dir.join("recovery.signal").exists() {
            found.hindrances.push(
                "it is being restored from a backup (recovery.signal): start the server as usual, and wait until it accepts writes"
                    .to_owned(),
            );
        }
        found.observe_programs(instance);
        found.observe_server(config, instance).await;
        found.observe_files(config, instance).await;
        found.changes.extend(found.differences.clone());
        let managers = disk(|| postgres::managers::of(&instance.data_dir));
        found.managers = managers.iter().map(ToString::to_string).collect();
        found.hindrances.extend(found.managers.clone());
        found
    }

    /// Returns the first problem as an error.
    pub(crate) fn refuse(&self) -> Result<(), ApiError> {
        if self.hindrances.is_empty() {
            return Ok(());
        }
        let hindrances = self.hindrances.join("; ");
        let dir = self.data_dir.display();
        let message = match self.version {
            Some(_) => {
                format!("cannot adopt the cluster in {dir}; nothing was changed: {hindrances}")
            }
            None => format!("{dir} cannot be used: {hindrances}"),
        };
        Err(KeeperFailure::CannotAdopt.error(message))
    }

    fn change(&mut self, text: impl Into<String>) {
        self.changes.push(text.into());
    }

    fn observe_place(&mut self) {
        if disk(|| storage::is_mount_point(&self.data_dir)) {
            let dir = self.data_dir.display();
            self.hindrances.push(format!(
                "it is a mount point, and copies are created beside the data directory: use a directory below it, such as --pgdata {dir}/data"
            ));
        }
    }

    fn observe_programs(&mut self, instance: &ServerInstance) {
        let Ok(programs) = instance.programs.version() else { return };
        if self.version.is_some_and(|major| major != programs.major) {
            self.hindrances.push(format!(
                "it is of PostgreSQL {}, and the programs in {} are of {}: name those of {0} with --bin-dir",
                self.version.unwrap_or_default(),
                instance.programs.dir().display(),
                programs.major
            ));
        }
    }

    /// A running server must accept connections of its superuser. Nothing is checked if it is stopped.
    async fn observe_server(&mut self, config: &KeeperConfig, instance: &ServerInstance) {
        self.change("create the roles pgtandem_keeper, pgtandem_replicator and pgtandem_monitor");
        let Ok(Some(server)) = Postmaster::adopt(instance).await else {
            let setting = disk(|| layout::setting(&instance.data_dir, "synchronous_standby_names"));
            return self.observe_sync(&setting.unwrap_or_default(), &[]);
        };
        self.pid = Some(server.pid());
        self.unit = unit::of(server.pid());
        if self.kind == "standby" {
            return;
        }
        let superuser = &config.superuser;
        let asked = superuser::run(
            server.instance(),
            superuser,
            "template1",
            "select rolsuper, exists (select from pg_database where datname = 'postgres') \
               from pg_roles where rolname = current_user;",
        );
        match asked.await {
            Ok(answer) if answer == "t|t" => {}
            Ok(answer) if answer == "t|f" => self.change("create the database postgres"),
            Ok(_) => self.hindrances.push(format!(
                "{superuser} is not a superuser of this cluster: name one with --superuser"
            )),
            Err(why) => self.hindrances.push(format!(
                "{superuser} cannot log in over the unix socket ({why}): allow it with a line `local all {superuser} peer` at the top of pg_hba.conf, or name another superuser with --superuser"
            )),
        }
        if let Ok((setting, standbys)) =
            superuser::sync_standbys(server.instance(), superuser).await
        {
            self.observe_sync(&setting, &standbys);
        }
    }

    fn observe_sync(&mut self, setting: &str, connected: &[String]) {
        if setting.is_empty() || self.kind == "standby" {
            return;
        }
        if connected.is_empty() {
            return self.change(format!(
                "end synchronous commits until a standby has a keeper, since none of '{setting}' is connected"
            ));
        }
        let (required, names) = (required_by(setting), connected.join(", "));
        self.change(format!("keep commits synchronous with {required} of {names}"));
        if required > 1 {
            self.change(format!(
                "later follow the cluster's number-sync-standbys: start the monitor with {required}"
            ));
        }
    }

    async fn observe_files(&mut self, config: &KeeperConfig, instance: &ServerInstance) {
        let layout = match disk(|| ConfigLayout::of(&instance.data_dir)) {
            Ok(layout) => layout,
            Err(error) => return self.hindrances.push(program::causes::in_full(&error)),
        };
        self.needs_restart = self.pid.is_some() && layout.needs_restart;
        if layout.is_complete() && !self.needs_restart {
            self.change("include pgtandem.conf at the end of postgresql.conf");
        } else {
            let names = layout.names().collect::<Vec<_>>().join(", ");
            let server = if self.needs_restart { ", and restart the server once" } else { "" };
            self.change(if layout.config.starts_with(&self.data_dir) {
                format!("change the configuration ({names}){server}")
            } else {
                let from = layout.config.display();
                format!(
                    "copy the configuration into the data directory, from {from} ({names}){server}"
                )
            });
        }
        for line in &layout.taken_out {
            self.change(format!("remove `{line}`"));
        }
        self.change("add a managed block at the top of pg_hba.conf");
        if let Some(unit) = &self.unit {
            self.changes.push(format!("disable {unit}: the keeper starts the server"));
        }
        if !layout.elsewhere.is_empty() {
            let paths: Vec<_> =
                layout.elsewhere.iter().map(|path| path.to_string_lossy()).collect();
            self.differences.push(format!(
                "use copies in the data directory in place of {}: edit those from now on",
                paths.join(", ")
            ));
        }
        if self.hindrances.is_empty() {
            let running = self.ask_server(config, instance).await;
            self.rehearse(instance, &layout, running.as_ref()).await;
        }
        self.configuration = Some(layout.config);
    }

    /// `None` if the server is stopped or does not answer, as a standby that admits no superuser.
    async fn ask_server(
        &mut self,
        config: &KeeperConfig,
        instance: &ServerInstance,
    ) -> Option<ServerProfile> {
        let server = Postmaster::adopt(instance).await.ok()??;
        match superuser::run(server.instance(), &config.superuser, "template1", profile::QUERY)
            .await
        {
            Ok(answer) => ServerProfile::parse(&answer),
            Err(why) => {
                self.differences.push(format!(
                    "compare only the files, since the server does not answer: {why}"
                ));
                None
            }
        }
    }

    /// Prints the findings. The exit code says whether the adoption is possible.
    pub(crate) fn show(&self, as_json: bool) -> Result<ExitCode, ApiError> {
        if as_json {
            let text = serde_json::to_string(self);
            say(&text.map_err(|error| KeeperFailure::Internal.error(error.to_string()))?);
        } else {
            say(self.text().trim_end());
        }
        Ok(ExitCode::from(if self.hindrances.is_empty() { 0 } else { 2 }))
    }

    fn text(&self) -> String {
        let mut text = format!("{}: {}", self.data_dir.display(), self.kind);
        if let Some(version) = self.version {
            text += &format!(", PostgreSQL {version}");
        }
        if let Some(pid) = self.pid {
            text += &format!(", running as process {pid}");
        }
        let list = |title: &str, lines: &[String]| {
            if lines.is_empty() {
                return String::new();
            }
            format!("\n\n{title}\n  {}", lines.join("\n  "))
        };
        text += &list("the keeper will:", &self.changes);
        text += &list("to fix first; nothing is changed until then:", &self.hindrances);
        text
    }
}
