//! The encryption of connections to the local PostgreSQL. If pgtandem manages it, the server answers with the node's
//! certificate, and the other nodes verify that.
//!
//! What must hold: a certificate that the operator has configured is never replaced. The other nodes verify the server
//! only after it has answered with the node's certificate.

use super::managed::replicator_at;
use super::{LocalNode, SQL_LIMIT, disk};
use crate::certificate::NodeCertificate;
use crate::clock;
use crate::node::pgsettings::GivenSettings;
use fsm::Millis;
use postgres::config::ManagedConfig;
use postgres::layout::own_certificate;
use postgres::session::PostgresSession;
use shared::pgsettings::SettingValues;
use shared::report::ServedCertificate;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The note in the managed file that names the certificate.
const NOTE: &str = "certificate";
/// The time between two checks of a server that does not answer with the certificate yet.
const CHECK_MS: u64 = 1000;

/// Who configures the encryption of connections to PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PostgresTls {
    /// pgtandem, with certificates of the monitor's authority.
    Manage,
    /// The operator, in `postgresql.conf`.
    Own,
    /// Connections are not encrypted.
    Off,
}

/// The state of the encryption.
#[derive(Debug)]
pub struct ServerEncryption {
    certificate: watch::Receiver<Option<Arc<NodeCertificate>>>,
    /// The operator has configured a certificate; `None`: not looked for yet.
    is_own: Option<bool>,
    /// The certificate with which the server has answered, or not.
    found: Option<(String, bool)>,
    check: Option<(String, JoinHandle<bool>)>,
    checked_at: Millis,
}

impl ServerEncryption {
    pub fn new(certificate: watch::Receiver<Option<Arc<NodeCertificate>>>) -> Self {
        Self { certificate, is_own: None, found: None, check: None, checked_at: Millis(0) }
    }

    pub fn certificate(&self) -> Option<Arc<NodeCertificate>> {
        self.certificate.borrow().clone()
    }

    pub fn watch(&self) -> watch::Receiver<Option<Arc<NodeCertificate>>> {
        self.certificate.clone()
    }
}

impl Default for ServerEncryption {
    fn default() -> Self {
        Self::new(watch::Sender::new(None).subscribe())
    }
}

impl LocalNode {
    /// Looks for a certificate that the operator has configured. The files are those of this node, or a copy of the
    /// primary's.
    pub fn look_for_own_certificate(&mut self) {
        self.encryption.is_own = Some(disk(|| own_certificate(&self.instance.data_dir)));
    }

    fn manages_encryption(&self) -> bool {
        match self.config.postgres_tls {
            Some(PostgresTls::Manage) => true,
            Some(PostgresTls::Own | PostgresTls::Off) => false,
            None => self.encryption.is_own == Some(false) && self.reaches_monitor_by_https(),
        }
    }

    fn reaches_monitor_by_https(&self) -> bool {
        let given = self.config.monitors.first().map(ToString::to_string);
        let url = self.state.monitors.first().cloned().or(given);
        url.is_some_and(|url| url.starts_with("https://"))
    }

    /// Adds the settings to the managed file, unless the operator has set a certificate or turned TLS off.
    pub fn write_encryption(&self, config: &mut ManagedConfig, given: &GivenSettings) {
        if replaces_ours(&given.values) {
            return;
        }
        if self.config.postgres_tls == Some(PostgresTls::Off) {
            config.set("ssl", "off");
        }
        let Some(certificate) = self.encryption.certificate().filter(|_| self.manages_encryption())
        else {
            return;
        };
        let file = certificate.server_file().display().to_string();
        config.set_note(NOTE, certificate.mark());
        config.set("ssl", "on");
        config.set("ssl_cert_file", file.clone());
        config.set("ssl_key_file", file);
    }

    /// Finds out whether the server answers with the certificate in the managed file. Only a connection shows that: if
    /// the server cannot use the files, it reports it in its log alone.
    pub async fn look_at_encryption(&mut self, managed: Option<&ManagedConfig>, is_up: bool) {
        if self.encryption.is_own.is_none() && managed.is_some() {
            self.look_for_own_certificate();
        }
        let Some(certificate) = self.encryption.certificate() else { return };
        let mark = certificate.mark();
        if let Some((checked, check)) = self.encryption.check.take_if(|(_, it)| it.is_finished()) {
            self.encryption.found = Some((checked, check.await.unwrap_or_default()));
        }
        let is_written = managed.and_then(|managed| managed.note(NOTE)) == Some(&mark);
        if !is_written {
            let is_certified = managed.is_some_and(|managed| managed.note(NOTE).is_some());
            if managed.is_some() && !is_certified {
                self.encryption.found = Some((mark, false));
            }
            return;
        }
        let is_known = self.encryption.found.as_ref() == Some(&(mark.clone(), true));
        let is_recent = clock::now().since(self.encryption.checked_at) < CHECK_MS;
        if is_known || is_recent || !is_up || self.encryption.check.is_some() {
            return;
        }
        let Some(assigned) = self.persisted().map(|persisted| &persisted.assignment) else {
            return;
        };
        let Some(member) = assigned.member(self.id) else { return };
        let target = replicator_at(member, &self.state.known_passwords(), None);
        let target = certificate.verify(target, member);
        self.encryption.checked_at = clock::now();
        let check = tokio::spawn(async move {
            match PostgresSession::connect(&target, SQL_LIMIT).await {
                Ok(_) => true,
                // An error of the server came over the encrypted connection.
                Err(error) => error.code().is_some(),
            }
        });
        self.encryption.check = Some((mark, check));
    }

    /// For the report.
    pub fn served_certificate(&self) -> Option<ServedCertificate> {
        let certificate = self.encryption.certificate()?;
        let (issued, mark) = (certificate.issued(), certificate.mark());
        let found = self.encryption.found.as_ref().filter(|(found, _)| *found == mark);
        Some(ServedCertificate {
            authorities: certificate.authorities(),
            host: issued.host.clone(),
            ends_at: issued.ends_at,
            postgres: found.map(|(_, found)| *found),
        })
    }
}

/// Whether the operator's settings take the place of the node's certificate. Other TLS settings apply beside it.
fn replaces_ours(given: &SettingValues) -> bool {
    let is_on = |value: &String| ["on", "true", "yes", "1"].contains(&&*value.to_lowercase());
    given.contains_key("ssl_cert_file")
        || given.contains_key("ssl_key_file")
        || given.get("ssl").is_some_and(|value| !is_on(value))
}
