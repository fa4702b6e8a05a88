//! Sets up openraft, and converts between its types and the stored ones.

use crate::store::StoreError;
use crate::store::replica::{EntryId, LeaderTerm, MemberSet, MonitorAddress, MonitorId};
use openraft::{AnyError, LeaderId, LogId, Membership, StorageError, StorageIOError};
use std::time::Duration;

/// The log is shortened after this number of rows, to a tenth of it.
pub const LOG_ROWS: u64 = if cfg!(test) { 100 } else { 10_000 };
/// The time limit of the engine's messages, which wait for the disk of another monitor.
pub const MESSAGE_LIMIT: Duration = Duration::from_secs(30);

pub(super) type EngineMembers = Membership<MonitorId, MonitorAddress>;

impl From<StoreError> for StorageError<MonitorId> {
    fn from(error: StoreError) -> Self {
        StorageIOError::write(AnyError::new(&error)).into()
    }
}

impl From<LeaderId<MonitorId>> for LeaderTerm {
    fn from(id: LeaderId<MonitorId>) -> Self {
        Self { term: id.term, leader: id.node_id }
    }
}

impl From<LogId<MonitorId>> for EntryId {
    fn from(id: LogId<MonitorId>) -> Self {
        Self { by: id.leader_id.into(), index: id.index }
    }
}

impl From<EntryId> for LogId<MonitorId> {
    fn from(id: EntryId) -> Self {
        Self::new(LeaderId::new(id.by.term, id.by.leader), id.index)
    }
}

impl From<&EngineMembers> for MemberSet {
    fn from(members: &EngineMembers) -> Self {
        let monitors = members.nodes().map(|(id, address)| (*id, address.clone())).collect();
        Self { voters: members.get_joint_config().clone(), monitors }
    }
}

impl From<MemberSet> for EngineMembers {
    fn from(members: MemberSet) -> Self {
        Self::new(members.voters, members.monitors)
    }
}
