//! The fingerprint of a certificate authority.

use crate::TlsError;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rustls::DistinguishedName;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};
use std::fmt;
use std::str::FromStr;

/// SHA-256 of a certificate; as text in URL-safe base64.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Fingerprint([u8; 32]);

/// Text that is not a fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the fingerprint of a certificate")]
pub struct InvalidFingerprint;

impl Fingerprint {
    /// The fingerprint of a certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        Self(Sha256::digest(certificate).into())
    }

    /// The fingerprint of the first certificate in a PEM text.
    pub fn of_pem(text: &str) -> Option<Self> {
        CertificateDer::from_pem_slice(text.as_bytes()).ok().map(|found| Self::of(&found))
    }

    /// The name by which TLS clients tell servers that they trust this authority: the fingerprint as common name.
    pub(crate) fn as_name(&self) -> DistinguishedName {
        // DER: a set of one attribute, which is a sequence of the type `commonName` and a string of 43 characters.
        let start = [0x31, 52, 0x30, 50, 0x06, 3, 0x55, 4, 3, 0x0c, 43];
        DistinguishedName::in_sequence(&[&start, self.to_string().as_bytes()].concat())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({self})")
    }
}

impl FromStr for Fingerprint {
    type Err = InvalidFingerprint;

    fn from_str(text: &str) -> Result<Self, InvalidFingerprint> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| InvalidFingerprint)?;
        bytes.try_into().map(Self).map_err(|_| InvalidFingerprint)
    }
}

/// The fingerprints of all certificates in a text.
pub fn fingerprints(text: &str) -> Result<Vec<Fingerprint>, TlsError> {
    Ok(certificates(text)?.iter().map(Fingerprint::of).collect())
}

pub(crate) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    found.map_err(|error| TlsError::Pem(format!("not a certificate: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use x509_parser::prelude::{FromDer as _, X509Name};

    #[test]
    fn the_name_is_valid() {
        let fingerprint = Fingerprint([7; 32]);
        let name = fingerprint.as_name();
        let (rest, parsed) = X509Name::from_der(name.as_ref()).unwrap();
        assert!(rest.is_empty());
        assert_eq!(parsed.to_string(), format!("CN={fingerprint}"));
    }
}
