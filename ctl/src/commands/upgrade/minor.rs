//! `pgtandem upgrade --minor`.

use crate::commands::restart::restart_in_turn;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::WaitOptions;
use crate::output;
use serde_json::json;
use shared::api::{GroupStatus, HealthLevel, NodeStatus};
use std::time::{Duration, Instant};

const ASK_AGAIN: Duration = Duration::from_millis(100);

/// A keeper may be down while its node is healthy.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

/// Reports can repeat an observation for this long: an idle keeper reads its files only every two seconds.
const SAME_OBSERVATION: chrono::TimeDelta = chrono::TimeDelta::seconds(4);

pub(super) async fn upgrade(
    context: &CommandContext,
    is_dry_run: bool,
    wait: &WaitOptions,
) -> Result<CommandExit, CommandFailure> {
    // A script runs the command right after the installation.
    let status = context.client()?.status(&context.formation, None, 0).await?;
    let status = after_new_observations(context, &status).await?;
    let is_due = |node: &NodeStatus| node.pg_installed.is_some() && why_skipped(node).is_none();
    let due: Vec<_> = status.nodes.iter().filter(|node| is_due(node)).collect();
    let skipped = || status.nodes.iter().filter_map(|node| Some((&node.name, why_skipped(node)?)));
    let mut lines: Vec<_> = due.iter().map(|node| versions(node)).collect();
    if due.is_empty() {
        lines.push("no node in service runs another version than is installed".to_owned());
    }
    lines.extend(skipped().map(|(name, why)| format!("{name} is skipped: {why}")));
    if !is_dry_run && !due.is_empty() {
        if !context.json {
            output::note(&lines.join("\n"));
        }
        return restart_in_turn(context, &status, is_due, wait).await;
    }
    if context.json {
        let restarts: Vec<_> = due.iter().map(|node| &node.name).collect();
        let skipped: Vec<_> = skipped().map(|(name, _)| name).collect();
        output::json(&json!({ "restarts": restarts, "skipped": skipped }))?;
    } else {
        output::text(&lines.join("\n"))?;
    }
    Ok(CommandExit::Done)
}

async fn after_new_observations(
    context: &CommandContext,
    before: &GroupStatus,
) -> Result<GroupStatus, CommandFailure> {
    let (client, began) = (context.client()?, Instant::now());
    let is_awaited = |node: &NodeStatus| {
        let earlier = before.nodes.iter().find(|it| it.id == node.id);
        let times = earlier.and_then(|it| it.last_report_at.zip(node.last_report_at));
        node.health == HealthLevel::Ok
            && times.is_some_and(|(then, now)| now <= then + SAME_OBSERVATION)
    };
    loop {
        tokio::time::sleep(ASK_AGAIN).await;
        let status = client.status(&context.formation, None, 0).await?;
        if !status.nodes.iter().any(is_awaited) || began.elapsed() > LONGEST_WAIT {
            return Ok(status);
        }
    }
}

fn why_skipped(node: &NodeStatus) -> Option<&'static str> {
    if node.maintenance_cause.is_some() {
        Some("it is in maintenance; run this command again afterwards")
    } else {
        (node.health != HealthLevel::Ok)
            .then_some("it is not healthy; run this command again when it is")
    }
}

fn versions(node: &NodeStatus) -> String {
    let running = node.pg_version.as_deref().and_then(|it| it.split_whitespace().next());
    let (running, installed) =
        (running.unwrap_or("-"), node.pg_installed.as_deref().unwrap_or("-"));
    format!("{} runs {running}, and has {installed} installed", node.name)
}
