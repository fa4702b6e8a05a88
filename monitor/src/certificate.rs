//! The monitor's authority, and the certificates of its server: from this authority, and possibly the operator's. All are
//! replaced while the monitor runs.

use crate::clock;
use crate::config::OwnCertificate;
use crate::error::unavailable;
use crate::peers::client::PeerClient;
use crate::store::{RecordStore, StoreError};
use net::TlsError;
use net::authority::{CertificateAuthority, RENEWAL_AGE, SERVER_AGE};
use net::fingerprint::{Fingerprint, fingerprints};
use net::monitor::{ForeignClients, OperatorCertificate};
use net::node::node_name;
use net::server::ServerCertificate;
use net::trust::TrustedAuthorities;
use rustls::ServerConfig;
use shared::Timestamp;
use shared::api::{ApiError, ErrorReason, IssuedCertificate};
use shared::host::HostAndPort;
use shared::ids::{FormationId, NodeId};
use shared::settings::GroupSettings;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, SystemTime};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, interval_at, sleep};

/// How often the files of an operator's certificate are read again. Programs that renew certificates replace them
/// days before their end.
const FILES_INTERVAL: Duration = Duration::from_hours(1);
/// How often the age of the certificate is checked. The clock may be set after the start, as by NTP after a boot.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);
/// The time before the end of a certificate from which `status` warns.
const SOON: chrono::TimeDelta = chrono::TimeDelta::days(7);
/// The same for the authority, whose replacement concerns all applications.
const AUTHORITY_SOON: chrono::TimeDelta = chrono::TimeDelta::days(180);

/// The server's certificate, and the authority by which clients verify it.
#[derive(Debug)]
pub struct MonitorCertificate {
    own: Option<OwnCertificate>,
    /// The names of this host in the certificate, for other programs than pgtandem's.
    names: Vec<String>,
    config: watch::Sender<Option<Arc<ServerConfig>>>,
    present: RwLock<Option<Arc<PresentAuthority>>>,
    nodes: TrustedAuthorities,
    peers: PeerClient,
    served: Mutex<ServedCertificates>,
    reload: Notify,
    foreign: ForeignClients,
}

#[derive(Debug)]
struct ServedCertificates {
    /// As it was last read. Only a change of its files depends on them.
    of_operator: Option<OperatorCertificate>,
    /// When the certificate from the monitor's authority was made.
    issued_at: Option<SystemTime>,
}

/// The authority of this monitor, which certifies the monitor and all nodes.
#[derive(Debug)]
struct PresentAuthority {
    authority: CertificateAuthority,
    /// The certificates (PEM) of the authority, and of the one that it replaces.
    trusted: String,
    fingerprints: Vec<Fingerprint>,
    ends_at: Timestamp,
}

impl MonitorCertificate {
    /// Checks the operator's certificate, if there is one. The server has a certificate once the database is open.
    pub fn new(own: Option<OwnCertificate>, names: Vec<String>) -> Result<Self, TlsError> {
        let (config, present) = (watch::Sender::new(None), RwLock::default());
        let nodes = TrustedAuthorities::default();
        let of_operator = own.as_ref().map(|own| own.files().load()).transpose()?;
        let served = Mutex::new(ServedCertificates { of_operator, issued_at: None });
        let peers = PeerClient::new(&nodes)?;
        let (reload, foreign) = (Notify::new(), ForeignClients::default());
        Ok(Self { own, names, config, present, nodes, peers, served, reload, foreign })
    }

    fn served(&self) -> MutexGuard<'_, ServedCertificates> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When the certificate of the server ends.
    pub fn ends_at(&self) -> Option<Timestamp> {
        let served = self.served();
        let own = served.issued_at? + SERVER_AGE;
        Some(served.of_operator.as_ref().map_or(own, |found| found.ends_at).into())
    }

