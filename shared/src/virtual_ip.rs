//! The address that moves with the primary.

use crate::api::{GroupStatus, HealthLevel};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// An address, with the length of its prefix if one was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VirtualIp {
    /// What applications connect to.
    pub address: IpAddr,
    /// Without one, Linux takes the whole address.
    pub prefix: Option<u8>,
}

impl FromStr for VirtualIp {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WRONG: &str = "write a free address, such as 10.0.0.100, 10.0.0.100/24 or fd00::100";
        let mut parts = text.trim().splitn(2, '/');
        let address: IpAddr = parts.next().unwrap_or_default().parse().map_err(|_| WRONG)?;
        let prefix = parts.next().map(str::parse).transpose().map_err(|_| WRONG)?;
        let (is_special, bits) = match address {
            IpAddr::V4(it) => (it.is_broadcast(), 32),
            IpAddr::V6(it) => (it.is_unicast_link_local() || it.to_ipv4_mapped().is_some(), 128),
        };
        let is_special = is_special
            || address.is_unspecified()
            || address.is_loopback()
            || address.is_multicast();
        if is_special || prefix.is_some_and(|prefix| !(1..=bits).contains(&prefix)) {
            return Err(WRONG);
        }
        Ok(Self { address, prefix })
    }
}

impl fmt::Display for VirtualIp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)?;
        self.prefix.map_or(Ok(()), |prefix| write!(f, "/{prefix}"))
    }
}

impl GroupStatus {
    /// The virtual IP, if each working node would serve at it.
    pub fn virtual_ip(&self) -> Option<IpAddr> {
        let mut working = self.nodes.iter().filter(|node| node.health == HealthLevel::Ok);
        let address = working.next()?.virtual_ip?;
        working.all(|node| node.virtual_ip == Some(address)).then_some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_for_a_host_is_read() {
        for text in ["10.0.0.100", "10.0.0.100/24", "fd00::100", "fd00::100/64"] {
            assert_eq!(text.parse::<VirtualIp>().unwrap().to_string(), text);
        }
        for text in
            ["", "db", "fe80::1", "::", "127.0.0.1", "0.0.0.0", "10.0.0.1/33", "10.0.0.1:5432"]
        {
            assert!(text.parse::<VirtualIp>().is_err(), "{text}");
        }
    }
}
