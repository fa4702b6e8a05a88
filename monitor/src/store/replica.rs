//! This database as one replica of several: the log, and the tables that result from it. The stored forms are defined
//! here, and do not depend on the library that replicates them (`raft`).

mod connections;
mod history;
mod identity;
mod log;
mod tables;

pub(crate) use history::LogHistory;
#[cfg(all(test, feature = "servers"))]
pub(crate) use tables::COPIED_TABLES;

use super::{StoreEntry, StoreError, damaged};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use shared::version::SCHEMA;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// A random number that belongs to one data directory (docs/internals/safety.md, rule 18).
pub(crate) type MonitorId = u64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MonitorAddress {
    pub name: String,
    pub urls: Vec<String>,
}

impl MonitorAddress {
    /// The URL that leads to this monitor only.
    pub(crate) fn url(&self) -> &str {
        self.urls.first().map_or("", String::as_str)
    }
}

/// A leader or a candidate. A term may have several: the higher id replaces the lower one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LeaderTerm {
    pub term: u64,
    pub leader: MonitorId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct EntryId {
    pub by: LeaderTerm,
    pub index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberSet {
    /// During a change there are two sets, and a majority of each is needed.
    pub voters: Vec<BTreeSet<MonitorId>>,
    pub monitors: BTreeMap<MonitorId, MonitorAddress>,
}

/// The entries that were proposed together. They stay text until they are applied, so that a monitor can store those
/// of a newer one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryBatch {
    pub schema: i64,
    pub entries: Vec<String>,
}

impl fmt::Debug for EntryBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for EntryBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // They contain secrets.
        write!(f, "{} entries", self.entries.len())
    }
}

impl EntryBatch {
    pub(crate) fn read(&self) -> Result<Vec<StoreEntry>, StoreError> {
        if self.schema > SCHEMA {
            return Err(StoreError::Newer(self.schema));
        }
        let read: Result<_, _> = self.entries.iter().map(|it| serde_json::from_str(it)).collect();
        read.map_err(|error| damaged("an entry of the log", &error))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowContent {
    /// The first row of a leader.
    Elected,
    Members(MemberSet),
    Entries(EntryBatch),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogRow {
    pub id: EntryId,
    pub content: RowContent,
}

/// How far the tables have followed the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedLog {
    /// `None`: this monitor is joining, and has no data yet.
    pub last: Option<EntryId>,
    pub members: MemberSet,
    pub members_since: Option<EntryId>,
    #[serde(default)]
    pub history: LogHistory,
    /// The members before a rescue.
    #[serde(default)]
    pub replaced: BTreeSet<MonitorId>,
}

/// What a replica needs at its start.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredReplica {
    pub identity: MonitorId,
    pub vote: Option<LeaderTerm>,
    pub purged: Option<EntryId>,
    pub last: Option<EntryId>,
    pub went_back: bool,
    pub applied: AppliedLog,
}

/// A change that is on disk when it returns.
#[derive(Debug)]
pub(crate) enum LogChange {
    Vote(LeaderTerm),
    Append(Vec<LogRow>),
    /// Removes this row and the later ones.
    Truncate(u64),
    /// Removes this row and the earlier ones.
    Purge(EntryId),
    WentBack,
    /// Only shows that the disk works.
    Nothing,
}

/// Whether an entry had an effect, or why the database rejects it. This is the same on all monitors.
pub(crate) type EntryOutcome = Result<bool, String>;
/// The id of the newest event of each formation.
pub(crate) type NewestEvents = BTreeMap<String, i64>;

/// A snapshot of the tables. Events may be many, and never change, so they are sent before it, in pages.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct TableCopy {
    pub schema: i64,
    pub applied: AppliedLog,
    /// The rows of each table, as a JSON array of objects.
    pub tables: BTreeMap<String, String>,
    pub events: NewestEvents,
}

/// Opens the storage of a replica. Tests of elections have one in memory.
#[async_trait]
pub(crate) trait ReplicaDatabase: Send + Sync + fmt::Debug {
    /// Waits until nothing that an earlier process has sent can have an effect.
    async fn open_replica(&self) -> Result<Arc<dyn ReplicaStorage>, StoreError>;
}

/// Each call is atomic. After an error the storage must be opened again: a crash may have lost applied entries.
#[async_trait]
pub(crate) trait ReplicaStorage: Send + Sync {
    async fn stored(&self) -> Result<StoredReplica, StoreError>;
    async fn write(&self, change: LogChange) -> Result<(), StoreError>;
    async fn read(&self, indexes: Range<u64>) -> Result<Vec<LogRow>, StoreError>;
    /// Does not wait for the disk, since the log has the entries.
    async fn apply(
        &self,
        entries: &[StoreEntry],
        applied: &AppliedLog,
    ) -> Result<Vec<EntryOutcome>, StoreError>;
    async fn copy(&self) -> Result<TableCopy, StoreError>;
    /// Replaces the tables, and purges the log up to the copy.
    async fn install(&self, copy: &TableCopy) -> Result<(), StoreError>;
    /// Includes the events that were received for a copy.
    async fn newest_events(&self) -> Result<NewestEvents, StoreError>;
    async fn read_events(&self, formation: &str, ids: Range<i64>) -> Result<String, StoreError>;
    async fn receive_events(&self, page: &str) -> Result<(), StoreError>;
    /// All later calls fail.
    async fn close(&self);
}
