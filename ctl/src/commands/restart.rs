//! `pgtandem restart`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{self, WaitOptions, deadline_after};
use crate::progress::PAUSE;
use shared::api::{GroupStatus, HealthLevel, NodeStatus, OperatorAction, SyncStatus};
use shared::ids::NodeName;
use tokio::time::{sleep, timeout_at};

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
        let Some(node) = self.node else {
            let status = context.client()?.status(&context.formation, None, 0).await?;
            return restart_in_turn(context, &status, |_| true, &self.wait).await;
        };
        operation::perform(context, &OperatorAction::Restart { node }, &self.wait).await
    }
}

/// Stops at the first restart that fails; the nodes before it stay restarted. Nodes that are unavailable or in
/// maintenance are skipped: they are restarted when they return.
pub(super) async fn restart_in_turn(
    context: &CommandContext,
    status: &GroupStatus,
    is_due: impl Fn(&NodeStatus) -> bool,
    wait: &WaitOptions,
) -> Result<CommandExit, CommandFailure> {
    if status.primary.is_none() && status.standby_cluster.is_none() {
        let message = "the group has no primary; see `pgtandem explain`";
        return Err(CommandFailure::new(CommandExit::Refused, "no_primary", message));
    }
    let is_primary = |node: &NodeStatus| status.primary.as_ref() == Some(&node.name);
    let standbys = status.nodes.iter().filter(|node| {
        !is_primary(node) && node.health == HealthLevel::Ok && node.maintenance_cause.is_none()
    });
    let standbys: Vec<_> = standbys.collect();
    let hand_over = (!standbys.is_empty()).then_some(OperatorAction::Switchover { to: None });
    let restart = |node| OperatorAction::Restart { node };
    for standby in standbys.into_iter().filter(|node| is_due(node)) {
        let exit = operation::perform(context, &restart(standby.name.clone()), wait).await?;
        if exit != CommandExit::Done {
            return Ok(exit);
        }
        // If the wait fails, the monitor still refuses a step that is not safe.
        drop(timeout_at(deadline_after(wait.timeout), until_in_sync(context, &status.sync)).await);
    }
    let Some(primary) = status.nodes.iter().find(|node| is_primary(node) && is_due(node)) else {
        return Ok(CommandExit::Done);
    };
    operation::perform_all(
        context,
        hand_over.into_iter().chain([restart(primary.name.clone())]),
        wait,
    )
    .await
}

/// Waits until the sync set is as large as before. Commits are blocked while it changes, so a stop of the primary would
/// leave their results unknown.
async fn until_in_sync(
    context: &CommandContext,
    before: &SyncStatus,
) -> Result<(), CommandFailure> {
    let client = context.client()?;
    loop {
        let sync = client.status(&context.formation, None, 0).await?.sync;
        if sync.pending.is_none() && sync.members.len() >= before.members.len() {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}
