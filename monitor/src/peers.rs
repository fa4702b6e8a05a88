//! Several monitors (docs/guides/monitors.md). They agree on a leader and on the stored data in one of two ways: by a
//! replicated log ([`crate::raft`]), or on a database that they share ([`shared_database`]). This module has what
//! both have in common with the rest of the monitor.

pub(crate) mod client;
mod forwarded;
mod list;
pub(crate) mod shared_database;

use crate::store::{MonitorAddress, StoreEntry, StoreError, StoreWriter};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use shared::api::{ApiError, MonitorState};
use shared::ids::FormationId;
use std::sync::Arc;
use std::time::Duration;

/// The version of the messages between monitors.
pub(crate) const PEER_PROTOCOL: u32 = 1;

/// How often the names of nodes and monitors are looked up in advance, so that a probe or an election needs no resolver.
pub(crate) const ADDRESS_AGE: Duration = Duration::from_mins(1);

/// This monitor as one of several.
#[async_trait]
pub(crate) trait MonitorPeers: StoreWriter {
    /// Leads or follows, for as long as it is polled.
    async fn run(self: Arc<Self>) -> ExcludedMonitor;

    fn view(&self) -> PeersView;

    /// Requests that a follower takes over; does not wait for that.
    async fn transfer(&self, to: &str) -> Result<(), ApiError>;

    /// Removes a monitor. `is_confirmed`: even if the others tolerate no loss.
    async fn remove(&self, name: &str, is_confirmed: bool) -> Result<(), ApiError>;
}

/// The rest of the monitor, whose memory follows what the leader stores.
#[async_trait]
pub(crate) trait LocalMonitor: Send + Sync + std::fmt::Debug {
    fn facts(&self) -> MonitorFacts;

    /// This entry has changed the tables. It may be reported more than once.
    async fn follow(&self, entry: StoreEntry) -> Result<(), StoreError>;

    /// The record of this formation has changed; `None`: anything may have.
    async fn reload(&self, formation: Option<&FormationId>) -> Result<(), StoreError>;
}

/// Why this process must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum ExcludedMonitor {
    /// By an operator.
    #[error(
        "this monitor was removed with 'pgtandem monitors remove', or replaced by a rescue: to add it again, start it with --join on an empty data directory"
    )]
    Removed,
    /// Another process has its identity.
    #[error(
        "this data directory is a copy of that of a running monitor: to add a monitor, start it with --join on an empty data directory"
    )]
    Copy,
}

/// What a monitor reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MonitorFacts {
    pub version: String,
    pub is_store_away: bool,
    /// How many keepers report to it directly, and how many nodes there are.
    pub keepers: usize,
    pub nodes: usize,
    /// A hash of its `--hook` options.
    pub hooks: String,
    pub needs_tokens: bool,
    /// The fingerprint of the authority of its certificate.
    pub authority: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// It gets the leader's heartbeats, but its large requests to the leader fail.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cannot_call_leader: bool,
    /// What the disk of its database has left, if that is little.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shortage: Option<String>,
}

/// All monitors, as this one has observed them.
#[derive(Clone, Debug)]
pub(crate) struct PeersView {
    pub term: u64,
    /// How many voters a leader needs, itself included.
    pub needed: usize,
    /// A change of the members is not committed yet.
    pub is_changing: bool,
    pub members: Vec<MemberView>,
    /// The monitors that have applied other entries than this one.
    pub other_history: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct MemberView {
    pub address: MonitorAddress,
    pub role: shared::api::MonitorRole,
    pub state: MonitorState,
    pub applied: Option<u64>,
    /// `None`: it is not connected.
    pub facts: Option<MonitorFacts>,
}

/// The first of mon1, mon2 and so on that is not in use.
pub(crate) fn free_name(taken: &[&str]) -> String {
    let mut names = (1..=taken.len() + 1).map(|number| format!("mon{number}"));
    names.find(|name| !taken.contains(&name.as_str())).unwrap_or_default()
}

/// Whether two URLs have the same host and port. A monitor's port has both protocols.
pub(crate) fn is_same_address(one: &str, other: &str) -> bool {
    one.rsplit("://").next() == other.rsplit("://").next()
}
