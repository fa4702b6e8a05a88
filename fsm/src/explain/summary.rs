//! The first sentence of `status` and of the dashboard: what happens, and what comes next.

use super::blockers::{PAUSED, explain_fault, running_without_monitor};
use super::{blockers, explain_phase};
use crate::group::GroupSnapshot;
use crate::group::detector::{NodeHealth, time_left};
use crate::group::eligibility::disk_full;
use crate::group::overload::OVERLOAD;
use crate::group::record::GroupPhase;
use crate::group::view::{ProbeResult, ServiceFault};
use shared::api::SummaryLevel::{self, Bad, Good, Warn};
use shared::api::{GroupSummary, HealthLevel, MaintenanceCause, NodeStatus};
use shared::ids::NodeId;
use shared::report::{DataState, NodeReport};
use shared::span::format_ms;
use shared::state::NodeState;
use std::collections::BTreeSet;

pub(super) fn summary(group: &GroupSnapshot<'_>, nodes: &[NodeStatus]) -> GroupSummary {
    let record = group.record;
    let (level, text) = match (&record.phase, record.primary) {
        _ if record.quarantine().is_some() || record.standstill().is_some() => (
            Bad,
            "this monitor decides nothing, so there is no failover: see the warnings".to_owned(),
        ),
        _ if let Some(advice) = group.way_back_advice() => (Warn, advice),
        (GroupPhase::Serving, _) if let Some(text) = second_primary(group) => (Bad, text),
        (GroupPhase::Serving, Some(primary)) => serving(group, primary, nodes),
        (GroupPhase::Following(_), _) => with_nodes(&explain_phase(record), nodes),
        (GroupPhase::Forming | GroupPhase::Serving, _) => (Warn, explain_phase(record)),
        (GroupPhase::Electing(election), _)
            if election.drains() || record.versions.in_outage().is_some() =>
        {
            (Warn, explain_phase(record))
        }
        (GroupPhase::Electing(_), _) => {
            (Bad, format!("there is no primary, and an election is under way{}", cause(group)))
        }
        (GroupPhase::Forwarding { .. } | GroupPhase::Promoting, _)
            if let failed @ 2.. = group.earlier_attempts() =>
        {
            let causes = "see the warnings and `pgtandem events`";
            (
                Bad,
                format!(
                    "{}, but {failed} promotions in a row have failed: {causes}",
                    explain_phase(record)
                ),
            )
        }
        (GroupPhase::Forwarding { .. } | GroupPhase::Promoting, _) => {
            (Bad, format!("{}; writes continue after that", explain_phase(record)))
        }
    };
    GroupSummary { level, text }
}

#[expect(clippy::too_many_lines, reason = "a table: the first row that matches is shown")]
fn serving(
    group: &GroupSnapshot<'_>,
    primary: NodeId,
    nodes: &[NodeStatus],
) -> (SummaryLevel, String) {
    let name = group.record.name_of(primary);
    match group.health(primary) {
        NodeHealth::Dead(_) if group.could_replace_primary() => {
            let next = if group.record.paused.is_some() { PAUSED } else { "a failover follows" };
            (Bad, format!("the primary {name} has failed; {next}"))
        }
        NodeHealth::Dead(_) => {
            (Bad, format!("the primary {name} has failed, and is not replaced{}", cause(group)))
        }
        NodeHealth::Unknown => (
            Warn,
            format!("the monitor has just started, and waits for a report of the primary {name}"),
        ),
        NodeHealth::Suspect => (Bad, silent(group, primary)),
        NodeHealth::Good if group.lacks_transaction_ids() => (
            Bad,
            format!("the primary {name} refuses writes to avoid a wraparound of transaction IDs"),
        ),
        NodeHealth::Good if group.is_overloaded(primary) => {
            (Warn, format!("the primary {name} is overloaded: {OVERLOAD}"))
        }
        NodeHealth::Good if group.slowness(primary).is_some() => {
            (Bad, format!("commits on the primary {name} are slow or wait{}", cause(group)))
        }
        NodeHealth::Good
            if group
                .report(primary)
                .is_some_and(|it| !it.postgres.running && it.failed.is_none()) =>
        {
            (
                Bad,
                format!(
                    "PostgreSQL on the primary {name} does not answer; its keeper restarts it, or a failover follows"
                ),
            )
        }
        NodeHealth::Good if !group.record.is_sync_settled() && commits_alone(group, primary) => (
            Warn,
            format!(
                "the primary {name} is changing its sync set, and no standby confirms its writes"
            ),
        ),
        NodeHealth::Good if !group.record.is_sync_settled() && cause(group).is_empty() => (
            Warn,
            format!("the primary {name} is changing its sync set; writes continue after that"),
        ),
        NodeHealth::Good if group.service_fault() == Some(ServiceFault::DiskFull) => {
            (Bad, format!("the primary {name} takes no writes that need space{}", cause(group)))
        }
        NodeHealth::Good if !group.is_writable() => {
            (Bad, format!("the primary {name} takes no writes{}", cause(group)))
        }
        NodeHealth::Good if is_read_only(group, primary) => (
            Warn,
            format!(
                "sessions on the primary {name} are read-only: default_transaction_read_only is on"
            ),
        ),
        NodeHealth::Good if group.record.paused.is_some() => {
            (Warn, format!("the primary {name} takes writes; {PAUSED}"))
        }
        NodeHealth::Good if let Some(limit) = group.loss_limit() => {
            let head =
                format!("the primary {name} takes asynchronous writes (max-data-loss {limit})");
            match group.why_beyond_limit() {
                Some(why) => (Warn, format!("{head}; there would be no failover: {why}")),
                None => with_nodes(&head, nodes),
            }
        }
        NodeHealth::Good if let Some(lack) = lack_of_nodes(group) => {
            (Warn, format!("the primary {name} takes writes, but {lack}"))
        }
        NodeHealth::Good
            if nodes.len() > 1
                && group.record.confirmed_spec().is_some_and(|it| it.required == 0) =>
        {
            with_nodes(&format!("the primary {name} takes writes that no standby confirms"), nodes)
        }
        NodeHealth::Good => {
            let (level, text) = with_nodes(&format!("the primary {name} takes writes"), nodes);
            (level, text + &choice_of_pair(group).unwrap_or_default())
        }
    }
}

