//! The formations of a monitor process, and the status of the process.
//!
//! The HTTP server starts before the database is available. Until [`MonitorService::open`] has returned, all requests
//! get status 503.

mod encryption;
mod following;
mod formations;
mod joining;
mod monitors;

pub use formations::{create_first, summary};
pub(crate) use joining::{JoinedMonitor, MonitorJoin};
pub(crate) use monitors::TRANSFER_LIMIT;

use crate::access::{AccessControl, AccessPolicy, PlainHttp};
use crate::certificate::MonitorCertificate;
use crate::clock;
use crate::group::GroupHandle;
use crate::hooks::HookAudience;
use crate::http::unavailable;
use crate::https::{HttpsMigration, HttpsUse};
use crate::leadership::{ConfirmedLead, Leadership};
use crate::metrics::MonitorMetrics;
use crate::positions::StoredPositions;
use crate::store::{RecordStore, StoreError};
use monitors::SeveralMonitors;
use postgres::embedded::EmbeddedServer;
use shared::Timestamp;
use shared::api::{ApiError, ErrorReason, ReadyStatus, StorageStatus};
use shared::ids::{FormationId, NodeName};
use shared::settings::GroupSettings;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// The interval of the database check.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The fixed properties of a monitor process.
#[derive(Clone, Debug)]
pub struct ProcessIdentity {
    /// The newest protocol version for keepers.
    pub protocol: u32,
    /// All URLs of this monitor.
    pub monitors: Vec<String>,
    /// embedded or external.
    pub storage: String,
    /// Becomes true when the process is shutting down.
    pub stopping: watch::Receiver<bool>,
    /// The hooks that receive events.
    pub hooks: Vec<HookAudience>,
    /// What clients may do.
    pub access: AccessPolicy,
    /// The name that this monitor gets among several.
    pub name: Option<NodeName>,
    /// Other monitors may use the same database.
    pub shares_database: bool,
}

/// The monitor.
#[derive(Debug)]
pub struct MonitorService {
    identity: ProcessIdentity,
    access: AccessControl,
    certificate: MonitorCertificate,
    https: HttpsMigration,
    /// Held while the authority is replaced.
    replacing: Mutex<()>,
    started_at: Timestamp,
    metrics: Arc<MonitorMetrics>,
    store: OnceLock<RecordStore>,
    store_up: AtomicBool,
    schema_version: AtomicI64,
    embedded: OnceLock<Arc<EmbeddedServer>>,
    groups: RwLock<BTreeMap<FormationId, GroupHandle>>,
    /// Formations are rebuilt from what keepers have stored (`run --adopt`).
    adopts: AtomicBool,
    /// The highest known positions of all logs.
    positions: Arc<StoredPositions>,
    leadership: Arc<Leadership>,
    several: SeveralMonitors,
}

impl MonitorService {
    /// A monitor without a database connection.
    pub fn new(identity: ProcessIdentity, certificate: MonitorCertificate) -> Self {
        Self {
            access: AccessControl::new(identity.access),
            https: HttpsMigration::new(identity.monitors.clone()),
            identity,
            certificate,
            replacing: Mutex::default(),
            started_at: clock::wall(),
            metrics: Arc::new(MonitorMetrics::default()),
            store: OnceLock::new(),
            store_up: AtomicBool::new(false),
            schema_version: AtomicI64::new(0),
            embedded: OnceLock::new(),
            groups: RwLock::new(BTreeMap::new()),
            adopts: AtomicBool::new(false),
            positions: Arc::default(),
            leadership: Arc::default(),
            several: SeveralMonitors::default(),
        }
    }

