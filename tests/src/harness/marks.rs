//! Each fault leaves a mark in time, so that no test has to carry one: writers hurry around it, and a status counts as
//! settled only if it was reported after it.
//!
//! Signals, cut links, power and volumes pass through [`fault`]. A test has its process to itself, so the marks are
//! those of one test, whatever clusters it has.

use shared::Timestamp;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// For how long writers hurry after a fault.
const AFTERMATH: Duration = Duration::from_millis(500);

static MARKS: Mutex<FaultMarks> =
    Mutex::new(FaultMarks { newest: None, hurry_until: None, requests: 0, lead: Duration::ZERO });

struct FaultMarks {
    newest: Option<Timestamp>,
    hurry_until: Option<Instant>,
    /// How many requests of an operator are running.
    requests: usize,
    /// How long the writers need to begin to hurry.
    lead: Duration,
}

/// Writers hurry as long as this exists.
#[derive(Debug)]
pub(super) struct RunningRequest(());

/// Causes or ends a fault, at a moment at which commits are likely in flight.
pub fn fault<T>(cause: impl FnOnce() -> T) -> T {
    let lead = if is_near() { Duration::ZERO } else { marks().lead };
    marks().hurry_until = Some(Instant::now() + lead + AFTERMATH);
    // The writers end their present pause on other threads.
    std::thread::sleep(lead);
    let outcome = cause();
    marks().newest = Some(SystemTime::now().into());
    outcome
}

/// The time of the newest fault.
pub(super) fn newest() -> Option<Timestamp> {
    marks().newest
}

/// Whether writers should hurry now.
pub(super) fn is_near() -> bool {
    let marks = marks();
    marks.requests > 0 || marks.hurry_until.is_some_and(|until| Instant::now() < until)
}

/// Sets the pause of the writers while they do not hurry.
pub(super) fn set_lead(pause: Duration) {
    marks().lead = pause;
}

impl RunningRequest {
    pub(super) fn begin() -> Self {
        marks().requests += 1;
        Self(())
    }
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        marks().requests -= 1;
    }
}

fn marks() -> MutexGuard<'static, FaultMarks> {
    MARKS.lock().unwrap_or_else(PoisonError::into_inner)
}
