//! Disks and a network in memory, with delays and faults from a seed. Time is that of a paused runtime.

use crate::error::unavailable;
use crate::peers::{LocalMonitor, MonitorFacts};
use crate::raft::{PeerNetwork, PeerRequest, RaftMonitor};
use crate::store::replica::{
    AppliedLog, EntryOutcome, LogChange, LogRow, MonitorId, NewestEvents, ReplicaDatabase,
    ReplicaStorage, StoredReplica, TableCopy,
};
use crate::store::{StoreEntry, StoreError};
use async_trait::async_trait;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use shared::api::ApiError;
use shared::ids::FormationId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::sleep;

#[derive(Debug)]
pub(super) struct WorldState {
    pub random: StdRng,
    pub monitors: BTreeMap<MonitorId, Arc<RaftMonitor>>,
    pub disks: BTreeMap<MonitorId, MemoryDisk>,
    /// Directions in which messages are lost.
    pub cut: BTreeSet<(MonitorId, MonitorId)>,
    /// Messages to these take 100 ms longer.
    pub far: BTreeSet<MonitorId>,
    /// Messages to and from these are lost if they fill a packet.
    pub narrow: BTreeSet<MonitorId>,
    /// The share of messages that are lost, and of those that arrive much later.
    pub problem: f64,
}

#[derive(Clone, Debug)]
pub(super) struct MemoryWorld(Arc<Mutex<WorldState>>);