    /// Starts the stored groups, and creates the first formation of a new monitor. `None`: formations come from what
    /// keepers have stored.
    pub async fn open(
        self: &Arc<Self>,
        store: RecordStore,
        first: Option<GroupSettings>,
    ) -> Result<(), StoreError> {
        self.schema_version.store(store.schema_version().await?, Ordering::Relaxed);
        self.adopts.store(first.is_none(), Ordering::Relaxed);
        let replica = store.replica().await?;
        let shares = self.identity.shares_database;
        // Otherwise only the leader writes.
        if replica.is_none() && (!shares || store.shared_members().await?.is_empty()) {
            if let Some(first) = first {
                create_first(&store, first).await?;
            }
            self.open_https(&store).await?;
        }
        self.load(&store).await?;
        match replica {
            Some(replica) => {
                self.replicate(&store, replica.identity, async { Ok(()) }).await?;
            }
            None if shares => self.share(&store).await?,
            None => self.leadership.lead(ConfirmedLead::Always),
        }
        // From here on the monitor serves requests.
        self.store.get_or_init(|| store);
        self.store_up.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether this monitor leads.
    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// Replaces the certificate in time, and stores the uses of tokens, for as long as it is polled.
    pub async fn keep_access(&self) {
        if let Some(store) = self.store.get() {
            tokio::join!(self.certificate.keep_valid(store), self.access.keep_uses(store));
        }
    }

    /// Who may request what.
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    /// The certificate of the server.
    pub fn certificate(&self) -> &MonitorCertificate {
        &self.certificate
    }

    /// Stores the positions of the logs, for as long as it is polled.
    pub async fn keep_positions(&self) {
        match self.store.get() {
            Some(store) => self.positions.keep_saving(store).await,
            None => std::future::pending().await,
        }
    }

    /// Stores the remaining positions at shutdown.
    pub async fn save_positions(&self) {
        if let Some(store) = self.store.get() {
            self.positions.save(store).await;
        }
    }

    /// Checks the database regularly, for `/readyz`.
    pub async fn watch_store(&self) {
        loop {
            tokio::time::sleep(PING_INTERVAL).await;
            if let Some(store) = self.store.get() {
                self.store_up.store(store.ping().await.is_ok(), Ordering::Relaxed);
            }
        }
    }

    /// Sets the embedded database, for `/readyz`.
    pub fn set_embedded(&self, embedded: &Arc<EmbeddedServer>) {
        self.embedded.get_or_init(|| Arc::clone(embedded));
    }

    /// The body of `/readyz`.
    pub fn readiness(&self) -> ReadyStatus {
        let pid = self.embedded.get().map(|embedded| embedded.pid());
        ReadyStatus {
            ready: self.store_up.load(Ordering::Relaxed)
                && self.has_joined()
                && !*self.identity.stopping.borrow(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            schema_version: self.schema_version.load(Ordering::Relaxed),
            started_at: self.started_at,
            storage: StorageStatus { kind: self.identity.storage.clone(), pid },
        }
    }

    /// The metrics.
    pub fn metrics(&self) -> &MonitorMetrics {
        &self.metrics
    }

    /// The URLs of all monitors, for keepers.
    pub fn monitors(&self) -> Arc<[String]> {
        self.https.urls()
    }

    /// How far the monitor has moved to HTTPS.
    pub fn https(&self) -> &HttpsMigration {
        &self.https
    }

    /// What requests over plain HTTP may do.
    pub fn plain_http(&self) -> PlainHttp {
        let is_required = self.https.present() == HttpsUse::Required;
        let default = if is_required { PlainHttp::Health } else { PlainHttp::All };
        self.access.policy().plain_http.unwrap_or(default)
    }

    /// The newest protocol version for keepers.
    pub fn protocol(&self) -> u32 {
        self.identity.protocol
    }

    /// Becomes true when the process is shutting down.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.identity.stopping.clone()
    }

    /// The database, once it is available.
    pub fn store(&self) -> Result<&RecordStore, ApiError> {
        self.store.get().ok_or_else(|| unavailable("the monitor is starting"))
    }

    /// The group of a formation.
    pub fn group(&self, formation: &FormationId) -> Result<GroupHandle, ApiError> {
        self.store()?;
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        groups.get(formation).cloned().ok_or_else(|| {
            let known: Vec<_> = groups.keys().map(ToString::to_string).collect();
            let message =
                format!("there is no formation {formation}; there is: {}", known.join(", "));
            ApiError::new(ErrorReason::UnknownFormation, message)
        })
    }

    /// All groups.
    pub fn groups(&self) -> Result<Vec<(FormationId, GroupHandle)>, ApiError> {
        self.store()?;
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        Ok(groups.iter().map(|(name, group)| (name.clone(), group.clone())).collect())
    }

    /// Whether a group's task has ended unexpectedly.
    pub fn is_broken(&self) -> bool {
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        groups.values().any(|group| !group.is_running())
    }
}
