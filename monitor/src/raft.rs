//! Monitors with a database each, and a replicated log of [`StoreEntry`]s.
//!
//! openraft, which only this module names, orders votes and entries. It has no timers here, because it stands still
//! during each write to its log: a busy disk would look like a lost leader. Heartbeats and the decision to hold an
//! election are messages of this module, and never wait for a disk.

mod answers;
mod election;
mod engine;
mod handover;
mod heartbeats;
mod leader_check;
mod log;
mod machine;
mod members;
mod messages;
mod network;
mod proposals;
mod start;
mod state;
#[cfg(test)]
mod tests;
mod types;

pub(crate) use messages::{PeerNetwork, PeerRequest};

use crate::leadership::Leadership;
use crate::peers::{ExcludedMonitor, LocalMonitor, MonitorPeers, PeersView};
use crate::store::replica::{LogChange, MonitorId, ReplicaDatabase, ReplicaStorage};
use crate::store::{StoreEntry, StoreError, StoreWriter};
use async_trait::async_trait;
use proposals::ProposalQueue;
use shared::api::ApiError;
use shared::backoff::RetryDelays;
use state::ReplicaState;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use types::RaftEngine;

/// The delay before the log is opened again after an error: initial and maximum.
const RETRY: RetryDelays = RetryDelays::from_millis(100, 2000);

/// What a replica shares with the rest of the process.
#[derive(Debug)]
pub(crate) struct RaftContext {
    pub id: MonitorId,
    /// The URLs that this process advertises; empty: those in the log stay.
    pub urls: Vec<String>,
    /// Where the options say that the other monitors are.
    pub others: Vec<String>,
    pub database: Arc<dyn ReplicaDatabase>,
    pub network: Arc<dyn PeerNetwork>,
    pub local: Arc<dyn LocalMonitor>,
    pub leadership: Arc<Leadership>,
}

/// This monitor as one replica.
pub(crate) struct RaftMonitor {
    context: RaftContext,
    /// Distinguishes this process from one on a copy of its directory.
    process: u64,
    started: Instant,
    state: watch::Sender<ReplicaState>,
    proposals: ProposalQueue,
    /// Held during a change of the members.
    changing: Mutex<()>,
    /// Held while the engine has a request for a vote, and while an election is started.
    voting: Mutex<()>,
}

impl std::fmt::Debug for RaftMonitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftMonitor({})", self.context.id)
    }
}

impl RaftMonitor {
    pub(crate) fn new(context: RaftContext) -> Arc<Self> {
        Arc::new(Self {
            process: rand::random(),
            started: Instant::now(),
            state: watch::Sender::new(ReplicaState::new(context.id)),
            proposals: ProposalQueue::default(),
            changing: Mutex::default(),
            voting: Mutex::default(),
            context,
        })
    }

    /// Waits until this monitor has a copy of the data.
    pub(crate) async fn joined(&self) {
        self.until(|state| state.applied.is_some()).await;
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.with_state(|state| state.applied.is_some())
    }

    fn peer_timeout(&self) -> Duration {
        self.context.leadership.peer_timeout()
    }

    /// Changes the state, and the role that follows from it.
    fn update(&self, change: impl FnOnce(&mut ReplicaState)) {
        self.state.send_modify(|state| {
            change(state);
            state.publish(&self.context.leadership);
        });
    }

    fn with_state<T>(&self, read: impl FnOnce(&ReplicaState) -> T) -> T {
        read(&self.state.borrow())
    }

    async fn until(&self, holds: impl FnMut(&ReplicaState) -> bool) {
        drop(self.state.subscribe().wait_for(holds).await);
    }

    fn engine(&self) -> Result<RaftEngine, ApiError> {
        self.with_state(|state| state.engine.clone()).ok_or_else(crate::error::store_unavailable)
    }

    /// Every error of the database ends the engine. The next one begins with what is on disk, as after a crash.
    async fn run_engine_loop(self: &Arc<Self>) -> ! {
        let (mut failures, mut logged) = (0, String::new());
        loop {
            let begun = Instant::now();
            let error = match self.context.database.open_replica().await {
                Ok(storage) => {
                    let Err(error) = self.run_engine(&storage).await;
                    self.stop_engine().await;
                    storage.close().await;
                    error
                }
                Err(error) => error.into(),
            };
            if begun.elapsed() > RETRY.longest() * 5 {
                (failures, logged) = (0, String::new());
            }
            let why = format!("{error:#}");
            if why != logged {
                tracing::warn!("cannot use the replicated log, and opening it again: {why}");
                logged = why;
            }
            tokio::time::sleep(RETRY.next(&mut failures)).await;
        }
    }

    async fn run_engine(self: &Arc<Self>, storage: &Arc<dyn ReplicaStorage>) -> anyhow::Result<!> {
        storage.write(LogChange::Nothing).await?;
        self.context.local.reload(None).await?;
        let engine = RaftEngine::start(self, storage).await?;
        self.update(|state| state.engine = Some(engine.clone()));
        tokio::select! {
            error = engine.failure(|| self.update(|_| ())) => Err(error),
            error = self.watch_disk(&engine) => Err(error.into()),
            never = self.run_election_loop(&engine) => never,
            never = self.run_heartbeat_loop(&engine) => never,
            never = self.run_leader_check_loop() => never,
            never = self.run_proposal_loop(&engine) => never,
            never = self.run_members_loop(&engine) => never,
        }
    }

    async fn stop_engine(&self) {
        let mut stopped = None;
        self.update(|state| stopped = state.engine.take());
        if let Some(engine) = stopped {
            drop(engine.raft.shutdown().await);
        }
    }

    /// The role also changes when nothing happens, and a single voter confirms itself.
    async fn run_clock_loop(&self) -> ExcludedMonitor {
        let mut changes = self.state.subscribe();
        loop {
            changes.mark_unchanged();
            let (excluded, published) = self.with_state(|state| (state.excluded, state.published));
            if let Some(excluded) = excluded {
                return excluded;
            }
            tokio::select! {
                // Each heartbeat is a change, so the timer does not end while they arrive.
                _ = changes.changed() => {}
                () = self.context.leadership.next_request(published, self.peer_timeout()) => {
                    self.update(|_| ());
                }
            }
        }
    }
}

#[async_trait]
impl StoreWriter for RaftMonitor {
    async fn apply(&self, entry: &StoreEntry) -> Result<bool, StoreError> {
        self.propose(entry).await
    }
}

#[async_trait]
impl MonitorPeers for RaftMonitor {
    async fn run(self: Arc<Self>) -> ExcludedMonitor {
        tokio::select! {
            never = Box::pin(self.run_engine_loop()) => never,
            excluded = self.run_clock_loop() => excluded,
        }
    }

    fn view(&self) -> PeersView {
        let own = self.own_report();
        self.with_state(|state| state.view(&own, &self.context.leadership))
    }

    async fn transfer(&self, to: &str) -> Result<(), ApiError> {
        self.hand_over(self.member_named(to)?).await
    }

    async fn remove(&self, name: &str, is_confirmed: bool) -> Result<(), ApiError> {
        self.remove_member(name, is_confirmed).await
    }
}
