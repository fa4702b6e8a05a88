//! `/peers/{id}`: whether this node can reach another member, for the monitor's failure detection, and which monitor
//! the keeper of that member follows.

use super::SnapshotSource;
use super::snapshot::NodeSnapshot;
use crate::certificate::replicator_at;
use crate::identity;
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use postgres::hedged_request::hedge;
use postgres::session::identify::is_node_at;
use rustls::ClientConfig;
use serde_json::{Value, json};
use shared::api::KeeperProcess;
use shared::goal::GroupMember;
use shared::ids::{NodeId, SystemIdentifier};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// The limit for the first byte of an answer.
const LIMIT: Duration = Duration::from_millis(500);
/// The limit for the rest of the answer, which is sent together with the first byte.
const REST_LIMIT: Duration = Duration::from_millis(100);
/// Larger than any answer of a keeper to `/liveness`.
const LONGEST_ANSWER: u64 = 16 * 1024;

/// What this node can reach of another member. The monitor requests it if it suspects a failure of that member.
pub(super) async fn answer(State(source): State<SnapshotSource>, Path(id): Path<u64>) -> Response {
    let snapshot = source();
    let assignment = snapshot.assignment();
    let member = assignment.and_then(|assigned| assigned.member(NodeId(id)));
    let (Some(member), Some(assigned)) = (member, assignment) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let certificate = if member.certified.keeper { snapshot.certificate.as_deref() } else { None };
    let verified = certificate.map(|it| (Arc::clone(it.client()), it.name_of(member.id)));
    let question = b"GET /liveness HTTP/1.0\r\n\r\n";
    let keeper = reach(&member.rest, question, LONGEST_ANSWER, verified.as_ref());
    let postgres = reach_postgres(&snapshot, member, assigned.system_identifier);
    let ((keeper, response), postgres) = tokio::join!(keeper, postgres);
    let (keeper, monitor) = if is_of_another(&response, member.id) {
        ("silent", None)
    } else {
        (keeper, monitor(&response))
    };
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
    let (word, _) = reach(&address, &[0, 0, 0, 8, 4, 210, 22, 47], 0, None).await;
    if word != "answered" {
        return word;
    }
    let certificate = snapshot.certificate.as_deref();
    let target = replicator_at(member, &snapshot.passwords.borrow().passwords, certificate);
    let left = LIMIT.saturating_sub(began.elapsed());
    let is_member = is_node_at(&target, member.id, system, left).await;
    if is_member.unwrap_or(true) { word } else { "silent" }
}

/// Whether the keeper that answers belongs to another node.
fn is_of_another(answer: &[u8], member: NodeId) -> bool {
    let header = std::str::from_utf8(answer).ok().and_then(KeeperProcess::header_in);
    let own = identity::node().map(|own| &own.formation);
    header.zip(own).is_some_and(|(header, own)| KeeperProcess::is_of_another(header, own, member))
}

/// The monitor in an answer of `/liveness`; older keepers do not report it.
fn monitor(answer: &[u8]) -> Option<Value> {
    let text = std::str::from_utf8(answer).ok()?;
    let (_, body) = text.split_once("\r\n\r\n")?;
    serde_json::from_str::<Value>(body).ok()?.get_mut("monitor").map(Value::take)
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// The name that a keeper has to have in its certificate, and the client that looks for it.
type VerifiedKeeper = (Arc<ClientConfig>, String);

/// Whether there is an answer, and up to `more` further bytes of it.
async fn reach(
    address: &str,
    question: &[u8],
    more: u64,
    verified: Option<&VerifiedKeeper>,
) -> (&'static str, Vec<u8>) {
    let reached = hedge(LIMIT, || async {
        match ask(address, question, verified).await {
            Ok((first, stream)) => Some(("answered", Some((first, stream)))),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Some(("refused", None))
            }
            Err(_) => None,
        }
    });
    let Some((word, answer)) = reached.await else { return ("silent", Vec::new()) };
    if more == 0 {
        return (word, Vec::new());
    }
    let Some((first, stream)) = answer else { return (word, Vec::new()) };
    let mut response = vec![first];
    // The first byte has shown that there is an answer; an incomplete rest is ignored.
    drop(timeout(REST_LIMIT, stream.take(more).read_to_end(&mut response)).await);
    (word, response)
}

/// A connection, encrypted or not.
trait AnswerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> AnswerStream for S {}

async fn ask(
    address: &str,
    question: &[u8],
    verified: Option<&VerifiedKeeper>,
) -> io::Result<(u8, Box<dyn AnswerStream>)> {
    let stream = program::names::connect(address).await?;
    let mut stream: Box<dyn AnswerStream> = match verified.cloned() {
        Some((client, name)) => Box::new(net::node::connect(stream, client, name).await?),
        None => Box::new(stream),
    };
    stream.write_all(question).await?;
    let first = stream.read_u8().await?;
    Ok((first, stream))
}

#[cfg(test)]
mod tests {
    use super::*;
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
            reach(&address, b"GET /liveness HTTP/1.0\r\n\r\n", LONGEST_ANSWER, None).await;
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
