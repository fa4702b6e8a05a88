//! The monitor's server. It has a certificate of the monitor's authority, and possibly one of the operator, and uses
//! for each client the one that this client can verify.
//!
//! pgtandem's programs name the authorities that they trust (RFC 8446, 4.2.4). So an operator's certificate that is
//! introduced later, expires, or changes its authority does not separate the keepers from the monitor.

use crate::authority::{CertificateAuthority, SERVER_AGE, end_of, leaf, new_key};
use crate::fingerprint::{Fingerprint, fingerprints};
use crate::node::{certified_key, server_config};
use crate::trust::MONITOR_NAME;
use crate::{TlsError, provider};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DistinguishedName, ServerConfig};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// So many connections in this time are those of keepers or monitors, not of a person with an old token.
const PERSISTENT: (usize, Duration) = (10, Duration::from_secs(10));

/// The files of an operator's certificate.
#[derive(Clone, Copy, Debug)]
pub struct CertificateFiles<'a> {
    /// The certificate, followed by those between it and the authority.
    pub certificate: &'a Path,
    /// The private key.
    pub key: &'a Path,
    /// The authority's certificate.
    pub authority: Option<&'a Path>,
}

/// An operator's certificate.
#[derive(Clone, Debug)]
pub struct OperatorCertificate {
    pub(crate) certified: Arc<CertifiedKey>,
    /// When it ends.
    pub ends_at: SystemTime,
}

impl CertificateFiles<'_> {
    /// Reads the files.
    pub fn load(&self) -> Result<OperatorCertificate, TlsError> {
        let unusable = |path: &Path, why: &dyn std::fmt::Display| {
            TlsError::Pem(format!("cannot use {}: {why}", path.display()))
        };
        let content =
            |path: &Path| program::input::read(path).map_err(|error| unusable(path, &error));
        let read = |path: &Path| {
            let found = CertificateDer::pem_slice_iter(&content(path)?)
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| unusable(path, &error))?;
            if found.is_empty() { Err(unusable(path, &"it has no certificate")) } else { Ok(found) }
        };
        let mut chain = read(self.certificate)?;
        let root = match self.authority {
            Some(path) => read(path)?.into_iter().next(),
            None => None,
        };
        let ends_at = chain.first().map_or(Ok(SystemTime::UNIX_EPOCH), end_of)?;
        chain.extend(root);
        let key = PrivateKeyDer::from_pem_slice(&content(self.key)?)
            .map_err(|e| unusable(self.key, &e))?;
        let certified = CertifiedKey::from_der(chain, key, &provider())
            .map_err(|error| unusable(self.key, &error))?;
        Ok(OperatorCertificate { certified: Arc::new(certified), ends_at })
    }
}

impl CertificateAuthority {
    /// The configuration of the monitor's server, with a new certificate of this authority. pgtandem's own programs
    /// do not need the names: they are for browsers and other programs.
    pub fn monitor_server(
        &self,
        names: &[String],
        of_operator: Option<&OperatorCertificate>,
        foreign: &ForeignClients,
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let mut names = names.to_vec();
        names.push(MONITOR_NAME.to_owned());
        names.sort();
        names.dedup();
        let key = new_key()?;
        let certificate = leaf("pgtandem-monitor", SERVER_AGE, &names)?;
        let chain = certificate.signed_by(&key, self.issuer())?.pem() + self.certificates();
        let authorities = fingerprints(self.certificates())?;
        server_config(Arc::new(CertificateByTrust {
            own: Arc::new(certified_key(&key.serialize_pem(), &chain)?),
            authorities: authorities.iter().map(Fingerprint::as_name).collect(),
            of_operator: of_operator.map(|operator| Arc::clone(&operator.certified)),
            foreign: foreign.clone(),
        }))
    }
}

/// Chooses the certificate for each client.
#[derive(Debug)]
struct CertificateByTrust {
    /// The certificate of the monitor's authority.
    own: Arc<CertifiedKey>,
    /// The names of the authorities by which clients can verify it.
    authorities: Vec<DistinguishedName>,
    of_operator: Option<Arc<CertifiedKey>>,
    foreign: ForeignClients,
}

impl ResolvesServerCert for CertificateByTrust {
    fn resolve(&self, client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let trusted = client.certificate_authorities().unwrap_or_default();
        let is_own = |name: &DistinguishedName| {
            self.authorities.iter().any(|own| own.as_ref() == name.as_ref())
        };
        let trusts_own = trusted.iter().any(is_own);
        if !trusts_own && !trusted.is_empty() {
            self.foreign.note();
        }
        let chosen =
            if trusts_own { &self.own } else { self.of_operator.as_ref().unwrap_or(&self.own) };
        Some(Arc::clone(chosen))
    }
}

/// The newest connections of programs that trust only the authority of another monitor. Nothing proves who they are.
#[derive(Clone, Debug, Default)]
pub struct ForeignClients(Arc<Mutex<VecDeque<Instant>>>);

impl ForeignClients {
    fn note(&self) {
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        times.push_front(Instant::now());
        times.truncate(PERSISTENT.0);
    }

    /// Whether such programs call again and again.
    pub fn keep_calling(&self) -> bool {
        let times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        times.get(PERSISTENT.0 - 1).is_some_and(|oldest| oldest.elapsed() < PERSISTENT.1)
    }
}