/// A group lacks nodes for its number while it is set up, and after members were declared lost in quarantine.
fn lack_of_nodes(group: &GroupSnapshot<'_>) -> Option<String> {
    let wanted = group.record.wanted_standbys();
    let possible = group.record.number_sync_standbys();
    (possible < wanted).then(|| {
        format!(
            "it has {possible} standbys for number-sync-standbys {wanted}, and writes will wait for the copy of the next one; add a node, or accept fewer copies with `pgtandem set formation number-sync-standbys {possible}`"
        )
    })
}

/// With one standby, its failure costs either the writes or their second copy.
fn choice_of_pair(group: &GroupSnapshot<'_>) -> Option<String> {
    let record = group.record;
    let standbys: Vec<_> = record.eligible_standbys_below(record.primary).collect();
    let [standby] = standbys[..] else { return None };
    let (effect, instead, number) = match record.number_sync_standbys() {
        0 => ("commits are on one disk", "let writes wait", 1),
        _ => ("writes wait", "accept commits on one disk", 0),
    };
    Some(format!(
        "; if {} fails, {effect}: to {instead} instead, run `pgtandem set formation number-sync-standbys {number}`",
        record.name_of(standby)
    ))
}

/// A former primary that needs no standby, and whose keeper has not stopped it.
fn second_primary(group: &GroupSnapshot<'_>) -> Option<String> {
    let (id, _) = group.view.nodes.iter().find(|(id, evidence)| {
        group.record.primary != Some(**id)
            && evidence.is_unguarded
            && matches!(evidence.postgres, ProbeResult::Answered(_))
            && group.report(**id).is_some_and(|report| report.postgres.in_recovery == Some(false))
            && commits_alone(group, **id)
    })?;
    Some(format!(
        "the former primary {} still runs, and what it commits will be lost: start its keeper, or stop PostgreSQL there",
        group.node(*id)?.name
    ))
}

/// By the value in force on the server, whatever the record has.
fn commits_alone(group: &GroupSnapshot<'_>, id: NodeId) -> bool {
    let names =
        group.report(id).and_then(|report| report.postgres.synchronous_standby_names.as_deref());
    names == Some("")
}

fn is_read_only(group: &GroupSnapshot<'_>, id: NodeId) -> bool {
    let features = group.readiness(id).and_then(|it| it.features.as_ref());
    features.is_some_and(|it| it.read_only)
}

