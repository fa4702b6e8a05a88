//! The writes of a single monitor. Decisions that wait for a connection are stored together, such as the first one of
//! each group after a start.

use super::{RecordStore, StoreEntry, StoreError, StoreWriter, limited};
use program::tasks::spawn_to_end;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::runtime::Handle;
use tokio::sync::{OwnedRwLockReadGuard, Semaphore, oneshot};

/// Simultaneous transactions: one is prepared while another waits for the disk.
const WRITERS: usize = 2;
/// The decisions in one transaction.
const BATCH: usize = 256;

/// Keeps the monitor single until the write has ended.
type SingleMonitor = OwnedRwLockReadGuard<Option<Arc<dyn StoreWriter>>>;
type WriteReply = (oneshot::Sender<Result<bool, StoreError>>, SingleMonitor);

pub(super) struct DirectWrites {
    waiting: Mutex<VecDeque<(StoreEntry, WriteReply)>>,
    writers: Semaphore,
    /// The one in which the store was created.
    runtime: Handle,
}

impl Default for DirectWrites {
    fn default() -> Self {
        Self {
            waiting: Mutex::default(),
            writers: Semaphore::new(WRITERS),
            runtime: Handle::current(),
        }
    }
}

impl DirectWrites {
    /// A write continues if its caller has left.
    fn start(&self, write: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.runtime.enter();
        spawn_to_end(write);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(StoreEntry, WriteReply)>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next_batch(&self) -> (Vec<StoreEntry>, Vec<WriteReply>) {
        let mut waiting = self.lock();
        std::iter::from_fn(|| waiting.pop_front())
            .filter(|(_, (reply, _))| !reply.is_closed())
            .take(BATCH)
            .unzip()
    }
}

impl RecordStore {
    pub(super) async fn write_directly(
        &self,
        entry: StoreEntry,
        single: SingleMonitor,
    ) -> Result<bool, StoreError> {
        let ((reply, outcome), store) = (oneshot::channel(), self.clone());
        if entry.as_decision().is_some() {
            self.direct.lock().push_back((entry, (reply, single)));
            self.direct.start(async move {
                let _writing = store.direct.writers.acquire().await;
                let (entries, replies) = store.direct.next_batch();
                Box::pin(store.write_batch(entries, replies)).await;
            });
        } else {
            // Other entries are rare, and positions would turn off the wait for the disk.
            self.direct
                .start(async move { store.write_batch(vec![entry], vec![(reply, single)]).await });
        }
        outcome.await.unwrap_or(Err(StoreError::Unavailable(None)))
    }

    async fn write_batch(&self, entries: Vec<StoreEntry>, replies: Vec<WriteReply>) {
        if entries.len() > 1 {
            match limited(self.write_together(&entries)).await {
                Ok(effects) => {
                    for ((reply, _), has_effect) in replies.into_iter().zip(effects) {
                        drop(reply.send(Ok(has_effect)));
                    }
                    return;
                }
                Err(error) if error.is_unavailable() => return,
                // One decision that the database rejects must not fail those of other groups.
                Err(_) => {}
            }
        }
        for (entry, (reply, _single)) in entries.into_iter().zip(replies) {
            drop(reply.send(limited(self.write_alone(entry)).await));
        }
    }

    async fn write_alone(&self, entry: StoreEntry) -> Result<bool, StoreError> {
        Ok(self.write_together(&[entry]).await? == [true])
    }

    async fn write_together(&self, entries: &[StoreEntry]) -> Result<Vec<bool>, StoreError> {
        let mut transaction = self.begin().await?;
        let effects = StoreEntry::write_all(entries, &mut transaction).await?;
        if effects.contains(&true) {
            transaction.commit().await?;
        } else {
            transaction.rollback().await?;
        }
        Ok(effects)
    }
}
