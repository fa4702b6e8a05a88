//! `drop`: removes this node from its formation, also if the monitor is down. If its keeper is running, the node is
//! dropped through the monitor. Otherwise it leaves locally, and the monitor is notified if it can be reached.

use super::client_of;
use super::status::block_on;
use crate::destroy;
use crate::failure::KeeperFailure;
use crate::options::LocalOptions;
use crate::output::say;
use crate::state::file::StateError;
use crate::state::{KeeperState, StateDirectory, is_locked, load};
use client::{ClientError, MonitorClient, idempotency_key, parse_monitor_urls};
use postgres::datadir::DataDir;
use postgres::owner::SystemUser;
use serde_json::json;
use shared::api::{
    ApiError, GroupStatus, NodeIdentity, OperationOutcome, OperationResult, OperatorAction,
    PhaseKind,
};
use shared::goal::NodeGoal;
use shared::ids::NodeName;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The limit for a regular drop, with a switchover and the stop of PostgreSQL.
const TIMEOUT: Duration = Duration::from_mins(2);
/// The longest wait in a single request to the monitor.
const LONG_POLL_MS: u64 = 10_000;
/// How often the command checks whether the keeper has ended; no event reports the release of its lock.
const POLL: Duration = Duration::from_millis(100);

/// Leaves the formation. The node never starts again with this identity.
pub(crate) fn leave(
    local: &LocalOptions,
    destroy: bool,
    as_json: bool,
) -> Result<ExitCode, ApiError> {
    let owner = SystemUser::for_data_dir(&local.pgdata)
        .map_err(|error| KeeperFailure::Pgdata.error(error.to_string()))?;
    let state = load(&local.state_dir).map_err(|error| broken(&error))?;
    let Some(identity) = state.identity.clone() else {
        return Err(KeeperFailure::NotANode.error("this node has never joined a cluster"));
    };
    match StateDirectory::open(&local.state_dir, owner) {
        Ok(store) => block_on(leave_here(local, &store, &identity, destroy))??,
        Err(StateError::Locked(_)) => {
            block_on(through_the_monitor(local, &state, &identity, destroy))??;
        }
        Err(error) => return Err(broken(&error)),
    }
    let and = if destroy { ", and its data was destroyed" } else { "" };
    let shown = json!({ "dropped": identity.node_id, "destroyed": destroy });
    say(&if as_json { shown.to_string() } else { format!("the node has left its cluster{and}") });
    Ok(ExitCode::SUCCESS)
}

fn broken(error: &StateError) -> ApiError {
    KeeperFailure::StateDirectory.error(error.to_string())
}

/// The monitor, if it can be reached.
struct ReachableMonitor {
    client: MonitorClient,
    status: GroupStatus,
}

impl ReachableMonitor {
    async fn reach(
        local: &LocalOptions,
        state: &KeeperState,
        identity: &NodeIdentity,
    ) -> Result<Self, ApiError> {
        let urls = local.monitor.clone().unwrap_or_else(|| state.monitors.join(","));
        let urls = parse_monitor_urls(&urls)
            .map_err(|error| KeeperFailure::BadValue.error(error.to_string()))?;
        let api = |error: ClientError| error.to_api_error();
        let client = client_of(state, &urls).map_err(api)?;
        let status = client.status(&identity.formation, None, 0).await.map_err(api)?;
        Ok(Self { client, status })
    }

    /// The name of this node at the monitor; `None` if it has been dropped.
    fn name(&self, identity: &NodeIdentity) -> Option<NodeName> {
        let node = self.status.nodes.iter().find(|node| node.id == identity.node_id);
        node.map(|node| node.name.clone())
    }

    /// Drops this node, whose keeper does not run.
    async fn forget(&self, identity: &NodeIdentity) -> Result<(), ApiError> {
        let Some(node) = self.name(identity) else { return Ok(()) };
        self.ask(
            identity,
            &OperatorAction::Drop { node, force: true, destroy: false, fenced: true },
        )
        .await
        .map(drop)
    }

    async fn ask(
        &self,
        identity: &NodeIdentity,
        action: &OperatorAction,
    ) -> Result<OperationResult, ApiError> {
        let asked = self.client.action(&identity.formation, action, &idempotency_key()).await;
        asked.map_err(|error| error.to_api_error())
    }
}

