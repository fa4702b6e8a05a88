//! How this monitor becomes one of several, and how it accepts another one.

use super::MonitorService;
use super::following::FollowingService;
use crate::error::{store_failed, unavailable};
use crate::https::HttpsUse;
use crate::peers::shared_database::SharedDatabase;
use crate::peers::{MonitorPeers, PEER_PROTOCOL, free_name, is_same_address};
use crate::raft::{RaftContext, RaftMonitor};
use crate::store::replica::{MonitorId, StoredReplica};
use crate::store::{MonitorAddress, RecordStore, StoreError};
use net::authority::StoredAuthority;
use serde::{Deserialize, Serialize};
use shared::api::{ApiError, ErrorReason};
use shared::ids::NodeName;
use shared::version::SCHEMA;
use std::sync::Arc;

/// The body of `POST /v1/monitors/join`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MonitorJoin {
    pub protocol: u32,
    pub schema: i64,
    #[serde(deserialize_with = "shared::ids::counter")]
    pub id: MonitorId,
    pub name: Option<NodeName>,
    /// The name that it gets without `name`, unless that is taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usual_name: Option<NodeName>,
    pub urls: Vec<String>,
    /// The URL to which the request was sent. A first monitor that advertises none gets this one.
    pub called: String,
    /// It takes the place of a lost monitor with its name or URL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_place: bool,
}

/// The answer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JoinedMonitor {
    pub name: String,
    /// Oldest first.
    pub authorities: Vec<StoredAuthority>,
}

impl MonitorService {
    pub(crate) fn raft(&self) -> Result<&Arc<RaftMonitor>, ApiError> {
        self.several.raft.get().ok_or_else(|| unavailable("this monitor has not joined others"))
    }

    /// Sets the monitor that may found the set, for as long as this one is empty and tries to join.
    pub fn await_founder(&self, founder: Option<&str>) {
        self.several.founder.send_replace(founder.map(ToOwned::to_owned));
    }

    /// Sets why this monitor cannot join yet, for the answers to its clients.
    pub fn set_obstacle(&self, why: String) {
        self.several.obstacle.send_replace(why);
    }

    /// Tells only the founder that this monitor is empty, so that two monitors with different lists cannot both found.
    /// A monitor that forwards the call has data, and the founder would take the answer for that one's.
    pub(crate) fn check_has_data(
        &self,
        join: &MonitorJoin,
        is_forwarded: bool,
    ) -> Result<(), ApiError> {
        let Some(founder) = self.several.founder.borrow().clone() else {
            // The obstacle would contain that of the caller in turn.
            return self.store().map(drop).map_err(|_| unavailable("the monitor is starting"));
        };
        if is_forwarded {
            return Err(unavailable("it has data, but its leader has returned without any"));
        }
        let message =
            format!("it is empty, and waits until the monitor at {founder} has reached all peers");
        let is_founder = join.urls.first().is_some_and(|url| is_same_address(url, &founder));
        Err(if is_founder {
            ApiError::new(ErrorReason::Empty, message)
        } else {
            unavailable(&message)
        })
    }

    /// Waits until this monitor has its data.
    pub async fn joined(&self) {
        if let Ok(raft) = self.raft() {
            raft.joined().await;
        }
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.several.raft.get().is_none_or(|raft| raft.has_joined())
    }

    fn following(self: &Arc<Self>, store: &RecordStore) -> Arc<FollowingService> {
        Arc::new(FollowingService { service: Arc::clone(self), store: store.clone() })
    }

    async fn use_peers(
        &self,
        store: &RecordStore,
        peers: Arc<dyn MonitorPeers>,
        begin: impl Future<Output = Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        store.use_writer(Arc::<dyn MonitorPeers>::clone(&peers), begin).await?;
        drop(self.several.peers.set(peers));
        Ok(())
    }

