//! Starts the engine on this monitor's log, tables and network.

use super::RaftMonitor;
use super::engine::{LOG_ROWS, MESSAGE_LIMIT};
use super::log::EngineLog;
use super::machine::EngineMachine;
use super::network::EngineNetwork;
use super::types::RaftEngine;
use crate::store::replica::ReplicaStorage;
use openraft::{Config, Raft, SnapshotPolicy};
use std::sync::Arc;

/// The engine's lease, a century. A leader takes entries only within it, and only messages that wait for a disk renew
/// it. Whether a leader has a majority, and when it is replaced, is decided in `state` and `election`.
const ENDLESS_LEASE_MILLIS: u64 = 100 * 365 * 24 * 3600 * 1000;

impl RaftEngine {
    pub(super) async fn start(
        monitor: &Arc<RaftMonitor>,
        storage: &Arc<dyn ReplicaStorage>,
    ) -> anyhow::Result<Self> {
        let limit = MESSAGE_LIMIT.as_secs() * 1000;
        let config = Config {
            enable_tick: false,
            enable_elect: false,
            enable_heartbeat: false,
            heartbeat_interval: limit,
            election_timeout_min: limit + 1,
            election_timeout_max: ENDLESS_LEASE_MILLIS,
            // A monitor that cannot apply the entries of a newer one still stores them, and votes.
            enable_unbounded_state_machine_buffer: Some(true),
            max_payload_entries: 64,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(LOG_ROWS),
            max_in_snapshot_log_to_keep: LOG_ROWS / 10,
            ..Config::default()
        };
        let stored = storage.stored().await?;
        monitor.update(|state| state.load(&stored));
        let log = EngineLog::new(monitor, storage);
        let machine = EngineMachine::new(monitor, storage, stored.applied);
        let network = EngineNetwork(Arc::clone(monitor));
        let raft =
            Raft::new(stored.identity, Arc::new(config.validate()?), network, log, machine).await?;
        // The metrics have the members once the engine has answered.
        raft.is_initialized().await?;
        monitor.update(|state| state.metrics = Some(raft.server_metrics()));
        Ok(Self { raft, storage: Arc::clone(storage) })
    }
}
