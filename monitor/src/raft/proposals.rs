//! Entries on their way into the log. Those that wait together become one row, which costs one write to each disk.

use super::RaftMonitor;
use super::state::ReplicaState;
use super::types::RaftEngine;
use crate::store::replica::{EntryBatch, EntryOutcome};
use crate::store::{StoreEntry, StoreError};
use shared::version::SCHEMA;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, mpsc, oneshot};

/// The entries in one row.
const BATCH: usize = 128;
/// After this time the outcome is reported as unknown. The entry may still be applied.
const OUTCOME_LIMIT: Duration = Duration::from_secs(10);

type ProposedEntry = (String, oneshot::Sender<EntryOutcome>);

pub(super) struct ProposalQueue {
    sender: mpsc::Sender<ProposedEntry>,
    receiver: Mutex<mpsc::Receiver<ProposedEntry>>,
    /// Held while a row is replicated.
    open: Mutex<()>,
}

impl Default for ProposalQueue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(BATCH);
        Self { sender, receiver: Mutex::new(receiver), open: Mutex::default() }
    }
}

impl ProposalQueue {
    /// Waits for the open row. No further one is proposed until the result is dropped.
    pub(super) async fn pause(&self) -> MutexGuard<'_, ()> {
        self.open.lock().await
    }
}

impl RaftMonitor {
    /// Waits until an entry is committed, and applied on this monitor.
    pub(super) async fn propose(&self, entry: &StoreEntry) -> Result<bool, StoreError> {
        let leadership = &self.context.leadership;
        let period = leadership.period().ok_or(StoreError::NotLeader)?;
        let invalid = |why: String| StoreError::Damaged { what: "an entry".to_owned(), why };
        let text = serde_json::to_string(entry).map_err(|error| invalid(error.to_string()))?;
        // An entry that cannot be read back would stop all monitors.
        serde_json::from_str::<StoreEntry>(&text).map_err(|error| invalid(error.to_string()))?;
        let applied = async {
            let (reply, outcome) = oneshot::channel();
            self.proposals.sender.send((text, reply)).await.ok()?;
            outcome.await.ok()
        };
        tokio::select! {
            biased;
            outcome = applied => outcome.ok_or(StoreError::NotLeader)?.map_err(invalid),
            () = leadership.ended(period) => Err(StoreError::NotLeader),
            () = tokio::time::sleep(OUTCOME_LIMIT) => Err(StoreError::Unavailable(None)),
        }
    }

    pub(super) async fn run_proposal_loop(&self, engine: &RaftEngine) -> ! {
        let mut waiting = self.proposals.receiver.lock().await;
        loop {
            let mut proposed = Vec::new();
            waiting.recv_many(&mut proposed, BATCH).await;
            self.until(ReplicaState::is_established).await;
            let _open = self.proposals.pause().await;
            proposed.retain(|(_, reply)| !reply.is_closed());
            let (entries, replies): (Vec<_>, Vec<_>) = proposed.into_iter().unzip();
            if entries.is_empty() {
                continue;
            }
            let written = engine.raft.client_write(EntryBatch { schema: SCHEMA, entries });
            if let Some(Ok(written)) = self.in_this_term(written).await {
                for (reply, outcome) in replies.into_iter().zip(written.data) {
                    drop(reply.send(outcome));
                }
            }
        }
    }

    /// The engine may never answer a call of a leader that was replaced.
    pub(super) async fn in_this_term<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        let term = self.with_state(ReplicaState::own_term)?;
        tokio::select! {
            result = call => Some(result),
            () = self.until(|state| state.own_term() != Some(term)) => None,
        }
    }
}
