//! The address that moves with the primary.

use crate::api::{GroupStatus, HealthLevel};
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

/// An address of IPv4, with the length of its prefix if one was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VirtualIp {
    /// What applications connect to.
    pub address: Ipv4Addr,
    /// Without one, Linux takes 32.
    pub prefix: Option<u8>,
}

impl FromStr for VirtualIp {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WRONG: &str = "write a free IPv4 address, such as 10.0.0.100 or 10.0.0.100/24";
        let mut parts = text.trim().splitn(2, '/');
        let address: Ipv4Addr = parts.next().unwrap_or_default().parse().map_err(|_| WRONG)?;
        let prefix = parts.next().map(str::parse).transpose().map_err(|_| WRONG)?;
        let is_special = address.is_unspecified()
            || address.is_loopback()
            || address.is_multicast()
            || address.is_broadcast();
        if is_special || matches!(prefix, Some(0 | 33..)) {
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
    pub fn virtual_ip(&self) -> Option<Ipv4Addr> {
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
        for text in ["10.0.0.100", "10.0.0.100/24"] {
            assert_eq!(text.parse::<VirtualIp>().unwrap().to_string(), text);
        }
        for text in ["", "db", "fd00::1", "127.0.0.1", "0.0.0.0", "10.0.0.1/33", "10.0.0.1:5432"] {
            assert!(text.parse::<VirtualIp>().is_err(), "{text}");
        }
    }
}
