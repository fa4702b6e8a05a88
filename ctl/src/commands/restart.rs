//! `pgtandem restart`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{self, WaitOptions};
use shared::api::OperatorAction;
use shared::ids::NodeName;

/// Restarts PostgreSQL on one node or on all of them, without a failover
#[derive(Debug, clap::Args)]
pub struct RestartCommand {
    /// The node
    #[arg(required_unless_present = "all")]
    node: Option<NodeName>,
    /// Restarts all nodes in turn: the standbys first, then the primary after a switchover
    #[arg(long, conflicts_with_all = ["node", "no_wait"])]
    all: bool,
    #[command(flatten)]
    wait: WaitOptions,
}

impl RestartCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let Some(node) = self.node else { return restart_all(context, &self.wait).await };
        operation::perform(context, &OperatorAction::Restart { node }, &self.wait).await
    }
}

/// Stops at the first restart that fails; the nodes before it stay restarted. Nodes that are unavailable or in
/// maintenance are skipped: they are restarted when they return.
async fn restart_all(
    context: &CommandContext,
    wait: &WaitOptions,
) -> Result<CommandExit, CommandFailure> {
    let status = context.client()?.status(&context.formation, None, 0).await?;
    let Some(primary) = status.primary else {
        let message = "the group has no primary; see `pgtandem explain`";
        return Err(CommandFailure::new(CommandExit::Refused, "no_primary", message));
    };
    let standbys = status.nodes.iter().filter(|node| {
        node.name != primary && node.health == "ok" && node.maintenance_cause.is_none()
    });
    let standbys: Vec<_> = standbys.map(|node| node.name.clone()).collect();
    let hand_over = (!standbys.is_empty()).then_some(OperatorAction::Switchover { to: None });
    let restart = |node| OperatorAction::Restart { node };
    let steps = standbys.into_iter().map(restart).chain(hand_over).chain([restart(primary)]);
    operation::perform_all(context, steps, wait).await
}
