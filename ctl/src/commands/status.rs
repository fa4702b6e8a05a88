//! `pgtandem status`, and the text form of a status.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::deadline_after;
use crate::output;
use crate::text::{TextTable, blocker, bytes, host_port, or_dash, replay_bytes, yes_no};
use client::MonitorClient;
use shared::api::{GroupStatus, NodeStatus, OperationStatus, UpgradeStatus};
use shared::ids::{NodeName, Revision};
use shared::span::format_ms;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest `wait_ms` of a request.
const LONG_POLL: Duration = Duration::from_secs(20);
/// The delay after an answer that came too early.
const PAUSE: Duration = Duration::from_millis(200);

/// Shorter round trips are only in the JSON.
const SHOWN_ROUND_TRIP_MS: u64 = 2;

/// Shows the cluster and its nodes
#[derive(Debug, clap::Args)]
pub struct StatusCommand {
    /// Waits for a revision newer than this
    #[arg(long, value_name = "REVISION")]
    wait_revision: Option<Revision>,
    /// Maximum time to wait for a newer revision
    #[arg(long, env = "PGTANDEM_TIMEOUT", value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
}

impl StatusCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let client = context.client()?;
        let status = match self.wait_revision {
            None => client.status(&context.formation, None, 0).await?,
            Some(seen) => newer_than(seen, context, &client, deadline_after(self.timeout)).await?,
        };
        if let Some(list) = &status.monitors {
            context.learn(list);
        }
        if context.json {
            output::json(&status)?;
        } else {
            output::text(&render(&status))?;
        }
        Ok(CommandExit::Done)
    }
}

async fn newer_than(
    seen: Revision,
    context: &CommandContext,
    client: &MonitorClient,
    deadline: Instant,
) -> Result<GroupStatus, CommandFailure> {
    loop {
        let started = Instant::now();
        let left = deadline.saturating_duration_since(started);
        let wait_ms = u64::try_from(left.min(LONG_POLL).as_millis()).unwrap_or(u64::MAX);
        let status = client.status(&context.formation, Some(seen), wait_ms).await?;
        if status.revision > seen {
            return Ok(status);
        }
        if Instant::now() >= deadline {
            let message = format!("the revision is still {}", status.revision);
            return Err(CommandFailure::new(CommandExit::TimedOut, "timeout", message));
        }
        if started.elapsed() < PAUSE {
            sleep(PAUSE.min(left)).await;
        }
    }
}

/// A status as text.
pub fn render(status: &GroupStatus) -> String {
    let mut text = status.summary.as_ref().map_or_default(|it| format!("{}\n", it.text));
    text.push_str(&header(status));
    text.push_str("\n\n");
    text.push_str(&nodes(status));
    let mut notes: Vec<String> =
        status.nodes.iter().filter_map(|node| cascading(status, node)).collect();
    notes.extend(status.nodes.iter().filter_map(step));
    notes.extend(caches(status));
    notes.extend(round_trips(status));
    if let Some((backups, now)) = status.backups.as_deref().zip(status.taken_at) {
        notes.extend(super::backup::summary(backups, now));
    }
    if let Some(upgrade) = &status.upgrade {
        notes.push(format!(
            "upgrade from PostgreSQL {} to {}: {}",
            upgrade.from, upgrade.to, upgrade.stage
        ));
        notes.extend(upgrade_steps(upgrade));
    }
    notes.extend(status.nodes.iter().filter_map(|node| {
        let installed = node.pg_installed.as_ref()?;
        Some(format!(
            "{} has PostgreSQL {installed} installed: `pgtandem upgrade --minor` starts it",
            node.name
        ))
    }));
    notes.extend(status.operation.iter().flat_map(operation));
    notes.extend(status.warnings.iter().map(|warning| format!("warning: {warning}")));
    for node in &status.nodes {
        notes.extend(node.warnings.iter().map(|text| format!("warning: {}: {text}", node.name)));
    }
    if !notes.is_empty() {
        text.push('\n');
        text.push_str(&notes.join("\n"));
        text.push('\n');
    }
    text
}

