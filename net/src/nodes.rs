//! An HTTP client for the REST interfaces of keepers. It accepts no answer of another node, and needs no DNS for the
//! names in the nodes' certificates.

use crate::TlsError;
use crate::trust::{ServerKind, TrustedAuthorities};
use reqwest::dns::{Name, Resolve, Resolving};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

/// Where a keeper answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeeperAddress {
    /// `host:port`.
    pub rest: String,
    /// The name in its certificate; `None` if it has none, so that it answers by plain HTTP only.
    pub name: Option<String>,
}

/// The client. Its clones share the connections.
#[derive(Clone, Debug)]
pub struct KeeperClient {
    web: reqwest::Client,
    hosts: HostsOfNodes,
}

/// The hosts of the nodes, by the names in their certificates.
#[derive(Clone, Debug, Default)]
struct HostsOfNodes(Arc<RwLock<BTreeMap<String, String>>>);

impl KeeperClient {
    /// A client that opens a new connection for each request: an existing one does not show the present state.
    pub fn new(trusted: &TrustedAuthorities) -> Result<Self, TlsError> {
        let hosts = HostsOfNodes::default();
        let web = reqwest::Client::builder()
            .tls_backend_preconfigured(trusted.client_config(ServerKind::Node)?)
            .dns_resolver(Arc::new(hosts.clone()))
            .no_proxy()
            .pool_max_idle_per_host(0);
        let web = web.build().map_err(|error| TlsError::Pem(error.to_string()))?;
        Ok(Self { web, hosts })
    }

    /// A request for a path, which begins with `/`.
    pub fn get(&self, keeper: &KeeperAddress, path: &str) -> reqwest::RequestBuilder {
        let KeeperAddress { rest, name } = keeper;
        let url = match (name, rest.rsplit_once(':')) {
            (Some(name), Some((host, port))) => {
                let host = host.trim_start_matches('[').trim_end_matches(']');
                self.hosts.set(name, host);
                format!("https://{name}:{port}{path}")
            }
            (None, _) | (_, None) => format!("http://{rest}{path}"),
        };
        self.web.get(url)
    }
}

impl HostsOfNodes {
    fn set(&self, name: &str, host: &str) {
        let known = |hosts: &BTreeMap<String, String>| hosts.get(name).is_some_and(|it| it == host);
        if !known(&self.0.read().unwrap_or_else(PoisonError::into_inner)) {
            let mut hosts = self.0.write().unwrap_or_else(PoisonError::into_inner);
            hosts.insert(name.to_owned(), host.to_owned());
        }
    }
}

impl Resolve for HostsOfNodes {
    fn resolve(&self, name: Name) -> Resolving {
        let hosts = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let host = hosts.get(name.as_str()).map_or_else(|| name.as_str().to_owned(), Clone::clone);
        crate::resolver::resolve(host)
    }
}
