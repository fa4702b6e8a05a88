//! The certificates of nodes, with which keepers and PostgreSQL servers show whose they are.
//!
//! Each certificate has a name that only its node has, so a client that looks for a node accepts no answer of another
//! one, whatever address it has. The private key never leaves the node's host.

use crate::authority::{CertificateAuthority, leaf, new_key, short_hash};
use crate::fingerprint::certificates;
use crate::monitor::OperatorCertificate;
use crate::trust::{ServerKind, TrustedAuthorities};
use crate::{TlsError, provider};
use rcgen::{CertificateParams, CertificateSigningRequestParams, SanType};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// How long a node's certificate is valid. It is renewed every few weeks; but without the monitor that is impossible,
/// and replication has to continue however long the monitor is away.
const NODE_AGE: Duration = Duration::from_hours(24 * 730);
/// The end of the names of all nodes.
const NODES: &str = "node.pgtandem.internal";

/// The name of a node in its certificate.
pub fn node_name(formation: &str, node: u64) -> String {
    let is_label = |text: &str| {
        text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
            && !text.ends_with('-')
    };
    if is_label(formation) {
        return format!("node-{node}.{formation}.{NODES}");
    }
    // Names in certificates ignore case, and formations do not.
    let hash = short_hash(formation.as_bytes(), 32);
    format!("node-{node}.{hash}.named.{NODES}")
}

/// Whether a certificate for this host could pass for that of a monitor or of another node.
pub fn is_reserved(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    host.contains('*') || host.ends_with(".pgtandem.internal")
}

/// A new key, and the request for its certificate; both PEM.
#[derive(Clone)]
pub struct NodeKey {
    /// The private key.
    pub private_key: String,
    /// The request, which is public.
    pub request: String,
}

impl std::fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeKey(hidden)")
    }
}

impl NodeKey {
    /// Creates a key.
    pub fn create() -> Result<Self, TlsError> {
        let key = new_key()?;
        let request = CertificateParams::default().serialize_request(&key)?.pem()?;
        Ok(Self { private_key: key.serialize_pem(), request })
    }
}

/// A certificate for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeCertificate {
    /// The certificate, followed by those of the authorities (PEM).
    pub chain: String,
    /// When it ends.
    pub ends_at: SystemTime,
}

impl CertificateAuthority {
    /// Certifies the key of a node. The names are those that the caller gives, whatever the request contains.
    pub fn certify_node(
        &self,
        request: &str,
        name: &str,
        hosts: &[&str],
    ) -> Result<NodeCertificate, TlsError> {
        let mut request = CertificateSigningRequestParams::from_pem(request)?;
        // The zone of a link-local address is valid on one host only.
        let hosts = hosts
            .iter()
            .filter_map(|host| host.split('%').next())
            .filter(|host| !is_reserved(host));
        let mut names = vec![name.to_owned()];
        names.extend(hosts.clone().map(ToOwned::to_owned));
        names.extend(["localhost", "127.0.0.1", "::1"].map(ToOwned::to_owned));
        request.params = leaf(name, NODE_AGE, &names)?;
        // Before version 15, libpq compares an address only with the DNS names.
        for host in hosts.filter(|host| host.parse::<Ipv4Addr>().is_ok()) {
            request.params.subject_alt_names.push(SanType::DnsName(host.try_into()?));
        }
        let ends_at = request.params.not_after.into();
        let certificate = request.signed_by(self.issuer())?.pem();
        Ok(NodeCertificate { chain: certificate + self.certificates(), ends_at })
    }
}

/// The configuration of a server with this key and these certificates (PEM).
pub fn server(private_key: &str, chain: &str) -> Result<Arc<ServerConfig>, TlsError> {
    server_config(Arc::new(SingleCertAndKey::from(certified_key(private_key, chain)?)))
}

/// The configuration of a server that shows the operator's certificate, unless the client asks for a node by its name.
pub fn server_with(
    of_operator: &OperatorCertificate,
    of_node: Option<Arc<ServerConfig>>,
) -> Result<Arc<ServerConfig>, TlsError> {
    server_config(Arc::new(CertificateByName {
        of_operator: Arc::clone(&of_operator.certified),
        of_node,
    }))
}

