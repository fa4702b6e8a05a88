//! Finds the previous keeper process of a node that joins from another one: checks which process answers at the
//! node's registered address. `fsm::group::join` decides what follows.

use fsm::group::join::AddressOccupant;
use fsm::group::record::NodeRecord;
use postgres::hedged_request::hedge;
use postgres::session::identify::greet;
use shared::api::{JoinRequest, KeeperProcess, NodeIdentity};
use std::io::{self, ErrorKind};
use std::time::Duration;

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
        Some(OccupantAnswer::Answered(header)) => {
            named_in(header.as_deref(), identity, &request.process)
        }
    };
    // A keeper that restarts leaves its PostgreSQL running, so the server may belong to the keeper that joins.
    if found != AddressOccupant::Nothing || request.running {
        return found;
    }
    match hedge(limit, || async { reached(greet(&node.host, node.port).await) }).await {
        Some(OccupantAnswer::Answered(())) => AddressOccupant::Postgres,
        Some(OccupantAnswer::Refused) => AddressOccupant::Nothing,
        None => AddressOccupant::Silence,
    }
}

/// Whether this keeper process answers at an address.
pub(super) async fn is_at(rest: &str, process: &KeeperProcess, limit: Duration) -> bool {
    let header = hedge(limit, || async { ask_keeper(rest).await.ok() }).await.flatten();
    header.is_some_and(|header| KeeperProcess::id_in(&header) == process.id)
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

/// The header that names the process; `None` if another program answers.
async fn ask_keeper(rest: &str) -> io::Result<Option<String>> {
    match net::keeper_call::get(rest, "/liveness", None).await {
        Ok(answer) => Ok(answer.header(KeeperProcess::HEADER).map(str::to_owned)),
        Err(error) if error.kind() == ErrorKind::InvalidData => Ok(None),
        Err(error) => Err(error),
    }
}

/// The process that answers, by the header of the answer.
fn named_in(
    header: Option<&str>,
    identity: &NodeIdentity,
    joining: &KeeperProcess,
) -> AddressOccupant {
    let Some(value) = header else { return AddressOccupant::Unnamed };
    let id = KeeperProcess::id_in(value);
    if joining.id == id {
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
        let answer = |header: Option<&str>| named_in(header, &node(1), &joining);
        let occupant = |id: &str, number| {
            let value = KeeperProcess::header(id, Some(&node(number)));
            answer(Some(&value))
        };
        assert_eq!(occupant("b", 1), AddressOccupant::Joining);
        assert_eq!(occupant("a", 1), AddressOccupant::Other);
        assert_eq!(
            occupant("a", 2),
            AddressOccupant::Nothing,
            "the address belongs to another node"
        );
        assert_eq!(answer(None), AddressOccupant::Unnamed);
    }
}
