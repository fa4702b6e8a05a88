//! Explains the state of a group: the facts, and the first problem that blocks progress. Predictions are in `whatif`.

pub mod backups;
mod blockers;
mod checks;
mod damage;
pub(crate) mod kept;
mod readiness;
mod replay;
mod set_back;
mod sites;
pub mod status;
mod summary;
pub mod timelines;
pub(crate) mod upgrade;

pub use blockers::blockers;
pub(crate) use blockers::{bystander_advice, why_not_replaced};
pub use readiness::readiness;
pub(crate) use replay::long_replay;
pub(crate) use set_back::set_back;

use crate::group::GroupSnapshot;
use crate::group::detector::NodeHealth;
use crate::group::eligibility::{maintenance, priority};
use crate::group::record::{GroupPhase, GroupRecord, StandbyCluster};
use damage::damage;
use shared::api::{Blocker, GroupExplanation};
use shared::ids::{NodeId, NodeName};
use shared::span::format_ms;
use shared::spec::SyncSpec;
use std::collections::BTreeSet;

/// Explains a group, or one of its nodes.
pub fn explain(group: &GroupSnapshot<'_>, node: Option<NodeId>) -> GroupExplanation {
    let mut sentences = Vec::new();
    let mut failed_checks = Vec::new();
    if let Some(id) = node {
        sentences.extend(explain_node(group, id));
        failed_checks.extend(checks::of_node(group, id));
    } else {
        failed_checks.extend(checks::of_group(group));
        if let Some(why) = group.record.quarantine() {
            sentences.push(format!("the monitor is in quarantine and assigns nothing: {why}"));
        }
        sentences.push(explain_phase(group.record));
        if !group.record.is_following() {
            sentences.push(explain_sync(group.record));
        }
        sentences.push(explain_writable(group));
        for id in group.ids() {
            sentences.extend(explain_node(group, id).into_iter().take(1));
            sentences.extend(explain_failure(group, id));
            sentences.extend(damage(group, id));
            failed_checks.extend(checks::of_node(group, id));
        }
    }
    GroupExplanation {
        sentences,
        blocked_by: blockers(group),
        wanting: failed_checks,
        succession: None,
        prediction: None,
    }
}

fn explain_phase(record: &GroupRecord) -> String {
    let name = record.primary.map_or_default(|id| record.name_of(id));
    match &record.phase {
        GroupPhase::Following(cluster) => explain_standby_cluster(record, cluster),
        GroupPhase::Forming if record.nodes.is_empty() => {
            "the cluster has no primary yet: no node has joined".to_owned()
        }
        GroupPhase::Forming if Some(record.nodes.len()) < record.settings.platform.first_nodes => {
            let joined = record.nodes.len();
            format!(
                "the cluster has no primary yet, since a node that has not joined may have its data: start the other keepers, or create an empty cluster with `pgtandem set formation first-nodes {joined}`"
            )
        }
        GroupPhase::Forming => {
            "the cluster has no primary yet: start the keeper of the node that is to be the first one"
                .to_owned()
        }
        GroupPhase::Serving => format!("{name} is the primary of epoch {}", record.epoch),
        GroupPhase::Electing(_) if let Some(upgrade) = record.versions.in_outage() => {
            format!(
                "{name} takes no writes during the upgrade to PostgreSQL {}",
                upgrade.options.to
            )
        }
        GroupPhase::Electing(election) if election.drains() => {
            format!("{name} is stopping so that another node can take over ({})", election.cause)
        }
        GroupPhase::Electing(election) => {
            format!("a new primary is being elected ({}); the last one was {name}", election.cause)
        }
        GroupPhase::Forwarding { candidate, source, target, .. } => format!(
            "{} is to be promoted and first fetches from {} up to {target}",
            record.name_of(*candidate),
            record.name_of(*source)
        ),
        GroupPhase::Promoting => format!("{name} was elected and is being promoted"),
    }
}

fn explain_standby_cluster(record: &GroupRecord, cluster: &StandbyCluster) -> String {
    let what = match cluster.leader {
        Some(_) if cluster.is_outside => "that is an outside primary".to_owned(),
        Some(leader) => format!("{} replays its archive", record.name_of(leader)),
        None => "no node has a copy yet".to_owned(),
    };
    format!("this is a standby cluster of {}: {what}", cluster.of)
}

