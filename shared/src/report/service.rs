//! What a keeper has found out about the way of a commit: from a client to the node, to its disk, and to a standby.

use crate::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Empty parts are not sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ServiceReport {
    /// How long its slowest recent flush has taken, if that is notable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flush_ms: Option<u64>,
    /// The failure in this report is only a wait for the storage, without an error.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_slow: bool,
    /// PostgreSQL answers late, since many of its processes wait for a processor.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_overloaded: bool,
    /// For how long its keeper has given no promise by which an asynchronous primary could commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promise_age_ms: Option<u64>,
    /// The ports of other members, while the same port of its upstream is closed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortCheck>,
    /// What has lately asked the keeper whether its node is the primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balancer: Option<BalancerKind>,
    /// Such questions come from another host.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_remote_balancer: bool,
    /// To each other member that has answered.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub round_trips: Vec<RoundTrip>,
    /// The address that its keeper takes for the primary, unless PostgreSQL runs without listening there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtual_ip: Option<std::net::IpAddr>,
    /// Whether the interface for that address is connected; `None` without a virtual IP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_address_link: Option<bool>,
}

/// How long a packet takes from the reporting node to a member and back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RoundTrip {
    /// The member.
    pub node: NodeId,
    /// In microseconds.
    pub us: u64,
}

/// Whether a port of a member accepts new connections from the reporting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PortCheck {
    /// The member.
    pub node: NodeId,
    /// Which of its ports.
    pub port: NodePort,
    /// False if several attempts in a row were refused or got no answer.
    pub is_open: bool,
}

/// The ports that applications need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodePort {
    /// For their sessions.
    Postgres,
    /// For the checks of their load balancer.
    Keeper,
}

/// What checks the role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum BalancerKind {
    /// The configuration of `pgtandem haproxy`, which asks many times a second.
    Haproxy,
    /// Anything else, at an unknown interval.
    Other,
}
