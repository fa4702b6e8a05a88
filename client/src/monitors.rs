//! The requests that concern several monitors.

use crate::{ClientCall, ClientError, MonitorClient, MonitorUrl, idempotency_key};
use reqwest::Method;
use shared::api::{MonitorList, TransferLeader};
use shared::ids::NodeName;

/// The time in which the monitors change their leader or their members, or give up.
const CHANGE_MS: u64 = 15_000;

impl MonitorClient {
    /// Whether the next request tries this address first.
    pub fn prefers(&self, monitor: &MonitorUrl) -> bool {
        self.transport.in_order().first().is_some_and(|url| url.has_address_of(monitor))
    }

    /// Makes the next request try this URL first, if it is one of the client's.
    pub fn prefer(&self, monitor: &MonitorUrl) {
        self.transport.stay_with(monitor);
    }

    /// Makes the next request try another URL first.
    pub fn prefer_next(&self) {
        if let Some(preferred) = self.transport.in_order().first() {
            self.transport.avoid(preferred);
        }
    }

    /// Why the last answer may be out of date, according to the monitor.
    pub fn warning(&self) -> Option<String> {
        self.transport.warning()
    }

    /// All monitors.
    pub async fn monitor_list(&self) -> Result<MonitorList, ClientError> {
        self.send(ClientCall::new(Method::GET, &["v1", "monitors"])).await?.json()
    }

    /// Makes this monitor the leader.
    pub async fn transfer_leader(&self, to: &NodeName) -> Result<(), ClientError> {
        let call = ClientCall::new(Method::POST, &["v1", "monitors", "transfer"])
            .idempotency_key(&idempotency_key())
            .body(&TransferLeader { to: Some(to.clone()) })?;
        self.send(self.waiting(call, CHANGE_MS)).await?.nothing()
    }

    /// Removes a monitor. `is_confirmed`: even if only one voter remains.
    pub async fn remove_monitor(
        &self,
        name: &NodeName,
        is_confirmed: bool,
    ) -> Result<MonitorList, ClientError> {
        let call = ClientCall::new(Method::DELETE, &["v1", "monitors", "members", name.as_str()])
            .idempotency_key(&idempotency_key())
            .query("yes", &is_confirmed);
        self.send(self.waiting(call, CHANGE_MS)).await?.json()
    }
}
