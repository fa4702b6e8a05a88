//! `pgtandem setup`: one file describes a cluster, and each host derives its own files from it. These are ordinary files of
//! the programs.
//!
//! `apply` and `undo` work in [`rounds`]: they observe the host, get the next step from [`plan`], and take it.

mod applied;
mod apply;
mod auto_failover;
mod cluster;
mod cluster_file;
mod declare;
mod git;
pub mod host_files;
mod host_service;
mod leftovers;
mod parameters;
mod patroni;
mod plan;
mod platform;
mod preflight;
mod psql;
mod rounds;
mod secrets;
mod services;
mod takeover;
mod undo;
mod values;
mod virtual_ip;

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use cluster_file::ClusterOptions;
use postgres::datadir::DataDir;
use serde_json::{Value, json};
use shared::settings::FormationKey;
use std::path::PathBuf;

/// Sets up a cluster from one file, and keeps it as the file says
#[derive(Debug, clap::Args)]
pub struct SetupCommand {
    #[command(subcommand)]
    what: SetupAction,
}

#[derive(Debug, clap::Subcommand)]
enum SetupAction {
    /// Writes the file of a cluster, with its secrets
    New(Box<NewOptions>),
    /// Makes this host and the cluster match the file, and waits until the host works
    Apply(apply::ApplyOptions),
    /// Ends the keeper of this host, and leaves its PostgreSQL running; starts Patroni again if it was taken over
    Undo(undo::UndoOptions),
    /// Puts new tokens of the running cluster into the file, as after `pgtandem tls rotate-authority`
    Secrets(secrets::SecretsOptions),
    /// Prints the JSON schema of the file, for editors
    Schema,
    /// Runs the scripts of a former Patroni with their arguments; for the hooks that `setup new` writes
    Callback(patroni::CallbackOptions),
    /// Puts the values of the Helm chart in force; for its Job
    #[command(hide = true)]
    Declare(declare::DeclareOptions),
}

#[derive(Debug, clap::Args)]
struct NewOptions {
    /// The file; it must not exist
    file: PathBuf,
    /// Describes the running cluster of Patroni that has this configuration file or directory, for a takeover without a restart
    #[arg(long, value_name = "FILE", conflicts_with_all = ["hosts", "adopt", "pgdata", "pgbackrest"])]
    from_patroni: Option<PathBuf>,
    /// Writes the secrets into this second file, with the keys of pgBackRest, so that the first one can be shared
    /// [default: in a work tree of git FILE.secrets, which .gitignore then names; else none]
    #[arg(long, value_name = "FILE")]
    secrets: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Takes backups with pgBackRest, with this line of its configuration, such as repo1-path=/mnt/backups; may be given
    /// several times
    #[arg(long, value_name = "OPTION=VALUE", value_parser = values::pgbackrest_option, hide_env_values = true)]
    pgbackrest: Vec<(String, String)>,
    /// A setting of the cluster, such as node-timeout=5s; may be given several times
    #[arg(long, value_name = "KEY=VALUE", value_parser = values::setting)]
    settings: Vec<(FormationKey, String)>,
    /// A setting of a node, such as node3.zone=b, or its pgdata, waldir, bin-dir or serve-reads; may be given several times
    #[arg(long, value_name = "NODE.KEY=VALUE", value_parser = values::node_value)]
    nodes: Vec<values::NodeValue>,
    /// A parameter of PostgreSQL for all nodes, such as `work_mem=8MB`; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = values::parameter)]
    parameters: Vec<(String, String)>,
}

impl SetupCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        if context.formation.as_str() != "default" {
            return Err(CommandFailure::bad_value(
                "a new cluster is named default; `pgtandem formation create` adds others later",
            ));
        }
        let (document, text) = match self.what {
            SetupAction::New(options) => options.create()?,
            SetupAction::Schema => {
                let schema = cluster_file::schema::of_file();
                let text = serde_json::to_string_pretty(&schema)?;
                (schema, text)
            }
            SetupAction::Callback(options) => return options.run(),
            SetupAction::Apply(options) => {
                let done = Box::pin(options.apply()).await?;
                (json!(done), done.describe())
            }
            SetupAction::Secrets(options) => Box::pin(options.replace()).await?,
            SetupAction::Declare(options) => {
                let changes = Box::pin(options.declare(context)).await?;
                (json!({ "changes": changes }), changes.join("\n"))
            }
            SetupAction::Undo(options) => {
                let lines = Box::pin(options.undo()).await?;
                (json!({ "notes": lines }), lines.join("\n"))
            }
        };
        if context.json {
            output::json(&document)?;
        } else {
            output::text(&text)?;
        }
        Ok(CommandExit::Done)
    }
}

impl NewOptions {
    fn create(mut self) -> Result<(Value, String), CommandFailure> {
        self.cluster.pgbackrest = self.pgbackrest;
        self.cluster.settings.extend(self.settings);
        self.cluster.parameters.extend(self.parameters);
        self.nodes.iter().for_each(|given| self.cluster.set_node_value(given));
        let adopted = self.cluster.pgdata.as_ref().filter(|_| self.cluster.adopt);
        let found = adopted.and_then(|dir| postgres::layout::port(&DataDir::new(dir)));
        self.cluster.port =
            self.cluster.port.or(found.filter(|port| *port != self.cluster.ports().0));
        let path = self.from_patroni.as_deref();
        let takeover = path.map(|path| patroni::describe(path, &mut self.cluster)).transpose()?;
        let takeover = takeover.unwrap_or_default();
        if self.secrets.is_none() && git::may_track(&self.file) {
            self.secrets = Some(self.file.with_added_extension("secrets"));
        }
        self.cluster.create(&self.file, self.secrets.as_deref(), &takeover.lines)?;
        if let Some(secrets) = self.secrets.as_deref().filter(|it| git::may_track(it)) {
            git::ignore(secrets)?;
        }
        let file = self.file.display().to_string();
        let how = if self.cluster.adopt { "on all of them at the same time" } else { "there" };
        let (files, them) = match &self.secrets {
            Some(secrets) => (format!("{file}, and {}", secrets.display()), "both"),
            None => (file.clone(), "it"),
        };
        let text = format!(
            "{takeover}created {files}, which has the cluster's secrets: copy {them} to each host, and run `pgtandem setup apply {file}` {how}"
        );
        let patroni::TakeoverSummary { carried, not_carried, harmless, .. } = takeover;
        Ok((
            json!({ "file": file, "carried": carried, "not_carried": not_carried, "harmless": harmless }),
            text,
        ))
    }
}

fn unusable(message: impl Into<String>) -> CommandFailure {
    CommandFailure::new(CommandExit::Configuration, "configuration", message)
}

fn refused(reason: &str, message: impl Into<String>) -> CommandFailure {
    CommandFailure::new(CommandExit::Refused, reason, message)
}

/// The standard output of a program, or why it has failed, in one line.
fn output_of(command: &mut std::process::Command) -> Result<String, String> {
    let output =
        command.stdin(std::process::Stdio::null()).output().map_err(|it| it.to_string())?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let said = if output.stderr.trim_ascii().is_empty() { output.stdout } else { output.stderr };
    Err(String::from_utf8_lossy(&said).trim().lines().last().unwrap_or_default().to_owned())
}
