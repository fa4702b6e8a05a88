//! Questions to the keeper of another member.

use crate::certificate::NodeCertificate;
use crate::identity;
use fsm::node::view::PersistedState;
use fsm::node::word::KeeperWord;
use postgres::hedged_request::hedge;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shared::api::KeeperProcess;
use shared::goal::GroupMember;
use shared::ids::{Epoch, NodeId, SystemIdentifier};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// The limit for the first byte of an answer.
pub const LIMIT: Duration = Duration::from_millis(500);
/// The limit for the rest of the answer, which is sent together with the first byte.
const REST_LIMIT: Duration = Duration::from_millis(100);
/// Larger than any answer of a keeper to `/liveness`.
pub const LONGEST_ANSWER: u64 = 16 * 1024;

/// The parameter of `/liveness` with the address of a primary that needs a promise.
pub const PROMISE_FOR: &str = "promise_for";

/// The field of `/liveness` that is true while the upstream has no connection left for the keeper.
pub const LOCKED_OUT: &str = "locked_out";

/// The field `cluster` of `/liveness`. Keepers up to 0.4.0 omit it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ClusterEpoch {
    pub system_identifier: SystemIdentifier,
    pub epoch: Epoch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub word: Option<KeeperWord>,
}

/// The answer of a member that has this cluster. At the own address, only this process counts.
pub async fn cluster_of(
    member: &GroupMember,
    own: &PersistedState,
    certificate: Option<&NodeCertificate>,
) -> Option<ClusterEpoch> {
    let system = own.assignment.system_identifier?;
    let query = own
        .address_for_promises()
        .map(|rest| format!("?{PROMISE_FOR}={}", rest.replace('%', "%25")));
    // A shorter limit would multiply the handshakes of a keeper that is short of processor time.
    let limit = own.assignment.timers.lease().clamp(LIMIT, 3 * LIMIT);
    let (_, answer) = liveness(member, certificate, &query.unwrap_or_default(), limit).await;
    let process = std::str::from_utf8(&answer).ok().and_then(KeeperProcess::header_in);
    if own.own == Some(member.id) && process != Some(&identity::header()) {
        return None;
    }
    let cluster = ClusterEpoch::deserialize(body(&answer)?.get("cluster")?).ok()?;
    (cluster.system_identifier == system).then_some(cluster)
}

/// Whether the keeper of this very member answers `/liveness`, and its answer.
pub async fn liveness(
    member: &GroupMember,
    certificate: Option<&NodeCertificate>,
    query: &str,
    limit: Duration,
) -> (&'static str, Vec<u8>) {
    let certificate = if member.certified.keeper { certificate } else { None };
    let verified = certificate.map(|own| (Arc::clone(own.client()), own.name_of(member.id)));
    let question = format!("GET /liveness{query} HTTP/1.0\r\n\r\n");
    let (word, answer) =
        reach(&member.rest, question.as_bytes(), LONGEST_ANSWER, verified.as_ref(), limit).await;
    if is_of_another(&answer, member.id) { ("silent", Vec::new()) } else { (word, answer) }
}

/// The JSON of an answer.
pub fn body(answer: &[u8]) -> Option<Value> {
    let (_, body) = std::str::from_utf8(answer).ok()?.split_once("\r\n\r\n")?;
    serde_json::from_str(body).ok()
}

/// Whether the keeper that answers belongs to another node.
fn is_of_another(answer: &[u8], member: NodeId) -> bool {
    let header = std::str::from_utf8(answer).ok().and_then(KeeperProcess::header_in);
    let own = identity::node().map(|own| &own.formation);
    header.zip(own).is_some_and(|(header, own)| KeeperProcess::is_of_another(header, own, member))
}

/// The name that a keeper has to have in its certificate, and the client that looks for it.
type VerifiedKeeper = (Arc<ClientConfig>, String);

/// Whether there is an answer, and up to `more` further bytes of it.
pub async fn reach(
    address: &str,
    question: &[u8],
    more: u64,
    verified: Option<&VerifiedKeeper>,
    limit: Duration,
) -> (&'static str, Vec<u8>) {
    let reached = hedge(limit, || async {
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
