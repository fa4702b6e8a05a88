//! The addresses of this host. All functions but [`is_own`] may run `ip` or `arping`, and block.

mod neighbours;

pub use neighbours::{announce, check_announcements, other_holder};

use serde::Deserialize;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::process::{Command, Output, Stdio};

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceAddress {
    /// The name of the interface.
    pub device: String,
    /// The address.
    pub address: IpAddr,
    /// The length of its prefix.
    pub prefix: u32,
}

impl InterfaceAddress {
    /// Whether that is another address of its network.
    pub fn is_beside(&self, address: IpAddr) -> bool {
        let common = match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V4(_) | IpAddr::V6(_), _) => return false,
        };
        self.address != address && common >= self.prefix
    }
}

/// Whether this host has the address. It sends nothing. A `bind` alone is no proof: with `ip_nonlocal_bind`, as beside
/// keepalived, it accepts each address.
pub fn is_own(address: IpAddr) -> bool {
    let address = address.to_canonical();
    // IPv4 finds no route from a foreign source. IPv6 does, but chooses the destination as the source only if it is local.
    let source = if address.is_ipv4() { address } else { Ipv6Addr::UNSPECIFIED.into() };
    let chosen = UdpSocket::bind((source, 0)).and_then(|socket| {
        socket.connect((address, socket.local_addr()?.port()))?;
        socket.local_addr()
    });
    chosen.is_ok_and(|chosen| chosen.ip() == address)
}

/// In the order of the kernel, which has the main address of an interface first.
pub fn addresses() -> Result<Vec<InterfaceAddress>, String> {
    parse(&ip(&["-json", "address", "show"])?)
}

/// The interface for a virtual address: the given one, or that of its network.
pub fn device_for(
    all: &[InterfaceAddress],
    address: IpAddr,
    given: Option<&str>,
) -> Result<String, String> {
    if let Some(device) = given {
        return ip(&["link", "show", "dev", device]).map(|_| device.to_owned());
    }
    let found = all.iter().find(|own| own.is_beside(address)).map(|own| own.device.clone());
    found.ok_or_else(|| "no interface has another address in its network: correct it, or give the keeper virtual-ip-device".to_owned())
}

/// Removes one address, and leaves the others. Linux takes the first IPv4 address of a network for its main one, and by
/// default removes the later ones with it.
pub fn remove(all: &[InterfaceAddress], own: &InterfaceAddress) -> Result<(), String> {
    let InterfaceAddress { device, address, prefix } = own;
    let alike = all.iter().filter(|other| other.device == *device && other.prefix == *prefix);
    let mut later = alike.skip_while(|other| *other != own);
    if address.is_ipv4() && later.any(|other| other.is_beside(*address)) {
        let parameter = format!("/proc/sys/net/ipv4/conf/{device}/promote_secondaries");
        if let Err(error) = std::fs::write(&parameter, "1") {
            tracing::warn!(
                "{device} may lose its other addresses: cannot set {parameter}: {error}"
            );
        }
    }
    ip(&["address", "delete", &format!("{address}/{prefix}"), "dev", device]).map(drop)
}

/// Whether an interface is up and has a carrier.
pub fn has_link(device: &str) -> Result<bool, String> {
    let found = interfaces(&ip(&["-json", "link", "show", "dev", device])?)?;
    Ok(found.iter().any(|interface| interface.flags.iter().any(|flag| flag == "LOWER_UP")))
}

/// Runs `ip`, and returns its output.
pub fn ip(arguments: &[&str]) -> Result<String, String> {
    let output = run("ip", "iproute2", arguments)?;
    if !output.status.success() {
        return Err(format!(
            "`ip {}` failed: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn run(program: &str, package: &str, arguments: &[&str]) -> Result<Output, String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    output.map_err(|error| format!("cannot run {program} ({}): install {package}", error.kind()))
}

/// An interface in the JSON of `ip`.
#[derive(Debug, Deserialize)]
struct ShownInterface {
    ifname: String,
    flags: Vec<String>,
    #[serde(default)]
    addr_info: Vec<ShownAddress>,
}

#[derive(Debug, Deserialize)]
struct ShownAddress {
    local: String,
    prefixlen: u32,
}

fn interfaces(json: &str) -> Result<Vec<ShownInterface>, String> {
    serde_json::from_str(json).map_err(|error| format!("cannot read the output of `ip`: {error}"))
}

fn parse(json: &str) -> Result<Vec<InterfaceAddress>, String> {
    let mut all = Vec::new();
    for ShownInterface { ifname, addr_info, .. } in interfaces(json)? {
        for ShownAddress { local, prefixlen } in addr_info {
            // An interface may have addresses of other families.
            if let Ok(address) = local.parse() {
                all.push(InterfaceAddress { device: ifname.clone(), address, prefix: prefixlen });
            }
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_address_of_an_interface_is_no_virtual_one() {
        let all = parse(
            r#"[{"ifname":"eth0","flags":[],"addr_info":[{"local":"10.0.0.11","prefixlen":24}]},
                {"ifname":"eth1","flags":[],"addr_info":[{"local":"10.0.1.11","prefixlen":24}]}]"#,
        )
        .unwrap();
        let device = |address: &str| device_for(&all, address.parse().unwrap(), None).ok();
        assert_eq!(device("10.0.1.100").as_deref(), Some("eth1"));
        assert_eq!([device("10.0.2.100"), device("10.0.1.11")], [None, None]);
    }
}