/// `synchronous_standby_names` with the nodes' names in place of their application names.
pub fn in_force_by_name(status: &GroupStatus) -> String {
    // Until a new primary has confirmed its sync set, this is that of the former one.
    let is_former = status.primary.as_ref().is_some_and(|it| status.sync.members.contains(it));
    let setting = if is_former { None } else { status.sync.in_force.as_ref() };
    setting.map_or_else(|| "-".to_owned(), |setting| by_name(status, setting))
}

/// The same for a pending change.
pub fn pending_by_name(status: &GroupStatus) -> Option<String> {
    status.sync.pending.as_ref().map(|setting| by_name(status, setting))
}

fn by_name(status: &GroupStatus, setting: &str) -> String {
    if setting.is_empty() {
        return "no standby".to_owned();
    }
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut text = String::new();
    let mut rest = setting;
    while let Some(next) = rest.chars().next() {
        let end = rest.find(|c| is_word(c) != is_word(next)).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        let node = status.nodes.iter().find(|node| node.application_name == word);
        text.push_str(node.map_or(word, |node| node.name.as_str()));
        rest = after;
    }
    text
}

fn header(status: &GroupStatus) -> String {
    if let Some(cluster) = &status.standby_cluster {
        return format!(
            "formation {}  standby cluster of {}  leader {}  phase {}  writable no",
            status.formation,
            cluster.of,
            or_dash(cluster.leader.as_ref()),
            status.phase,
        );
    }
    format!(
        "formation {}  primary {}  epoch {}  phase {}  sync {}  writable {}{}",
        status.formation,
        or_dash(status.primary.as_ref()),
        status.epoch,
        status.phase,
        in_force_by_name(status),
        status.takes_writes().map_or("unknown", yes_no),
        if status.paused { "  PAUSED" } else { "" },
    )
}

fn nodes(status: &GroupStatus) -> String {
    let mut table = TextTable::new(&[
        "Name",
        "Id",
        "Host:Port",
        "Timeline:LSN",
        "Lag",
        "Replay",
        "Connection",
        "Health",
        "Reported",
        "Goal",
        "Priority",
        "Quorum",
        "Sync",
    ]);
    for node in &status.nodes {
        let is_current = status.knows_replication();
        let (lag, sync) =
            if is_current { (node.lag_bytes, node.sync_state.as_ref()) } else { (None, None) };
        table.row(vec![
            node.name.to_string(),
            node.id.to_string(),
            host_port(&node.host, node.port),
            format!("{}:{}", or_dash(node.timeline), or_dash(node.lsn)),
            or_dash(lag.map(bytes)),
            replay_bytes(node.replay),
            connection(node).to_owned(),
            node.health.to_string(),
            node.reported_state.to_string(),
            node.goal_state.to_string(),
            node.candidate_priority.to_string(),
            yes_no(node.replication_quorum).to_owned(),
            or_dash(sync),
        ]);
    }
    table.render()
}

fn connection(node: &NodeStatus) -> &'static str {
    match (node.pg_running, node.in_recovery) {
        (false, _) => "none",
        (true, Some(true)) => "read-only",
        (true, Some(false)) => "read-write",
        (true, None) => "unknown",
    }
}

/// Whether a node that is assigned to a standby streams from it.
fn cascading(status: &GroupStatus, node: &NodeStatus) -> Option<String> {
    let name = &node.name;
    let is_primary = |name: &NodeName| status.primary.as_ref() == Some(name);
    let configured = node
        .replicate_from
        .as_ref()
        .filter(|configured| !is_primary(name) && !is_primary(configured))?;
    Some(if node.upstream.as_ref() == Some(configured) {
        format!("{name} replicates from {configured}")
    } else {
        format!(
            "{name} is configured to replicate from {configured}, but does not: see `pgtandem explain {name}`"
        )
    })
}

fn caches(status: &GroupStatus) -> Option<String> {
    let of = |node: &NodeStatus| Some(format!("{} {}%", node.name, node.cache?.percent));
    let each: Vec<_> = status.nodes.iter().filter_map(of).collect();
    (!each.is_empty()).then(|| format!("warm cache: {}", each.join(", ")))
}

