//! The documents of the REST interface: the body of the answers to load balancers, `/node` and `/cluster`.

use super::snapshot::{LagOrigin, NodeSnapshot};
use crate::peer::ClusterEpoch;
use crate::state::attachment::MonitorAttachment;
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};
use shared::goal::GroupMember;
use shared::ids::NodeId;
use shared::report::DataState;

/// The body of an answer about a role. It contains the epoch, so that two answers can be ordered.
pub(super) fn role(snapshot: &NodeSnapshot) -> Value {
    let report = snapshot.report.as_ref();
    let postgres = report.map(|report| report.postgres.clone()).unwrap_or_default();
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

/// `/node`: the complete state of the keeper.
pub(super) fn node(snapshot: &NodeSnapshot) -> Response {
    let link_state = &snapshot.link_state;
    let contact = link_state.at.map(|at| snapshot.now.since(at));
    let reachable = link_state.unreachable.is_none() && link_state.answer.is_some();
    Json(json!({
        "name": snapshot.name,
        "node_id": snapshot.id,
        "role": word(snapshot),
        "epoch": snapshot.epoch(),
        "report": snapshot.report,
        "look_age_ms": snapshot.look_age_ms(),
        "lag_bytes": if snapshot.is_replica() { snapshot.lag(LagOrigin::Apply) } else { None },
        "goal_state": snapshot.assignment().map(|assigned| assigned.goal_state),
        "monitor": { "reachable": reachable, "last_contact_ms": contact },
        "serves": snapshot.is_primary(),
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
    let members =
        snapshot.assignment().map(|assigned| assigned.members.as_slice()).unwrap_or_default();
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
