//! Sets up openraft, and converts between its types and the stored ones.

use super::types::{EngineLogId, EngineTypes};
use crate::store::StoreError;
use crate::store::replica::{EntryId, LeaderTerm, MemberSet, MonitorAddress, MonitorId};
use openraft::Membership;
use openraft::alias::LeaderIdOf;
use openraft::vote::RaftLeaderId as _;
use std::io;
use std::time::Duration;

/// The log is shortened after this number of rows, to a tenth of it.
pub const LOG_ROWS: u64 = if cfg!(test) { 100 } else { 10_000 };
/// The time limit of the engine's messages, which wait for the disk of another monitor.
pub const MESSAGE_LIMIT: Duration = Duration::from_secs(30);

type EngineLeader = LeaderIdOf<EngineTypes>;
pub(super) type EngineMembers = Membership<MonitorId, MonitorAddress>;

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        Self::other(error)
    }
}

impl From<EngineLeader> for LeaderTerm {
    fn from(id: EngineLeader) -> Self {
        Self { term: id.term, leader: id.node_id }
    }
}

impl From<EngineLogId> for EntryId {
    fn from(id: EngineLogId) -> Self {
        Self { by: id.leader_id.into(), index: id.index }
    }
}

impl From<EntryId> for EngineLogId {
    fn from(id: EntryId) -> Self {
        Self::new(EngineLeader::new(id.by.term, id.by.leader), id.index)
    }
}

impl From<&EngineMembers> for MemberSet {
    fn from(members: &EngineMembers) -> Self {
        let monitors = members.nodes().map(|(id, address)| (*id, address.clone())).collect();
        Self { voters: members.get_joint_config().clone(), monitors }
    }
}

impl TryFrom<MemberSet> for EngineMembers {
    type Error = io::Error;

    fn try_from(members: MemberSet) -> io::Result<Self> {
        Self::new(members.voters, members.monitors).map_err(io::Error::other)
    }
}
