//! Checks whether the other nodes can reach a node at the host that its keeper or an operator has given.

use super::error::HttpFailure;
use shared::host::HostAddress;
use std::net::{IpAddr, SocketAddr};

/// The host that a request came from; `None`: this host.
pub(super) fn other_host(peer: SocketAddr) -> Option<IpAddr> {
    let peer = peer.ip().to_canonical();
    (!program::interfaces::is_own(peer)).then_some(peer)
}

/// Rejects addresses that no other host can reach. `other`: the node's host, if it is not this one.
pub(super) fn check(host: &str, other: Option<IpAddr>) -> Result<(), HttpFailure> {
    check_host(host, other).map_err(|why| HttpFailure::bad_value(&why))
}

fn check_host(host: &str, other: Option<IpAddr>) -> Result<(), String> {
    if HostAddress::parse(host).is_none() {
        return Err(format!(
            "host '{host}' is neither a host name nor an address; an address is written in full, such as 10.0.0.11"
        ));
    }
    if net::node::is_reserved(host) {
        return Err(format!(
            "host {host} is reserved for the certificates of pgtandem: give the name or the address of the machine"
        ));
    }
    let address = match host {
        "localhost" => Some(IpAddr::from([127, 0, 0, 1])),
        _ => host.parse::<IpAddr>().ok().map(|address| address.to_canonical()),
    };
    let example = other.map_or_default(|other| format!(", such as {other}"));
    match address {
        Some(address) if address.is_unspecified() => Err(format!(
            "host {host} is not an address of this node: give the one at which the monitor and the other nodes reach it{example}"
        )),
        Some(address) if address.is_loopback() && other.is_some() => Err(format!(
            "host {host} can be reached only from the node itself: give the address at which the monitor and the other nodes reach it{example}"
        )),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 11)));

    #[test]
    fn a_loopback_address_is_for_nodes_on_the_host_of_the_monitor() {
        for host in ["127.0.0.1", "127.0.1.1", "::1", "localhost"] {
            assert_eq!(check_host(host, None), Ok(()));
            let why = check_host(host, OTHER).unwrap_err();
            assert!(why.ends_with("the other nodes reach it, such as 10.0.0.11"), "{why}");
        }
        assert_eq!(other_host("127.0.0.1:1".parse().unwrap()), None);
        assert_eq!(other_host("[::ffff:127.0.0.1]:1".parse().unwrap()), None);
        assert!(other_host("192.0.2.1:1".parse().unwrap()).is_some());
    }

    #[test]
    fn only_reachable_addresses_are_accepted() {
        for host in ["node1", "db1.example.org", "10.0.0.11", "fd00::1", "fe80::1%eth0"] {
            assert_eq!(check_host(host, OTHER), Ok(()));
        }
        for host in ["0.0.0.0", "::", "10.1", "a b", "", "monitor.pgtandem.internal"] {
            assert!(check_host(host, None).is_err(), "{host}");
        }
    }
}
