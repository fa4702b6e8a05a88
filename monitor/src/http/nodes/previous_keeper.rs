//! Finds the previous keeper process of a node that joins from another one: checks which process answers at the
//! node's registered address. `fsm::group::join` decides what follows.

use fsm::group::join::AddressOccupant;
use fsm::group::record::NodeRecord;
use postgres::hedged_request::hedge;
use shared::api::{JoinRequest, KeeperProcess, NodeIdentity};
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// More than the headers of any answer of a keeper.
const LONGEST_HEAD: u64 = 8 << 10;
/// `SSLRequest`: PostgreSQL answers it with one byte before authentication.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Checks what answers at the address of a node, for a keeper with the node's identity.
pub(super) async fn find(
    node: &NodeRecord,
    identity: &NodeIdentity,
    request: &JoinRequest,
    limit: Duration,
) -> AddressOccupant {
    let found = hedge(limit, || async { reached(ask_keeper(&node.rest).await) }).await;
    let found = match found {
        None => return AddressOccupant::Silence,
        Some(OccupantAnswer::Refused) => AddressOccupant::Nothing,
        Some(OccupantAnswer::Answered(answer)) => {
            named_in(&answer, identity, request.process.as_ref())
        }
    };
    // A keeper that restarts leaves its PostgreSQL running, so the server may belong to the keeper that joins.
    if found != AddressOccupant::Nothing || request.running {
        return found;
    }
    match hedge(limit, || async { reached(ask_postgres(&node.host, node.port).await) }).await {
        Some(OccupantAnswer::Answered(())) => AddressOccupant::Postgres,
        Some(OccupantAnswer::Refused) => AddressOccupant::Nothing,
        None => AddressOccupant::Silence,
    }
}

/// Whether this keeper process answers at an address.
pub(super) async fn is_at(rest: &str, process: &KeeperProcess, limit: Duration) -> bool {
    let answer = hedge(limit, || async { ask_keeper(rest).await.ok() }).await;
    let header = answer.as_deref().and_then(KeeperProcess::header_in);
    header.and_then(|header| header.split(' ').next()) == Some(process.id.as_str())
}

/// The result of a connection attempt.
enum OccupantAnswer<T> {
    Answered(T),
    Refused,
}

/// Returns `None` if the attempt should be repeated.
fn reached<T>(answer: io::Result<T>) -> Option<OccupantAnswer<T>> {
    match answer {
        Ok(answer) => Some(OccupantAnswer::Answered(answer)),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Some(OccupantAnswer::Refused),
        Err(_) => None,
    }
}

async fn ask_keeper(rest: &str) -> io::Result<String> {
    let mut stream = program::names::connect(rest).await?;
    stream.write_all(b"GET /liveness HTTP/1.0\r\n\r\n").await?;
    let mut answer = Vec::new();
    stream.take(LONGEST_HEAD).read_to_end(&mut answer).await?;
    if answer.is_empty() {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

async fn ask_postgres(host: &str, port: u16) -> io::Result<()> {
    let mut stream = TcpStream::connect(&*program::names::lookup(host, port).await?).await?;
    stream.write_all(&SSL_REQUEST).await?;
    stream.read_u8().await.map(drop)
}

/// The process that answers, by the header of the answer.
fn named_in(
    answer: &str,
    identity: &NodeIdentity,
    joining: Option<&KeeperProcess>,
) -> AddressOccupant {
    let Some(value) = KeeperProcess::header_in(answer) else { return AddressOccupant::Unnamed };
    let (id, _) = value.split_once(' ').unwrap_or((value, ""));
    if joining.is_some_and(|process| process.id == id) {
        AddressOccupant::Joining
    } else if value == KeeperProcess::header(id, Some(identity)) {
        AddressOccupant::Other
    } else {
        AddressOccupant::Nothing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_identifies_the_process() {
        let node = |id| NodeIdentity {
            formation: "default".parse().unwrap(),
            node_id: shared::ids::NodeId(id),
            secret: String::new(),
        };
        let joining = KeeperProcess { id: "b".to_owned(), start: 2, since: 0, after: None };
        let answer = |header: &str| {
            let head = format!("HTTP/1.1 200 OK\r\n{header}\r\n\r\npgtandem-keeper: b\r\n");
            named_in(&head, &node(1), Some(&joining))
        };
        let occupant = |id: &str, number| {
            let value = KeeperProcess::header(id, Some(&node(number)));
            answer(&format!("{}: {value}", KeeperProcess::HEADER))
        };
        assert_eq!(occupant("b", 1), AddressOccupant::Joining);
        assert_eq!(occupant("a", 1), AddressOccupant::Other);
        assert_eq!(
            occupant("a", 2),
            AddressOccupant::Nothing,
            "the address belongs to another node"
        );
        assert_eq!(answer("content-length: 0"), AddressOccupant::Unnamed);
    }
}