/// Leaves without the keeper, which is not running.
async fn leave_here(
    local: &LocalOptions,
    store: &StateDirectory,
    identity: &NodeIdentity,
    destroy: bool,
) -> Result<(), ApiError> {
    let mut state = store.load().map_err(|error| broken(&error))?;
    let data_dir = DataDir::new(&local.pgdata);
    if !postgres::process::postgres_in(&data_dir.canonical()).is_empty() {
        let message = format!(
            "PostgreSQL is still running on {}; stop it first, with its keeper (pgtandem-keeper run, then SIGTERM)",
            local.pgdata.display()
        );
        return Err(KeeperFailure::PostgresIsRunning.error(message));
    }
    let monitor = ReachableMonitor::reach(local, &state, identity).await;
    if destroy && !state.dropped {
        may_destroy(&state, identity, monitor.as_ref().ok())?;
    }
    let requested = match &monitor {
        Ok(monitor) => monitor.forget(identity).await,
        Err(error) => Err(error.clone()),
    };
    if let Err(error) = requested {
        tracing::warn!(
            "the monitor was not notified ({error}); run `pgtandem drop node NAME --force` when it is back"
        );
    }
    state.dropped = true;
    store.save(&state).map_err(|error| broken(&error))?;
    if destroy {
        destroy::everything(&data_dir, &local.state_dir, &state)
            .map_err(|error| KeeperFailure::NotDestroyed.error(error.to_string()))?;
    }
    Ok(())
}

/// Fails if the data may be the only copy in the group.
fn may_destroy(
    state: &KeeperState,
    identity: &NodeIdentity,
    monitor: Option<&ReachableMonitor>,
) -> Result<(), ApiError> {
    let mut nodes = monitor.iter().flat_map(|monitor| &monitor.status.nodes);
    if state.persisted.as_ref().is_some_and(|it| it.why_kept_at_rest().is_some())
        || nodes.any(|node| node.id == identity.node_id && node.kept.is_some())
    {
        let message = "nothing was destroyed: this node may have the only copy of acknowledged commits; drop it without --destroy, which leaves its data";
        return Err(KeeperFailure::MayBeNeeded.error(message));
    }
    let Some(status) = monitor.map(|monitor| &monitor.status) else {
        let alone = |persisted: &fsm::node::view::PersistedState| {
            persisted.assignment.members.iter().all(|member| member.id == identity.node_id)
        };
        let follows = state.persisted.as_ref().is_none_or(|persisted| {
            alone(persisted) || persisted.assignment.goal.upstream().is_some() || is_out(persisted)
        });
        return if follows {
            Ok(())
        } else {
            let message = "nothing was destroyed: the monitor cannot be reached, and this node is not known to be a standby whose data another node has";
            Err(KeeperFailure::MayBeNeeded.error(message))
        };
    };
    let Some(own) = status.nodes.iter().find(|node| node.id == identity.node_id) else {
        return Ok(());
    };
    // The archive has the data of a standby cluster.
    if status.nodes.len() == 1 || status.standby_cluster.is_some() {
        return Ok(());
    }
    if status.primary.as_ref() == Some(&own.name) {
        let message = format!(
            "nothing was destroyed: {} is the primary of its cluster; start its keeper and run `pgtandem switchover` first",
            own.name
        );
        return Err(KeeperFailure::IsPrimary.error(message));
    }
    if status.phase != PhaseKind::Serving || !status.writable {
        let message = "nothing was destroyed: the cluster accepts no writes, and may need the data of this node";
        return Err(KeeperFailure::MayBeNeeded.error(message));
    }
    Ok(())
}

/// Whether the group does not need this node.
fn is_out(persisted: &fsm::node::view::PersistedState) -> bool {
    match persisted.assignment.goal {
        NodeGoal::FollowArchive { .. } | NodeGoal::Maintenance | NodeGoal::Dropped => true,
        NodeGoal::Wait
        | NodeGoal::Primary { .. }
        | NodeGoal::Follow { .. }
        | NodeGoal::Seal { .. }
        | NodeGoal::FastForward { .. } => false,
    }
}

/// Drops the node as `pgtandem drop node` does; its running keeper then ends.
async fn through_the_monitor(
    local: &LocalOptions,
    state: &KeeperState,
    identity: &NodeIdentity,
    destroy: bool,
) -> Result<(), ApiError> {
    let monitor = ReachableMonitor::reach(local, state, identity).await.map_err(|error| {
        let message = format!(
            "the keeper is running, and the monitor cannot drop it in order ({error}); stop the keeper, then run drop again"
        );
        ApiError { message, ..error }
    })?;
    let deadline = Instant::now() + TIMEOUT;
    if let Some(node) = monitor.name(identity) {
        let mut result = monitor
            .ask(identity, &OperatorAction::Drop { node, force: false, destroy, fenced: false })
            .await?;
        while result.outcome == OperationOutcome::Accepted && Instant::now() < deadline {
            let poll = monitor.client.operation(&identity.formation, result.id, LONG_POLL_MS);
            result = poll.await.map_err(|error| error.to_api_error())?;
        }
        if result.outcome == OperationOutcome::Failed {
            return Err(KeeperFailure::NotDropped.error(result.reason));
        }
    }
    while is_locked(&local.state_dir) {
        if Instant::now() >= deadline {
            let message = "the keeper has not exited yet; the request stays recorded";
            return Err(KeeperFailure::Timeout.error(message));
        }
        sleep(POLL).await;
    }
    Ok(())
}
