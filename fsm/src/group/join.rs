//! How a node joins a group, or returns with its existing identity.

mod process;

pub use process::{AddressOccupant, admit, former, is_superseded};

use super::record::{EventNote, GroupDecision, GroupPhase, GroupRecord, NodeRecord};
use crate::Now;
use shared::api::{ApiError, ErrorReason, JoinRequest};
use shared::event::EventKind;
use shared::goal::{CascadeState, CertifiedServers, PendingCommands};
use shared::host::{HostAndPort, host_port};
use shared::ids::{NodeId, NodeName, SystemIdentifier};
use shared::report::DataState;
use shared::settings::NodePreferences;
use shared::state::NodeState;

/// A join that was accepted.
#[derive(Clone, Debug)]
pub struct AcceptedJoin {
    /// The node.
    pub node: NodeId,
    /// The decision to store; `None` if nothing changed.
    pub decision: Option<Box<GroupDecision>>,
}

/// Registers a node, or updates the address and name of a node that proves its identity. `secret` is for a new node.
/// The caller has already checked the join token.
pub fn join(
    record: &GroupRecord,
    request: &JoinRequest,
    secret: &str,
    now: Now,
) -> Result<AcceptedJoin, ApiError> {
    if let DataState::Present { system_identifier } = request.data
        && let Some(own) = record.system_identifier.filter(|own| *own != system_identifier)
        && !is_other_version(record, request, system_identifier)
    {
        let message = format!(
            "the data directory of {} holds another cluster: its system identifier is {system_identifier}, that of cluster {} is {own}; give an empty directory, or join another cluster",
            request.name, record.formation
        );
        return Err(refused(ErrorReason::OtherCluster, message, &request.name));
    }
    check_founding(record, request)?;
    if request.candidate_priority > 100 {
        let message = format!(
            "candidate priority must be from 0 to 100, and is {}",
            request.candidate_priority
        );
        return Err(ApiError::new(ErrorReason::BadValue, message));
    }
    if let Some(zone) = &request.zone
        && (request.identity.is_none() || !request.unchanged)
    {
        check_zone(zone)?;
    }
    match &request.identity {
        Some(identity) if identity.secret.is_empty() => {
            Err(refused(ErrorReason::BadSecret, "a secret is needed".to_owned(), &request.name))
        }
        Some(identity) => known(record, request, identity.node_id, &identity.secret, now),
        None => new(record, request, secret, now),
    }
}

/// A member may have missed an upgrade, or its rollback. A record in quarantine may have missed it too.
fn is_other_version(record: &GroupRecord, request: &JoinRequest, system: SystemIdentifier) -> bool {
    let is_later = record.system_identifier.is_some_and(|own| request.systems.contains(&own));
    request.identity.is_some() && (is_later || record.versions.former_systems.contains(&system))
}

/// While the first node creates a new cluster, no other node can have a copy of it, so the data of a joining node
/// would be replaced.
fn check_founding(record: &GroupRecord, request: &JoinRequest) -> Result<(), ApiError> {
    let is_created = record.phase == GroupPhase::Promoting && record.system_identifier.is_none();
    let is_foreign =
        request.identity.is_none() && matches!(request.data, DataState::Present { .. });
    if !is_created || !is_foreign {
        return Ok(());
    }
    let founder = record.primary.map_or_default(|id| record.name_of(id));
    let message = format!(
        "the data directory of {} holds another cluster than {}, which {founder} is creating; to use these data, drop {founder} and start this keeper first",
        request.name, record.formation
    );
    Err(refused(ErrorReason::OtherCluster, message, &request.name))
}

pub(crate) fn check_zone(zone: &str) -> Result<(), ApiError> {
    shared::line::check_label("a zone", zone)
        .map_err(|why| ApiError::new(ErrorReason::BadValue, why))
}

fn refused(reason: ErrorReason, message: String, node: &NodeName) -> ApiError {
    ApiError::about(reason, message, &[node])
}

fn check_unique(
    record: &GroupRecord,
    request: &JoinRequest,
    own: Option<NodeId>,
) -> Result<(), ApiError> {
    for (id, node) in record.nodes.iter().filter(|(id, _)| Some(**id) != own) {
        if node.name == request.name {
            let message = format!(
                "the name {0} is taken by node {id} at {1}:{2}; if this is that node, check that its disk is mounted; otherwise choose another --name, or drop that node first with `pgtandem drop node {0}`",
                node.name, node.host, node.port
            );
            return Err(refused(ErrorReason::DuplicateName, message, &node.name));
        }
        let is_here = node.host == request.host && node.port == request.port;
        // Two hosts may have exchanged their addresses.
        let has_left = (own.is_some() || request.takes_place) && request.answers_there;
        if is_here && !has_left {
            let message = format!(
                "{}:{} is the address of node {}; choose another --host or --port, or drop that node first with `pgtandem drop node {2}`",
                node.host, node.port, node.name
            );
            return Err(refused(ErrorReason::DuplicateAddress, message, &node.name));
        }
    }
    Ok(())
}

