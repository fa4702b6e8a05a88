//! `pgtandem monitors`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::text::{TextTable, or_dash};
use client::{ClientError, MonitorClient};
use shared::api::{ErrorReason, MonitorList};
use shared::ids::NodeName;

/// Shows the monitors, changes their leader, or removes one
#[derive(Debug, clap::Args)]
pub struct MonitorsCommand {
    #[command(subcommand)]
    what: Option<MonitorsAction>,
}

#[derive(Debug, clap::Subcommand)]
enum MonitorsAction {
    /// Makes another monitor the leader; writes continue
    Transfer {
        /// The next leader [default: the follower to which most keepers report]
        #[arg(long, value_name = "NAME")]
        to: Option<NodeName>,
    },
    /// Removes a monitor permanently; a learner takes its place, and a leader hands over first
    Remove {
        /// Its name
        name: NodeName,
        /// Removes it even if only one monitor with a vote remains
        #[arg(long)]
        yes: bool,
    },
}

impl MonitorsCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let client = context.client()?;
        let list = match self.what {
            None => client.monitor_list().await?,
            Some(MonitorsAction::Transfer { to }) => {
                transfer(&client, to).await?;
                client.monitor_list().await?
            }
            Some(MonitorsAction::Remove { name, yes }) => remove(&client, &name, yes).await?,
        };
        context.learn(&list);
        if context.json {
            output::json(&list)?;
        } else {
            output::text(&render(&list))?;
        }
        Ok(CommandExit::Done)
    }
}

/// A leader hands over first.
pub async fn remove(
    client: &MonitorClient,
    name: &NodeName,
    yes: bool,
) -> Result<MonitorList, CommandFailure> {
    match client.remove_monitor(name, yes).await {
        Err(ClientError::Api { error, .. }) if error.is(ErrorReason::IsLeader) => {
            transfer(client, None).await?;
            Ok(client.remove_monitor(name, yes).await?)
        }
        removed => Ok(removed?),
    }
}

/// The request names its target, so that it changes the leader only once if it is repeated.
async fn transfer(client: &MonitorClient, to: Option<NodeName>) -> Result<(), CommandFailure> {
    let to = match to {
        Some(to) => to,
        None => {
            client.monitor_list().await?.successor().map_err(CommandFailure::Here)?.name.clone()
        }
    };
    Ok(client.transfer_leader(&to).await?)
}

fn render(list: &MonitorList) -> String {
    let MonitorList { term, voters, connected, .. } = list;
    let margin = match list.tolerates {
        _ if list.leader.is_none() => "no failover".to_owned(),
        0 if *voters == 1 => "the loss of the leader stops failover".to_owned(),
        0 => "the loss of another monitor stops failover".to_owned(),
        1 => "tolerates the loss of 1 monitor".to_owned(),
        count => format!("tolerates the loss of {count} monitors"),
    };
    let mut table =
        TextTable::new(&["Name", "URL", "Role", "Applied", "Behind", "Keepers", "State"]);
    for monitor in &list.monitors {
        let keepers = monitor.keepers.zip(monitor.nodes);
        table.row(vec![
            monitor.name.to_string(),
            or_dash(monitor.url.as_ref()),
            monitor.role.to_string(),
            or_dash(monitor.applied),
            or_dash(monitor.behind),
            or_dash(keepers.map(|(keepers, nodes)| format!("{keepers} of {nodes}"))),
            monitor.state.as_str().replace('_', " "),
        ]);
    }
    let mut text = format!(
        "leader {}  term {term}  voters {connected} of {voters} connected  {margin}\n\n{}",
        or_dash(list.leader.as_ref()),
        table.render()
    );
    for warning in &list.warnings {
        text.push_str(&format!("\nwarning: {warning}"));
    }
    text
}
