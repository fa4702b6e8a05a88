//! `pgtandem formation`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::text::{TextTable, or_dash, yes_no};
use serde_json::json;
use shared::api::{CreateFormation, FormationSummary};
use shared::ids::FormationId;
use shared::settings::GroupSettings;

/// Lists, creates and drops clusters
#[derive(Debug, clap::Args)]
pub struct FormationCommand {
    #[command(subcommand)]
    what: FormationAction,
}

#[derive(Debug, clap::Subcommand)]
enum FormationAction {
    /// Lists all clusters
    List,
    /// Creates a cluster
    Create {
        /// Its name
        name: FormationId,
        /// How many standbys every commit waits for [default: 0 with up to two nodes, else 1]
        #[arg(long, value_name = "NUMBER")]
        number_sync_standbys: Option<u32>,
    },
    /// Drops a cluster that has no nodes
    Drop {
        /// Its name
        name: FormationId,
    },
}

impl FormationCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let client = context.client()?;
        match self.what {
            FormationAction::List => show(context, &client.formations().await?)?,
            FormationAction::Create { name, number_sync_standbys } => {
                let settings = GroupSettings { number_sync_standbys, ..GroupSettings::default() };
                let created = client.create_formation(&CreateFormation { name, settings }).await?;
                say(
                    context,
                    &created,
                    &format!("cluster {} is ready for its keepers", created.name),
                )?;
            }
            FormationAction::Drop { name } => {
                client.drop_formation(&name).await?;
                say(context, &json!({ "dropped": name }), &format!("cluster {name} was dropped"))?;
            }
        }
        Ok(CommandExit::Done)
    }
}

fn say(
    context: &CommandContext,
    value: &impl serde::Serialize,
    text: &str,
) -> Result<(), CommandFailure> {
    if context.json { output::json(value) } else { output::text(text) }
}

fn show(context: &CommandContext, formations: &[FormationSummary]) -> Result<(), CommandFailure> {
    let mut table = TextTable::new(&["Name", "Nodes", "Primary", "Phase", "Writes"]);
    for formation in formations {
        table.row(vec![
            formation.name.to_string(),
            formation.nodes.to_string(),
            or_dash(formation.primary.as_ref()),
            formation.phase.clone(),
            formation.writable.map_or("unknown", yes_no).to_owned(),
        ]);
    }
    say(context, &formations, &table.render())
}