/// The address of a keeper's REST interface after its host has changed. It is kept if it differs from the address of
/// PostgreSQL.
pub(crate) fn rest_at(rest: &str, from: &str, to: &str) -> String {
    match HostAndPort::of_listener(rest) {
        Some((host, port)) if host == from => host_port(to, port),
        Some(_) | None => rest.to_owned(),
    }
}

fn known(
    record: &GroupRecord,
    request: &JoinRequest,
    id: NodeId,
    secret: &str,
    now: Now,
) -> Result<AcceptedJoin, ApiError> {
    let Some(node) = record.nodes.get(&id) else {
        return unknown(record, request, id, secret, now);
    };
    if node.secret.is_empty() {
        return known_by_others(record, request, (id, node), secret, now);
    }
    if node.secret != secret {
        let message = format!("this keeper is not the one that joined as node {id}");
        return Err(refused(ErrorReason::BadSecret, message, &request.name));
    }
    check_replaced(node, request)?;
    let next = if request.unchanged && !has_moved(node, request) {
        let rest = rest_at(&request.rest, &request.host, &node.host);
        NodeRecord { rest, process: Some(request.process.clone()), ..node.clone() }
    } else {
        check_unique(record, request, Some(id))?;
        let next = addressed(node, request);
        // The keepers have saved the former address, which must not return when the record is rebuilt.
        let is_newer = record.quarantined && (&next.host, next.port) != (&node.host, node.port);
        NodeRecord {
            joined: if is_newer { Some(record.revision.next()) } else { next.joined },
            ..next
        }
    };
    if next == *node {
        return Ok(AcceptedJoin { node: id, decision: None });
    }
    let is_restart = next == NodeRecord { process: next.process.clone(), ..node.clone() };
    let (rule, reason) = if is_restart {
        ("restarted", format!("the keeper of {} was started again", node.name))
    } else {
        let reason = format!("{} is now {} at {}:{}", node.name, next.name, next.host, next.port);
        ("moved", reason)
    };
    let note = EventNote::new(EventKind::Node, rule, reason).about(id);
    let mut changed = record.clone();
    changed.nodes.insert(id, next);
    let decision = record.decide(changed, vec![note], now);
    Ok(AcceptedJoin { node: id, decision: Some(Box::new(decision)) })
}

/// The monitor looked for the former process before this call, and may have accepted another process since.
fn check_replaced(node: &NodeRecord, request: &JoinRequest) -> Result<(), ApiError> {
    let accepted = node.process.as_ref().map(|process| &process.id);
    if accepted == Some(&request.process.id) || accepted == request.replaces.as_ref() {
        return Ok(());
    }
    let message = format!("another keeper process of {} has just joined; try again", node.name);
    Err(refused(ErrorReason::Busy, message, &node.name))
}

/// Whether the node has moved since this record was written. If so, the record is an old copy (rule 14).
fn has_moved(node: &NodeRecord, request: &JoinRequest) -> bool {
    node.process.as_ref().is_some_and(|known| request.process.since > known.since)
}

fn addressed(node: &NodeRecord, request: &JoinRequest) -> NodeRecord {
    NodeRecord {
        name: request.name.clone(),
        host: request.host.clone(),
        port: request.port,
        rest: request.rest.clone(),
        preferences: NodePreferences { zone: request.zone.clone(), ..node.preferences },
        process: Some(request.process.clone()),
        ..node.clone()
    }
}

/// A node that this monitor does not have in its record. It is accepted in quarantine only, with its existing id:
/// otherwise nothing is known about the group that it comes from.
fn unknown(
    record: &GroupRecord,
    request: &JoinRequest,
    id: NodeId,
    secret: &str,
    now: Now,
) -> Result<AcceptedJoin, ApiError> {
    if was_dropped(record, id, secret) {
        let message = format!(
            "node {id} is not part of cluster {} any more: it was dropped; remove its state directory to join as a new node",
            record.formation
        );
        return Err(refused(ErrorReason::Dropped, message, &request.name));
    }
    if !record.quarantined {
        return Err(refused(ErrorReason::NeverKnown, never_known(record, id), &request.name));
    }
    check_unique(record, request, None)?;
    let node = new_node(record, request, secret, now);
    let reason = format!(
        "{} at {}:{} reports as node {id}, which this monitor does not know",
        request.name, request.host, request.port
    );
    Ok(entered(record, (id, node), request, reason, now))
}

