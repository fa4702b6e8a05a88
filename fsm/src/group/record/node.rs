//! A data node in the record.

use serde::{Deserialize, Serialize};
use shared::Timestamp;
use shared::api::KeeperProcess;
use shared::goal::{CascadeState, CertifiedServers, PendingCommands};
use shared::ids::{NodeId, NodeName, Revision, Ticket};
use shared::report::KeptData;
use shared::settings::NodePreferences;
use shared::state::NodeState;
use std::collections::BTreeMap;

/// A data node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Its name.
    pub name: NodeName,
    /// The address of its PostgreSQL.
    pub host: String,
    /// The port of its PostgreSQL.
    pub port: u16,
    /// `host:port` of its keeper's REST interface.
    pub rest: String,
    /// What an operator has set for it.
    #[serde(flatten)]
    pub preferences: NodePreferences,
    /// Its bearer token; empty until its keeper has joined (`absent`).
    pub secret: String,
    /// The monitor lost its record and has this node only from the reports of other nodes. Its own keeper has not yet
    /// reported what it has accepted.
    #[serde(default)]
    pub absent: bool,
    /// The ticket that its admission slot carries (rule 10).
    pub admission: Ticket,
    /// The revision at which it joined, until the primary has received an assignment that includes it. The node does
    /// not follow before that: the primary's HBA rules must allow it, and a primary that was alone must no longer
    /// have an unlimited lease.
    pub joined: Option<Revision>,
    /// The keeper process of this node; reports of any other process are rejected. `None` if its keeper is of a
    /// release that does not identify its process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<KeeperProcess>,
    /// The last keeper process that was admitted without saved state (rule 2).
    pub stateless_keeper: Option<String>,
    /// In maintenance, or entering it.
    pub maintenance: bool,
    /// Being dropped.
    pub dropping: bool,
    /// The upstream from which it streams while it is not the primary.
    #[serde(default)]
    pub cascade: CascadeState,
    /// Which of its servers can be verified.
    #[serde(default, skip_serializing_if = "CertifiedServers::is_none")]
    pub certified: CertifiedServers,
    /// One-shot commands to its keeper, as long as their operation is active.
    #[serde(default)]
    pub orders: PendingCommands,
    /// The nodes that cannot log in at its PostgreSQL, with their errors.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_logins: BTreeMap<NodeId, String>,
    /// The newest repair of its keeper that has an event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_repair: Option<u32>,
    /// Why only an operator may discard its data, by its last report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<KeptData>,
    /// The state that its keeper last reported.
    pub reported_state: NodeState,
    /// When that last changed.
    pub state_changed_at: Option<Timestamp>,
}

impl NodeRecord {
    /// Whether its keeper should run PostgreSQL and the node stays in the group.
    pub fn is_in_service(&self) -> bool {
        !self.maintenance && !self.dropping
    }
}
