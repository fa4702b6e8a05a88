//! The types with which openraft is used.

use super::engine::MESSAGE_LIMIT;
use crate::store::replica::{
    EntryBatch, EntryOutcome, MonitorAddress, MonitorId, ReplicaStorage, TableCopy,
};
use openraft::{AsyncRuntime, OptionalSend, Raft, StorageError, TokioRuntime};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

openraft::declare_raft_types!(
    pub(crate) EngineTypes:
        D = EntryBatch,
        R = Vec<EntryOutcome>,
        NodeId = MonitorId,
        Node = MonitorAddress,
        SnapshotData = TableCopy,
        AsyncRuntime = UntimedRuntime,
);

/// A running engine.
#[derive(Clone)]
pub(super) struct RaftEngine {
    pub raft: Raft<EngineTypes>,
    pub storage: Arc<dyn ReplicaStorage>,
    /// Held while a copy of the tables is installed.
    pub installing: Arc<Mutex<()>>,
}

impl RaftEngine {
    /// Waits until the engine has ended. Meanwhile `changed` is called when the members may have changed.
    pub(super) async fn failure(&self, changed: impl Fn()) -> anyhow::Error {
        let mut metrics = self.raft.server_metrics();
        while metrics.changed().await.is_ok() {
            changed();
        }
        let ended = self.raft.metrics().borrow().running_state.clone();
        ended.map_or_else(Into::into, |()| anyhow::anyhow!("its task has stopped"))
    }
}

pub(super) type EngineResult<T> = Result<T, StorageError<MonitorId>>;

/// Tokio, with one time limit for all messages. The engine would limit a vote to the shortest election timeout, so that
/// no leader is elected while the disks are slow.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UntimedRuntime;

impl AsyncRuntime for UntimedRuntime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = tokio::time::Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = tokio::sync::oneshot::error::RecvError;
    type OneshotReceiver<T: OptionalSend> = tokio::sync::oneshot::Receiver<T>;

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        _: Duration,
        call: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout(MESSAGE_LIMIT, call)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        at: Self::Instant,
        call: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout_at(at, call)
    }

    fn spawn<T>(task: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        tokio::spawn(task)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(duration)
    }

    fn sleep_until(at: Self::Instant) -> Self::Sleep {
        tokio::time::sleep_until(at)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}
