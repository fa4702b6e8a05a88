//! The load balancer in front of a formation.

use crate::host::{HostAndPort, is_certifiable};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// How often HAProxy asks a keeper whether its node takes new connections.
pub const AGENT_INTERVAL_MS: u64 = 50;
/// How long HAProxy holds a new connection while no node takes it.
pub const HOLD_SECONDS: u16 = 30;
/// The usual port for writes.
pub const DEFAULT_PORT: u16 = 5000;

/// The name and the port at which applications reach a load balancer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BalancerAddress {
    /// A name or an address. The certificates of all nodes have it.
    pub host: String,
    /// The port for writes.
    pub port: u16,
}

/// Text that is no [`BalancerAddress`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not the address of a load balancer; write it like db.example.org:5000, 10.0.0.1 or [fd00::1]:5000"
)]
pub struct InvalidBalancer(String);

impl FromStr for BalancerAddress {
    type Err = InvalidBalancer;
    fn from_str(text: &str) -> Result<Self, InvalidBalancer> {
        let (text, invalid) = (text.trim(), || InvalidBalancer(text.to_owned()));
        let HostAndPort { host, port } = HostAndPort::split(text).ok_or_else(invalid)?;
        let (host, port) = (host.trim_end_matches('.'), port.unwrap_or(DEFAULT_PORT));
        if port == 0 || !is_certifiable(host) {
            return Err(invalid());
        }
        Ok(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for BalancerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::host::host_port(&self.host, self.port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_optional() {
        let read = |text: &str| text.parse::<BalancerAddress>().map(|it| it.to_string());
        for (given, shown) in [
            ("db", "db:5000"),
            (" db.org.:1 ", "db.org:1"),
            ("fd00::1", "[fd00::1]:5000"),
            ("[::1]:7", "[::1]:7"),
        ] {
            assert_eq!(read(given).unwrap(), shown);
        }
        for given in ["", "a,b", "db:0", "*.org", "a..b", "https://db", "fe80::1%eth0"] {
            assert!(read(given).is_err(), "{given}");
        }
    }
}