    /// Sends all later writes through the replicated log, unless that has begun. `begin` runs after the last direct one.
    pub(super) async fn replicate(
        self: &Arc<Self>,
        store: &RecordStore,
        id: MonitorId,
        begin: impl Future<Output = Result<(), StoreError>>,
    ) -> Result<&Arc<RaftMonitor>, StoreError> {
        let start = || async {
            let raft = RaftMonitor::new(RaftContext {
                id,
                urls: self.identity.monitors.clone(),
                others: self.identity.others.clone(),
                database: Arc::new(store.clone()),
                network: Arc::new(self.certificate.peers().clone()),
                local: self.following(store),
                leadership: Arc::clone(&self.leadership),
            });
            self.use_peers(store, Arc::<RaftMonitor>::clone(&raft), begin).await?;
            Ok(raft)
        };
        self.several.raft.get_or_try_init(start).await
    }

    /// Registers this monitor in a shared database. It keeps the name that its URL has there, and a running monitor keeps
    /// its own.
    pub(super) async fn share(self: &Arc<Self>, store: &RecordStore) -> Result<(), StoreError> {
        let (members, urls) = (store.shared_members().await?, self.identity.monitors.clone());
        let known = members.iter().find(|member| member.urls.first() == urls.first());
        let is_free =
            |name: &String| !members.iter().any(|it| it.name == *name && it.report.is_some());
        let given = self.identity.name.as_ref().map(ToString::to_string).filter(is_free);
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        let name = known.map(|it| it.name.clone()).or(given).unwrap_or_else(|| free_name(&names));
        tracing::info!("this is monitor {name} of a shared database");
        let address = MonitorAddress { name, urls };
        store.report_member(&address, serde_json::json!(self.several.facts())).await?;
        let leadership = Arc::clone(&self.leadership);
        let shared = SharedDatabase::new(address, store.clone(), self.following(store), leadership);
        self.use_peers(store, Arc::new(shared), store.begin_sharing()).await
    }

    /// Accepts a monitor whose token has been checked. The log begins with the second one.
    pub(crate) async fn add_monitor(
        self: &Arc<Self>,
        join: MonitorJoin,
    ) -> Result<JoinedMonitor, ApiError> {
        self.check_join(&join)?;
        let (store, failed) = (self.store()?, |error: StoreError| store_failed(&error));
        let mut address = self.first_address();
        if address.urls.is_empty() {
            address.urls.push(join.called.replacen("https://", "http://", 1));
        }
        let first = StoredReplica::first(address);
        let raft =
            self.replicate(store, first.identity, Box::pin(store.begin_replica(&first))).await;
        let (raft, mut name) = (raft.map_err(failed)?, join.name.map(String::from));
        if join.takes_place {
            let url = join.urls.first().map_or("", String::as_str);
            let former = raft.retire_member(join.id, name.as_deref(), url).await?;
            name = name.or(former);
        }
        let is_free = |name: &NodeName| self.monitor_list().named(name).is_err();
        let name = name.or(join.usual_name.filter(is_free).map(String::from));
        let name = raft.add_member(join.id, name, join.urls).await?;
        self.advertise_monitors();
        let (present, former) = store.authorities().await.map_err(failed)?;
        Ok(JoinedMonitor { name, authorities: former.into_iter().chain([present]).collect() })
    }

    fn check_join(&self, join: &MonitorJoin) -> Result<(), ApiError> {
        if join.protocol != PEER_PROTOCOL || join.schema < SCHEMA {
            let version = env!("CARGO_PKG_VERSION");
            let message = format!(
                "the leader runs pgtandem {version} (schema {SCHEMA}): install the same version"
            );
            return Err(ApiError::new(ErrorReason::Protocol, message));
        }
        if self.identity.shares_database {
            let message = "these monitors share a database: use the same --database-url and --shared-database true in place of --join";
            return Err(ApiError::new(ErrorReason::Protocol, message));
        }
        // The scheme decides whether a leader requires tokens.
        let scheme = if self.identity.access.is_secure { "https://" } else { "http://" };
        let is_required = self.https.present() == HttpsUse::Required;
        let fits =
            |url: &String| url.starts_with(scheme) || (is_required && url.starts_with("https://"));
        if !join.urls.first().is_some_and(fits) {
            let message =
                format!("the leader's URL begins with {scheme}: use the same in --advertise");
            return Err(ApiError::new(ErrorReason::BadValue, message));
        }
        Ok(())
    }
}
