//! The number of open connections, and which one is closed if another client needs its place.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The places for connections. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct ConnectionPlaces(Arc<SharedPlaces>);

#[derive(Debug)]
struct SharedPlaces {
    most: usize,
    taken: Mutex<TakenPlaces>,
    /// Notified when a connection ends or becomes silent.
    changed: Notify,
}

#[derive(Debug, Default)]
struct TakenPlaces {
    last: u64,
    connections: BTreeMap<u64, Arc<PlaceState>>,
}

#[derive(Debug)]
struct PlaceState {
    activity: Mutex<PlaceActivity>,
    needed: Notify,
}

#[derive(Debug)]
struct PlaceActivity {
    /// Those that are being answered.
    requests: usize,
    last_answer: Instant,
}

/// The place of an open connection, until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPlace {
    places: ConnectionPlaces,
    number: u64,
    state: Arc<PlaceState>,
}

/// A request is being answered, until this is dropped.
#[derive(Debug)]
pub(crate) struct RequestInProgress(Arc<ConnectionPlace>);

impl ConnectionPlaces {
    pub(super) fn new(most: usize) -> Self {
        Self(Arc::new(SharedPlaces { most, taken: Mutex::default(), changed: Notify::new() }))
    }

    /// Waits for a free place. If there is none, the connection that has been silent for longest is closed.
    pub(super) async fn take(&self) -> Arc<ConnectionPlace> {
        loop {
            // Created before the check, so that no change is missed.
            let changed = self.0.changed.notified();
            if let Some(place) = self.take_free() {
                return place;
            }
            changed.await;
        }
    }

    /// Waits until all connections have ended.
    pub(super) async fn all_free(&self) {
        loop {
            let changed = self.0.changed.notified();
            if self.lock().connections.is_empty() {
                return;
            }
            changed.await;
        }
    }

    fn take_free(&self) -> Option<Arc<ConnectionPlace>> {
        let mut taken = self.lock();
        if taken.connections.len() >= self.0.most {
            let silent =
                taken.connections.values().filter_map(|state| Some((state.silent_since()?, state)));
            if let Some((_, state)) = silent.min_by_key(|(since, _)| *since) {
                state.needed.notify_one();
            }
            return None;
        }
        taken.last += 1;
        let activity = Mutex::new(PlaceActivity { requests: 0, last_answer: Instant::now() });
        let (number, state) =
            (taken.last, Arc::new(PlaceState { activity, needed: Notify::new() }));
        taken.connections.insert(number, Arc::clone(&state));
        Some(Arc::new(ConnectionPlace { places: self.clone(), number, state }))
    }

    fn lock(&self) -> MutexGuard<'_, TakenPlaces> {
        self.0.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConnectionPlace {
    /// Waits until another client needs the place.
    pub(crate) async fn is_needed(&self) {
        self.state.needed.notified().await;
    }

    /// Marks the connection as busy.
    pub(crate) fn begin(self: &Arc<Self>) -> RequestInProgress {
        self.state.lock().requests += 1;
        RequestInProgress(Arc::clone(self))
    }
}

impl PlaceState {
    fn lock(&self) -> MutexGuard<'_, PlaceActivity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Since when the server has waited for a request; `None` while it answers one.
    fn silent_since(&self) -> Option<Instant> {
        let activity = self.lock();
        (activity.requests == 0).then_some(activity.last_answer)
    }
}

impl Drop for RequestInProgress {
    fn drop(&mut self) {
        let mut activity = self.0.state.lock();
        *activity = PlaceActivity { requests: activity.requests - 1, last_answer: Instant::now() };
        drop(activity);
        self.0.places.0.changed.notify_waiters();
    }
}

impl Drop for ConnectionPlace {
    fn drop(&mut self) {
        self.places.lock().connections.remove(&self.number);
        self.places.0.changed.notify_waiters();
    }
}
