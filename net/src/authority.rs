//! The monitor's certificate authority, which signs the certificates of the monitor and of all nodes.
//!
//! While an authority replaces a former one, the former one also certifies the new one, and each server sends all of
//! these certificates. So clients that know only one of the two accept every server.
//!
//! Certificates have no earliest date: a host whose clock is slow can still connect. They end soon, and are replaced
//! long before.

use crate::TlsError;
use crate::fingerprint::Fingerprint;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;

const DAY: Duration = Duration::from_hours(24);
/// How long the authority is valid.
const AUTHORITY_AGE: Duration = DAY.saturating_mul(3652);
/// How long a server's certificate is valid.
pub const SERVER_AGE: Duration = DAY.saturating_mul(30);
/// The age at which it is replaced.
pub const RENEWAL_AGE: Duration = DAY.saturating_mul(20);

/// An authority as it is stored: PEM.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StoredAuthority {
    /// The certificate, which is public.
    pub certificate: String,
    /// The private key.
    pub private_key: String,
}

impl std::fmt::Debug for StoredAuthority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StoredAuthority(key hidden)")
    }
}

impl StoredAuthority {
    /// Creates an authority with a new key.
    pub fn create() -> Result<Self, TlsError> {
        let key = new_key()?;
        let certificate = authority(&key)?.self_signed(&key)?.pem();
        Ok(Self { certificate, private_key: key.serialize_pem() })
    }
}

/// P-256 is the fastest curve that all clients know.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// An authority's certificate. OpenSSL looks for it by its name, so each has its own.
fn authority(key: &KeyPair) -> Result<CertificateParams, TlsError> {
    let id = short_hash(key.public_key_raw(), 8);
    let mut params = params(&format!("pgtandem authority {id}"), AUTHORITY_AGE, &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn params(name: &str, age: Duration, names: &[String]) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = OffsetDateTime::from(SystemTime::now() + age);
    Ok(params)
}

/// The certificate of a server.
pub(crate) fn leaf(
    name: &str,
    age: Duration,
    names: &[String],
) -> Result<CertificateParams, TlsError> {
    let mut params = params(name, age, names)?;
    params.use_authority_key_identifier_extension = true;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}

/// An authority that can sign.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    root: CertificateDer<'static>,
    /// The certificates that servers send after their own (PEM).
    certificates: String,
}

impl std::fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CertificateAuthority({})", self.fingerprint())
    }
}

impl CertificateAuthority {
    /// Reads a stored authority, and the one that it replaces.
    pub fn open(
        stored: &StoredAuthority,
        former: Option<&StoredAuthority>,
    ) -> Result<Self, TlsError> {
        let key = KeyPair::from_pem(&stored.private_key)?;
        let mut certificates = String::new();
        if let Some(former) = former {
            let signer = KeyPair::from_pem(&former.private_key)?;
            let signer = Issuer::from_ca_cert_pem(&former.certificate, signer)?;
            let mut link = authority(&key)?;
            // RFC 5280 requires it of each certificate that is not self-signed.
            link.use_authority_key_identifier_extension = true;
            certificates += &link.signed_by(&key, &signer)?.pem();
            certificates += &former.certificate;
        }
        certificates += &stored.certificate;
        let issuer = Issuer::from_ca_cert_pem(&stored.certificate, key)?;
        let root = CertificateDer::from_pem_slice(stored.certificate.as_bytes());
        let root = root.map_err(|error| TlsError::Pem(format!("the CA: {error}")))?;
        Ok(Self { issuer, root, certificates })
    }

    pub(crate) fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.issuer
    }

    pub(crate) fn certificates(&self) -> &str {
        &self.certificates
    }

    /// When its certificate ends.
    pub fn ends_at(&self) -> Result<SystemTime, TlsError> {
        end_of(&self.root)
    }

    /// The fingerprint by which clients recognize the authority.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.root)
    }
}

/// The first digits of the SHA-256 hash.
pub(crate) fn short_hash(bytes: &[u8], digits: usize) -> String {
    hex::encode(Sha256::digest(bytes)).chars().take(digits).collect()
}

pub(crate) fn end_of(certificate: &CertificateDer<'_>) -> Result<SystemTime, TlsError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
        .map_err(|error| TlsError::Pem(format!("not a certificate: {error}")))?;
    Ok(parsed.validity().not_after.to_datetime().into())
}
