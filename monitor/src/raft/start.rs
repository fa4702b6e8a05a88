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

impl RaftEngine {
    pub(super) async fn start(
        monitor: &Arc<RaftMonitor>,
        storage: &Arc<dyn ReplicaStorage>,
    ) -> anyhow::Result<Self> {
        // Not validated, since the relations between the times are for timers. The longest election timeout is also the
        // time for which votes are refused after a message of the leader; `election` decides that.
        let config = Config {
            enable_tick: false,
            enable_elect: false,
            election_timeout_min: 0,
            election_timeout_max: 1,
            heartbeat_interval: MESSAGE_LIMIT.as_secs() * 1000,
            max_payload_entries: 64,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(LOG_ROWS),
            max_in_snapshot_log_to_keep: LOG_ROWS / 10,
            ..Config::default()
        };
        let stored = storage.stored().await?;
        monitor.update(|state| state.load(&stored));
        let log = EngineLog::new(monitor, storage);
        let installing = Arc::clone(&log.installing);
        let machine = EngineMachine::new(monitor, storage, stored.applied);
        let network = EngineNetwork(Arc::clone(monitor));
        let raft = Raft::new(stored.identity, Arc::new(config), network, log, machine).await?;
        // The metrics have the members once the engine has answered.
        raft.is_initialized().await?;
        monitor.update(|state| state.metrics = raft.server_metrics());
        Ok(Self { raft, storage: Arc::clone(storage), installing })
    }
}