    /// A warning for `status` if the certificate ends soon. The monitor renews its own long before.
    pub fn warning(&self) -> Option<String> {
        let ends_at = self.ends_at().filter(|end| *end - clock::wall() < SOON)?;
        let day = ends_at.format("%Y-%m-%d %H:%M UTC");
        Some(match &self.own {
            Some(_) => format!(
                "the monitor's certificate ends at {day}: replace its files (--tls-cert); the monitor reads them again by itself"
            ),
            None => format!(
                "the monitor's certificate ends at {day} and could not be renewed: see its log"
            ),
        })
    }

    /// When the authority ends.
    pub fn authority_ends_at(&self) -> Option<Timestamp> {
        Some(self.present()?.ends_at)
    }

    /// A warning for `status` if the authority ends soon.
    pub fn authority_warning(&self) -> Option<String> {
        let ends_at = self.authority_ends_at()?;
        let day = ends_at.format("%Y-%m-%d");
        (ends_at - clock::wall() < AUTHORITY_SOON).then(|| {
            format!("the CA ends on {day}, and then all verified connections fail: run 'pgtandem tls rotate-authority'")
        })
    }

    /// A warning for `status` if this may not be the monitor that belongs at its address.
    pub fn foreign_warning(&self) -> Option<String> {
        let warning = "keepers or monitors of another CA keep calling this monitor. If its directory was lost, it is a separate one now: add no node, and start it on an empty directory with --join, or with --adopt if no other monitor is left. After --adopt, run `pgtandem-keeper attach` with a new join token on each data host";
        self.foreign.keep_calling().then(|| warning.to_owned())
    }

    /// The certificate for the server.
    pub fn watch(&self) -> ServerCertificate {
        self.config.subscribe()
    }

    /// The authorities that certify the nodes.
    pub fn nodes(&self) -> &TrustedAuthorities {
        &self.nodes
    }

    /// The client for other monitors with the same authority.
    pub(crate) fn peers(&self) -> &PeerClient {
        &self.peers
    }

    fn present(&self) -> Option<Arc<PresentAuthority>> {
        self.present.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The fingerprint for tokens; `None` before the database is open.
    pub fn authority(&self) -> Option<Fingerprint> {
        Some(self.present()?.authority.fingerprint())
    }

    /// The certificates (PEM) of the authority and of the one that it replaces.
    pub fn trusted(&self) -> Option<String> {
        Some(self.present()?.trusted.clone())
    }

    /// The certificates by which other programs verify the monitor and the nodes, as PEM.
    pub fn for_clients(&self) -> Option<String> {
        let nodes = self.trusted()?;
        let own = self.own.as_ref().and_then(OwnCertificate::authority);
        Some(own.unwrap_or_default() + &nodes)
    }

    /// The fingerprints of the authorities that nodes should trust.
    pub fn fingerprints(&self) -> Vec<String> {
        let present = self.present();
        let all = present.iter().flat_map(|present| &present.fingerprints);
        all.map(ToString::to_string).collect()
    }

    /// Certifies the key of a node at this address.
    pub fn certify(
        &self,
        (formation, node): (&FormationId, NodeId),
        host: String,
        settings: &GroupSettings,
        request: &str,
    ) -> Result<IssuedCertificate, ApiError> {
        let present = self.present().ok_or_else(|| unavailable("the monitor is starting"))?;
        let name = node_name(formation.as_str(), node.0);
        let hosts: Vec<_> =
            [&host].into_iter().chain(settings.shared_names()).map(String::as_str).collect();
        let issued = present.authority.certify_node(request, &name, &hosts).map_err(|error| {
            let message = format!("cannot certify this request: {error}");
            ApiError::new(ErrorReason::BadValue, message)
        })?;
        Ok(IssuedCertificate {
            chain: issued.chain,
            authorities: present.trusted.clone(),
            host,
            balancer: settings.balancer_host().cloned(),
            names: settings.platform.certificate_names.clone(),
            renew_at: (SystemTime::now() + RENEWAL_AGE).into(),
            ends_at: issued.ends_at.into(),
        })
    }

    /// Whether nodes still trust a former authority.
    pub fn is_being_replaced(&self) -> bool {
        self.present().is_some_and(|present| present.fingerprints.len() > 1)
    }

    /// Reads the operator's certificate again.
    pub fn reload(&self) {
        self.reload.notify_one();
    }

    /// Opens the authority, which the database stores.
    pub async fn open(&self, store: &RecordStore) -> Result<(), StoreError> {
        let (newest, former) = store.authorities().await?;
        let authority = CertificateAuthority::open(&newest, former.as_ref())?;
        self.peers.set_authorities(&newest, former.as_ref());
        let mut trusted = newest.certificate;
        trusted.extend(former.map(|former| former.certificate));
        let fingerprints = fingerprints(&trusted)?;
        self.nodes.replace(&trusted)?;
        let ends_at = authority.ends_at()?.into();
        let present = PresentAuthority { authority, trusted, fingerprints, ends_at };
        *self.present.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(present));
        Ok(self.issue()?)
    }

