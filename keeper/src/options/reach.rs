//! Further ways by which clients reach this node.

use crate::failure::KeeperFailure;
use net::monitor::CertificateFiles;
use shared::api::ApiError;
use shared::virtual_ip::VirtualIp;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, Default, clap::Args)]
pub struct ReachOptions {
    /// An address that this host takes while its node is the primary; needs root, `ip`, and for IPv4 `arping`.
    #[arg(long, env = "PGTANDEM_VIRTUAL_IP", value_name = "ADDRESS[/PREFIX]")]
    pub virtual_ip: Option<VirtualIp>,
    /// Its network interface [default: the one in its network].
    #[arg(long, env = "PGTANDEM_VIRTUAL_IP_DEVICE", value_name = "NAME")]
    pub virtual_ip_device: Option<String>,
    /// In place of --socket-dir, a list as in `unix_socket_directories`. The keeper uses the first.
    #[arg(long, env = "PGTANDEM_SOCKET_DIRECTORIES", value_name = "DIR[,DIR]")]
    pub socket_directories: Option<String>,
    /// Your own certificate (PEM) for the REST interface, read again each minute [default: that of the node].
    #[arg(long, env = "PGTANDEM_REST_CERT", value_name = "FILE")]
    rest_cert: Option<PathBuf>,
    /// Its private key [default: in the file of the certificate].
    #[arg(long, env = "PGTANDEM_REST_KEY", value_name = "FILE")]
    rest_key: Option<PathBuf>,
}

impl ReachOptions {
    pub(super) fn or(self, file: Self) -> Self {
        Self {
            virtual_ip: self.virtual_ip.or(file.virtual_ip),
            virtual_ip_device: self.virtual_ip_device.or(file.virtual_ip_device),
            socket_directories: self.socket_directories.or(file.socket_directories),
            rest_cert: self.rest_cert.or(file.rest_cert),
            rest_key: self.rest_key.or(file.rest_key),
        }
    }

    pub(super) fn validate(self, host: &str) -> Result<Self, ApiError> {
        if self.virtual_ip.is_some_and(|ip| ip.address.to_string() == host) {
            return Err(KeeperFailure::BadValue
                .error("--virtual-ip is the address of this host: choose a free one"));
        }
        if self.rest_key.is_some() && self.rest_cert.is_none() {
            return Err(super::missing("--rest-cert"));
        }
        if self
            .socket_directories
            .as_ref()
            .is_some_and(|list| list.trim().is_empty() || list.starts_with(['@', ',']))
        {
            return Err(
                KeeperFailure::BadValue.error("--socket-directories must begin with a directory")
            );
        }
        Ok(self)
    }

    /// PostgreSQL resolves a relative one in its data directory.
    pub fn socket_dirs(&self, pgdata: &Path) -> Vec<PathBuf> {
        let mut is_quoted = false;
        let entries = self.socket_directories.as_deref().unwrap_or_default().split(|c| {
            is_quoted ^= c == '"';
            c == ',' && !is_quoted
        });
        let names = entries.map(|entry| entry.trim().trim_matches('"'));
        names
            .filter(|name| !name.is_empty() && !name.starts_with('@'))
            .map(|name| pgdata.join(name))
            .collect()
    }

    pub fn rest_certificate(&self) -> Option<CertificateFiles<'_>> {
        let certificate = self.rest_cert.as_deref()?;
        Some(CertificateFiles {
            certificate,
            key: self.rest_key.as_deref().unwrap_or(certificate),
            authority: None,
        })
    }
}
