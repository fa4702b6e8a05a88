//! A member of Patroni, as the plan sees it.

use serde::Deserialize;
use serde_json::{Map, Value};
use shared::host::HostAndPort;

/// A row of `patronictl list`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PatroniMember {
    pub member: String,
    /// With a port, unless all have the default.
    host: String,
    role: String,
    pub state: String,
    #[serde(default)]
    pub tags: Map<String, Value>,
}

impl PatroniMember {
    pub fn is_leader(&self) -> bool {
        self.role == "Leader"
    }

    pub fn is_running(&self) -> bool {
        ["running", "streaming"].contains(&self.state.as_str())
    }

    pub fn is_synchronous(&self) -> bool {
        ["Sync Standby", "Quorum Standby"].contains(&self.role.as_str())
    }

    pub fn address(&self) -> (&str, Option<u16>) {
        HostAndPort::split(&self.host).map_or((&self.host, None), |parts| (parts.host, parts.port))
    }

    /// Its name as that of a node.
    pub fn node(&self) -> String {
        node_name(&self.member)
    }
}

/// The name of a member as that of a node.
pub fn node_name(member: &str) -> String {
    member.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "-")
}
