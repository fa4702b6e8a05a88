//! The highest known positions of all nodes' logs, on the way from the groups' tasks to the database. After a start,
//! the monitor detects with them which logs were set back in the meantime (`fsm::group::positions`).
//!
//! They are not decisions: nothing waits until they are stored, and a crash may lose the newest.

use crate::store::{GroupPositions, ReachedPositions, RecordStore, StoreEntry, StoreError};
use fsm::group::GroupRecord;
use shared::ids::{FormationId, GroupId};
use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// Changes within this time are stored together: positions move with every commit.
const COALESCE: Duration = Duration::from_secs(1);

type GroupKey = (FormationId, GroupId);

/// The positions.
#[derive(Debug, Default)]
pub struct StoredPositions {
    known: Mutex<KnownPosition>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct KnownPosition {
    all: HashMap<GroupKey, ReachedPositions>,
    unsaved: HashSet<GroupKey>,
}

impl StoredPositions {
    /// Takes over stored positions.
    pub fn load(&self, stored: impl IntoIterator<Item = GroupPositions>) {
        self.lock().all.extend(stored);
    }

    /// Removes the positions of a dropped formation, whose name may be used again.
    pub fn forget(&self, formation: &FormationId) {
        let mut known = self.lock();
        known.all.retain(|(name, _), _| name != formation);
        known.unsaved.retain(|(name, _)| name != formation);
    }

    /// The positions of a group.
    pub fn of(&self, record: &GroupRecord) -> ReachedPositions {
        let key = (record.formation.clone(), record.group);
        self.lock().all.get(&key).cloned().unwrap_or_default()
    }

    /// Updates the positions of a group.
    pub fn note(&self, record: &GroupRecord, reached: &ReachedPositions) {
        let key = (record.formation.clone(), record.group);
        let mut known = self.lock();
        if known.all.get(&key) == Some(reached) {
            return;
        }
        known.all.insert(key.clone(), reached.clone());
        known.unsaved.insert(key);
        drop(known);
        self.changed.notify_one();
    }

    /// Stores changes, for as long as it is polled.
    pub async fn run_save_loop(&self, store: &RecordStore) {
        loop {
            self.changed.notified().await;
            tokio::time::sleep(COALESCE).await;
            self.save(store).await;
        }
    }

    /// Stores the changes.
    pub async fn save(&self, store: &RecordStore) {
        let unsaved = std::mem::take(&mut self.lock().unsaved);
        if unsaved.is_empty() {
            return;
        }
        let of = |key: &GroupKey| Some((key.clone(), self.lock().all.get(key)?.clone()));
        match store.apply(&StoreEntry::Positions(unsaved.iter().filter_map(of).collect())).await {
            // The next leader has the same reports.
            Ok(_) | Err(StoreError::NotLeader) => {}
            Err(error) => {
                tracing::warn!("cannot store the positions of logs: {error}");
                self.lock().unsaved.extend(unsaved);
            }
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, KnownPosition> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
