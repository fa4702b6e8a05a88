//! The types with which openraft is used.

use super::machine::EngineMachine;
use crate::store::replica::{EntryBatch, EntryOutcome, MonitorAddress, MonitorId, ReplicaStorage};
use openraft::Raft;
use openraft::alias::{EntryOf, LogIdOf, StoredMembershipOf, VoteOf};
use openraft::async_runtime::WatchReceiver as _;
use std::sync::Arc;

openraft::declare_raft_types!(
    pub(crate) EngineTypes:
        D = EntryBatch,
        R = Vec<EntryOutcome>,
        NodeId = MonitorId,
        Node = MonitorAddress,
);

pub(super) type EngineEntry = EntryOf<EngineTypes>;
pub(super) type EngineLogId = LogIdOf<EngineTypes>;
pub(super) type EngineVote = VoteOf<EngineTypes>;
pub(super) type StoredMembers = StoredMembershipOf<EngineTypes>;

/// A running engine.
#[derive(Clone)]
pub(super) struct RaftEngine {
    pub raft: Raft<EngineTypes, EngineMachine>,
    pub storage: Arc<dyn ReplicaStorage>,
}

impl RaftEngine {
    /// Waits until the engine has ended. Meanwhile `changed` is called when the members may have changed.
    pub(super) async fn failure(&self, changed: impl Fn()) -> anyhow::Error {
        let mut metrics = self.raft.server_metrics();
        while metrics.changed().await.is_ok() {
            changed();
        }
        let ended = self.raft.metrics().borrow_watched().running_state.clone();
        ended.map_or_else(Into::into, |()| anyhow::anyhow!("its task has stopped"))
    }

    /// Starts an election. The monitors have held their own pre-vote.
    pub(super) async fn elect(&self) -> anyhow::Result<()> {
        Ok(self.raft.trigger().elect(false).await?)
    }
}
