//! `/peers/{id}`: whether this node can reach another member, for the monitor's failure detection, and which monitor
//! the keeper of that member follows.

use super::SnapshotSource;
use super::snapshot::NodeSnapshot;
use crate::certificate::replicator_at;
use crate::peer::{LIMIT, PeerContact, liveness, reach};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use postgres::session::identify::{greet, is_node_at};
use serde_json::{Value, json};
use shared::goal::GroupMember;
use shared::ids::{NodeId, SystemIdentifier};
use std::time::Instant;

/// What this node can reach of another member. The monitor requests it if it suspects a failure of that member.
pub(super) async fn answer(State(source): State<SnapshotSource>, Path(id): Path<u64>) -> Response {
    let snapshot = source();
    let assignment = snapshot.assignment();
    let member = assignment.and_then(|assigned| assigned.member(NodeId(id)));
    let (Some(member), Some(assigned)) = (member, assignment) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let keeper = liveness(member, snapshot.certificate.as_deref(), "", LIMIT);
    let postgres = reach_postgres(&snapshot, member, assigned.system_identifier);
    let (keeper, postgres) = tokio::join!(keeper, postgres);
    let reached = keeper.name();
    let body = keeper.answer().and_then(|answer| answer.json::<Value>());
    let monitor = body.as_ref().and_then(|body| body.get("monitor"));
    Json(json!({ "keeper": reached, "postgres": postgres.name(), "monitor": monitor }))
        .into_response()
}

/// If the server is too slow to name its system identifier, it counts as the member's server.
async fn reach_postgres(
    snapshot: &NodeSnapshot,
    member: &GroupMember,
    system: Option<SystemIdentifier>,
) -> PeerContact<()> {
    let began = Instant::now();
    let contact = reach(LIMIT, || greet(&member.host, member.port)).await;
    if !matches!(contact, PeerContact::Answered(())) {
        return contact;
    }
    let certificate = snapshot.certificate.as_deref();
    let target = replicator_at(member, &snapshot.passwords.borrow().passwords, certificate);
    let left = LIMIT.saturating_sub(began.elapsed());
    let is_member = is_node_at(&target, member.id, system, left).await;
    if is_member.unwrap_or(true) { contact } else { PeerContact::Silent }
}
