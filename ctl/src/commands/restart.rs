//! `pgtandem restart`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{self, WaitOptions, deadline_after};
use crate::progress::PAUSE;
use shared::api::{GroupStatus, HealthLevel, NodeStatus, OperatorAction};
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
        let message = "the cluster has no primary; see `pgtandem explain`";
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
        drop(timeout_at(deadline_after(wait.timeout), until_in_sync(context, status)).await);
        let now = context.client()?.status(&context.formation, None, 0).await?;
        if let Some(what) = new_failure(status, &now) {
            let message = format!(
                "{what}, so no further node is restarted: see `pgtandem status`, and then repeat the command"
            );
            return Err(CommandFailure::new(CommandExit::Refused, "node_is_dead", message));
        }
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
    before: &GroupStatus,
) -> Result<(), CommandFailure> {
    let client = context.client()?;
    loop {
        let now = client.status(&context.formation, None, 0).await?;
        let is_whole =
            now.sync.pending.is_none() && now.sync.members.len() >= before.sync.members.len();
        if is_whole && healthy_before(before, &now).all(|node| node.health == HealthLevel::Ok)
            || new_failure(before, &now).is_some()
        {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}

fn healthy_before<'a>(
    before: &GroupStatus,
    now: &'a GroupStatus,
) -> impl Iterator<Item = &'a NodeStatus> {
    now.nodes.iter().filter(|node| {
        before.nodes.iter().any(|it| it.id == node.id && it.health == HealthLevel::Ok)
    })
}

/// What has made the plan of the restarts out of date.
fn new_failure(before: &GroupStatus, now: &GroupStatus) -> Option<String> {
    if let Some(node) = healthy_before(before, now).find(|node| node.health == HealthLevel::Bad) {
        return Some(format!("{} has failed", node.name));
    }
    (now.primary != before.primary).then(|| "the primary has changed".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::status::fixture;

    #[test]
    fn only_a_new_failure_ends_the_restarts() {
        let mut before = fixture::status();
        before.nodes[0].health = HealthLevel::Ok;
        let mut now = before.clone();
        now.nodes[0].health = HealthLevel::Bad;
        assert_eq!(new_failure(&before, &now).unwrap(), "node1 has failed");
        assert_eq!(new_failure(&now, &now), None);
        assert!(new_failure(&before, &GroupStatus { primary: None, ..before.clone() }).is_some());
    }
}
