//! The values of a formation's HAProxy configuration: servers, addresses of the checks, and intervals.
//!
//! External values, such as host names, are validated here, so that none of them can add a line to the configuration.

use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::text::host_port;
use shared::api::{GroupStatus, NodeStatus};
use shared::host::{HostAddress, HostAndPort};
use shared::ids::{FormationId, NodeName};
use shared::settings::GroupTimers;
use shared::size::ByteSize;
use shared::state::NodeState;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The interval between two checks is this part of a lease.
const CHECKS_IN_A_LEASE: u64 = 4;
/// The shortest interval. A keeper answers in a few milliseconds, but more checks would only be load.
const SHORTEST_MS: u64 = 50;

/// The operator's options.
#[derive(Clone, Debug)]
pub(super) struct HaproxyChoices {
    pub(super) listen_rw: ListenAddress,
    pub(super) listen_ro: ListenAddress,
    pub(super) max_lag: ByteSize,
    pub(super) check_interval_ms: Option<u64>,
    pub(super) stats: Option<ListenAddress>,
    pub(super) run_as: Option<RunAs>,
    /// The time limit for connecting to a server, and the pause between two attempts.
    pub(super) connect_ms: u64,
    /// For how long sessions outlast a reload; 0: without a limit.
    pub(super) reload_grace_ms: Option<u64>,
}

impl HaproxyChoices {
    /// Rejects two listeners on the same address. HAProxy would accept them, and distribute the clients arbitrarily.
    fn check(&self) -> Result<(), CommandFailure> {
        let [rw, ro] = [&self.listen_rw, &self.listen_ro];
        let stats = self.stats.iter().flat_map(|stats| [(rw, stats), (ro, stats)]);
        match [(rw, ro)].into_iter().chain(stats).find(|(a, b)| a.meets(b)) {
            Some((a, b)) => {
                let message = format!("{a} and {b} overlap: choose another port for one of them");
                Err(CommandFailure::bad_value(message))
            }
            None => Ok(()),
        }
    }
}

/// The parameters of the health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeeperCheck {
    /// The interval for a server that is up.
    pub(super) interval_ms: u64,
    /// The interval for a standby that is down.
    pub(super) fast_ms: u64,
    /// The time limit of a check.
    pub(super) timeout_ms: u64,
    /// The pause after a failed check, in which a keeper can be replaced.
    pub(super) grace_ms: u64,
}

impl KeeperCheck {
    fn every(interval_ms: u64, grace_ms: u64, connect_ms: u64) -> Self {
        let timeout_ms = interval_ms.max(connect_ms.div_ceil(3).saturating_mul(4));
        Self { interval_ms, grace_ms, fast_ms: (interval_ms / 2).max(1), timeout_ms }
    }

    /// How long the proxy of the agent checks waits for a keeper. It must answer before the check gives up.
    pub(super) fn answer_ms(self) -> u64 {
        self.timeout_ms - self.timeout_ms / 4
    }

    /// After this time a server that does not respond is marked down: one interval and two checks that time out.
    pub(super) fn longest_ms(self) -> u64 {
        self.interval_ms + self.grace_ms + 2 * self.timeout_ms
    }
}

/// A node as a server of HAProxy.
#[derive(Clone, Debug)]
pub(super) struct HaproxyServer {
    pub(super) name: NodeName,
    pub(super) postgres: HostPort,
    pub(super) keeper: HostPort,
}

/// All values of the configuration.
#[derive(Clone, Debug)]
pub(super) struct HaproxyPlan {
    pub(super) formation: FormationId,
    /// The servers, by node id.
    pub(super) servers: Vec<HaproxyServer>,
    pub(super) check: KeeperCheck,

    pub(super) choices: HaproxyChoices,
}

impl HaproxyPlan {
    pub(super) fn new(
        status: &GroupStatus,
        timers: &GroupTimers,
        choices: HaproxyChoices,
    ) -> Result<Self, CommandFailure> {
        choices.check()?;
        let mut nodes: Vec<&NodeStatus> =
            status.nodes.iter().filter(|node| node.goal_state != NodeState::Dropped).collect();
        nodes.sort_by_key(|node| node.id);
        if nodes.is_empty() {
            let message = format!("cluster {} has no nodes to connect to", status.formation);
            return Err(CommandFailure::new(CommandExit::Refused, "no_nodes", message));
        }
        let servers = nodes.into_iter().map(HaproxyServer::new).collect::<Result<_, _>>()?;
        Ok(Self::of(status.formation.clone(), servers, timers, choices))
    }