impl MemoryWorld {
    pub(super) fn new(seed: u64) -> Self {
        let (monitors, disks, cut, far, narrow) = Default::default();
        let random = StdRng::seed_from_u64(seed);
        Self(Arc::new(Mutex::new(WorldState {
            random,
            monitors,
            disks,
            cut,
            far,
            narrow,
            problem: 0.0,
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, WorldState> {
        self.0.lock().unwrap()
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        self.lock().random.random_range(0..end)
    }

    fn has_problem(&self) -> bool {
        let mut world = self.lock();
        let share = world.problem;
        world.random.random_bool(share)
    }

    async fn travel(&self, from: MonitorId, to: MonitorId) -> Result<(), ApiError> {
        let is_lost = self.has_problem() || self.lock().cut.contains(&(from, to));
        let longest = if is_lost || self.has_problem() { 1500 } else { 5 };
        let shortest = if self.lock().far.contains(&to) { 101 } else { 1 };
        sleep(Duration::from_millis(shortest + self.below(longest))).await;
        if is_lost { Err(unavailable("lost")) } else { Ok(()) }
    }
}

#[async_trait]
impl PeerNetwork for MemoryWorld {
    /// A request also arrives after its sender has given up.
    async fn send(&self, _: &str, request: PeerRequest) -> Result<serde_json::Value, ApiError> {
        let (world, from, to) = (self.clone(), request.from, request.to);
        let is_narrow = [from, to].iter().any(|id| self.lock().narrow.contains(id));
        if is_narrow && serde_json::to_vec(&request).unwrap().len() > 1400 {
            // The real client ends a connection whose data is not acknowledged.
            sleep(Duration::from_secs(10)).await;
            return Err(unavailable("lost"));
        }
        let call = tokio::spawn(async move {
            world.travel(from, to).await?;
            let monitor = world.lock().monitors.get(&to).cloned();
            let answer = monitor.ok_or_else(|| unavailable("down"))?.answer(request).await;
            world.travel(to, from).await?;
            answer
        });
        call.await.map_err(|_| unavailable("the test has ended"))?
    }
}

#[async_trait]
impl LocalMonitor for MemoryWorld {
    fn facts(&self) -> MonitorFacts {
        MonitorFacts::default()
    }

    async fn follow(&self, _: StoreEntry) -> Result<(), StoreError> {
        Ok(())
    }

    async fn reload(&self, _: Option<&FormationId>) -> Result<(), StoreError> {
        Ok(())
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct MemoryDisk {
    stored: StoredReplica,
    log: BTreeMap<u64, LogRow>,
    /// The numbers of the applied entries.
    pub table: Vec<u64>,
    /// What was applied before the last synchronous write.
    durable: (AppliedLog, usize),
    /// Counts crashes and closed connections.
    generation: u64,
    /// The time of a synchronous write.
    pub delay: Duration,
}

impl MemoryDisk {
    pub(super) fn new(stored: StoredReplica) -> Self {
        let (durable, delay) = ((stored.applied.clone(), 0), Duration::from_millis(2));
        Self { stored, durable, delay, ..Self::default() }
    }

    pub(super) fn crash(&mut self) {
        self.generation += 1;
        self.stored.applied = self.durable.0.clone();
        self.table.truncate(self.durable.1);
    }

    fn write(&mut self, change: LogChange) {
        match change {
            LogChange::Vote(vote) => self.stored.vote = Some(vote),
            LogChange::Append(rows) => {
                self.log.extend(rows.into_iter().map(|it| (it.id.index, it)));
            }
            LogChange::Truncate(index) => drop(self.log.split_off(&index)),
            LogChange::Purge(id) => {
                (self.log, self.stored.purged) = (self.log.split_off(&(id.index + 1)), Some(id));
            }
            LogChange::WentBack => self.stored.went_back = true,
            LogChange::Nothing => {}
        }
        self.stored.last = self.log.values().next_back().map(|it| it.id).or(self.stored.purged);
        self.durable = (self.stored.applied.clone(), self.table.len());
    }
}

#[derive(Clone, Debug)]
pub(super) struct MemoryStorage {
    pub world: MemoryWorld,
    pub id: MonitorId,
    pub generation: u64,
}

impl MemoryStorage {
    fn with<T>(&self, change: impl FnOnce(&mut MemoryDisk) -> T) -> Result<T, StoreError> {
        let mut world = self.world.lock();
        let disk = world.disks.get_mut(&self.id).unwrap();
        if disk.generation == self.generation {
            Ok(change(disk))
        } else {
            Err(StoreError::Unavailable(None))
        }
    }

    /// A crash may come before the change, or between it and the answer.
    async fn durably(&self, change: impl FnOnce(&mut MemoryDisk)) -> Result<(), StoreError> {
        let half = self.with(|disk| disk.delay / 2)?;
        sleep(half).await;
        self.with(change)?;
        sleep(half).await;
        self.with(|_| ())
    }
}

#[async_trait]
impl ReplicaDatabase for MemoryStorage {
    async fn open_replica(&self) -> Result<Arc<dyn ReplicaStorage>, StoreError> {
        let generation = self.world.lock().disks[&self.id].generation;
        Ok(Arc::new(Self { generation, ..self.clone() }))
    }
}

#[async_trait]
impl ReplicaStorage for MemoryStorage {
    async fn stored(&self) -> Result<StoredReplica, StoreError> {
        self.with(|disk| disk.stored.clone())
    }

    async fn write(&self, change: LogChange) -> Result<(), StoreError> {
        self.durably(|disk| disk.write(change)).await
    }

    async fn read(&self, indexes: Range<u64>) -> Result<Vec<LogRow>, StoreError> {
        self.with(|disk| disk.log.range(indexes).map(|(_, row)| row.clone()).collect())
    }

    async fn apply(
        &self,
        entries: &[StoreEntry],
        applied: &AppliedLog,
    ) -> Result<Vec<EntryOutcome>, StoreError> {
        sleep(Duration::from_millis(1)).await;
        self.with(|disk| {
            for entry in entries {
                if let StoreEntry::HookCursor { delivered, .. } = entry {
                    disk.table.push(*delivered);
                }
            }
            disk.stored.applied = applied.clone();
            vec![Ok(true); entries.len()]
        })
    }

    async fn copy(&self) -> Result<TableCopy, StoreError> {
        self.with(|disk| TableCopy {
            applied: disk.stored.applied.clone(),
            tables: [(String::new(), format!("{:?}", disk.table))].into(),
            ..TableCopy::default()
        })
    }

    async fn install(&self, copy: &TableCopy) -> Result<(), StoreError> {
        self.durably(|disk| {
            disk.table = serde_json::from_str(&copy.tables[""]).unwrap();
            disk.stored.applied = copy.applied.clone();
            disk.write(LogChange::Purge(copy.applied.last.unwrap()));
        })
        .await
    }

    async fn newest_events(&self) -> Result<NewestEvents, StoreError> {
        Ok(NewestEvents::new())
    }

    async fn read_events(&self, _: &str, _: Range<i64>) -> Result<String, StoreError> {
        Ok(String::new())
    }

    async fn receive_events(&self, _: &str) -> Result<(), StoreError> {
        Ok(())
    }

    async fn close(&self) {
        drop(self.with(|disk| disk.generation += 1));
    }
}
