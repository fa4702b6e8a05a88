//! The options for encryption and access.

use super::MonitorConfigError;
use crate::access::{AccessPolicy, PlainHttp};
use net::monitor::CertificateFiles;
use shared::host::HostAddress;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The options as they are given.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct AccessOptions {
    /// What may be requested without TLS [default: health once HTTPS is required, else all]
    #[arg(long, env = "PGTANDEM_PLAIN_HTTP", value_enum)]
    pub plain_http: Option<PlainHttp>,
    /// Whether /metrics can be read without a token [default: false]
    #[arg(long, env = "PGTANDEM_METRICS_OPEN", value_name = "BOOL")]
    pub metrics_open: Option<bool>,
    /// A certificate (PEM) of your own for browsers and other programs [default: from the monitor's CA]
    #[arg(long, env = "PGTANDEM_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, env = "PGTANDEM_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// The certificate of the CA of --tls-cert, for `pgtandem tls root`
    #[arg(long, env = "PGTANDEM_TLS_CA", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Further names or addresses for the monitor's certificate, such as that of a load balancer
    #[arg(
        long,
        env = "PGTANDEM_TLS_NAME",
        value_name = "NAME[,NAME]",
        value_delimiter = ',',
        value_parser = host
    )]
    pub tls_name: Vec<String>,
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_host = HostAddress::parse(text.trim()).is_some() && !text.contains('%');
    is_host.then(|| text.trim().to_owned()).ok_or("give a host name or an address, without a port")
}

/// The files of an operator's own certificate.
#[derive(Clone, Debug)]
pub struct OwnCertificate {
    certificate: PathBuf,
    key: PathBuf,
    authority: Option<PathBuf>,
}

impl OwnCertificate {
    /// The files.
    pub fn files(&self) -> CertificateFiles<'_> {
        let authority = self.authority.as_deref();
        CertificateFiles { certificate: &self.certificate, key: &self.key, authority }
    }

    /// The certificate of its authority, as PEM.
    pub fn authority(&self) -> Option<String> {
        String::from_utf8(program::input::read(self.authority.as_ref()?).ok()?).ok()
    }
}

impl AccessOptions {
    /// Takes missing options from `file`.
    #[must_use]
    pub fn or(self, file: Self) -> Self {
        Self {
            plain_http: self.plain_http.or(file.plain_http),
            metrics_open: self.metrics_open.or(file.metrics_open),
            tls_cert: self.tls_cert.or(file.tls_cert),
            tls_key: self.tls_key.or(file.tls_key),
            tls_ca: self.tls_ca.or(file.tls_ca),
            tls_name: if self.tls_name.is_empty() { file.tls_name } else { self.tls_name },
        }
    }

    /// What clients may do, given the URLs of `--advertise` and the address that the monitor listens on.
    pub fn policy(&self, advertised: &[String], listen: &str) -> AccessPolicy {
        let is_secure = advertised.iter().any(|url| url.starts_with("https://"));
        let address: Option<SocketAddr> = listen.parse().ok();
        let is_local = address.map_or(listen.starts_with("localhost:"), |it| it.ip().is_loopback());
        AccessPolicy {
            plain_http: self.plain_http,
            needs_tokens: is_secure || advertised.is_empty() && !is_local,
            is_secure,
            open_metrics: self.metrics_open.unwrap_or(false),
            is_reachable: !is_local,
        }
    }

    /// The operator's own certificate, if there is one.
    pub fn certificate(&self) -> Result<Option<OwnCertificate>, MonitorConfigError> {
        match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => Ok(Some(OwnCertificate {
                certificate: certificate.clone(),
                key: key.clone(),
                authority: self.tls_ca.clone(),
            })),
            (None, None) if self.tls_ca.is_none() => Ok(None),
            (Some(_), None) => Err(MonitorConfigError::Missing("tls-key", "TLS_KEY")),
            (None, _) => Err(MonitorConfigError::Missing("tls-cert", "TLS_CERT")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_https_address_needs_tokens() {
        let policy = |url: &str, listen| AccessOptions::default().policy(&[url.to_owned()], listen);
        let (old, new) = (policy("http://m:7432", "0.0.0.0:7432"), policy("https://m:7432", "::"));
        assert!(!old.needs_tokens && old.is_reachable && new.needs_tokens);
        assert!(!policy("http://127.0.0.1:1", "127.0.0.1:1").is_reachable);
    }

    #[test]
    fn a_monitor_that_advertises_nothing_is_closed_to_other_hosts() {
        let needs_tokens = |listen| AccessOptions::default().policy(&[], listen).needs_tokens;
        assert!(
            ["0.0.0.0:7432", "[::]:7432", "10.0.0.1:7432", "db:7432"].into_iter().all(needs_tokens)
        );
        assert!(!["127.0.0.1:7432", "[::1]:7432", "localhost:7432"].into_iter().any(needs_tokens));
    }

    #[test]
    fn a_certificate_needs_its_key() {
        let file = || Some(PathBuf::from("/a"));
        let without_key = AccessOptions { tls_cert: file(), ..AccessOptions::default() };
        assert!(without_key.certificate().unwrap_err().to_string().contains("--tls-key"));
        let without_certificate = AccessOptions { tls_ca: file(), ..AccessOptions::default() };
        assert!(without_certificate.certificate().unwrap_err().to_string().contains("--tls-cert"));
    }
}