    pub(super) fn of(
        formation: FormationId,
        servers: Vec<HaproxyServer>,
        timers: &GroupTimers,
        choices: HaproxyChoices,
    ) -> Self {
        let of_lease = (timers.lease_ms / CHECKS_IN_A_LEASE).max(SHORTEST_MS);
        let check = KeeperCheck::every(
            choices.check_interval_ms.unwrap_or(of_lease),
            timers.node_timeout_ms,
            choices.connect_ms,
        );
        Self { formation, servers, check, choices }
    }

    /// The nodes whose keepers can only be checked from the same host, although their PostgreSQL listens elsewhere.
    pub(super) fn only_asked_locally(&self) -> impl Iterator<Item = &NodeName> {
        let hidden =
            |server: &&HaproxyServer| server.keeper.is_local() && !server.postgres.is_local();
        self.servers.iter().filter(hidden).map(|server| &server.name)
    }
}

impl HaproxyServer {
    fn new(node: &NodeStatus) -> Result<Self, CommandFailure> {
        let strange = |text: &str| {
            let name = &node.name;
            let message = format!(
                "'{text}' of {name} is not an address for HAProxy; `pgtandem set node {name} host ADDRESS` gives the node another"
            );
            CommandFailure::new(CommandExit::Refused, "bad_address", message)
        };
        let postgres = host_port(&node.host, node.port);
        Ok(Self {
            name: node.name.clone(),
            postgres: postgres.parse().map_err(|NoAddress| strange(&postgres))?,
            keeper: node.rest.parse().map_err(|NoAddress| strange(&node.rest))?,
        })
    }
}

/// A validated host and port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HostPort {
    pub(super) host: String,
    pub(super) port: u16,
}

/// Text that is not an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoAddress;

impl FromStr for HostPort {
    type Err = NoAddress;
    fn from_str(text: &str) -> Result<Self, NoAddress> {
        let Some(HostAndPort { host, port: Some(port @ 1..) }) = HostAndPort::split(text) else {
            return Err(NoAddress);
        };
        match HostAddress::parse(host) {
            Some(HostAddress::Plain(_)) if text.starts_with('[') => Err(NoAddress),
            Some(HostAddress::Plain(_) | HostAddress::Ipv6 { zone: None, .. }) => {
                Ok(Self { host: host.to_owned(), port })
            }
            Some(HostAddress::Ipv6 { .. }) | None => Err(NoAddress),
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_port(&self.host, self.port))
    }
}

impl HostPort {
    /// Whether the host is a name that has to be resolved.
    pub(super) fn is_name(&self) -> bool {
        self.host.parse::<IpAddr>().is_err()
    }

    fn is_local(&self) -> bool {
        self.host == "localhost"
            || self.host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }
}

/// The address that HAProxy listens on: `*` is every IPv4 address, `[::]` every address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ListenAddress {
    /// Every IPv4 address.
    Everywhere(u16),
    /// A specific address.
    At(HostPort),
}

impl ListenAddress {
    fn port(&self) -> u16 {
        match self {
            Self::Everywhere(port) => *port,
            Self::At(address) => address.port,
        }
    }

    /// The specific address; `None`: all.
    fn address(&self) -> Option<&str> {
        match self {
            Self::Everywhere(_) => None,
            Self::At(address) => {
                Some(address.host.as_str()).filter(|host| !["::", "0.0.0.0"].contains(host))
            }
        }
    }

    /// Whether both would accept the same connections.
    fn meets(&self, other: &Self) -> bool {
        let alike = match (self.address(), other.address()) {
            (Some(one), Some(another)) => one == another,
            (None, _) | (_, None) => true,
        };
        alike && self.port() == other.port()
    }
}

/// The user that HAProxy runs as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RunAs {
    pub(super) user: String,
    pub(super) group: String,
}

/// Text that is not a user name.
#[derive(Debug, Clone, thiserror::Error)]
#[error("'{0}' is not a user; write it like haproxy or haproxy:www-data")]
pub(super) struct NoUser(String);

