//! The newest events in memory, so that clients that follow the event log do not read from the database.

use shared::event::GroupEvent;
use shared::{Span, Timestamp};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

/// Clients that are further behind read from the database.
const KEPT: usize = 1024;
const KEPT_FOR: Span = Span::seconds(2);

/// The newest events of a formation, without gaps.
#[derive(Debug, Default)]
pub struct EventFeed {
    events: Mutex<VecDeque<Arc<GroupEvent>>>,
}

impl EventFeed {
    /// Adds stored events. A gap discards the earlier ones.
    pub(super) fn push(&self, new: Vec<GroupEvent>) {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        for event in new {
            if events.back().is_some_and(|last| last.id.saturating_add(1) != event.id) {
                events.clear();
            }
            events.push_back(Arc::new(event));
            if events.len() > KEPT {
                events.pop_front();
            }
        }
    }

    /// Frees the memory once the group is quiet.
    pub(super) fn expire(&self, now: Timestamp) {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        if events.back().is_some_and(|last| now - last.at > KEPT_FOR) {
            *events = VecDeque::new();
        }
    }

    /// Discards all events, because the next ones may not be contiguous.
    pub(super) fn clear(&self) {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// At most `count` events above `after`; `None` if they are not all here.
    pub fn after(&self, after: u64, count: usize) -> Option<Vec<Arc<GroupEvent>>> {
        let events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        let first = events.front()?.id;
        if first > after.saturating_add(1) {
            return None;
        }
        Some(events.iter().filter(|event| event.id > after).take(count).cloned().collect())
    }
}