    /// Gives the server a new certificate of the present authority.
    fn issue(&self) -> Result<(), TlsError> {
        // Under the lock, so that a certificate of the former authority cannot replace a newer one.
        let mut served = self.served();
        let (Some(present), now) = (self.present(), SystemTime::now()) else { return Ok(()) };
        let config = present.authority.monitor_server(
            &self.names,
            served.of_operator.as_ref(),
            &self.foreign,
        )?;
        self.config.send_replace(Some(config));
        served.issued_at = Some(now);
        Ok(())
    }

    fn read_files(&self) -> Result<(), TlsError> {
        let Some(own) = &self.own else { return Ok(()) };
        let found = own.files().load()?;
        self.served().of_operator = Some(found);
        self.issue()
    }

    /// The clock of the host counts, also while it is suspended.
    fn renew_if_old(&self) -> Result<(), TlsError> {
        let age = self.served().issued_at.and_then(|at| at.elapsed().ok());
        if age.is_some_and(|age| age >= RENEWAL_AGE) { self.issue() } else { Ok(()) }
    }

    /// Opens the stored authority if it has changed.
    pub(crate) async fn follow(&self, store: &RecordStore) -> Result<(), StoreError> {
        let (newest, former) = store.authorities().await?;
        let stored = newest.certificate + &former.map_or_default(|it| it.certificate);
        if self.trusted() == Some(stored) { Ok(()) } else { self.open(store).await }
    }

    /// Replaces the certificate in time, for as long as it is polled.
    pub async fn run_renewal_loop(&self) {
        let mut files = interval_at(Instant::now() + FILES_INTERVAL, FILES_INTERVAL);
        loop {
            let replaced = tokio::select! {
                () = sleep(CLOCK_INTERVAL) => self.renew_if_old(),
                _ = files.tick() => self.read_files(),
                () = self.reload.notified() => self.read_files(),
            };
            if let Err(why) = replaced {
                tracing::error!("cannot replace the certificate of this monitor: {why}");
            }
        }
    }
}

/// The names and addresses at which other programs may reach the monitor.
pub fn names(monitors: &[String], listen: &str) -> Vec<String> {
    let mut names: Vec<String> = monitors.iter().filter_map(|url| host_of(url)).collect();
    let address: Option<SocketAddr> = listen.parse().ok();
    let address = address.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    names.extend(address.as_ref().map(IpAddr::to_string));
    names.extend(["localhost", "127.0.0.1", "::1"].map(ToOwned::to_owned));
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname");
    names.extend(host.ok().map(|name| name.trim().to_owned()));
    names
}

pub(crate) fn host_of(url: &str) -> Option<String> {
    let (_, rest) = url.split_once("://")?;
    let authority = rest.split('/').next()?;
    let host = HostAndPort::split(authority)?.host;
    (!host.is_empty()).then(|| host.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificate_has_the_advertised_names() {
        let monitors = ["https://m1:7432", "https://[fd00::1]:7432/", "http://10.0.0.10"];
        let names = names(&monitors.map(ToOwned::to_owned), "10.0.0.12:7432");
        for name in ["m1", "fd00::1", "10.0.0.10", "10.0.0.12", "localhost", "127.0.0.1"] {
            assert!(names.iter().any(|known| known == name), "{name}: {names:?}");
        }
    }
}
