//! The formations of a monitor process, and the status of the process.
//!
//! The HTTP server starts before the database is available. Until [`MonitorService::open`] has returned, all requests
//! get status 503.

mod encryption;
mod following;
mod formations;
mod joining;
mod monitors;
mod passwords;
mod rank;
mod room;

pub use formations::{create_first, summary};
pub(crate) use joining::{JoinedMonitor, MonitorJoin};
pub(crate) use monitors::TRANSFER_LIMIT;
pub(crate) use passwords::password_change;

use crate::access::{AccessControl, AccessPolicy, PlainHttp};
use crate::catalogues::SharedCatalogues;
use crate::certificate::MonitorCertificate;
use crate::clock;
use crate::config::platform::PlatformConfig;
use crate::error::unavailable;
use crate::group::GroupHandle;
use crate::group::probe::SharedProbes;
use crate::hooks::HookAudience;
use crate::https::{HttpsMigration, HttpsUse};
use crate::kubernetes;
use crate::lags::{self, LagHistory};
use crate::leadership::{ConfirmedLead, Leadership};
use crate::metrics::MonitorMetrics;
use crate::positions::StoredPositions;
use crate::report_interval::ReportStretch;
use crate::store::{FIRST_FORMATION, RecordStore, StoreError};
use fsm::group::GroupSnapshot;
use monitors::SeveralMonitors;
use postgres::embedded::EmbeddedServer;
use shared::Timestamp;
use shared::api::{ApiError, ErrorReason, FailedCheck, GroupStatus, ReadyStatus, StorageStatus};
use shared::ids::{FormationId, NodeName};
use shared::settings::{GroupSettings, GroupTimers};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, SetOnce, watch};

/// So many groups are read in a few milliseconds, which reports can wait.
const INSPECTED_AT_ONCE: usize = 100;
/// How many formations an error lists.
const NAMES_SHOWN: usize = 20;
/// The interval of the database check.
const PING_INTERVAL: Duration = Duration::from_secs(2);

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
    /// `--peers`: the URLs of all monitors; may be empty.
    pub peers: Vec<String>,
    /// The URLs of other monitors in the options.
    pub others: Vec<String>,
    /// A new set of these monitors has the authority that the keepers know.
    pub has_secrets: bool,
    /// Where this monitor runs.
    pub platform: PlatformConfig,
}

/// The monitor.
#[derive(Debug)]
pub struct MonitorService {
    identity: ProcessIdentity,
    access: AccessControl,
    certificate: MonitorCertificate,
    https: HttpsMigration,
    /// Held while the authority, passwords or an unused record are replaced.
    replacing: Mutex<()>,
    started_at: Timestamp,
    metrics: Arc<MonitorMetrics>,
    store: SetOnce<RecordStore>,
    store_up: AtomicBool,
    schema_version: AtomicI64,
    embedded: OnceLock<Arc<EmbeddedServer>>,
    groups: RwLock<HashMap<FormationId, GroupHandle>>,
    /// Formations are rebuilt from what keepers have stored (`run --adopt`).
    adopts: AtomicBool,
    /// The highest known positions of all logs.
    positions: Arc<StoredPositions>,
    probes: Arc<SharedProbes>,
    stretch: ReportStretch,
    /// Runs the groups, whichever task starts them.
    runtime: Handle,
    catalogues: Arc<SharedCatalogues>,
    leadership: Arc<Leadership>,
    several: SeveralMonitors,
    pub(crate) lags: LagHistory,
    /// Why the Services of Kubernetes cannot be written.
    service_problems: watch::Sender<kubernetes::ServiceProblems>,
}

