//! The certificate of this node, by which the monitor and the other nodes verify its servers. The monitor's authority
//! issues it for a key that stays on this host. It is renewed while the keeper runs, and stays valid if that is
//! impossible for a long time.

use crate::disk::disk_in_task;
use crate::link::state::LinkState;
use crate::roles::REPLICATOR;
use crate::state::file::{StateError, load_json, save_json};
use client::{ClientError, MonitorClient};
use net::TlsError;
use net::fingerprint::{Fingerprint, fingerprints};
use net::node::{self, NodeKey, node_name};
use net::server::ServerCertificate;
use postgres::durable::{self, DurableError, WriteResult};
use postgres::owner::SystemUser;
use postgres::session::SessionTarget;
use rustls::{ClientConfig, ServerConfig};
use serde::{Deserialize, Serialize};
use shared::api::{CertificateRequest, IssuedCertificate, NodeIdentity, RolePasswords};
use shared::goal::GroupMember;
use shared::ids::{FormationId, NodeId};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// In the state directory.
const FILE: &str = "certificate.json";
/// The same for PostgreSQL: the key with the certificate, and the authorities.
const SERVER_FILE: &str = "node.pem";
const AUTHORITIES_FILE: &str = "authorities.pem";

/// The time between two requests. Answers to earlier reports may still ask for a certificate.
const PAUSE: Duration = Duration::from_secs(10);
/// The same if the monitor is of a release that issues none.
const LONG_PAUSE: Duration = Duration::from_hours(1);

/// The content of the file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredCertificate {
    private_key: String,
    issued: IssuedCertificate,
    /// The authorities (PEM) of a lost monitor. The other nodes may still have its certificates.
    #[serde(default)]
    former: String,
}

/// The present certificate, for all tasks.
pub type CertificateWatch = watch::Receiver<Option<Arc<NodeCertificate>>>;

/// A certificate that is ready for use.
pub struct NodeCertificate {
    stored: StoredCertificate,
    formation: FormationId,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    dir: PathBuf,
}

impl std::fmt::Debug for NodeCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NodeCertificate({})", self.mark())
    }
}

impl NodeCertificate {
    fn open(
        stored: StoredCertificate,
        formation: &FormationId,
        dir: &Path,
    ) -> Result<Self, TlsError> {
        let server = node::server(&stored.private_key, &stored.issued.chain)?;
        let client = node::client(&stored.authorities())?;
        let (formation, dir) = (formation.clone(), dir.to_owned());
        Ok(Self { stored, formation, server, client, dir })
    }

    /// Distinguishes this certificate from earlier ones.
    pub fn mark(&self) -> String {
        let leaf = Fingerprint::of_pem(&self.stored.issued.chain);
        leaf.map_or_default(|leaf| leaf.to_string())
    }

    /// What the monitor has issued.
    pub fn issued(&self) -> &IssuedCertificate {
        &self.stored.issued
    }

    /// The fingerprints of the monitor's authorities.
    pub fn authorities(&self) -> Vec<String> {
        let all = fingerprints(&self.stored.issued.authorities).unwrap_or_default();
        all.iter().map(ToString::to_string).collect()
    }

    /// The file with the key and the certificate.
    pub fn server_file(&self) -> PathBuf {
        self.dir.join(SERVER_FILE)
    }

    /// The file with the authorities.
    pub fn authorities_file(&self) -> PathBuf {
        self.dir.join(AUTHORITIES_FILE)
    }

    /// Writes both files again if one is missing. A file with other contents may be that of the next certificate. Blocks
    /// on the disk.
    pub fn restore_files(&self, owner: &SystemUser) -> Result<WriteResult, DurableError> {
        if self.server_file().exists() && self.authorities_file().exists() {
            return Ok(WriteResult::Unchanged);
        }
        self.stored.save_for_postgres(&self.dir, owner).map(|()| WriteResult::Changed)
    }

    /// The name in the certificate of a node.
    pub fn name_of(&self, node: NodeId) -> String {
        node_name(self.formation.as_str(), node.0)
    }

    /// For connections to other nodes.
    pub fn client(&self) -> &Arc<ClientConfig> {
        &self.client
    }

    /// The same target, which has to be the server of this node.
    #[must_use]
    pub fn verify(&self, target: SessionTarget, member: &GroupMember) -> SessionTarget {
        target.verified(&self.client, self.name_of(member.id))
    }
}

impl StoredCertificate {
    fn authorities(&self) -> String {
        format!("{}{}", self.issued.authorities, self.former)
    }

    /// Keeps the former authorities if the new ones do not continue them: the monitor was lost and replaced.
    fn after(self, former: &Self) -> Self {
        let known = fingerprints(&former.issued.authorities).unwrap_or_default();
        let new = fingerprints(&self.issued.authorities).unwrap_or_default();
        if known.iter().any(|known| new.contains(known)) {
            return self;
        }
        Self { former: former.issued.authorities.clone(), ..self }
    }

    /// Writes all files. Blocks on the disk.
    fn save(&self, dir: &Path, owner: &SystemUser) -> Result<(), StateError> {
        save_json(&dir.join(FILE), self, owner)?;
        Ok(self.save_for_postgres(dir, owner)?)
    }

    fn save_for_postgres(&self, dir: &Path, owner: &SystemUser) -> Result<(), DurableError> {
        let server = format!("{}{}", self.private_key, self.issued.chain);
        durable::write(&dir.join(SERVER_FILE), server.as_bytes(), 0o600, owner)?;
        let authorities = self.authorities();
        durable::write(&dir.join(AUTHORITIES_FILE), authorities.as_bytes(), 0o644, owner)?;
        Ok(())
    }
}