/// Only those that leave a data center.
fn round_trips(status: &GroupStatus) -> Option<String> {
    let mut far = Vec::new();
    for node in &status.nodes {
        let later = node.round_trips_us.iter().filter(|(to, _)| node.name.as_str() < to.as_str());
        let ms = later.map(|(to, us)| (to, us / 1000)).filter(|(_, ms)| *ms >= SHOWN_ROUND_TRIP_MS);
        far.extend(ms.map(|(to, ms)| format!("{} to {to} {ms} ms", node.name)));
    }
    (!far.is_empty()).then(|| format!("round trips: {}", far.join(", ")))
}

pub(super) fn step(node: &NodeStatus) -> Option<String> {
    let step = node.step.as_ref()?;
    let progress = step.progress.map(|(done, total)| {
        let (done, total) = (bytes(done), bytes(total));
        format!(", {done} of {total}")
    });
    let elapsed = format_ms(step.elapsed_ms.max(1000) / 1000 * 1000);
    let progress = progress.unwrap_or_default();
    let limit = step.limit_ms.map(|ms| format!(" of {} at most", format_ms(ms)));
    let limit = limit.unwrap_or_default();
    let left = node.step_time_left().map_or_default(|left| format!(", {left}"));
    let waits = if step.is_wait { "waits for " } else { "" };
    Some(format!("{}: {waits}{}{progress}{left}, for {elapsed}{limit}", node.name, step.name))
}

fn operation(operation: &OperationStatus) -> Vec<String> {
    let target = operation.target.as_ref().map_or_default(|node| format!(" {node}"));
    let mut lines = vec![format!(
        "operation {}: {}{target}, requested at {}, phase {}",
        operation.id,
        operation.kind,
        operation.requested_at.format("%H:%M:%S"),
        operation.phase
    )];
    lines.extend(operation.blocked_by.iter().map(|it| format!("  waits for: {}", blocker(it))));
    lines
}

pub(super) fn upgrade_steps(upgrade: &UpgradeStatus) -> impl Iterator<Item = String> {
    upgrade.steps.iter().map(|(node, step)| format!("{node}: {step}"))
}

#[cfg(test)]
pub mod fixture {
    //! A status for tests, as the monitor sends it.

    use serde_json::{Value, json};
    use shared::api::{GroupStatus, ReplayStatus};
    use shared::report::StepView;

    fn node(id: u64, host: &str, port: u16, state: &str) -> Value {
        let is_primary = state == "primary";
        json!({
            "id": id, "name": format!("node{id}"), "host": host, "port": port, "zone": null,
            "rest": crate::text::host_port(host, 8008),
            "reported_state": state, "goal_state": state,
            "role": if is_primary { "primary" } else { "standby" },
            "upstream": if is_primary { None } else { Some("node2") },
            "candidate_priority": 50, "replication_quorum": true,
            "health": "ok", "health_checked_at": null, "last_report_at": null,
            "state_changed_at": null, "pg_running": true, "in_recovery": !is_primary,
            "timeline": 2, "lsn": "0/3000060", "received_lsn": null, "replayed_lsn": null,
            "lag_bytes": if is_primary { None } else { Some(0) },
            "replay": if is_primary { None } else { Some(json!({ "bytes": 0, "ms": 0 })) },
            "sync_state": if is_primary { None } else { Some("quorum") },
            "application_name": format!("pgtandem_{id}"), "slot_name": null,
            "maintenance_cause": null, "system_identifier": "7000000000000000001",
            "diverged": false, "pg_version": "15.18", "keeper_version": "0.1.0",
            "step": null, "warnings": []
        })
    }

