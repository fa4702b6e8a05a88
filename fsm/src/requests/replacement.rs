//! A keeper without state that takes the place of a lost member (docs/internals/safety.md, rule 25).
//!
//! The drop and the join are one decision, so the number of standbys that commits wait for never falls. The node gets a
//! new id, so it is no witness for what the lost disk has confirmed.

use crate::group::eligibility::has_data;
use crate::group::join::{self, AcceptedJoin};
use crate::group::record::EventNote;
use crate::group::transitions::without_node;
use crate::group::{GroupRecord, GroupSnapshot, NodeRecord};
use shared::api::{ApiError, ErrorReason, JoinRequest};
use shared::event::EventKind;
use shared::ids::NodeId;

/// Like [`join::join`], but also for a node that takes the place of another.
pub fn join(
    group: &GroupSnapshot<'_>,
    request: &JoinRequest,
    secret: &str,
) -> Result<AcceptedJoin, ApiError> {
    let record = group.record;
    let Some((old, node)) = predecessor(record, request) else {
        return join::join(record, request, secret, group.now);
    };
    let wait = |why: String| {
        let (name, host) = (&node.name, &request.host);
        let message = format!("the keeper at {host} cannot replace {name} yet: {why}");
        ApiError::about(ErrorReason::NotReplaceable, message, &[&node.name])
    };
    let is_gone = group.is_dead(old) || request.answers_there && is_at(node, request);
    if !is_gone {
        return Err(wait(format!("it is not found dead at {}:{}", node.host, node.port)));
    }
    if let Some(why) = group.why_needed(old) {
        let last_resort = last_resort(group, old);
        return Err(wait(format!("{why}; check that the disk is mounted{last_resort}")));
    }
    let joined = join::join(&without_node(record, old), request, secret, group.now);
    // The last report of a third node at this address may still be fresh.
    let is_passing = |error: &ApiError| error.is(ErrorReason::DuplicateAddress);
    let AcceptedJoin { node: id, decision } =
        joined.map_err(|error| if is_passing(&error) { wait(error.message) } else { error })?;
    let decision = decision.map(|joined| {
        let joined = GroupRecord { next_event: record.next_event, ..joined.record };
        let next = with_settings(joined, id, record, old);
        let reason = format!(
            "{} joined at {}:{} in place of node {old}, which was {} at {}:{}",
            request.name, request.host, request.port, node.name, node.host, node.port
        );
        let note = EventNote::new(EventKind::Node, "replaced", reason).about(id);
        Box::new(record.decide(next, vec![note], group.now))
    });
    Ok(AcceptedJoin { node: id, decision })
}

/// What to do if the disk does not turn up. While the node is a member, its log still counts in an election, so it is not
/// to be dropped as long as another one has data.
fn last_resort(group: &GroupSnapshot<'_>, old: NodeId) -> String {
    let has_copy = |id| group.is_reporting(id) && group.report(id).is_some_and(has_data);
    if group.ids().any(|id| id != old && has_copy(id)) {
        return String::new();
    }
    let backups = if group.record.archive.is_some() {
        "start a new cluster from the backups, or "
    } else {
        ""
    };
    let first = match group.record.too_few_standbys_in(&without_node(group.record, old)) {
        Some(_) => "`pgtandem set formation number-sync-standbys 0` and ",
        None => "",
    };
    format!(
        "; if all disks are lost, {backups}begin an empty cluster with {first}`pgtandem drop node {} --force`",
        group.record.name_of(old)
    )
}

/// The name comes first: a platform may give the address to another machine while its member restarts.
fn predecessor<'a>(
    record: &'a GroupRecord,
    request: &JoinRequest,
) -> Option<(NodeId, &'a NodeRecord)> {
    if !request.takes_place || request.identity.is_some() {
        return None;
    }
    let mut nodes = record.nodes.iter().map(|(id, node)| (*id, node));
    record.node_named(&request.name).or_else(|| nodes.find(|(_, node)| is_at(node, request)))
}

fn is_at(node: &NodeRecord, request: &JoinRequest) -> bool {
    node.host == request.host && node.port == request.port
}

/// Gives the new node what operators have set for the old one. The zone is that of the new machine, if it has one.
fn with_settings(
    mut next: GroupRecord,
    new: NodeId,
    before: &GroupRecord,
    old: NodeId,
) -> GroupRecord {
    if let (Some(node), Some(former)) = (next.nodes.get_mut(&new), before.nodes.get(&old)) {
        let zone = node.preferences.zone.take();
        node.preferences = former.preferences.clone();
        node.preferences.zone = zone.or(node.preferences.zone.take());
        node.maintenance = former.maintenance && !before.versions.keeps(old);
        node.cascade.replicate_from = former.cascade.replicate_from;
    }
    for node in next.nodes.values_mut().filter(|it| it.cascade.replicate_from == Some(old)) {
        node.cascade.replicate_from = Some(new);
    }
    next.postgres.released.clone_from(&before.postgres.released);
    next.postgres.nodes.extend(before.postgres.nodes.get(&old).map(|values| (new, values.clone())));
    next
}