/// What commits wait for under a spec.
pub(crate) fn awaited(record: &GroupRecord, spec: &SyncSpec) -> String {
    if spec.is_asynchronous() {
        "no standby (asynchronous)".to_owned()
    } else {
        record.describe_spec(spec)
    }
}

fn explain_sync(record: &GroupRecord) -> String {
    let present = record.confirmed_spec().map(|spec| awaited(record, spec));
    let present = present.unwrap_or_else(|| "nothing yet".to_owned());
    match record.newest_spec() {
        // The confirmed spec is that of a former primary.
        Some(first) if first.epoch == record.epoch && !record.has_taken_writes() => {
            format!("commits will wait for {}", awaited(record, first))
        }
        Some(pending) if !record.is_sync_settled() => format!(
            "commits wait for {present}; a change to {} is in progress",
            record.describe_spec(pending)
        ),
        Some(_) | None => format!("commits wait for {present}"),
    }
}

fn explain_writable(group: &GroupSnapshot<'_>) -> String {
    match group.accepts_commits() {
        Some(true) => "the cluster accepts writes",
        Some(false) => "the cluster accepts no writes",
        None => "until the primary reports, it is unknown whether commits succeed",
    }
    .to_owned()
}

fn explain_node(group: &GroupSnapshot<'_>, id: NodeId) -> Vec<String> {
    let Some(node) = group.node(id) else { return Vec::new() };
    let name = &node.name;
    let mut sentences = Vec::new();
    let health = match group.health(id) {
        NodeHealth::Good => "reports".to_owned(),
        NodeHealth::Unknown => "has not reported since the monitor started".to_owned(),
        NodeHealth::Suspect => {
            "is suspected to be dead: its reports have stopped, but no probe has confirmed that"
                .to_owned()
        }
        NodeHealth::Dead(why) => format!("is dead: {why}"),
    };
    sentences.push(format!("{name} is {} and {health}", node.reported_state));
    sentences.extend(explain_failure(group, id));
    sentences.extend(damage(group, id));
    sentences.extend(set_back(group, id));
    if let Some(report) = group.report(id) {
        if let Some(step) = &report.step {
            sentences.push(format!(
                "{name} has been at step {} for {}",
                step.name,
                format_ms(step.elapsed_ms)
            ));
        }
        sentences.extend(report.warnings.iter().map(|warning| format!("{name}: {warning}")));
    }
    let failed = group.failed_conditions(id).into_iter().map(|failed| failed.text);
    sentences.extend(failed.chain(group.further_rule(id)).map(|text| format!("{name}: {text}")));
    let limits = [priority(group, id), maintenance(group, id)];
    sentences.extend(limits.into_iter().flatten().map(|why| why.describe(name)));
    if !node.preferences.replication_quorum {
        sentences.push(format!("commits never wait for {name}: its replication quorum is false"));
    }
    sentences
}

/// Why a node cannot run PostgreSQL. If its data is the cause and there is a primary to copy from, this includes the
/// command that helps.
fn explain_failure(group: &GroupSnapshot<'_>, id: NodeId) -> Option<String> {
    let failed = group.report(id)?.failed.as_ref()?;
    let name = group.record.name_of(id);
    let follows = group.record.phase == GroupPhase::Serving && group.record.primary != Some(id);
    let can_copy = follows
        && group.node(id).is_some_and(crate::group::NodeRecord::is_in_service)
        && !group.is_dead(id)
        && !group.is_stuck();
    let remedy = if can_copy {
        format!("; correct that, or make a new copy with `pgtandem reinit {name}`")
    } else {
        String::new()
    };
    Some(format!("{name} cannot run PostgreSQL: {failed}{remedy}"))
}

fn blocker(record: &GroupRecord, code: &str, ids: &BTreeSet<NodeId>, text: String) -> Blocker {
    Blocker { code: code.to_owned(), nodes: names(record, ids), text }
}

fn names(record: &GroupRecord, ids: &BTreeSet<NodeId>) -> Vec<NodeName> {
    ids.iter().filter_map(|id| record.nodes.get(id)).map(|node| node.name.clone()).collect()
}