#[derive(Debug)]
struct CertificateByName {
    of_operator: Arc<CertifiedKey>,
    of_node: Option<Arc<ServerConfig>>,
}

impl ResolvesServerCert for CertificateByName {
    fn resolve(&self, client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if client.server_name().is_some_and(is_reserved) {
            return self.of_node.as_ref()?.cert_resolver.resolve(client);
        }
        Some(Arc::clone(&self.of_operator))
    }
}

/// Reads a key and its certificates (PEM).
pub(crate) fn certified_key(private_key: &str, chain: &str) -> Result<CertifiedKey, TlsError> {
    let key = PrivateKeyDer::from_pem_slice(private_key.as_bytes());
    let key = key.map_err(|error| TlsError::Pem(format!("not a private key: {error}")))?;
    Ok(CertifiedKey::from_der(certificates(chain)?, key, &provider())?)
}

pub(crate) fn server_config(
    certificates: Arc<dyn ResolvesServerCert>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// The configuration of a client that accepts only the node that it looks for, certified by these authorities (PEM).
pub fn client(authorities: &str) -> Result<Arc<ClientConfig>, TlsError> {
    let trusted = TrustedAuthorities::default();
    trusted.replace(authorities)?;
    Ok(Arc::new(trusted.client_config(ServerKind::Node)?))
}

/// Encrypts a connection, if the server is the node with this name.
pub async fn connect(
    stream: TcpStream,
    client: Arc<ClientConfig>,
    name: String,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(name).map_err(io::Error::other)?;
    TlsConnector::from(client).connect(name, stream).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::StoredAuthority;
    use crate::fingerprint::fingerprints;

    #[test]
    fn each_node_has_a_name_of_its_own() {
        assert_eq!(node_name("default", 3), "node-3.default.node.pgtandem.internal");
        let formations = ["default", "Default", "a.b", "a_b", "a-", "a"];
        let names: std::collections::BTreeSet<_> = formations
            .iter()
            .flat_map(|formation| [1, 11].map(|node| node_name(formation, node)))
            .collect();
        assert_eq!(names.len(), formations.len() * 2);
        for name in names {
            assert!(rustls::pki_types::DnsName::try_from(name.as_str()).is_ok(), "{name}");
        }
    }

    fn names_for(host: &str) -> String {
        let authority =
            CertificateAuthority::open(&StoredAuthority::create().unwrap(), None).unwrap();
        let request = NodeKey::create().unwrap().request;
        let chain = authority.certify_node(&request, &node_name("a", 1), &[host]).unwrap().chain;
        let leaf = certificates(&chain).unwrap().remove(0);
        let (_, leaf) = x509_parser::parse_x509_certificate(&leaf).unwrap();
        format!("{:?}", leaf.subject_alternative_name().unwrap().unwrap().value.general_names)
    }

    #[test]
    fn a_host_is_not_certified_as_a_monitor_or_another_node() {
        assert!(names_for("db1.example.org").contains("db1.example.org"));
        let other = node_name("a", 2);
        for host in
            ["monitor.pgtandem.internal", "Monitor.PGTANDEM.internal.", "*.internal", &other]
        {
            assert!(!names_for(host).contains(host), "{host}");
        }
    }

    #[test]
    fn an_address_is_also_a_name() {
        assert!(names_for("10.0.0.11").contains(r#"DNSName("10.0.0.11")"#));
    }

    #[test]
    fn damaged_requests_are_rejected_or_certified() {
        let authority =
            CertificateAuthority::open(&StoredAuthority::create().unwrap(), None).unwrap();
        damage::check_text("certificate-request.pem", |request| {
            let issued =
                authority.certify_node(request, "node-1.a.pgtandem.internal", &["10.0.0.1"]);
            issued.is_ok_and(|issued| fingerprints(&issued.chain).is_ok_and(|all| all.len() == 2))
        });
    }
}
