//! The encryption of connections to the local PostgreSQL. If pgtandem manages it, the server answers with the node's
//! certificate, and the other nodes verify that.
//!
//! What must hold: a certificate that the operator has configured is never replaced. The other nodes verify the server
//! only after it has answered with the node's certificate.

use super::given::GivenSettings;
use crate::certificate::replicator_at;
use crate::clock;
use crate::disk::disk;
use crate::limits::SQL_LIMIT;
use crate::member::LocalMember;
use crate::options::config::PostgresTls;
use crate::server::LocalServer;
use fsm::Millis;
use postgres::config::ManagedConfig;
use postgres::layout::own_certificate;
use postgres::session::PostgresSession;
use program::tasks::{OwnedTask, spawn_owned};
use shared::pgsettings::SettingValues;
use shared::report::ServedCertificate;

/// The note in the managed file that names the certificate.
const NOTE: &str = "certificate";
/// The time between two checks of a server that does not answer with the certificate yet.
const CHECK_MS: u64 = 1000;

/// The state of the encryption.
#[derive(Debug, Default)]
pub struct ServerEncryption {
    /// The operator has configured a certificate; `None`: not looked for yet.
    is_own: Option<bool>,
    /// The certificate with which the server has answered, or not.
    found: Option<(String, bool)>,
    check: Option<(String, OwnedTask<bool>)>,
    checked_at: Millis,
}

impl ServerEncryption {
    /// Looks for a certificate that the operator has configured. The files are those of this node, or a copy of the
    /// primary's.
    pub(super) fn detect_own_certificate(&mut self, server: &LocalServer) {
        self.is_own = Some(disk(|| own_certificate(&server.instance().data_dir)));
    }

    /// Adds the settings to the managed file, unless the operator has set a certificate or turned TLS off.
    pub(super) fn write_encryption(
        &self,
        local: &LocalMember,
        config: &mut ManagedConfig,
        given: &GivenSettings,
    ) {
        if replaces_ours(&given.values) {
            return;
        }
        if local.config().postgres_tls == Some(PostgresTls::Off) {
            config.set("ssl", "off");
        }
        let Some(certificate) = local.certificate() else {
            return;
        };
        if !self.manages_encryption(local) {
            return;
        }
        let file = certificate.server_file().display().to_string();
        config.set_note(NOTE, certificate.mark());
        config.set("ssl", "on");
        config.set("ssl_cert_file", file.clone());
        config.set("ssl_key_file", file);
    }

    /// Finds out whether the server answers with the certificate in the managed file. Only a connection shows that: if
    /// the server cannot use the files, it reports it in its log alone.
    pub(super) async fn observe(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        managed: Option<&ManagedConfig>,
        is_up: bool,
    ) {
        if self.is_own.is_none() && managed.is_some() {
            self.detect_own_certificate(server);
        }
        let Some(certificate) = local.certificate() else { return };
        let mark = certificate.mark();
        if let Some((checked, check)) = self.check.take_if(|(_, it)| it.is_finished()) {
            self.found = Some((checked, check.await.unwrap_or_default()));
        }
        let is_written = managed.and_then(|managed| managed.note(NOTE)) == Some(&mark);
        if !is_written {
            let is_certified = managed.is_some_and(|managed| managed.note(NOTE).is_some());
            if managed.is_some() && !is_certified {
                self.found = Some((mark, false));
            }
            return;
        }
        let is_known = self.found.as_ref() == Some(&(mark.clone(), true));
        let is_recent = clock::now().since(self.checked_at) < CHECK_MS;
        if is_known || is_recent || !is_up || self.check.is_some() {
            return;
        }
        let Some(assigned) = local.persisted().map(|persisted| &persisted.assignment) else {
            return;
        };
        let Some(member) = assigned.member(local.id()) else { return };
        let target = replicator_at(member, &local.state().known_passwords(), None);
        let target = certificate.verify(target, member);
        self.checked_at = clock::now();
        let check = spawn_owned(async move {
            match PostgresSession::connect(&target, SQL_LIMIT).await {
                Ok(_) => true,
                // An error of the server came over the encrypted connection.
                Err(error) => error.code().is_some(),
            }
        });
        self.check = Some((mark, check));
    }

    /// For the report.
    pub fn served_certificate(&self, local: &LocalMember) -> Option<ServedCertificate> {
        let certificate = local.certificate()?;
        let (issued, mark) = (certificate.issued(), certificate.mark());
        let found = self.found.as_ref().filter(|(found, _)| *found == mark);
        Some(ServedCertificate {
            authorities: certificate.authorities(),
            host: issued.host.clone(),
            balancer: issued.balancer.clone(),
            names: issued.names.clone(),
            ends_at: issued.ends_at,
            postgres: found.map(|(_, found)| *found),
        })
    }

    fn manages_encryption(&self, local: &LocalMember) -> bool {
        would_manage_encryption(local)
            && (local.config().postgres_tls.is_some() || self.is_own == Some(false))
    }
}

/// Whether a cluster without a certificate of its own gets that of the node.
pub fn would_manage_encryption(local: &LocalMember) -> bool {
    local
        .config()
        .postgres_tls
        .map_or_else(|| reaches_monitor_by_https(local), |tls| tls == PostgresTls::Manage)
}

fn reaches_monitor_by_https(local: &LocalMember) -> bool {
    let given = local.config().monitors.first().map(ToString::to_string);
    let url = local.state().monitors.first().cloned().or(given);
    url.is_some_and(|url| url.starts_with("https://"))
}

/// Whether the operator's settings take the place of the node's certificate. Other TLS settings apply beside it.
fn replaces_ours(given: &SettingValues) -> bool {
    let is_on = |value: &String| ["on", "true", "yes", "1"].contains(&&*value.to_lowercase());
    given.contains_key("ssl_cert_file")
        || given.contains_key("ssl_key_file")
        || given.get("ssl").is_some_and(|value| !is_on(value))
}
