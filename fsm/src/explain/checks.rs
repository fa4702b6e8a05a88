//! The health checks of a group and of its nodes, in the order in which an operator would look for a cause. Only the
//! first failed check is reported.

use super::blockers::explain_fault;
use super::damage::{damaged_pages, missing_files};
use super::{explain_failure, replay};
use crate::group::GroupSnapshot;
use crate::group::detector::NodeHealth;
use crate::group::eligibility::{
    Ineligible, MAX_CLOSE_LAG_BYTES, disk_full, dropping, maintenance, priority, stopping,
};
use crate::group::ranking::rank;
use crate::group::record::{ElectionState, GroupPhase, NodeRecord};
use crate::group::slow_storage::change_ms;
use crate::recovery::contradicts;
use shared::api::FailedCheck;
use shared::ids::NodeId;
use shared::report::{DataState, FailedCondition, NodeReport};
use shared::span::format_ms;
use shared::spec::SyncSpec;

/// A node that has reported, with its newest report.
struct CheckedNode<'a> {
    id: NodeId,
    node: &'a NodeRecord,
    report: &'a NodeReport,
}

/// A check of the group: the problem, if there is one.
type GroupCheck = (&'static str, fn(&GroupSnapshot<'_>) -> Option<String>);
/// A check of a node that has reported.
type NodeCheck = (&'static str, fn(&GroupSnapshot<'_>, &CheckedNode<'_>) -> Option<String>);

const GROUP: &[GroupCheck] = &[
    ("has-one-monitor", |group| group.record.standstill()),
    ("record-is-current", old_record),
    ("has-primary", no_primary),
    ("site-can-take-over", |group| group.unfit_log()),
    ("primary-lives", dead_primary),
    ("primary-serves", cannot_serve),
    ("sync-set-confirmed", unsettled),
    ("enough-standbys", too_few_standbys),
    ("commits-are-elsewhere", asynchronous),
    ("commits-are-waited-for", |group| group.weak_commits()),
    ("primary-can-be-replaced", irreplaceable),
    ("successor-can-commit", successor_would_wait),
];

pub(super) const IS_READY: &str = "is-ready";

const NODE: &[NodeCheck] = &[
    // This comes first, since it may be the reason why PostgreSQL does not run.
    ("has-all-files", lacks_files),
    ("runs-postgres", |group, node| explain_failure(group, node.id)),
    ("has-data", no_data),
    ("data-is-sound", |group, node| damaged_pages(group, node.id)),
    ("not-in-maintenance", |group, node| describe(node, maintenance(group, node.id))),
    ("stays", |group, node| {
        describe(node, dropping(group, node.id).or_else(|| stopping(group, node.id)))
    }),
    // A long replay may be the reason why PostgreSQL accepts no connections, or does not stream.
    ("has-replayed", |group, node| replay::describe(group, node.id)),
    // A rejected login of the keeper is the reason why PostgreSQL seems to be down.
    (IS_READY, |group, node| not_ready(node, group.blocking_condition(node.id))),
    ("postgres-is-up", down),
    ("on-the-history", diverged),
    ("streams", does_not_stream),
    ("close-behind", far_behind),
    ("has-room", |group, node| describe(node, disk_full(group, node.id))),
    ("flushes-promptly", slow_standby),
    (IS_READY, |group, node| not_ready(node, group.failed_conditions(node.id).first())),
    ("streams-from-its-wish", not_at_its_upstream),
    ("may-be-waited-for", no_quorum),
    ("is-waited-for", not_in_sync_set),
    ("may-be-promoted", |group, node| describe(node, priority(group, node.id))),
];

pub(super) fn of_group(group: &GroupSnapshot<'_>) -> Option<FailedCheck> {
    let (rule, text) = GROUP.iter().find_map(|(rule, fails)| Some((*rule, fails(group)?)))?;
    Some(FailedCheck { node: None, rule: rule.to_owned(), text })
}

pub(super) fn of_node(group: &GroupSnapshot<'_>, id: NodeId) -> Option<FailedCheck> {
    let node = group.node(id)?;
    let failed = |rule: &str, text| {
        Some(FailedCheck { node: Some(node.name.clone()), rule: rule.to_owned(), text })
    };
    if let Some(text) = unheard(group, id) {
        return failed("reports", text);
    }
    let checked = CheckedNode { id, node, report: group.report(id)? };
    let (rule, text) =
        NODE.iter().find_map(|(rule, fails)| Some((*rule, fails(group, &checked)?)))?;
    failed(rule, text)
}

fn describe(checked: &CheckedNode<'_>, why: Option<Ineligible>) -> Option<String> {
    Some(why?.describe(&checked.node.name))
}

fn not_ready(checked: &CheckedNode<'_>, failed: Option<&FailedCondition>) -> Option<String> {
    Some(format!("{}: {}", checked.node.name, failed?.text))
}

fn old_record(group: &GroupSnapshot<'_>) -> Option<String> {
    let why = group.record.quarantine()?;
    Some(format!("quarantine: {why}"))
}

fn no_primary(group: &GroupSnapshot<'_>) -> Option<String> {
    let phase = &group.record.phase;
    (*phase != GroupPhase::Serving && !group.record.is_following())
        .then(|| format!("there is no primary: the cluster is {}", phase.kind().as_str()))
}

fn dead_primary(group: &GroupSnapshot<'_>) -> Option<String> {
    let id = group.record.primary?;
    let name = group.record.name_of(id);
    if let Some(why) = group.report(id).and_then(|report| report.failed.as_ref()) {
        return Some(format!("the primary {name} cannot run PostgreSQL: {why}"));
    }
    match group.health(id) {
        NodeHealth::Good => None,
        NodeHealth::Unknown | NodeHealth::Suspect => {
            Some(format!("the primary {name} does not report"))
        }
        NodeHealth::Dead(why) => Some(format!("the primary {name} is dead: {why}")),
    }
}

fn cannot_serve(group: &GroupSnapshot<'_>) -> Option<String> {
    let id = group.record.primary?;
    let fault = group.service_fault().map(|fault| explain_fault(group, fault));
    let why = group.slowness(id).map(str::to_owned).or(fault)?;
    Some(format!("the primary {} cannot serve: {why}", group.record.name_of(id)))
}

fn unsettled(group: &GroupSnapshot<'_>) -> Option<String> {
    if group.record.is_sync_settled() {
        return None;
    }
    let newest = group.record.newest_spec()?;
    let spec = group.record.describe_spec(newest);
    Some(format!("the primary has not confirmed yet that the sync set is {spec}"))
}

fn too_few_standbys(group: &GroupSnapshot<'_>) -> Option<String> {
    let spec = group.record.newest_spec()?;
    let streaming = spec.standbys.iter().filter(|id| group.confirms(**id)).count();
    let text = format!(
        "commits wait for {} of {}, of which {streaming} are streaming",
        spec.required,
        group.record.names_of(&spec.standbys)
    );
    (streaming < spec.required).then_some(text)
}

fn asynchronous(group: &GroupSnapshot<'_>) -> Option<String> {
    group.record.newest_spec().filter(|spec| SyncSpec::is_asynchronous(spec))?;
    let primary = group.record.names_of(&group.record.primary.into_iter().collect());
    if group.record.nodes.len() == 1 {
        return Some(format!("{primary} is the only node: its data has no copy"));
    }
    group.loss_limit().is_none().then(|| format!(
        "commits wait for no standby: only {primary} may have the newest ones, so no other node is promoted automatically without it"
    ))
}

fn irreplaceable(group: &GroupSnapshot<'_>) -> Option<String> {
    group.record.primary?;
    let text = "if the primary died now, no node could be promoted automatically";
    let why = group.why_beyond_limit().map_or_default(|why| format!(": {why}"));
    (!group.could_replace_primary()).then(|| format!("{text}{why}"))
}

fn successor_would_wait(group: &GroupSnapshot<'_>) -> Option<String> {
    let record = group.record;
    let successors = group.successors();
    record.primary?;
    let (next, _) = *rank(group, &ElectionState::because(""), &successors, 0).first()?;
    let left = record.eligible_standbys_below(Some(next)).filter(|id| successors.contains_key(id));
    let left = left.count();
    let needed = record.number_sync_standbys_below(Some(next));
    (left < needed).then(|| {
        format!(
            "if the primary died now, {} would take over with {left} standbys, and commits would wait for {needed}: start or add a standby, end a maintenance, or accept fewer copies with `pgtandem set formation number-sync-standbys {left}`",
            record.name_of(next)
        )
    })
}

fn unheard(group: &GroupSnapshot<'_>, id: NodeId) -> Option<String> {
    let name = group.record.name_of(id);
    let is_absent = group.node(id).is_some_and(|node| node.absent);
    if is_absent
        && let Some((_, saved)) = group.view.saved(id)
        && let Some(epoch) = contradicts(group.record, &saved.assignment)
    {
        return Some(format!(
            "{name} has a different epoch {epoch} than this cluster and gets no assignment; drop it with --force, remove its data and state directories, and let it join again"
        ));
    }
    match group.health(id) {
        NodeHealth::Good => None,
        NodeHealth::Unknown => Some(format!("{name} has not reported since the monitor started")),
        NodeHealth::Suspect => Some(format!("{name} does not report, and is not known to be dead")),
        NodeHealth::Dead(why) => Some(format!("{name} is dead: {why}")),
    }
}

fn lacks_files(group: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    let missing = missing_files(group, checked.id).into_iter().next()?;
    Some(format!("{}: {missing}", checked.node.name))
}

fn no_data(_: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    let what = match checked.report.data {
        DataState::Present { .. } => return None,
        DataState::Empty => "has no data yet",
        DataState::Rebuilding => "is being copied, or its copy was interrupted",
        DataState::Unusable => "has a data directory that cannot be used",
    };
    Some(format!("{} {what}", checked.node.name))
}

fn down(_: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    let text = format!("PostgreSQL does not run on {}", checked.node.name);
    (!checked.report.postgres.running).then_some(text)
}

fn diverged(group: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    let timeline = checked.report.postgres.timeline?;
    let text = format!(
        "{} is on timeline {timeline}, which is not the cluster's; `pgtandem timelines` says more",
        checked.node.name
    );
    group.record.lineage.epoch_of(timeline).is_none().then_some(text)
}

/// Whether the node should stream from a serving primary.
fn follows(group: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> bool {
    group.record.phase == GroupPhase::Serving && group.record.primary != Some(checked.id)
}

fn does_not_stream(group: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    if !follows(group, checked) || group.streams(checked.id) {
        return None;
    }
    let upstream = checked.node.cascade.upstream.map(|id| group.record.name_of(id));
    let is_unconfirmed = group.record.primary.is_some_and(|id| group.is_unheard(id));
    if upstream.is_none() && checked.report.streaming && is_unconfirmed {
        let name = &checked.node.name;
        return Some(format!("{name} streams, but no report of the primary confirms that"));
    }
    let upstream = upstream.unwrap_or_else(|| "the primary".to_owned());
    let step = checked.report.step.as_ref();
    let step = step.map_or_default(|step| format!(" ({})", step.name));
    Some(format!("{} does not stream from {upstream}{step}", checked.node.name))
}

fn far_behind(group: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    let end = group.primary_report()?.postgres.lsn?;
    let lag = end.bytes_since(checked.report.postgres.lsn?);
    (lag > MAX_CLOSE_LAG_BYTES && follows(group, checked))
        .then(|| format!("{} is {lag} bytes behind the primary", checked.node.name))
}

fn slow_standby(group: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    (follows(group, checked) && !group.flushes_promptly(checked.id)).then(|| {
        format!(
            "a flush on {} takes {}, so a failover would take {} or more: check its storage",
            checked.node.name,
            format_ms(checked.report.flush_ms()),
            format_ms(change_ms(checked.report))
        )
    })
}

/// The node streams from the primary although it is configured to replicate from a standby.
fn not_at_its_upstream(group: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    let upstream = checked.node.cascade.replicate_from?;
    let is_at_primary = checked.node.cascade.upstream.is_none();
    if group.record.is_direct_below(group.record.primary, checked.id)
        || !follows(group, checked)
        || !is_at_primary
    {
        return None;
    }
    let why = group.kept_at_primary(checked.id, upstream);
    let why = why.unwrap_or_else(|| "both have to stream for a while first".to_owned());
    Some(format!(
        "{} streams from the primary until it can replicate from {}: {why}",
        checked.node.name,
        group.record.name_of(upstream)
    ))
}

fn no_quorum(group: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    let name = &checked.node.name;
    if let Some(upstream) = checked.node.cascade.upstream {
        let upstream = group.record.name_of(upstream);
        return Some(format!("commits never wait for {name}: it replicates from {upstream}"));
    }
    let text = format!("commits never wait for {name}: its replication quorum is false");
    (!checked.node.preferences.replication_quorum).then_some(text)
}

fn not_in_sync_set(group: &GroupSnapshot<'_>, checked: &CheckedNode<'_>) -> Option<String> {
    let is_member = group.record.is_sync_member(checked.id);
    let text = format!("{} is not in the sync set yet", checked.node.name);
    let record = group.record;
    let is_avoided = record.primary.is_some_and(|primary| record.is_avoided(primary, checked.id));
    let is_wanted = !is_avoided && record.settings.max_data_loss.is_none();
    (follows(group, checked) && !is_member && is_wanted).then_some(text)
}