    /// Three nodes, the second is the primary, the third is being cloned.
    pub fn status() -> GroupStatus {
        let mut third = node(3, "fd00::3", 5433, "secondary");
        third["reported_state"] = json!("catchingup");
        third["pg_running"] = json!(false);
        third["lsn"] = Value::Null;
        third["timeline"] = Value::Null;
        third["lag_bytes"] = json!(16 << 20);
        third["replay"] = Value::Null;
        third["sync_state"] = Value::Null;
        third["health"] = json!("bad");
        third["step"] = json!({
            "name": "clone", "progress": [1 << 20, 16 << 20], "elapsed_ms": 12_345
        });
        third["warnings"] = json!(["its clock is 3 s behind"]);
        let value = json!({
            "formation": "default", "group": 0, "revision": 41, "epoch": 3, "ticket": 9,
            "phase": "serving", "paused": false, "number_sync_standbys": 1, "primary": "node2",
            "writable": true,
            "sync": { "in_force": "ANY 1 (pgtandem_1, \"pgtandem_3\")",
                "members": ["node1", "node3"], "required": 1, "pending": null, "generation": 5 },
            "operation": { "id": 7, "kind": "switchover", "target": "node1",
                "requested_at": "2026-01-02T03:04:05Z", "phase": "serving",
                "blocked_by": [
                    { "code": "lag", "nodes": ["node1"], "text": "the standby to catch up" }] },
            "nodes": [node(1, "10.0.0.1", 5432, "secondary"),
                node(2, "10.0.0.2", 5432, "primary"), third],
            "warnings": ["the monitor has no backup"]
        });
        serde_json::from_value(value).unwrap()
    }

    /// The first node has replayed a third of its WAL.
    pub fn replaying(status: &mut GroupStatus) {
        let (name, progress) = (StepView::REPLAY.to_owned(), Some((1 << 30, 3 << 30)));
        status.nodes[0].step =
            Some(StepView { name, progress, elapsed_ms: 6000, limit_ms: None, is_wait: false });
        status.nodes[0].replay = Some(ReplayStatus { bytes: 2 << 30, ms: Some(11_500) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = r#"
formation default  primary node2  epoch 3  phase serving  sync ANY 1 (node1, "node3")  writable yes

Name   Id  Host:Port       Timeline:LSN  Lag    Replay  Connection  Health  Reported    Goal       Priority  Quorum  Sync
node1  1   10.0.0.1:5432   2:0/3000060   0 B    0 B     read-only   ok      secondary   secondary  50        yes     quorum
node2  2   10.0.0.2:5432   2:0/3000060   -      -       read-write  ok      primary     primary    50        yes     -
node3  3   [fd00::3]:5433  -:-           16 MB  -       none        bad     catchingup  secondary  50        yes     -

node3: clone, 1024 kB of 16 MB, for 12 s
operation 7: switchover node1, requested at 03:04:05, phase serving
  waits for: the standby to catch up (node1)
warning: the monitor has no backup
warning: node3: its clock is 3 s behind
"#;

    #[test]
    fn golden_status() {
        assert_eq!(render(&fixture::status()), GOLDEN.trim_start());
    }

    #[test]
    fn a_replay_is_shown_with_its_progress_and_the_time_left() {
        let mut status = fixture::status();
        fixture::replaying(&mut status);
        let text = render(&status);
        assert!(text.contains("0 B    2048 MB  read-only   ok      secondary"), "{text}");
        let step = "node1: the replay of its WAL, 1024 MB of 3072 MB, about 12 s left, for 6 s";
        assert!(text.contains(step), "{text}");
        status.nodes[0].replay_delay_ms = Some(3_600_000);
        assert!(!render(&status).contains("s left"));
    }

    #[test]
    fn a_cascade_is_shown() {
        let mut status = fixture::status();
        let mut note = |upstream: &str, configured: &str| {
            let name = |name: &str| name.parse().ok();
            (status.nodes[0].upstream, status.nodes[0].replicate_from) =
                (name(upstream), name(configured));
            let text = render(&status);
            text.lines().find(|line| line.contains("replicate")).map(ToOwned::to_owned)
        };
        assert_eq!(note("node2", ""), None);
        assert_eq!(note("node2", "node2"), None, "the primary");
        assert_eq!(note("node3", "node3").unwrap(), "node1 replicates from node3");
        let not_now = note("node2", "node3").unwrap();
        assert!(not_now.starts_with("node1 is configured to replicate from node3, but does not"));
    }

    #[test]
    fn a_quiet_status_has_no_notes() {
        let mut status = fixture::status();
        status.operation = None;
        status.warnings.clear();
        status.nodes.truncate(2);
        status.sync.in_force = None;
        let text = render(&status);
        assert!(text.contains("sync -  writable"), "{text}");
        assert_eq!(text.lines().count(), 5, "{text}");
    }
}