/// Whether a node was dropped and must stop permanently. For nodes dropped before secrets were stored, the id must be
/// one that this monitor assigned.
pub fn was_dropped(record: &GroupRecord, id: NodeId, secret: &str) -> bool {
    match record.dropped.get(&id) {
        Some(kept) => kept.is_empty() || kept == secret,
        None => !record.quarantined && !record.nodes.contains_key(&id) && id < record.next_node,
    }
}

/// The refusal for a node that was never in this monitor's record.
pub fn never_known(record: &GroupRecord, id: NodeId) -> String {
    format!(
        "this monitor never knew node {id} of cluster {}; if the monitor's directory was lost, start the monitor on an empty one with `pgtandem-monitor run --adopt`; to join as a new node, remove the keeper's state directory and its data",
        record.formation
    )
}

/// A member that is known only from the reports of other nodes.
fn known_by_others(
    record: &GroupRecord,
    request: &JoinRequest,
    (id, node): (NodeId, &NodeRecord),
    secret: &str,
    now: Now,
) -> Result<AcceptedJoin, ApiError> {
    let same_place = node.host == request.host && node.port == request.port;
    if node.name != request.name && !same_place {
        let message = format!(
            "node {id} is {} at {}:{}, and this is {} at {}:{}",
            node.name, node.host, node.port, request.name, request.host, request.port
        );
        return Err(refused(ErrorReason::BadSecret, message, &request.name));
    }
    check_unique(record, request, Some(id))?;
    let node = NodeRecord { secret: secret.to_owned(), ..addressed(node, request) };
    let reason = format!("the keeper of {} has joined", node.name);
    Ok(entered(record, (id, node), request, reason, now))
}

/// The first node with data determines the cluster of the group.
fn entered(
    record: &GroupRecord,
    (id, node): (NodeId, NodeRecord),
    request: &JoinRequest,
    reason: String,
    now: Now,
) -> AcceptedJoin {
    let note = EventNote::new(EventKind::Node, "joined", reason);
    let mut next = record.clone();
    if let DataState::Present { system_identifier } = request.data
        && matches!(next.phase, GroupPhase::Forming | GroupPhase::Following(_))
    {
        next.system_identifier = Some(system_identifier);
    }
    if record.quarantined && !request.systems.is_empty() {
        next.versions.former_systems.clone_from(&request.systems);
    }
    next.next_node = next.next_node.max(id.next());
    next.nodes.insert(id, node);
    let decision = record.decide(next, vec![note.about(id)], now);
    AcceptedJoin { node: id, decision: Some(Box::new(decision)) }
}

fn new(
    record: &GroupRecord,
    request: &JoinRequest,
    secret: &str,
    now: Now,
) -> Result<AcceptedJoin, ApiError> {
    if let Some(why) = record.quarantine() {
        let message = format!(
            "{why}, so no new node can join yet; `pgtandem explain` lists the keepers that have to report first"
        );
        return Err(ApiError::new(ErrorReason::NotInQuarantine, message));
    }
    check_unique(record, request, None)?;
    let node = new_node(record, request, secret, now);
    let reason = format!("{} joined at {}:{}", request.name, request.host, request.port);
    Ok(entered(record, (record.next_node, node), request, reason, now))
}

fn new_node(record: &GroupRecord, request: &JoinRequest, secret: &str, now: Now) -> NodeRecord {
    NodeRecord {
        name: request.name.clone(),
        host: request.host.clone(),
        port: request.port,
        rest: request.rest.clone(),
        preferences: NodePreferences::new(
            request.zone.clone(),
            request.candidate_priority,
            request.replication_quorum,
        ),
        secret: secret.to_owned(),
        absent: false,
        admission: record.ticket,
        joined: Some(record.revision.next()),
        process: Some(request.process.clone()),
        stateless_keeper: None,
        maintenance: false,
        dropping: false,
        cascade: CascadeState::default(),
        certified: CertifiedServers::default(),
        orders: PendingCommands::default(),
        failed_logins: [].into(),
        last_repair: None,
        kept: None,
        reported_state: NodeState::Init,
        state_changed_at: Some(now.wall),
    }
}
