//! `/peers/{id}`: whether this node can reach another member, for the monitor's failure detection, and which monitor
//! the keeper of that member follows.

use super::SnapshotSource;
use super::snapshot::NodeSnapshot;
use crate::certificate::replicator_at;
use crate::peer::{LIMIT, body, liveness, reach};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use postgres::session::identify::is_node_at;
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
    let ((keeper, response), postgres) = tokio::join!(keeper, postgres);
    let monitor = monitor(&response);
    Json(json!({ "keeper": keeper, "postgres": postgres, "monitor": monitor })).into_response()
}

/// Any running PostgreSQL answers an `SSLRequest` with one byte, before a login. Then the system identifier is
/// queried. If the server is too slow to answer that, it counts as the member's server.
async fn reach_postgres(
    snapshot: &NodeSnapshot,
    member: &GroupMember,
    system: Option<SystemIdentifier>,
) -> &'static str {
    let began = Instant::now();
    let address = format!("{}:{}", bracketed(&member.host), member.port);
    let (word, _) = reach(&address, &[0, 0, 0, 8, 4, 210, 22, 47], 0, None, LIMIT).await;
    if word != "answered" {
        return word;
    }
    let certificate = snapshot.certificate.as_deref();
    let target = replicator_at(member, &snapshot.passwords.borrow().passwords, certificate);
    let left = LIMIT.saturating_sub(began.elapsed());
    let is_member = is_node_at(&target, member.id, system, left).await;
    if is_member.unwrap_or(true) { word } else { "silent" }
}

/// The monitor in an answer of `/liveness`; older keepers do not report it.
fn monitor(answer: &[u8]) -> Option<Value> {
    body(answer)?.get_mut("monitor").map(Value::take)
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::LONGEST_ANSWER;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// The result for a keeper that answers with this body.
    async fn link_state(body: &'static str) -> (&'static str, Option<Value>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let answer = format!("HTTP/1.0 200 OK\r\n\r\n{body}");
                drop(stream.read(&mut [0; 64]).await);
                drop(stream.write_all(answer.as_bytes()).await);
            }
        });
        let (word, response) =
            reach(&address, b"GET /liveness HTTP/1.0\r\n\r\n", LONGEST_ANSWER, None, LIMIT).await;
        server.abort();
        (word, monitor(&response))
    }

    #[tokio::test]
    async fn the_monitor_of_a_member_is_reported() {
        let body = r#"{"look_age_ms":3,"monitor":{"answered_ms":7}}"#;
        assert_eq!(link_state(body).await, ("answered", Some(json!({ "answered_ms": 7 }))));
        // An older keeper, and one that has no answer of a monitor yet.
        assert_eq!(link_state(r#"{"look_age_ms":3}"#).await, ("answered", None));
        assert_eq!(link_state(r#"{"monitor":null}"#).await, ("answered", Some(Value::Null)));
        assert_eq!(link_state("").await, ("answered", None));
    }
}
