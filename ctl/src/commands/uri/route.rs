//! Whether a string names the virtual IP, the load balancer, or the nodes.
//!
//! What must hold: the loss of one host costs a string at most one short timeout, or the string has a warning.

use super::UriServer;
use super::parameters::ClientLibrary;
use crate::addresses::ClusterAddresses;
use shared::host::host_port;
use std::net::IpAddr;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ClientRoute {
    /// `None`: the nodes.
    pub(super) host: Option<String>,
    pub(super) is_balanced: bool,
    /// Its one address holds connections while there is no primary.
    pub(super) is_held: bool,
    pub(super) note: Option<String>,
}

pub(super) fn choose(
    all: &ClusterAddresses,
    server: UriServer,
    client: ClientLibrary,
) -> ClientRoute {
    if let (Some(moving), UriServer::Primary) = (&all.virtual_ip, server) {
        return ClientRoute {
            host: Some(host_port(&moving.host, moving.port)),
            note: all.uncertified.as_ref().map(|text| format!("warning: {text}")),
            ..ClientRoute::default()
        };
    }
    let Some(balancer) = &all.balancer else { return ClientRoute::default() };
    let name = &balancer.host;
    let driver = client.name();
    let found = &balancer.addresses;
    let has_several = [IpAddr::is_ipv4, IpAddr::is_ipv6]
        .iter()
        .any(|family| found.iter().filter(|ip| family(ip)).count() > 1);
    let is_on_nodes = found.iter().any(|ip| !ip.is_loopback() && all.of_nodes.contains(ip));
    let is_stuck = has_several && !client.tries_each_address();
    if is_stuck && is_on_nodes && client.takes_several_hosts() {
        let note = format!(
            "note: this string names the nodes, since {driver} may not get past a dead address of {name}; the access rules must admit the application's own address"
        );
        return ClientRoute { note: Some(note), ..ClientRoute::default() };
    }
    let risk = if found.is_empty() {
        Some(format!(
            "{name} has no address here; if it has several, this string may fail while one is dead"
        ))
    } else if is_stuck {
        Some(format!("{driver} may fail while one of the addresses of {name} is dead"))
    } else if is_on_nodes && !has_several {
        Some(format!("{name} is one data host, and this string fails while that is down"))
    } else {
        None
    };
    let port = balancer.port.saturating_add((server == UriServer::Standby).into());
    ClientRoute {
        host: Some(host_port(name, port)),
        is_balanced: true,
        is_held: !has_several,
        note: risk.map(|risk| format!("warning: {risk}: use a virtual IP (docs/guides/load-balancers.md), or `pgtandem uri --direct`")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addresses::NamedAddress;
    use ClientLibrary::{Jdbc, Libpq, Sqlx};

    fn named(host: &str, port: u16, last: &[u8]) -> NamedAddress {
        NamedAddress {
            host: host.to_owned(),
            port,
            addresses: last.iter().map(|last| [10, 0, 0, *last].into()).collect(),
        }
    }

    #[test]
    fn a_string_survives_a_dead_host_or_has_a_warning() {
        let mut all = ClusterAddresses {
            virtual_ip: None,
            uncertified: None,
            balancer: None,
            of_nodes: named("", 0, &[1, 2, 3]).addresses,
        };
        for (addresses, client, expected) in [
            (&[1, 2, 3][..], Libpq, "db:5000"),
            (&[1, 2, 3], Jdbc, "note"),
            (&[1, 2, 3], Sqlx, "db:5000 warning"),
            (&[8, 9], Jdbc, "db:5000 warning"),
            (&[9], Jdbc, "db:5000 held"),
            (&[1], Libpq, "db:5000 held warning"),
            (&[], Libpq, "db:5000 held warning"),
        ] {
            all.balancer = Some(named("db", 5000, addresses));
            let route = choose(&all, UriServer::Primary, client);
            let note = route.note.as_ref().and_then(|note| note.split(':').next());
            let words = [route.host.as_deref(), route.is_held.then_some("held"), note];
            assert_eq!(words.into_iter().flatten().collect::<Vec<_>>().join(" "), expected);
        }
        all.virtual_ip = Some(named("10.0.0.100", 5432, &[100]));
        let hosts = [UriServer::Primary, UriServer::Standby]
            .map(|server| choose(&all, server, Sqlx).host.unwrap());
        assert_eq!(hosts, ["10.0.0.100:5432", "db:5001"]);
    }
}
