//! `pgtandem sync`.

use super::status::in_force_by_name;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::text::{TextTable, names, or_dash, yes_no};
use serde_json::json;
use shared::api::GroupStatus;

/// Shows which standbys each commit waits for
#[derive(Debug, clap::Args)]
pub struct SyncCommand {}

impl SyncCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let status = context.client()?.status(&context.formation, None, 0).await?;
        if context.json {
            let sync = &status.sync;
            output::json(&json!({
                "formation": status.formation,
                "number_sync_standbys": status.number_sync_standbys,
                "max_data_loss": sync.max_data_loss,
                "in_force": sync.in_force,
                "members": sync.members,
                "required": sync.required,
                "pending": sync.pending,
                "generation": sync.generation,
            }))?;
        } else {
            output::text(&render(&status))?;
        }
        Ok(CommandExit::Done)
    }
}

fn render(status: &GroupStatus) -> String {
    let sync = &status.sync;
    let members =
        if sync.members.is_empty() { "no standby".to_owned() } else { names(&sync.members) };
    let mut text = format!(
        "in force: {} (generation {})\nmembers: {members}; each commit waits for {}\n\
         number-sync-standbys: {}\n",
        in_force_by_name(status),
        or_dash(sync.generation),
        sync.required,
        status.number_sync_standbys,
    );
    if let Some(limit) = sync.max_data_loss {
        text = format!("{text}max-data-loss: {limit}\n");
    }
    if let Some(pending) = &sync.pending {
        text = text + "changing to: " + pending + "\n";
    }
    let mut table = TextTable::new(&["Name", "In the set", "May be", "Sync state"]);
    for node in &status.nodes {
        table.row(vec![
            node.name.to_string(),
            yes_no(sync.members.contains(&node.name)).to_owned(),
            yes_no(node.replication_quorum).to_owned(),
            or_dash(node.sync_state.as_ref()),
        ]);
    }
    text + &table.render()
}
