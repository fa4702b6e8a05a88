//! The formations of a monitor process, and the status of the process.
//!
//! The HTTP server starts before the database is available. Until [`MonitorService::open`] has returned, all requests
//! get status 503.

mod encryption;

use crate::access::{AccessControl, AccessPolicy, PlainHttp};
use crate::certificate::MonitorCertificate;
use crate::clock;
use crate::group::{GroupHandle, TaskContext};
use crate::hooks::{HookAudience, HookTeller};
use crate::http::{store_failed, unavailable};
use crate::https::{HttpsMigration, HttpsUse};
use crate::metrics::MonitorMetrics;
use crate::positions::StoredPositions;
use crate::secret;
use crate::store::{RecordStore, StoreEntry, StoreError};
use crate::trace::MonitorTrace;
use fsm::group::GroupRecord;
use postgres::embedded::EmbeddedServer;
use shared::Timestamp;
use shared::api::{
    ApiError, CreateFormation, ErrorReason, FollowSite, FormationSummary, JoinRequest, ReadyStatus,
    RolePasswords, StorageStatus,
};
use shared::ids::{FormationId, GroupId, NodeName};
use shared::settings::GroupSettings;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// The interval of the database check.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The first formation of a new monitor.
const FIRST_FORMATION: &str = "default";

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
        }
    }

    /// Starts the stored groups, and creates the first formation of a new monitor. `None`: formations come from what
    /// keepers have stored.
    pub async fn open(
        &self,
        store: RecordStore,
        first: Option<GroupSettings>,
    ) -> Result<(), StoreError> {
        self.schema_version.store(store.schema_version().await?, Ordering::Relaxed);
        self.adopts.store(first.is_none(), Ordering::Relaxed);
        if let Some(first) = first {
            create_first(&store, first).await?;
        }
        let stored = store.load().await?;
        self.positions.load(store.positions().await?);
        self.access.open(&store).await?;
        self.certificate.open(&store).await?;
        let has_nodes = stored.iter().any(|group| !group.record.nodes.is_empty());
        self.open_https(&store, has_nodes).await?;
        // From here on the monitor serves requests.
        let store = self.store.get_or_init(|| store);
        self.store_up.store(true, Ordering::Relaxed);
        for group in stored {
            self.start_group(store, group.record, group.passwords);
        }
        Ok(())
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
            ready: self.store_up.load(Ordering::Relaxed) && !*self.identity.stopping.borrow(),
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

    /// All URLs of this monitor, for keepers.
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

    /// The group of a joining keeper. With `--adopt`, a missing group is created in quarantine: it makes no decisions
    /// before its keepers have reported.
    pub async fn group_or_lost(&self, request: &JoinRequest) -> Result<GroupHandle, ApiError> {
        let formation = &request.formation;
        let Err(unknown) = self.group(formation) else { return self.group(formation) };
        if !unknown.is(ErrorReason::UnknownFormation) {
            return Err(unknown);
        }
        if !self.adopts.load(Ordering::Relaxed) {
            let name = &request.name;
            let message = format!(
                "this monitor has no formation {formation}, and {name} belongs to it; if the monitor's directory was lost, start the monitor on an empty one with `pgtandem-monitor run --adopt`"
            );
            return Err(ApiError::about(ErrorReason::LostFormation, message, &[name]));
        }
        let store = self.store()?;
        let mut record = GroupRecord::lost(formation.clone(), GroupId(0), GroupSettings::default());
        let passwords = request.passwords.clone().unwrap_or_else(new_passwords);
        let created = store.create_formation(&mut record, &passwords).await;
        if created.map_err(|error| store_failed(&error))? {
            tracing::warn!(
                formation.id = %formation,
                "formation {formation} is unknown, and {} belongs to it: created in quarantine until its keepers have reported",
                request.name
            );
            self.start_group(store, record, passwords);
        }
        self.group(formation)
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

    /// Adds a formation.
    pub async fn create_formation(
        &self,
        wanted: CreateFormation,
    ) -> Result<FormationSummary, ApiError> {
        let store = self.store()?;
        let checked = wanted.settings.validate();
        checked.map_err(|error| ApiError::new(ErrorReason::BadValue, error.to_string()))?;
        let mut record = GroupRecord::new(wanted.name.clone(), GroupId(0), wanted.settings.clone());
        let passwords = new_passwords();
        let created = store.create_formation(&mut record, &passwords).await;
        if created.map_err(|error| store_failed(&error))? {
            tracing::info!(formation.id = %wanted.name, "formation {} was created", wanted.name);
            self.start_group(store, record, passwords);
        }
        let group = self.group(&wanted.name)?;
        let summary = group.inspect(|group| (summary(group.record), group.record.settings.clone()));
        let (summary, settings) = summary.await?;
        if settings == wanted.settings {
            Ok(summary)
        } else {
            let message = format!("formation {} exists, with other settings", wanted.name);
            Err(ApiError::new(ErrorReason::Exists, message))
        }
    }

    /// Makes a formation without nodes a standby cluster. Its data contains the roles of the other cluster, so it gets
    /// their passwords.
    pub async fn follow_site(
        &self,
        formation: &FormationId,
        FollowSite { name, key, read_only }: FollowSite,
    ) -> Result<FormationSummary, ApiError> {
        let group = self.group(formation)?;
        let name = name.unwrap_or_else(|| formation.to_string());
        let name: FormationId = name
            .trim()
            .parse()
            .map_err(|e| ApiError::new(ErrorReason::BadValue, format!("{e}")))?;
        if name.as_str() == key.site {
            let message = format!(
                "both sites have the name {name}: name this one with `pgtandem site follow NAME --key FILE`"
            );
            return Err(ApiError::new(ErrorReason::DuplicateName, message));
        }
        let present = group.inspect(|group| group.record.clone()).await?;
        let revision = present.revision.next();
        let mut next = GroupRecord { revision, ..present }.following(name.to_string(), &key);
        if let Some(site) = &mut next.site {
            site.read_only = read_only;
        }
        let store = self.store()?;
        let replaced = store.replace_formation(&next, &key.passwords).await;
        if !replaced.map_err(|error| store_failed(&error))? {
            return Err(has_nodes(formation, &group).await?);
        }
        group.end().await;
        let summary = summary(&next);
        self.start_group(store, next, key.passwords);
        tracing::info!(formation.id = %formation, "formation {formation} is a standby cluster");
        Ok(summary)
    }

    /// Removes a formation that has no nodes.
    pub async fn drop_formation(&self, formation: &FormationId) -> Result<(), ApiError> {
        let group = self.group(formation)?;
        let dropped = self.store()?.apply(&StoreEntry::FormationDropped(formation.clone())).await;
        if !dropped.map_err(|error| store_failed(&error))? {
            return Err(has_nodes(formation, &group).await?);
        }
        self.groups.write().unwrap_or_else(PoisonError::into_inner).remove(formation);
        self.access.forget(formation);
        group.end().await;
        tracing::info!(formation.id = %formation, "formation {formation} was dropped");
        Ok(())
    }

    fn start_group(&self, store: &RecordStore, record: GroupRecord, passwords: RolePasswords) {
        let context = TaskContext {
            store: store.clone(),
            metrics: Arc::clone(&self.metrics),
            passwords,
            nodes: self.certificate.nodes().clone(),
            stopping: self.identity.stopping.clone(),
            trace: MonitorTrace::begin(),
            positions: Arc::clone(&self.positions),
        };
        let formation = record.formation.clone();
        let group = GroupHandle::start(record, context);
        for audience in &self.identity.hooks {
            let teller = HookTeller {
                audience: audience.clone(),
                formation: formation.clone(),
                store: store.clone(),
                watched: group.watch(),
                troubles: group.troubles().clone(),
                stopping: self.identity.stopping.clone(),
            };
            drop(tokio::spawn(teller.run()));
        }
        self.groups.write().unwrap_or_else(PoisonError::into_inner).insert(formation, group);
    }
}

async fn has_nodes(formation: &FormationId, group: &GroupHandle) -> Result<ApiError, ApiError> {
    let names =
        group.inspect(|group| group.record.nodes.values().map(|n| n.name.clone()).collect());
    let nodes: Vec<NodeName> = names.await?;
    let message = format!("formation {formation} still has nodes: drop them first");
    Ok(ApiError::about(ErrorReason::HasNodes, message, &nodes.iter().collect::<Vec<_>>()))
}

/// The summary of a formation.
pub fn summary(record: &GroupRecord) -> FormationSummary {
    FormationSummary {
        name: record.formation.clone(),
        nodes: record.nodes.len(),
        primary: record.primary_name(),
        phase: record.phase_name().to_owned(),
    }
}

/// Creates the first formation if there is none. Returns whether it did.
pub async fn create_first(
    store: &RecordStore,
    settings: GroupSettings,
) -> Result<bool, StoreError> {
    if store.load().await?.is_empty()
        && let Ok(name) = FIRST_FORMATION.parse()
    {
        let mut record = GroupRecord::new(name, GroupId(0), settings);
        if store.create_formation(&mut record, &new_passwords()).await? {
            tracing::info!(
                formation.id = %FIRST_FORMATION,
                "formation {FIRST_FORMATION} was created as the first one"
            );
            return Ok(true);
        }
    }
    Ok(false)
}

fn new_passwords() -> RolePasswords {
    RolePasswords {
        replicator: secret::generate(),
        monitor: secret::generate(),
        keeper: secret::generate(),
    }
}
