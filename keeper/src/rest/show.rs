//! The documents of the REST interface: the body of the answers to load balancers, `/node` and `/cluster`.

use super::snapshot::{LagOrigin, NodeSnapshot};
use crate::peer::ClusterEpoch;
use crate::state::attachment::MonitorAttachment;
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use net::token::hash;
use serde_json::{Value, json};
use shared::goal::GroupMember;
use shared::ids::NodeId;
use shared::report::{DataState, NodeReport};

/// The body of an answer about a role. It contains the epoch, so that two answers can be ordered.
pub(super) fn role(snapshot: &NodeSnapshot) -> Value {
    let report = snapshot.report.as_ref();
    let postgres = report.map_or_default(|report| report.postgres.clone());
    json!({
        "name": snapshot.name,
        "node_id": snapshot.id,
        "state": report.map(|report| report.state),
        "role": word(snapshot),
        "epoch": snapshot.epoch(),
        "timeline": postgres.timeline,
        "lsn": postgres.lsn,
        "lag_bytes": if snapshot.is_replica() { snapshot.lag(LagOrigin::Apply) } else { None },
        "look_age_ms": snapshot.look_age_ms(),
    })
}

fn word(snapshot: &NodeSnapshot) -> &'static str {
    if snapshot.is_primary() {
        "primary"
    } else if snapshot.is_replica() {
        "replica"
    } else {
        "none"
    }
}

/// `/patroni`: before a Patroni promotes its standby, it asks the former leader. During a takeover, that is this keeper.
pub(super) fn for_patroni(snapshot: &NodeSnapshot) -> Response {
    let postgres = snapshot.report.as_ref().map(|report| &report.postgres);
    if !snapshot.is_primary() && postgres.and_then(|it| it.in_recovery) != Some(false) {
        return StatusCode::NOT_FOUND.into_response();
    }
    // Only a primary has a `location`. With the role "master", Patroni 3.0.2 promotes all the same.
    let location = postgres.and_then(|it| it.lsn).map_or(1, |lsn| lsn.0);
    Json(json!({ "state": "running", "role": "leader", "xlog": { "location": location } }))
        .into_response()
}

/// The fields of a report that any host may read. Others have the values of parameters, or texts that can quote one.
const PUBLIC: &[&str] = &[
    "protocol",
    "keeper",
    "seq",
    "accepted",
    "revision",
    "state",
    "sealed",
    "in_force",
    "promoted",
    "data",
    "postgres",
    "replicas",
    "streaming",
    "silent_ms",
    "leaving",
    "room",
    "keeper_version",
];

/// A program can still read the result as a report.
fn public_part(report: &NodeReport) -> Value {
    let mut fields = serde_json::Map::from_iter([
        ("nonce".to_owned(), json!(0)),
        ("warnings".to_owned(), json!([])),
    ]);
    if let Value::Object(all) = json!(report) {
        fields.extend(all.into_iter().filter(|(name, _)| PUBLIC.contains(&name.as_str())));
    }
    fields.into()
}

/// `/node`: the state of the keeper. Only a client with the `key` from its state directory gets the whole report.
pub(super) fn node(snapshot: &NodeSnapshot, key: Option<&String>) -> Response {
    let is_owner = key.is_some_and(|key| hash(key) == hash(&snapshot.key));
    let report =
        snapshot.report.as_ref().map(|it| if is_owner { json!(it) } else { public_part(it) });
    let link_state = &snapshot.link_state;
    let contact = link_state.at.map(|at| snapshot.now.since(at));
    let reachable = link_state.unreachable.is_none() && link_state.answer.is_some();
    let error = if is_owner { link_state.unreachable.as_ref() } else { None };
    Json(json!({
        "name": snapshot.name,
        "node_id": snapshot.id,
        "role": word(snapshot),
        "epoch": snapshot.epoch(),
        "report": report,
        "look_age_ms": snapshot.look_age_ms(),
        "lag_bytes": if snapshot.is_replica() { snapshot.lag(LagOrigin::Apply) } else { None },
        "goal_state": snapshot.assignment().map(|assigned| assigned.goal_state),
        "monitor": { "reachable": reachable, "last_contact_ms": contact, "error": error },
        "serves": snapshot.is_primary(),
        "right": snapshot.right,
        "attachment": {
            "monitors": snapshot.attachment.monitors,
            "detached": snapshot.attachment.detached,
        },
    }))
    .into_response()
}

/// The monitor that answers this node's reports, and the age of the newest report with an answer. Another monitor
/// that gets no reports from the node uses it. `None` before the first answer.
pub(super) fn monitor(snapshot: &NodeSnapshot) -> Option<Value> {
    let answered_at = snapshot.link_state.at?;
    let MonitorAttachment { monitors, given, .. } = &snapshot.attachment;
    let attached = given.is_empty();
    Some(json!({
        "answered_ms": snapshot.now.since(answered_at),
        "urls": if attached { monitors } else { given },
        "attached": attached,
        "epoch": snapshot.epoch(),
    }))
}

/// Whether a warning has the code `too_many_connections`.
pub(super) fn is_locked_out(snapshot: &NodeSnapshot) -> bool {
    snapshot.report.iter().flat_map(|report| &report.warnings).any(|it| it.contains("(53300)"))
}

/// For a primary that may have been replaced.
pub(super) fn cluster_epoch(
    snapshot: &NodeSnapshot,
    primary: Option<&str>,
) -> Option<ClusterEpoch> {
    let DataState::Present { system_identifier } = snapshot.report.as_ref()?.data else {
        return None;
    };
    let mut word = None;
    snapshot.word.send_modify(|own| word = own.give(primary, snapshot.now));
    Some(ClusterEpoch { system_identifier, epoch: snapshot.epoch()?, word })
}

/// `/cluster`: the group according to the monitor's last answer. Only the primary itself can confirm its role.
pub(super) fn cluster(snapshot: &NodeSnapshot) -> Response {
    let primary = primary(snapshot);
    let members = snapshot.assignment().map_or_default(|assigned| assigned.members.as_slice());
    let show = |member: &GroupMember| {
        json!({
            "name": member.name,
            "node_id": member.id,
            "role": if Some(member.id) == primary { "leader" } else { "replica" },
            "host": member.host,
            "port": member.port,
            "api_url": format!("http://{}/", member.rest),
        })
    };
    let members: Vec<_> = members.iter().map(show).collect();
    let age = snapshot.link_state.at.map(|at| snapshot.now.since(at));
    Json(json!({ "epoch": snapshot.epoch(), "members": members, "age_ms": age })).into_response()
}

/// The primary according to the monitor's last answer.
fn primary(snapshot: &NodeSnapshot) -> Option<NodeId> {
    snapshot.assignment()?.goal.primary_for(snapshot.id)
}
