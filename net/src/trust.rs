//! How a client verifies a server.
//!
//! An authority is recognized by its fingerprint, and servers send its certificate. The monitor's certificate contains
//! a name that only monitors have, so it is valid at every address: behind a forwarded port, or after a move. The
//! certificate of a node is valid for that node only (`node`), and never shows a monitor.
//!
//! A client that trusts no authority yet accepts a monitor whose certificate is valid for the host in the URL, from an
//! authority that the client's host trusts.

use crate::fingerprint::{Fingerprint, fingerprints};
use crate::resolver::KnownNames;
use crate::{TlsError, provider};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    RootCertStore, SignatureScheme,
};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

/// The name in the certificates of monitors.
pub const MONITOR_NAME: &str = "monitor.pgtandem.internal";

/// The authorities that a client trusts. Clones share them. If there are none, those of the host are trusted.
#[derive(Clone, Debug, Default)]
pub struct TrustedAuthorities(Arc<RwLock<KnownAuthorities>>);

#[derive(Debug, Default)]
struct KnownAuthorities {
    fingerprints: Vec<Fingerprint>,
    /// Sent to servers, so that they choose a certificate that the client can verify. The TLS library borrows the list,
    /// so it lives as long as the process. Authorities rarely change.
    names: &'static [DistinguishedName],
}

/// Which servers a client accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerKind {
    /// Monitors.
    Monitor,
    /// The node that the client looks for.
    Node,
}

/// The server's certificate is not signed by a trusted authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "its certificate is not from the CA that the token names: this is another monitor, or the token is one of another monitor"
)]
pub struct StrangeAuthority;

impl TrustedAuthorities {
    /// Also trusts this authority.
    pub fn add(&self, authority: Fingerprint) {
        self.change(|trusted| {
            if !trusted.contains(&authority) {
                trusted.push(authority);
            }
        });
    }

    /// Trusts these authorities (PEM) in place of all others.
    pub fn replace(&self, authorities: &str) -> Result<(), TlsError> {
        let authorities = fingerprints(authorities)?;
        self.change(|trusted| *trusted = authorities);
        Ok(())
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Fingerprint>)) {
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let mut changed = known.fingerprints.clone();
        change(&mut changed);
        if changed != known.fingerprints {
            let names: Vec<_> = changed.iter().map(Fingerprint::as_name).collect();
            *known = KnownAuthorities { fingerprints: changed, names: names.leak() };
        }
    }

    fn all(&self) -> Vec<Fingerprint> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).fingerprints.clone()
    }

    fn names(&self) -> &'static [DistinguishedName] {
        self.0.read().unwrap_or_else(PoisonError::into_inner).names
    }

    /// The configuration of a client that trusts these authorities, and those that are added later.
    pub fn client_config(&self, servers: ServerKind) -> Result<ClientConfig, TlsError> {
        let provider = provider();
        let verifier = AuthorityVerifier {
            servers,
            trusted: self.clone(),
            provider: Arc::clone(&provider),
            of_host: OnceLock::new(),
        };
        Ok(ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth())
    }
}

impl TrustedAuthorities {
    /// An HTTP client for monitors that trusts these authorities.
    pub fn web_client(&self) -> Result<reqwest::ClientBuilder, TlsError> {
        Ok(reqwest::Client::builder()
            .dns_resolver(Arc::new(KnownNames))
            .tls_backend_preconfigured(self.client_config(ServerKind::Monitor)?))
    }
}

impl FromIterator<Fingerprint> for TrustedAuthorities {
    fn from_iter<T: IntoIterator<Item = Fingerprint>>(authorities: T) -> Self {
        let trusted = Self::default();
        trusted.change(|all| all.extend(authorities));
        trusted
    }
}

#[derive(Debug)]
struct AuthorityVerifier {
    servers: ServerKind,
    trusted: TrustedAuthorities,
    provider: Arc<CryptoProvider>,
    /// The authorities of this host, read when they are needed.
    of_host: OnceLock<Arc<RootCertStore>>,
}

impl AuthorityVerifier {
    /// The authorities for this chain.
    fn roots(&self, sent: &[CertificateDer<'_>]) -> Result<Arc<RootCertStore>, Error> {
        let trusted = self.trusted.all();
        if trusted.is_empty() && self.servers == ServerKind::Monitor {
            return Ok(Arc::clone(self.of_host.get_or_init(authorities_of_host)));
        }
        let mut roots = RootCertStore::empty();
        for certificate in sent.iter().filter(|sent| trusted.contains(&Fingerprint::of(sent))) {
            roots.add(certificate.clone().into_owned())?;
        }
        if roots.is_empty() {
            let strange = OtherError(Arc::new(StrangeAuthority));
            return Err(Error::InvalidCertificate(CertificateError::Other(strange)));
        }
        Ok(Arc::new(roots))
    }
}

impl ServerCertVerifier for AuthorityVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let roots = self.roots(intermediates)?;
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&self.provider))
                .build()
                .map_err(|error| Error::General(error.to_string()))?;
        let is_monitor = self.servers == ServerKind::Monitor && !self.trusted.all().is_empty();
        // Only an authority of pgtandem's own signs its names.
        let monitor = if is_monitor { ServerName::try_from(MONITOR_NAME).ok() } else { None };
        let name = monitor.as_ref().unwrap_or(server_name);
        verifier.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(self.trusted.names()).filter(|names| !names.is_empty())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn authorities_of_host() -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
}

/// The reason why a server was not accepted, in plain words, if that is the cause of the error.
pub fn refusal(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(Error::InvalidCertificate(why)) = error.downcast_ref() {
            return Some(describe(why));
        }
        // The source of an `io::Error` is that of the error in it.
        let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

fn describe(why: &CertificateError) -> String {
    if let CertificateError::Other(other) = why {
        return other.0.to_string();
    }
    if *why == CertificateError::UnknownIssuer {
        return "its certificate is from a CA that this host does not know: use a token of the monitor, which names its CA".to_owned();
    }
    if matches!(why, CertificateError::Expired | CertificateError::ExpiredContext { .. }) {
        return "its certificate has expired, or the clock of this host is wrong".to_owned();
    }
    format!("its certificate is not valid: {why}")
}

/// A client of another program's server, which one of these authorities (PEM) has certified for its name.
pub fn foreign_client(authorities: &str) -> Result<reqwest::ClientBuilder, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in crate::fingerprint::certificates(authorities)? {
        roots.add(certificate)?;
    }
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(reqwest::Client::builder()
        .dns_resolver(Arc::new(KnownNames))
        .tls_backend_preconfigured(config))
}