/// The present certificate, for all who use it.
#[derive(Debug)]
pub struct CertificateHolder {
    place: (PathBuf, SystemUser),
    formation: FormationId,
    present: watch::Sender<Option<Arc<NodeCertificate>>>,
    server: watch::Sender<Option<Arc<ServerConfig>>>,
}

impl CertificateHolder {
    /// Reads the stored certificate. A damaged one is replaced. Blocks on the disk.
    pub fn open(place: (PathBuf, SystemUser), formation: &FormationId) -> Self {
        let (present, server) = (watch::Sender::new(None), watch::Sender::new(None));
        let holder = Self { place, formation: formation.clone(), present, server };
        let (dir, owner) = &holder.place;
        let stored =
            load_json::<Option<StoredCertificate>>(&dir.join(FILE)).unwrap_or_else(|error| {
                tracing::warn!("{error}; this node gets a new certificate");
                None
            });
        if let Some(stored) = stored
            && let Err(why) = stored
                .save(dir, owner)
                .map_err(|error| error.to_string())
                .and_then(|()| holder.publish(stored).map_err(|error| error.to_string()))
        {
            tracing::warn!("cannot use the certificate of this node, so it gets a new one: {why}");
        }
        holder
    }

    /// The present certificate.
    pub fn watch(&self) -> watch::Receiver<Option<Arc<NodeCertificate>>> {
        self.present.subscribe()
    }

    /// The same for the REST interface.
    pub fn server(&self) -> ServerCertificate {
        self.server.subscribe()
    }

    fn publish(&self, stored: StoredCertificate) -> Result<(), TlsError> {
        let certificate = NodeCertificate::open(stored, &self.formation, &self.place.0)?;
        self.server.send_replace(Some(Arc::clone(&certificate.server)));
        self.present.send_replace(Some(Arc::new(certificate)));
        Ok(())
    }

    /// Gets a certificate when it is missing, old or out of date, until the keeper ends.
    pub async fn run_renewal_loop(
        self,
        (client, identity): (MonitorClient, NodeIdentity),
        mut link_state: watch::Receiver<LinkState>,
    ) {
        let mut next = Instant::now();
        let mut problem = None;
        loop {
            let is_due = self.is_due(&link_state.borrow_and_update());
            if is_due && Instant::now() >= next {
                let renewed = self.renew(&client, &identity).await;
                let issues_none = matches!(
                    renewed,
                    Err(RenewalError::Client(ClientError::Api { status: 404, .. }))
                );
                next = Instant::now() + if issues_none { LONG_PAUSE } else { PAUSE };
                let why =
                    if issues_none { None } else { renewed.err().map(|error| error.to_string()) };
                if let Some(why) = why.as_ref().filter(|why| problem.as_ref() != Some(*why)) {
                    tracing::warn!("this node gets no new certificate: {why}");
                }
                problem = why;
            }
            tokio::select! {
                changed = link_state.changed() => if changed.is_err() {
                    return;
                },
                () = sleep_until(next.max(Instant::now() + LONG_PAUSE)) => {}
            }
        }
    }

    fn is_due(&self, link_state: &LinkState) -> bool {
        if link_state.unreachable.is_some() {
            return false;
        }
        let Some(answer) = link_state.answer.as_ref() else {
            return false;
        };
        let present = self.present.borrow();
        present.as_ref().is_none_or(|present| {
            answer.renews_certificate || chrono::Utc::now() >= present.issued().renew_at
        })
    }

    async fn renew(
        &self,
        client: &MonitorClient,
        identity: &NodeIdentity,
    ) -> Result<(), RenewalError> {
        let NodeKey { private_key, request } = NodeKey::create()?;
        let issued = client.certify(identity, &CertificateRequest { request }).await?;
        let mut stored = StoredCertificate { private_key, issued, former: String::new() };
        if let Some(present) = &*self.present.borrow() {
            stored = stored.after(&present.stored);
        }
        let ((dir, owner), saved) = (self.place.clone(), stored.clone());
        disk_in_task(move || saved.save(&dir, &owner)).await?;
        self.publish(stored)?;
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    State(#[from] StateError),
}

/// Removes the certificate of a node that gets another id. Blocks on the disk.
pub fn discard(state_dir: &Path) -> Result<(), DurableError> {
    durable::remove(&state_dir.join(FILE)).map(drop)
}

/// The target for queries to a member over the network. With a certificate, this node can verify the member's server.
pub fn replicator_at(
    member: &GroupMember,
    passwords: &[RolePasswords],
    certificate: Option<&NodeCertificate>,
) -> SessionTarget {
    let target = SessionTarget::tcp(&member.host, member.port, REPLICATOR, "postgres")
        .passwords(passwords.iter().map(|set| set.replicator.clone()));
    match certificate {
        Some(certificate) if member.certified.postgres => certificate.verify(target, member),
        Some(_) | None => target,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_certificates_are_rejected_or_usable() {
        let (formation, dir) = ("default".parse().unwrap(), Path::new("/state"));
        damage::check(FILE, |content| {
            let stored = serde_json::from_slice::<Option<StoredCertificate>>(content);
            let Some(stored) = stored.ok().flatten() else { return false };
            let opened = NodeCertificate::open(stored, &formation, dir);
            opened.is_ok_and(|opened| !opened.authorities().is_empty() && !opened.mark().is_empty())
        });
    }
}
