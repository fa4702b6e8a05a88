//! Connects to each address of the applications. The certificate of the server shows its node, so no login is needed.

use crate::addresses::ClusterAddresses;
use crate::failure::CommandFailure;
use client::MonitorClient;
use futures::future::join_all;
use shared::api::{FailedCheck, GroupReadiness, GroupStatus, HealthLevel, NodeStatus};
use shared::ids::NodeName;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(5);

#[derive(Debug, serde::Serialize)]
pub(super) struct AddressArrival {
    name: String,
    address: SocketAddr,
    /// `None` too if the server has no certificate of the cluster.
    node: Option<NodeName>,
    error: Option<String>,
    pub(super) ok: bool,
}

impl AddressArrival {
    pub(super) fn text(&self) -> String {
        let Self { name, address, .. } = self;
        let place = if *name == address.ip().to_string() {
            address.to_string()
        } else {
            format!("{name} ({address})")
        };
        match (&self.error, &self.node) {
            (Some(error), _) => format!("{place} leads to no PostgreSQL: {error}"),
            (None, Some(node)) if self.ok => format!("{place} leads to the primary {node}"),
            (None, Some(node)) => format!("{place} leads to {node}, which is not the primary"),
            (None, None) if self.ok => format!(
                "{place} leads to a PostgreSQL; only pgtandem's certificates would show its node"
            ),
            (None, None) => format!("{place} leads to a pooler, or to a server of another cluster"),
        }
    }
}

/// Adds what is wrong to `found`. A firewall may keep this machine from an address outside the cluster, or from all nodes,
/// so that is only a warning.
pub(super) async fn check(
    client: &MonitorClient,
    found: &mut GroupReadiness,
) -> Result<Vec<AddressArrival>, CommandFailure> {
    let status = client.status(&found.formation, None, 0).await?;
    let is_primary =
        |node: &&NodeStatus| Some(&node.name) == status.primary.as_ref() && node.role == "primary";
    let Some(primary) = status.nodes.iter().find(is_primary) else { return Ok(Vec::new()) };
    let all =
        ClusterAddresses::of(&status, &client.settings(&found.formation).await?.settings).await;
    let mut wrong = Vec::from_iter(without_virtual_ip(&status));
    wrong.extend(all.uncertified.clone());
    let others = status.nodes.iter().filter(|node| node.name != primary.name);
    found.warnings.extend(others.filter_map(left_address));
    let mut arrivals = Vec::new();
    for (named, is_virtual) in [(&all.virtual_ip, true), (&all.balancer, false)] {
        let Some(named) = named else { continue };
        if named.addresses.is_empty() {
            found
                .warnings
                .push(format!("{} has no address here, so it was not checked", named.host));
        }
        let authority = if primary.certified { Some(client.authority().await?) } else { None };
        let status = &status;
        let authority = authority.as_deref();
        let tries = named.addresses.iter().map(|ip| async move {
            let address = SocketAddr::new(*ip, named.port);
            let (node, error) = match node_at(address, status, authority).await {
                Ok(node) => (node, None),
                Err(error) => (None, Some(error.to_string())),
            };
            let ok = error.is_none() && (authority.is_none() || node == status.primary);
            AddressArrival { name: named.host.clone(), address, node, error, ok }
        });
        let (tried, direct) =
            tokio::join!(join_all(tries), open((primary.host.as_str(), primary.port)));
        for arrival in tried.iter().filter(|arrival| !arrival.ok) {
            let remedy = if is_virtual {
                "check that no other host has this address, and that the network lets it move"
            } else {
                "check the load balancer there"
            };
            let is_own = is_virtual
                || all.of_nodes.contains(&arrival.address.ip()) && arrival.error.is_some();
            let list = if arrival.node.is_some() || is_own && direct.is_ok() {
                &mut wrong
            } else {
                &mut found.warnings
            };
            list.push(format!("{}; {remedy}", arrival.text()));
        }
        arrivals.extend(tried);
    }
    found.ready &= wrong.is_empty();
    found.failed.extend(wrong.into_iter().map(|text| FailedCheck {
        node: None,
        rule: "address".to_owned(),
        text,
    }));
    Ok(arrivals)
}

fn without_virtual_ip(status: &GroupStatus) -> Option<String> {
    let address = status.nodes.iter().find_map(|node| node.virtual_ip)?;
    let lacks =
        |node: &&NodeStatus| node.health == HealthLevel::Ok && node.virtual_ip != Some(address);
    let name = &status.nodes.iter().find(lacks)?.name;
    Some(format!(
        "{name} would not serve at the virtual IP {address}: its keeper needs virtual-ip too, and its PostgreSQL must listen there"
    ))
}

/// Only a keeper removes the address. The role is that of the node's last report.
fn left_address(node: &NodeStatus) -> Option<String> {
    if node.health == HealthLevel::Ok || node.role != "primary" {
        return None;
    }
    let address = node.virtual_ip?;
    let name = &node.name;
    Some(format!(
        "{name} may still have the virtual IP {address}: if its host runs, start its keeper, or run `ip address flush to {address}` there"
    ))
}

async fn node_at(
    address: SocketAddr,
    status: &GroupStatus,
    authority: Option<&str>,
) -> io::Result<Option<NodeName>> {
    let Some(authority) = authority else { return open(address).await.map(|_| None) };
    let trust = net::node::client(authority).map_err(io::Error::other)?;
    let mut nodes: Vec<_> = status.nodes.iter().collect();
    nodes.sort_by_key(|node| Some(&node.name) != status.primary.as_ref());
    for node in nodes {
        let Some(stream) = open(address).await? else { break };
        let name = net::node::node_name(status.formation.as_str(), node.id.0);
        if let Ok(mut session) =
            timeout(LIMIT, net::node::connect(stream, trust.clone(), name)).await?
        {
            drop(session.shutdown().await);
            return Ok(Some(node.name.clone()));
        }
    }
    Ok(None)
}

/// `None` if the server has no TLS.
async fn open(address: impl ToSocketAddrs) -> io::Result<Option<TcpStream>> {
    let opened = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&postgres::session::identify::SSL_REQUEST).await?;
        match stream.read_u8().await? {
            b'S' => Ok(Some(stream)),
            b'N' => Ok(None),
            _ => Err(io::Error::other("another program answers")),
        }
    };
    timeout(LIMIT, opened).await?
}
