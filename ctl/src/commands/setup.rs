//! `pgtandem setup`: one file describes a new cluster, and each host derives its own files from it. Afterwards these are
//! ordinary files of the programs.

mod apply;
mod cluster_file;
mod host_files;

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use cluster_file::ClusterOptions;
use serde_json::json;
use std::path::PathBuf;

/// Sets up a new cluster of three or more hosts from one file
#[derive(Debug, clap::Args)]
pub struct SetupCommand {
    #[command(subcommand)]
    what: SetupAction,
}

#[derive(Debug, clap::Subcommand)]
enum SetupAction {
    /// Writes the file of a new cluster, with its secrets
    New {
        /// The file; it must not exist
        file: PathBuf,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Configures monitor, keeper, pgBackRest and HAProxy on this host as the file says, and starts them
    Apply(apply::ApplyOptions),
}

impl SetupCommand {
    #[expect(clippy::unused_async, reason = "all commands are run alike")]
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        if context.formation.as_str() != "default" {
            return Err(CommandFailure::bad_value(
                "a new cluster has the formation default; `pgtandem formation create` adds others later",
            ));
        }
        let (document, text) = match self.what {
            SetupAction::New { file, cluster } => {
                cluster.create(&file)?;
                let file = file.display().to_string();
                (
                    json!({ "file": file }),
                    format!(
                        "created {file}, which has the cluster's secrets: copy it to each host, and run `pgtandem setup apply {file}` there"
                    ),
                )
            }
            SetupAction::Apply(options) => {
                let done = options.apply()?;
                (json!(done), done.describe())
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

fn unusable(message: impl Into<String>) -> CommandFailure {
    CommandFailure::new(CommandExit::Configuration, "configuration", message)
}