impl MonitorService {
    /// A monitor without a database connection.
    pub fn new(identity: ProcessIdentity, certificate: MonitorCertificate) -> Self {
        Self {
            access: AccessControl::new(identity.access),
            https: HttpsMigration::new(identity.monitors.clone()),
            probes: Arc::new(SharedProbes::new(certificate.nodes())),
            catalogues: Arc::default(),
            lags: LagHistory::default(),
            service_problems: watch::Sender::default(),
            stretch: ReportStretch::default(),
            runtime: Handle::current(),
            identity,
            certificate,
            replacing: Mutex::default(),
            started_at: clock::wall(),
            metrics: Arc::new(MonitorMetrics::default()),
            store: SetOnce::new(),
            store_up: AtomicBool::new(false),
            schema_version: AtomicI64::new(0),
            embedded: OnceLock::new(),
            groups: RwLock::new(HashMap::new()),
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
                create_first(&store, first, self.identity.platform.first_site.as_ref()).await?;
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
        drop(self.store.set(store));
        self.store_up.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether this monitor leads.
    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// Replaces the certificate in time, and stores the uses of tokens, for as long as it is polled.
    pub async fn run_access_loop(&self) {
        if let Some(store) = self.store.get() {
            tokio::join!(self.certificate.run_renewal_loop(), self.access.run_uses_loop(store));
        }
    }

    /// Writes the Services of Kubernetes while this monitor leads, for as long as it is polled.
    pub async fn run_services_loop(&self) -> ! {
        let Some((api, names)) = &self.identity.platform.services else {
            std::future::pending::<!>().await
        };
        loop {
            if let (Some(period), Ok(formation)) =
                (self.leadership.period(), FIRST_FORMATION.parse())
                && let Ok(group) = self.group(&formation)
            {
                tokio::select! {
                    () = kubernetes::follow(api, names, (&group, &self.leadership, period), &self.service_problems) => {}
                    () = self.leadership.ended(period) => {}
                }
                self.service_problems.send_modify(kubernetes::ServiceProblems::clear);
            }
            // The group may also be replaced, or created later.
            drop(tokio::time::timeout(kubernetes::RETRY, self.leadership.role().changed()).await);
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
    pub async fn run_positions_loop(&self) {
        match self.store.get() {
            Some(store) => self.positions.run_save_loop(store).await,
            None => std::future::pending().await,
        }
    }

    /// Stores the remaining positions at shutdown.
    pub async fn save_positions(&self) {
        if let Some(store) = self.store.get() {
            self.positions.save(store).await;
        }
    }

    /// Regularly counts the groups, and checks the database for `/readyz`.
    pub async fn run_check_loop(self: Arc<Self>) {
        loop {
            tokio::time::sleep(PING_INTERVAL).await;
            self.count_groups();
            if let Some(store) = self.store.get() {
                let timer = self.metrics.store_check.start_timer();
                let is_up = store.ping().await.is_ok();
                drop(timer);
                self.store_up.store(is_up, Ordering::Relaxed);
                if !is_up {
                    store.find_primary().await;
                }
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

    /// Why this monitor would carry out no failover of any group. Each view of a group shows it.
    pub(crate) fn failed_check(&self) -> Option<FailedCheck> {
        let (rule, text) = if self.leadership().period().is_none() {
            ("has-leader", self.monitor_list().warnings.join("; "))
        } else if !self.readiness().ready {
            let text = "the monitor's database is unavailable: no failover until it is back";
            ("monitor-can-store", text.to_owned())
        } else {
            return None;
        };
        Some(FailedCheck { node: None, rule: rule.to_owned(), text })
    }

    pub(crate) fn stretch(&self) -> &ReportStretch {
        &self.stretch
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
        self.store.get().ok_or_else(|| match self.several.obstacle.borrow().as_str() {
            "" => unavailable("the monitor is starting"),
            why => unavailable(&format!("the monitor is empty, and waits for others: {why}")),
        })
    }

    /// Waits until the monitor serves requests.
    pub async fn opened(&self) {
        self.store.wait().await;
    }

    /// The group of a formation.
    pub fn group(&self, formation: &FormationId) -> Result<GroupHandle, ApiError> {
        self.store()?;
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        groups.get(formation).cloned().ok_or_else(|| {
            let mut known: Vec<_> =
                groups.keys().take(NAMES_SHOWN).map(ToString::to_string).collect();
            known.sort();
            if groups.len() > NAMES_SHOWN {
                known.push(format!("and {} more", groups.len() - NAMES_SHOWN));
            }
            if known.is_empty() {
                known.push(
                    "none; after --adopt, run `pgtandem-keeper attach` on each data host"
                        .to_owned(),
                );
            }
            let message =
                format!("there is no cluster {formation}; there is: {}", known.join(", "));
            ApiError::new(ErrorReason::UnknownFormation, message)
        })
    }

    /// All groups.
    pub fn groups(&self) -> Result<Vec<(FormationId, GroupHandle)>, ApiError> {
        self.store()?;
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        let mut all: Vec<_> =
            groups.iter().map(|(name, group)| (name.clone(), group.clone())).collect();
        all.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(all)
    }

    /// Reads the state of each group, except of those that are dropped meanwhile.
    pub async fn inspect_all<T: Send + 'static>(
        &self,
        query: impl Fn(&GroupSnapshot<'_>) -> T + Clone + Send + 'static,
    ) -> Result<Vec<T>, ApiError> {
        let mut all = Vec::new();
        for groups in self.groups()?.chunks(INSPECTED_AT_ONCE) {
            let queries = groups.iter().map(|(_, group)| group.inspect(query.clone()));
            all.extend(futures::future::join_all(queries).await.into_iter().flatten());
        }
        Ok(all)
    }

    /// Adds to the status of a group what its task does not have: the monitors, and warnings.
    pub fn complete_status(
        &self,
        group: &GroupHandle,
        status: &mut GroupStatus,
        timers: &GroupTimers,
    ) {
        status.warnings.extend(self.outranked(group));
        status.warnings.extend(group.warnings());
        status.warnings.extend(self.access.warning());
        status.warnings.extend(self.certificate.warning());
        status.warnings.extend(self.certificate.foreign_warning());
        status.warnings.extend(self.certificate.authority_warning());
        status.warnings.extend(self.missing_peers());
        status.warnings.extend(self.service_problems.borrow().values().flatten().cloned());
        status.warnings.extend(self.stretch.warning());
        status.monitors = self.monitors_for(timers, !status.nodes.is_empty()).map(Box::new);
        status.warnings.extend(status.monitors.iter().flat_map(|list| list.warnings.clone()));
        if status.monitors.is_none() {
            status.warnings.extend(self.room_warnings());
        }
        if self.leadership().period().is_none() {
            crate::outages::show_without_leader(status);
        }
    }

    /// Runs until the monitor stops.
    pub async fn record_lags(self: Arc<Self>) {
        let mut stopping = self.stopping();
        while tokio::time::timeout(lags::INTERVAL, stopping.wait_for(|it| *it)).await.is_err() {
            self.lags.add(self.inspect_all(lags::sample).await.unwrap_or_default());
        }
    }

    /// Whether a group's task has ended unexpectedly.
    pub fn is_broken(&self) -> bool {
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        groups.values().any(|group| !group.is_running())
    }
}
