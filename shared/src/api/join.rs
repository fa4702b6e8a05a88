//! How a keeper joins a formation: its request, and the answer with the node's secret and the passwords of the roles
//! that pgtandem uses. Also the addresses that clients connect to.

use super::{NeededTokens, RolePasswords};
use crate::goal::GroupMember;
use crate::ids::{FormationId, GroupId, NodeId, NodeName};
use crate::report::{DataState, MonitorRank};
use crate::settings::GroupTimers;
use serde::{Deserialize, Serialize};

/// `POST /v1/join`: a keeper registers its node, or reports a new address. Joining again with the same `node_id` and
/// secret changes only name and address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct JoinRequest {
    /// [`crate::PROTOCOL`] of the sender.
    pub protocol: u32,
    /// The formation.
    pub formation: FormationId,
    /// The node's name.
    pub name: NodeName,
    /// The address of its PostgreSQL.
    pub host: String,
    /// The port of its PostgreSQL.
    pub port: u16,
    /// `host:port` of its keeper's REST interface.
    pub rest: String,
    /// 0 to 100; of equally fit nodes, the highest is promoted; 0: only by an operator.
    #[cfg_attr(test, schemars(range(max = 100)))]
    pub candidate_priority: u8,
    /// Whether it may be in the sync set.
    pub replication_quorum: bool,
    /// The part of the platform that may fail as a whole.
    pub zone: Option<String>,
    /// A join token, if the monitor requires one.
    pub token: Option<String>,
    /// What its data directory holds.
    pub data: DataState,
    /// Whether `data` has a `standby.signal`.
    pub standby: bool,
    /// The identity from an earlier join.
    pub identity: Option<NodeIdentity>,
    /// The passwords that came with the identity, for a monitor that has lost its record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passwords: Option<RolePasswords>,
    /// Name, host, port and zone are the same as in the earlier join: later changes by an operator stay in force.
    #[serde(default)]
    pub unchanged: bool,
    /// The keeper process that sends the request.
    pub process: KeeperProcess,
    /// PostgreSQL was already running in its data directory when the keeper started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub running: bool,
    /// Set by the monitor only, which overwrites the value in a request: the accepted process that has ended and that
    /// this one replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
    /// Set by the monitor only: this very process answers at the given address, so another node registered there is
    /// out of date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers_there: bool,
    /// The highest rank of monitors that have answered this keeper.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitor_rank: Option<MonitorRank>,
    /// A node without an identity takes the place of a lost member with its name or address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_place: bool,
    /// After a major upgrade: all identifiers that the cluster of its group has had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub systems: Vec<crate::ids::SystemIdentifier>,
    /// What the last monitor of this node required, for a monitor that has lost its record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_tokens: Option<NeededTokens>,
}

impl JoinRequest {
    /// The request of a new node with an empty data directory, on this host.
    pub fn of_new_node(formation: FormationId, name: NodeName) -> Self {
        Self {
            protocol: crate::PROTOCOL,
            formation,
            name,
            host: "127.0.0.1".to_owned(),
            port: 5432,
            rest: "127.0.0.1:8008".to_owned(),
            candidate_priority: 50,
            replication_quorum: true,
            zone: None,
            token: None,
            data: DataState::Empty,
            standby: false,
            identity: None,
            passwords: None,
            unchanged: false,
            process: KeeperProcess { id: String::new(), start: 0, since: 0, after: None },
            running: false,
            replaces: None,
            answers_there: false,
            monitor_rank: None,
            takes_place: false,
            systems: Vec::new(),
            needed_tokens: None,
        }
    }
}

/// A keeper process. A copy of a machine has the same identity; these fields distinguish the copy's keeper from the
/// original's.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeeperProcess {
    /// Random per process, the `keeper` of its reports.
    pub id: String,
    /// The number of this start under the identity, from 1. A copy continues from the number that it was copied with.
    pub start: u64,
    /// When the node took its present name and address, in milliseconds since 1970, and always higher than the value
    /// for the previous address; 0: it never moved.
    pub since: u64,
    /// The previous process, if it has certainly ended: it ran in the same state directory since the host was booted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

impl KeeperProcess {
    /// The HTTP header in which a keeper's REST interface names the process that answers.
    pub const HEADER: &str = "pgtandem-keeper";

    /// The header's value: the process, then the node, if it has joined.
    pub fn header(id: &str, identity: Option<&NodeIdentity>) -> String {
        match identity {
            Some(NodeIdentity { formation, node_id, .. }) => format!("{id} {formation}/{node_id}"),
            None => id.to_owned(),
        }
    }

    /// Whether the header is that of a different node, or of a keeper that has not joined.
    pub fn is_of_another(header: &str, formation: &FormationId, node: NodeId) -> bool {
        let named = header.split_once(' ').map(|(_, named)| named);
        named.is_none_or(|named| named != format!("{formation}/{node}"))
    }

    /// The ID of the process in the header's value.
    pub fn id_in(header: &str) -> &str {
        header.split_once(' ').map_or(header, |(id, _)| id)
    }
}

/// What a keeper authenticates with.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeIdentity {
    /// The formation; the id is unique within it.
    pub formation: FormationId,
    /// The id that the monitor assigned.
    pub node_id: NodeId,
    /// The node's secret: the bearer token of its reports.
    pub secret: String,
}

impl NodeIdentity {
    /// The identity as a token, for commands that concern only the node itself.
    pub fn as_token(&self) -> String {
        let Self { formation, node_id, secret } = self;
        format!("node/{formation}/{node_id}/{secret}")
    }

    /// Reads [`Self::as_token`]; `None` for any other token.
    pub fn from_token(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix("node/")?.split('/');
        let (formation, node_id) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let secret = parts.next()?.to_owned();
        parts.next().is_none().then_some(Self { formation, node_id, secret })
    }
}

impl std::fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Identity({} {}, secret hidden)", self.formation, self.node_id)
    }
}

/// The answer to a join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct JoinAnswer {
    /// The identity, which the keeper stores and sends with every report.
    pub identity: NodeIdentity,
    /// The node's group.
    pub group: GroupId,
    /// The passwords of the roles that pgtandem uses in PostgreSQL, one set per formation.
    pub passwords: RolePasswords,
    /// The formation's timers.
    pub timers: GroupTimers,
    /// All URLs of the monitor.
    pub monitors: Vec<String>,
    /// The certificate (PEM) of the monitor's own authority, by which the keeper recognizes the monitor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
    /// The node's PostgreSQL runs, and its next report would get no lease.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub denies_lease: bool,
}

/// `GET /v1/formations/{f}/members`: the addresses that clients connect to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MemberAddresses {
    /// All nodes.
    pub members: Vec<GroupMember>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_can_be_sent_as_a_token() {
        let secret = "s3cret".to_owned();
        let identity =
            NodeIdentity { formation: "a.b".parse().unwrap(), node_id: NodeId(3), secret };
        assert_eq!(NodeIdentity::from_token(&identity.as_token()), Some(identity));
        for other in ["pgt1.a.b.c", "node/a", "node/a/x/s", "node/a/3/s/t", ""] {
            assert_eq!(NodeIdentity::from_token(other), None, "{other}");
        }
    }

    #[test]
    fn damaged_requests_are_rejected_or_round_trip() {
        damage::check_json::<JoinRequest>("join.json");
    }
}