impl FromStr for RunAs {
    type Err = NoUser;
    fn from_str(text: &str) -> Result<Self, NoUser> {
        let (user, group) = text.split_once(':').unwrap_or((text, text));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        let fine = |name: &str| !name.is_empty() && name.chars().all(is_plain);
        if !fine(user) || !fine(group) {
            return Err(NoUser(text.to_owned()));
        }
        Ok(Self { user: user.to_owned(), group: group.to_owned() })
    }
}

/// Text that is not a listen address.
#[derive(Debug, Clone, thiserror::Error)]
#[error("'{0}' is not an address to listen on; write it like *:5000, 10.0.0.1:5000 or [::]:5000")]
pub(super) struct NoListen(String);

impl FromStr for ListenAddress {
    type Err = NoListen;
    fn from_str(text: &str) -> Result<Self, NoListen> {
        let refused = || NoListen(text.to_owned());
        match text.strip_prefix("*:") {
            Some(port) => {
                let port = port.parse().ok().filter(|port| *port > 0);
                port.map(Self::Everywhere).ok_or_else(refused)
            }
            None => text.parse().map(Self::At).map_err(|NoAddress| refused()),
        }
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everywhere(port) => write!(f, "*:{port}"),
            Self::At(address) => address.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn damaged_addresses_are_rejected_or_round_trip(
            text in damage::near(&["10.0.0.1:5432", "[fd00::3]:8008", "*:5000", "db_1.org:1"]),
        ) {
            if let Ok(address) = text.parse::<ListenAddress>() {
                prop_assert_eq!(address.to_string().parse().ok(), Some(address));
            }
        }
    }

    #[test]
    fn valid_and_invalid_addresses() {
        for text in ["10.0.0.1:5432", "db-1.example.org:5432", "[fd00::3]:8008"] {
            assert_eq!(text.parse::<HostPort>().map(|a| a.to_string()), Ok(text.to_owned()));
        }
        for text in [
            "10.0.0.1",
            ":5432",
            "10.0.0.1:0",
            "10.0.0.1:99999",
            "fd00::3:8008",
            "[10.0.0.1]:1",
            "a b:1",
            "a\nserver evil 1.2.3.4:1",
            "[fe80::1%eth0]:1",
            "#:1",
        ] {
            assert_eq!(text.parse::<HostPort>(), Err(NoAddress), "{text}");
        }
    }

    #[test]
    fn where_to_listen() {
        for text in ["*:5000", "127.0.0.1:5000", "[::]:5000", "lb:5000"] {
            assert_eq!(
                text.parse::<ListenAddress>().map(|l| l.to_string()).ok(),
                Some(text.to_owned())
            );
        }
        for text in ["5000", "*", "*:", "*:0", "*:x", "", "a b:1"] {
            assert!(text.parse::<ListenAddress>().is_err(), "{text}");
        }
    }

    #[test]
    fn listeners_that_get_in_each_others_way() {
        let meet = |a: &str, b: &str| {
            let (a, b): (ListenAddress, ListenAddress) = (a.parse().unwrap(), b.parse().unwrap());
            assert_eq!(a.meets(&b), b.meets(&a));
            a.meets(&b)
        };
        for (a, b) in [
            ("*:5000", "*:5000"),
            ("*:5000", "127.0.0.1:5000"),
            ("[::]:5000", "10.0.0.1:5000"),
            ("0.0.0.0:5000", "*:5000"),
            ("lb:5000", "lb:5000"),
        ] {
            assert!(meet(a, b), "{a} {b}");
        }
        assert!(!meet("*:5000", "*:5001"));
        assert!(!meet("127.0.0.1:5000", "[::1]:5000"));
    }

    #[test]
    fn users() {
        let run_as = |text: &str| text.parse::<RunAs>().ok().map(|it| (it.user, it.group));
        let pair = |user: &str, group: &str| Some((user.to_owned(), group.to_owned()));
        assert_eq!(run_as("haproxy"), pair("haproxy", "haproxy"));
        assert_eq!(run_as("haproxy:www-data"), pair("haproxy", "www-data"));
        for text in ["", ":", "a:", ":b", "a b", "a\nuid 0", "a:b:c"] {
            assert_eq!(run_as(text), None, "{text}");
        }
    }
}
