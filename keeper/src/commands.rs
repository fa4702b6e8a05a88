//! The commands that do not run a node.

pub(crate) mod attach;
pub(crate) mod drop_node;
pub(crate) mod service;
pub(crate) mod site_key;
pub(crate) mod status;
pub(crate) mod wal;

use crate::link::urls::in_order;
use crate::state::KeeperState;
use client::{ClientCredentials, ClientError, ClientOptions, MonitorClient, MonitorUrl};
use shared::api::NodeIdentity;

/// A client that identifies itself as this node.
fn client_of(state: &KeeperState, monitors: &[MonitorUrl]) -> Result<MonitorClient, ClientError> {
    let token = state.identity.as_ref().map(NodeIdentity::as_token);
    let credentials = ClientCredentials { token, ..ClientCredentials::default() };
    credentials.trust_certificates(state.authority.as_deref());
    let listed: Vec<_> = state.monitors.iter().filter_map(|url| url.parse().ok()).collect();
    MonitorClient::new(in_order(monitors, &listed), ClientOptions::default(), credentials)
}
