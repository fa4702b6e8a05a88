//! `attach` and `detach`: set another monitor for this node, or none. They work with and without a running keeper.

use super::client_of;
use super::status::{at, block_on, live};
use crate::failure::KeeperFailure;
use crate::options::LocalOptions;
use crate::output::{say, warn};
use crate::state;
use crate::state::attachment::MonitorAttachment;
use client::parse_monitor_urls;
use fsm::node::view::PersistedState;
use postgres::owner::SystemUser;
use serde_json::json;
use shared::api::{ApiError, NodeIdentity};
use std::process::ExitCode;
use std::time::Duration;

/// A running keeper applies the change immediately, unless it is busy.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often the keeper is queried.
const ASK: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct DetachStatements {
    /// Detaches even if a monitor may promote another node: one responds, or max-data-loss is set.
    #[arg(long)]
    force: bool,
    /// Starts this primary without the monitors and nodes that do not answer. You state that they are off, that none of
    /// them was promoted, and that this host was not set back to a snapshot.
    #[arg(long)]
    fenced: bool,
}

/// Makes the keeper call the monitor at these URLs.
pub(crate) fn attach(
    local: &LocalOptions,
    monitor: &str,
    token: Option<String>,
    as_json: bool,
) -> Result<ExitCode, ApiError> {
    let urls = parse_monitor_urls(monitor)
        .map_err(|error| KeeperFailure::BadValue.error(error.to_string()))?;
    let monitors: Vec<_> =
        urls.iter().map(|it| it.for_token(token.as_deref()).to_string()).collect();
    let shown = monitors.join(", ");
    if let (Ok(state), Some(token)) = (state::load(&local.state_dir), &token)
        && state.has_other_authority_than(token)
    {
        warn(
            "this monitor has another CA, which now certifies this node: clients that verify PostgreSQL cannot connect until their root.crt has the output of `pgtandem tls root`",
        );
    }
    write(
        local,
        &MonitorAttachment { monitors: monitors.clone(), token, ..MonitorAttachment::default() },
    )?;
    let shown_text = format!(
        "this node calls the monitor at {shown} from now on; `pgtandem-keeper status` shows whether it answers"
    );
    say(&if as_json { json!({ "monitors": monitors }).to_string() } else { shown_text });
    Ok(ExitCode::SUCCESS)
}

/// Makes the keeper call no monitor. A running monitor would detect this node as failed and may replace it.
pub(crate) fn detach(
    local: &LocalOptions,
    DetachStatements { force, fenced }: DetachStatements,
    as_json: bool,
) -> Result<ExitCode, ApiError> {
    let state = state::load(&local.state_dir)
        .map_err(|error| KeeperFailure::StateDirectory.error(error.to_string()))?;
    let Some(identity) = state.identity.clone() else {
        return Err(KeeperFailure::NotANode.error("this node has never joined a cluster"));
    };
    if fenced && !state.persisted.as_ref().is_some_and(PersistedState::is_primary) {
        let message = "this node is not the primary, and `detach` promotes no standby: use --fenced on the primary, or start a monitor";
        return Err(KeeperFailure::BadValue.error(message));
    }
    let before = read(local)?;
    if !force && let Some(url) = block_on(answering(local, &state, &before, &identity))? {
        let message = format!(
            "the monitor at {url} is running and knows this node: it would consider the node dead and may promote another one; use --force to detach anyway"
        );
        return Err(KeeperFailure::MonitorIsAlive.error(message));
    }
    if state.right.is_replaced() {
        let message = "another node was elected, so this one does not serve as the primary again: restore its connection to the monitors, or if all else is lost, see docs/guides/monitors-down.md";
        return Err(KeeperFailure::MayBeReplaced.error(message));
    }
    let is_at_risk = state.persisted.as_ref().is_some_and(PersistedState::is_replaced_after_lease);
    if is_at_risk && !force && before.detached.is_none() {
        let message = "max-data-loss is set, so monitors that this host cannot reach may have promoted another node: make sure that all monitors are off and no other node is a primary, then use --force";
        return Err(KeeperFailure::MayBeReplaced.error(message));
    }
    let since = before.detached.unwrap_or_else(chrono::Utc::now);
    write(
        local,
        &MonitorAttachment {
            detached: Some(since),
            fenced: fenced.then(chrono::Utc::now).or(before.fenced),
            ..before
        },
    )?;
    let shown_text =
        "this node is detached and reports to no monitor; `pgtandem-keeper attach --monitor URL` connects it to one, and `pgtandem-keeper status` shows whether PostgreSQL still waits".to_owned();
    say(&if as_json { json!({ "detached": since }).to_string() } else { shown_text });
    Ok(ExitCode::SUCCESS)
}

fn read(local: &LocalOptions) -> Result<MonitorAttachment, ApiError> {
    MonitorAttachment::load(&local.state_dir)
        .map_err(|error| KeeperFailure::StateDirectory.error(error.to_string()))
}

/// Writes the file, then waits until a running keeper has applied it.
fn write(local: &LocalOptions, wanted: &MonitorAttachment) -> Result<(), ApiError> {
    let owner = SystemUser::for_data_dir(&local.pgdata)
        .map_err(|error| KeeperFailure::Pgdata.error(error.to_string()))?;
    let unusable =
        |error: &dyn std::fmt::Display| KeeperFailure::StateDirectory.error(error.to_string());
    postgres::durable::create_dir(&local.state_dir, 0o700, &owner).map_err(|e| unusable(&e))?;
    wanted.save(&local.state_dir, &owner).map_err(|error| unusable(&error))?;
    if block_on(taken_up(local, wanted))? {
        return Ok(());
    }
    let message = "stored; the running keeper applies it shortly, or at its next start";
    Err(KeeperFailure::Timeout.error(message))
}

/// Whether the keeper has applied the change, or is not running.
async fn taken_up(local: &LocalOptions, wanted: &MonitorAttachment) -> bool {
    let own = state::load(&local.state_dir).ok().and_then(|state| state.identity);
    let own = json!(own.map(|identity| identity.node_id));
    let shown = json!({ "monitors": wanted.monitors, "detached": wanted.detached });
    let address = local.rest_listen.replace("0.0.0.0", "127.0.0.1");
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let Some(node) = live(&address, "").await.filter(|node| at(node, "/node_id") == own) else {
            return true;
        };
        if at(&node, "/attachment") == shown {
            return true;
        }
        if tokio::time::Instant::now() > deadline {
            return false;
        }
        tokio::time::sleep(ASK).await;
    }
}

/// The URLs of the present monitor, if it answers, has a leader and has this node in its records.
async fn answering(
    local: &LocalOptions,
    state: &state::KeeperState,
    before: &MonitorAttachment,
    identity: &NodeIdentity,
) -> Option<String> {
    let attached = Some(before.monitors.join(",")).filter(|urls| !urls.is_empty());
    let given = attached.or_else(|| local.monitor.clone());
    let urls = given.unwrap_or_else(|| state.monitors.join(","));
    // One without a leader may only be cut off from the others.
    let questions = parse_monitor_urls(&urls).ok()?.into_iter().map(async |url| {
        let client = client_of(state, &[url]).ok()?;
        let status = client.status(&identity.formation, None, 0).await.ok()?;
        let known = status.nodes.iter().any(|node| node.id == identity.node_id);
        Some(known && status.monitors.is_none_or(|list| list.leader.is_some()))
    });
    futures::future::join_all(questions).await.contains(&Some(true)).then_some(urls)
}
