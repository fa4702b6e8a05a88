//! How long each stage of a change of the primary took, for the event that reports how long writes had to wait, and
//! why.
//!
//! The timings are lost when the monitor restarts; no decision depends on them. `intake` updates them.

use crate::Millis;
use serde::{Deserialize, Serialize};
use shared::span::format_ms;

/// The completed stages of the current or the next change of the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FailoverProgress {
    /// When the old primary last reported that it was running.
    pub(super) ran_at: Option<Millis>,
    /// When the election began.
    pub(super) begun_at: Option<Millis>,
    /// When enough nodes were sealed to prove which commits were acknowledged.
    pub(super) sealed_at: Option<Millis>,
    /// When the new primary was elected.
    pub(super) elected_at: Option<Millis>,
    /// When it had left recovery, on its new timeline.
    pub(super) promoted_at: Option<Millis>,
}

impl FailoverProgress {
    /// The duration of each stage of the change that has just ended, if all of it was observed.
    pub fn timings(&self, now: Millis) -> Option<FailoverTimings> {
        // With accepted data loss there is no proof.
        let sealed_at = self.sealed_at.or(self.elected_at)?;
        Some(FailoverTimings {
            detect: self.begun_at?.since(self.ran_at?),
            seal: sealed_at.since(self.begun_at?),
            elect: self.elected_at?.since(sealed_at),
            promote: self.promoted_at?.since(self.elected_at?),
            first_commit: now.since(self.promoted_at?),
        })
    }
}

/// How long each stage took, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverTimings {
    /// From the last good report of the old primary to the start of the election; 0 if an operator requested it.
    pub detect: u64,
    /// Until enough nodes were sealed. In a switchover this includes the shutdown of the old primary.
    pub seal: u64,
    /// Until the decision: waiting for more answers, and fetching what the candidate lacked.
    pub elect: u64,
    /// Until the new primary had left recovery.
    pub promote: u64,
    /// Until commits could be acknowledged.
    pub first_commit: u64,
}

impl FailoverTimings {
    /// The timings in an event, if it ends a change of the primary.
    pub fn of(event: &shared::event::GroupEvent) -> Option<Self> {
        Self::deserialize(event.evidence.get("stages_ms")?).ok()
    }

    /// The name and the duration of each stage, in their order.
    pub fn stages(&self) -> [(&'static str, u64); 5] {
        let Self { detect, seal, elect, promote, first_commit } = *self;
        [
            ("detect", detect),
            ("seal", seal),
            ("elect", elect),
            ("promote", promote),
            ("first_commit", first_commit),
        ]
    }

    /// The sum of all stages.
    pub fn total(&self) -> u64 {
        self.detect + self.seal + self.elect + self.promote + self.first_commit
    }
}

impl std::fmt::Display for FailoverTimings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [detect, seal, elect, promote, first_commit] =
            [self.detect, self.seal, self.elect, self.promote, self.first_commit].map(format_ms);
        write!(
            f,
            "the change of the primary took {}: {detect} to detect, {seal} to seal, {elect} to elect, {promote} to promote, {first_commit} to the first commit",
            format_ms(self.total())
        )
    }
}
