//! The hosts of a connection string: which nodes, in which order, and in which notation.
//!
//! A host must never be read as another host, a socket or a parameter, whatever the operator has entered.

use super::UriServer;
use super::parameters::ClientLibrary;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use shared::api::{GroupStatus, HealthLevel, NodeStatus};
use shared::host::HostAddress;
use shared::state::NodeState;

/// All hosts with their ports, in the order in which clients should try them.
pub(super) fn hosts(
    status: &GroupStatus,
    server: UriServer,
    client: ClientLibrary,
) -> Result<Vec<String>, CommandFailure> {
    nodes(status, server)?.into_iter().map(|node| host(node, client)).collect()
}

/// A dead node comes last, since it would cost each client its time limit for connecting.
fn nodes(status: &GroupStatus, server: UriServer) -> Result<Vec<&NodeStatus>, CommandFailure> {
    let mut nodes: Vec<&NodeStatus> =
        status.nodes.iter().filter(|node| node.goal_state != NodeState::Dropped).collect();
    if nodes.is_empty() {
        let message = format!("cluster {} has no nodes to connect to", status.formation);
        return Err(CommandFailure::new(CommandExit::Refused, "no_nodes", message));
    }
    let is_dead = |node: &NodeStatus| node.health == HealthLevel::Bad;
    let is_primary = |node: &NodeStatus| status.primary.as_ref() == Some(&node.name);
    nodes.sort_by_key(|node| match server {
        UriServer::Primary | UriServer::Any => (is_dead(node), !is_primary(node), node.id),
        UriServer::Standby => (is_dead(node), is_primary(node), node.id),
    });
    Ok(nodes)
}

/// The nodes of the other site, as last seen in the archive.
pub(super) fn hosts_of_other_site(
    status: &GroupStatus,
    client: ClientLibrary,
) -> Result<Vec<String>, CommandFailure> {
    let other = status.site.as_ref().and_then(|site| site.other.as_ref());
    let Some(other) = other else {
        let message =
            "the other site has not been seen in the archive yet; see `pgtandem site status`";
        return Err(CommandFailure::new(CommandExit::Refused, "no_site", message.to_owned()));
    };
    let hosts = other.beat.hosts.iter();
    hosts.map(|it| address(&"a node of the other site", &it.host, it.port, client)).collect()
}

fn host(node: &NodeStatus, client: ClientLibrary) -> Result<String, CommandFailure> {
    address(&node.name, &node.host, node.port, client)
}

fn address(
    name: &dyn std::fmt::Display,
    host: &str,
    port: u16,
    client: ClientLibrary,
) -> Result<String, CommandFailure> {
    let refused =
        |message: String| Err(CommandFailure::new(CommandExit::Refused, "bad_address", message));
    match HostAddress::parse(host) {
        Some(HostAddress::Plain(host)) => Ok(format!("{host}:{port}")),
        Some(HostAddress::Ipv6 { address, zone: None }) => Ok(format!("[{address}]:{port}")),
        Some(HostAddress::Ipv6 { address, zone: Some(zone) }) if client.takes_zones() => {
            Ok(format!("[{address}%25{zone}]:{port}"))
        }
        Some(HostAddress::Ipv6 { .. }) => refused(format!(
            "{} does not support an IPv6 address with a zone, such as '{host}' of {name}; `pgtandem set node {name} host ADDRESS` gives the node another",
            client.name()
        )),
        None => refused(format!(
            "'{host}' of {name} is neither a host name nor an address; `pgtandem set node {name} host ADDRESS` gives the node another"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::status::fixture;

    fn ids(status: &GroupStatus, server: UriServer) -> Vec<u64> {
        nodes(status, server).unwrap().iter().map(|node| node.id.0).collect()
    }

    /// The third node is dead, the second is the primary.
    #[test]
    fn the_wanted_server_comes_first_and_a_dead_one_last() {
        let mut status = fixture::status();
        assert_eq!(ids(&status, UriServer::Primary), [2, 1, 3]);
        assert_eq!(ids(&status, UriServer::Any), [2, 1, 3]);
        assert_eq!(ids(&status, UriServer::Standby), [1, 2, 3]);
        status.nodes[2].health = HealthLevel::Ok;
        assert_eq!(ids(&status, UriServer::Standby), [1, 3, 2]);
        status.nodes[1].health = HealthLevel::Bad;
        assert_eq!(ids(&status, UriServer::Primary), [1, 3, 2]);
        status.primary = None;
        status.nodes[1].health = HealthLevel::Unknown;
        assert_eq!(ids(&status, UriServer::Primary), [1, 2, 3]);
    }

    #[test]
    fn dropped_nodes_are_left_out() {
        let mut status = fixture::status();
        status.nodes[1].goal_state = NodeState::Dropped;
        assert_eq!(ids(&status, UriServer::Primary), [1, 3]);
        status.nodes.clear();
        let error = nodes(&status, UriServer::Any).unwrap_err().to_api_error();
        assert_eq!((error.code, error.reason.as_str()), (3, "no_nodes"));
    }

    /// The output for the first node with this host.
    fn written(called: &str, client: ClientLibrary) -> Result<String, CommandFailure> {
        let mut status = fixture::status();
        status.nodes.truncate(1);
        status.nodes[0].host = called.to_owned();
        Ok(hosts(&status, UriServer::Any, client)?.concat())
    }

    /// The error for the first node with this host.
    fn refusal(called: &str, client: ClientLibrary) -> String {
        let error = written(called, client).unwrap_err().to_api_error();
        assert_eq!((error.code, error.reason.as_str()), (3, "bad_address"));
        assert!(error.message.contains("set node node1 host"), "{}", error.message);
        error.message
    }

    #[test]
    fn hosts_as_clients_read_them() {
        for client in [
            ClientLibrary::Libpq,
            ClientLibrary::TokioPostgres,
            ClientLibrary::Sqlx,
            ClientLibrary::NodePostgres,
        ] {
            for (called, expected) in [
                ("db-1.example.org", "db-1.example.org:5432"),
                ("10.0.0.1", "10.0.0.1:5432"),
                ("fd00::1", "[fd00::1]:5432"),
            ] {
                assert_eq!(written(called, client).unwrap(), expected);
            }
            if client.takes_zones() {
                assert_eq!(written("fe80::1%eth0", client).unwrap(), "[fe80::1%25eth0]:5432");
            } else {
                assert!(refusal("fe80::1%eth0", client).contains("zone"));
            }
            for called in
                ["", "/run/postgresql", "@abstract", "a,b", "a b", "[fd00::1]", "a:1", "a%b"]
            {
                assert!(refusal(called, client).contains("neither"), "{called}");
            }
            refusal("fe80::1%e,b", client);
        }
    }
}
