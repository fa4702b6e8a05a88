//! The addresses at which applications reach the primary, as this machine resolves them.

use futures::future::join_all;
use shared::api::GroupStatus;
use shared::settings::GroupSettings;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

const LOOKUP_LIMIT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct ClusterAddresses {
    pub virtual_ip: Option<NamedAddress>,
    /// What to tell the operator if pgtandem's certificates lack the virtual IP.
    pub uncertified: Option<String>,
    pub balancer: Option<NamedAddress>,
    pub of_nodes: BTreeSet<IpAddr>,
}

#[derive(Debug)]
pub struct NamedAddress {
    pub host: String,
    pub port: u16,
    /// Empty if the host cannot be resolved.
    pub addresses: BTreeSet<IpAddr>,
}

impl ClusterAddresses {
    pub async fn of(status: &GroupStatus, settings: &GroupSettings) -> Self {
        let mut all = Self::default();
        if let Some(balancer) = &settings.balancer {
            let nodes = join_all(status.nodes.iter().map(|node| resolve(&node.host)));
            let (addresses, nodes) = tokio::join!(resolve(&balancer.host), nodes);
            all.balancer =
                Some(NamedAddress { host: balancer.host.clone(), port: balancer.port, addresses });
            all.of_nodes = nodes.into_iter().flatten().collect();
        }
        let ports: BTreeSet<_> = status.nodes.iter().map(|node| node.port).collect();
        if let (Some(ip), Some(&port), 1) = (status.virtual_ip(), ports.first(), ports.len()) {
            let mut host = ip.to_string();
            let addresses = BTreeSet::from([ip]);
            let mut may_have_name = false;
            // Some drivers verify only names.
            for name in settings.shared_names().filter(|name| program::names::is_name(name)) {
                let found = resolve(name).await;
                may_have_name |= found.is_empty();
                if found == addresses {
                    host.clone_from(name);
                    break;
                }
            }
            if !may_have_name && status.nodes.iter().any(|node| node.certified) {
                all.uncertified = missing_name(settings, &host);
            }
            all.virtual_ip = Some(NamedAddress { host, port, addresses });
        }
        all
    }
}

fn missing_name(settings: &GroupSettings, host: &str) -> Option<String> {
    if settings.shared_names().any(|name| name == host) {
        return None;
    }
    let others = settings.platform.certificate_names.iter().map(String::as_str);
    let names = others.chain([host]).collect::<Vec<_>>().join(",");
    Some(format!(
        "the certificates of the nodes lack {host}, so clients that verify it cannot connect: run `pgtandem set formation certificate-names {names}`"
    ))
}

pub async fn resolve(host: &str) -> BTreeSet<IpAddr> {
    let found = tokio::time::timeout(LOOKUP_LIMIT, program::names::lookup(host, 0)).await;
    found.iter().flatten().flatten().map(SocketAddr::ip).collect()
}