fn silent(group: &GroupSnapshot<'_>, primary: NodeId) -> String {
    let record = group.record;
    let reported = group.view.nodes.get(&primary).filter(|it| it.report.is_some());
    let silence =
        group.now.mono.since(reported.map_or(group.view.watching_since, |it| it.reported_at));
    let next = if let Some((fault, _)) = group.coming_replacement() {
        explain_fault(group, fault)
    } else if record.paused.is_some() {
        PAUSED.to_owned()
    } else if let Some(advice) = running_without_monitor(group) {
        advice
    } else if !group.could_replace_primary() {
        format!("there can be no failover: {}", super::why_not_replaced(group, primary).text)
    } else if let Some(ms) = time_left(group.view, primary, &group.timers, group.now.mono) {
        format!("failover in {} s", ms.div_ceil(1000))
    } else if group.successors().len() <= record.number_sync_standbys() {
        "a new primary would have too few standbys to commit: check its keeper".to_owned()
    } else {
        "its host still answers, so it is replaced only if applications cannot commit: if it is detached, run `pgtandem-keeper attach --monitor URL` there; else check its keeper, or run `pgtandem failover`".to_owned()
    };
    let writes = if group.accepts_commits() == Some(true) { "takes writes, but " } else { "" };
    format!(
        "the primary {} {writes}has not reported for {}; {next}",
        record.name_of(primary),
        format_ms(silence)
    )
}

fn cause(group: &GroupSnapshot<'_>) -> String {
    let Some(blocker) = blockers(group).into_iter().next() else { return String::new() };
    let (needed, available) = (group.record.number_sync_standbys(), group.available_standbys());
    let is_coming = |id: &NodeId| {
        let copies =
            |it: &NodeReport| it.state == NodeState::Catchingup && it.data == DataState::Rebuilding;
        !group.is_dead(*id) && group.report(*id).is_some_and(copies)
    };
    let can_return = |id: &NodeId| {
        group.node(*id).is_some_and(|it| it.maintenance && it.preferences.replication_quorum)
            && group.is_reporting(*id)
            && !group.record.versions.keeps(*id)
    };
    let is_slow = |id: &NodeId| group.is_reporting(*id) && !group.flushes_promptly(*id);
    let slow_standbys = group.ids().filter(|id| group.record.primary != Some(*id)).filter(is_slow);
    let lacks_space = |id: &NodeId| group.is_reporting(*id) && disk_full(group, *id).is_some();
    let full: BTreeSet<_> = group.ids().filter(lacks_space).collect();
    let would_count = |id: &&NodeId| {
        group.record.primary != Some(**id)
            && !available.contains(id)
            && group
                .node(**id)
                .is_some_and(|it| it.preferences.replication_quorum && !it.maintenance)
    };
    let remedy = if blocker.code != "waiting_for_standbys" || needed <= available.len() {
        String::new()
    } else if needed <= available.len() + full.iter().filter(would_count).count() {
        format!("; free some space on {}", group.record.names_of(&full))
    } else if needed <= available.len() + slow_standbys.count() {
        "; the storage is slow, and a stream ends if a flush takes twice node-timeout: raise that"
            .to_owned()
    } else if needed <= available.len() + group.ids().filter(is_coming).count() {
        "; writes continue when the copy of a standby is complete".to_owned()
    } else if let Some(name) = group.ids().find(can_return).map(|id| group.record.name_of(id)) {
        format!("; start a standby, or run `pgtandem maintenance off {name}`")
    } else {
        format!(
            "; start a standby, or accept fewer copies with `pgtandem set formation number-sync-standbys {}`",
            available.len()
        )
    };
    format!(": {}{remedy}", blocker.text)
}

fn with_nodes(head: &str, nodes: &[NodeStatus]) -> (SummaryLevel, String) {
    let problems: Vec<_> =
        nodes.iter().filter_map(|node| Some(format!("{} {}", node.name, problem(node)?))).collect();
    match nodes.len().saturating_sub(1) {
        _ if !problems.is_empty() => (Warn, format!("{head}; {}", problems.join(", "))),
        0 => (Good, format!("{head}; it has no standby")),
        1 => (Good, format!("{head}, and 1 standby follows it")),
        standbys => (Good, format!("{head}, and {standbys} standbys follow it")),
    }
}

fn problem(node: &NodeStatus) -> Option<&'static str> {
    let is_standby = node.goal_state == NodeState::Secondary;
    match node.health {
        _ if node.maintenance_cause == Some(MaintenanceCause::Upgrade) => {
            Some("is kept on the old version")
        }
        _ if node.goal_state == NodeState::Maintenance => Some("is in maintenance"),
        HealthLevel::Bad => Some("is down"),
        HealthLevel::Ok if !node.warnings.is_empty() => Some("has a warning"),
        HealthLevel::Ok if node.pg_running && node.replay_delay_ms > Some(0) => None,
        HealthLevel::Ok if is_standby && node.reported_state != node.goal_state => {
            Some("is not ready yet")
        }
        HealthLevel::Ok if !node.pg_running => Some("is not ready yet"),
        HealthLevel::Ok => None,
        HealthLevel::Unknown => Some("does not report"),
    }
}
